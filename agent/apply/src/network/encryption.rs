//! Publishes this node's WireGuard key, and takes its part when a zone switches to encryption.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_crdt::Actor;
use peerage_helper::HelperError;
use peerage_network::{Cluster, NetworkAction, NetworkReport, TunnelState, encryption_edits};
use tracing::warn;

use super::Observation;
use super::reconciler::{Reconciler, Round};

impl Reconciler {
    /// Probes the encrypted tunnels that carry no guests yet. They get a request of their own, because the
    /// answer to a plain probe looks the same.
    async fn probe_standbys(
        &mut self,
        round: &Round<'_>,
        now: Duration,
    ) -> Result<(), HelperError> {
        let standbys = &round.wanted.standbys;
        self.standby_monitor.update(standbys);
        let probes = self.standby_monitor.start_round(standbys, now);
        if !probes.is_empty() {
            let plan = self.allowed_part(&round.wanted.plan);
            let report = round.send(plan, NetworkAction::Check(probes)).await?;
            self.standby_monitor.end_round(&report.probes, now);
        }
        Ok(())
    }

    /// Returns whether the next round should follow at once.
    pub(super) async fn advance_encryption(
        &mut self,
        cluster: &Cluster,
        round: &Round<'_>,
        report: &NetworkReport,
        observation: &mut Observation,
    ) -> bool {
        let now = self.elapsed();
        if let Err(error) = self.probe_standbys(round, now).await {
            warn!(%error, "cannot probe the encrypted tunnels");
        }
        let states: BTreeMap<_, _> = self.standby_monitor.states(&round.wanted.standbys);
        for (vnet, state) in &states {
            if let TunnelState::Failed(why) = state {
                observation
                    .warnings
                    .insert(vnet.clone(), format!("it is not encrypted yet: {why}"));
            }
        }

        let works = |vnet: &str| states.get(vnet) == Some(&TunnelState::Working);
        let replica = &round.context.membership.replica;
        for (path, edit) in
            encryption_edits(cluster, &round.wanted, report.wireguard_key.as_ref(), works)
        {
            let wants_receipt = false;
            if let Err(error) = replica.write(path, edit, Actor::agent(), wants_receipt).await {
                warn!(%error, "cannot publish the state of this node's encryption");
            }
        }
        self.standby_monitor.is_urgent(&round.wanted.standbys)
    }
}
