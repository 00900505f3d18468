//! Reconnects to the cluster with Join Information when neither side can find the other, for
//! example after all addresses have changed. The member keeps its state and uses only the seeds'
//! addresses.
//!
//! The invitation therefore need not be valid any more: both sides prove their membership in the
//! hello exchange.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use peerage_cluster::invitation::{JoinInformation, Seed};
use peerage_mesh::DialError;
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use tracing::info;

use super::join::already_member_error;
use super::{Node, NodeError, ReconnectError};

/// The result of reconnecting with Join Information.
#[derive(Debug)]
pub struct SeedReconnectResult {
    /// The members that this node is connected with now; at least one.
    pub met: Vec<NodeId>,
    /// The seeds that could not be reached, each with the reason.
    pub missed: Vec<(NodeId, String)>,
}

impl Node {
    /// Connects to the seeds in Join Information for this node's own cluster, and syncs with them.
    ///
    /// # Errors
    /// [`NodeError::Meet`], or an error if the node is not a member of that cluster.
    pub async fn reconnect(&self, token: &str) -> Result<SeedReconnectResult, NodeError> {
        self.check_not_duplicate()?;
        let membership = self.membership().ok_or(NodeError::Standalone)?;
        let information = JoinInformation::parse(token)?;
        let terms = information.invitation.terms();
        if terms.datacenter != membership.datacenter {
            return Err(already_member_error(&membership.roster(), membership.datacenter));
        }

        let me = self.id();
        let mut dials = FuturesUnordered::new();
        for seed in terms.seeds.iter().filter(|seed| seed.node != me) {
            let connecting = membership.mesh.connect_at(seed.node, &seed.addresses);
            dials.push(async move { (seed, connecting.await) });
        }
        if dials.is_empty() {
            return Err(ReconnectError::OnlyItself.into());
        }

        let mut met = Vec::new();
        let mut missed = Vec::new();
        let mut refused = None;
        while let Some((&Seed { node, ref addresses, .. }, outcome)) = dials.next().await {
            let name = membership.roster().name_of(&node);
            match outcome {
                Ok(()) => {
                    info!(peer = name, "met by Join Information");
                    // The sync brings the other members' addresses, as far as the seed knows them.
                    let _ = membership.sessions.synchronise(node).await;
                    met.push(node);
                }
                Err(error) => {
                    if let DialError::Refused(refusal) = &error {
                        let cause = refusal.to_string();
                        refused = Some(ReconnectError::Refused { by: name.clone(), cause });
                    }
                    missed
                        .push((node, format!("{} {}: {error}", name, format_addresses(addresses))));
                }
            }
        }

        if met.is_empty() {
            let causes = missed.into_iter().map(|(_, cause)| cause).collect();
            return Err(refused.unwrap_or(ReconnectError::Unreachable(causes)).into());
        }
        let names: Vec<_> = met.iter().map(|node| membership.roster().name_of(node)).collect();
        self.publish_event(
            "met",
            format!("{} reconnected to {} with Join Information", self.name(), names.join(", ")),
        );
        Ok(SeedReconnectResult { met, missed })
    }
}

fn format_addresses(addresses: &[Address]) -> String {
    let addresses: Vec<_> = addresses.iter().map(Address::to_string).collect();
    format!("at {}", addresses.join(", "))
}
