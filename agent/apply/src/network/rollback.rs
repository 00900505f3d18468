//! Changes the host's network, and rolls the change back if this node loses a peer.

use std::collections::BTreeSet;

use peerage_helper::HelperError;
use peerage_network::{Element, NetworkAction, NetworkReport};
use tracing::{info, warn};

use super::reconciler::{Reconciler, Round};
use super::witnesses::{RETURN_TIMEOUT, ROLLBACK_AFTER, ping_until, reconnect};

/// The evidence against a change at which it is held back. Peers that vanish with a change and return
/// with its rollback count once, since they may have had an outage of their own. The loss of all of
/// several peers counts twice.
const STRIKES_MAX: u32 = 2;

impl Reconciler {
    /// Applies the round's plan. `missing` has the elements that the host lacks. Returns `None` if
    /// the change was rolled back.
    pub(super) async fn apply_with_rollback(
        &mut self,
        round: &Round<'_>,
        missing: &BTreeSet<Element>,
    ) -> Result<Option<NetworkReport>, HelperError> {
        let membership = &round.context.membership;
        let plan = self.allowed_part(&round.wanted.plan);
        let confirmed = &self.checkpoint.confirmed;
        let affected = round.wanted.documents.union(&round.before.documents);
        let edited =
            Vec::from_iter(affected.filter(|id| round.applied.get(*id) != confirmed.get(*id)));
        // Other changes, such as to a tunnel's peers or the rules for guests, cannot cut the host off.
        if edited.is_empty() && missing.is_empty() {
            return round.send(plan, NetworkAction::Apply).await.map(Some);
        }

        // `repaired` has the confirmed elements that the host lacks, which a rollback must not add.
        let is_edit = !edited.is_empty();
        let repaired = if is_edit {
            let before = self.allowed_part(&round.before.plan);
            round.send(before, NetworkAction::Check(Vec::new())).await?.missing
        } else {
            missing.clone()
        };
        let witnesses = self.witnesses.gather(membership, is_edit).await;

        // The attempt is stored before it is made, so that it is rolled back after a crash.
        self.checkpoint.is_trying = true;
        self.checkpoint.trying = repaired.clone();
        self.save(round.context).await;
        if is_edit {
            info!(documents = ?edited, witnesses = witnesses.len(), "applying a network change");
        }
        let report = round.send(plan, NetworkAction::Apply).await?;
        let lost = ping_until(membership, &witnesses, ROLLBACK_AFTER).await.silent;
        if lost.is_empty() {
            if is_edit {
                info!(documents = ?edited, "the network change is kept, because no peer was lost");
            }
            self.checkpoint.is_trying = false;
            self.checkpoint.trying.clear();
            self.strikes = 0;
            return Ok(Some(report));
        }

        let roster = membership.roster();
        let names = Vec::from_iter(lost.iter().map(|peer| roster.name_of(&peer.id))).join(", ");
        warn!("a network change is rolled back, because this node lost contact with {names:.300}");
        self.roll_back(round).await?;
        info!("rolled the network change back");

        // If the peers return now, the change was probably the cause.
        let responses = ping_until(membership, &lost, RETURN_TIMEOUT).await;
        self.witnesses.remember(&lost);
        self.witnesses.give_up(&responses.silent);
        let returned_without_restart = responses.steady;
        self.strikes += match returned_without_restart {
            0 => 0,
            count if count == witnesses.len() && count > 1 => STRIKES_MAX,
            _ => 1,
        };
        if self.strikes >= STRIKES_MAX {
            self.strikes = 0;
            let versions = edited.iter().map(|id| ((*id).clone(), round.applied.get(*id).cloned()));
            self.checkpoint.rejected.extend(versions);
            let failed_repairs = if is_edit { BTreeSet::new() } else { repaired };
            for element in failed_repairs {
                let reason = format!(
                    "this node rolled a repair back, because it then lost contact with {names:.300}"
                );
                self.checkpoint.refuse(element, reason, round.documents);
            }
        }
        Ok(None)
    }

    /// Rolls back a change that was never verified, because the agent or the helper stopped.
    pub(super) async fn undo_interrupted_change(
        &mut self,
        round: &Round<'_>,
    ) -> Result<(), HelperError> {
        if self.checkpoint.is_trying {
            self.roll_back(round).await?;
            info!("rolled back a network change that was interrupted");
            reconnect(&round.context.membership).await;
        }
        Ok(())
    }

    /// Restores the confirmed documents, without the elements that the change repaired.
    async fn roll_back(&mut self, round: &Round<'_>) -> Result<(), HelperError> {
        let plan = self.allowed_part(&round.before.plan).without(&self.checkpoint.trying);
        round.send(plan, NetworkAction::Apply).await?;
        self.checkpoint.is_trying = false;
        self.checkpoint.trying.clear();
        self.save(round.context).await;
        Ok(())
    }
}
