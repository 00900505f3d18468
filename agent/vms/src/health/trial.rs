//! The guests that were restored from a cluster which may still run.
//!
//! Such a guest is *on trial*. It does not start at boot, where it would take the addresses of its
//! original. The trial ends when a user starts the guest, or confirms that the cluster is gone.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_backups::lineage::end_trial_edit;
use peerage_guest::vm::{VmChanges, VmId, VmRequest};
use peerage_inventory::{Engine, State};
use peerage_node::membership::Membership;
use tokio::time::sleep;
use tracing::warn;

use super::conflicts::is_listed;
use crate::Vms;
use crate::identity::{commit_edits, guest_key};

pub(super) const TRIAL_MESSAGE: &str =
    "it is left off, because the cluster that it was restored from may still run";
/// The time from an engine's first answer until it has chosen the containers that it starts.
const AUTOSTART_DELAY: Duration = Duration::from_secs(15);

impl Vms {
    /// Ends the trial of those of `guests` that run.
    pub(super) async fn end_trials(&self, membership: &Membership, guests: &BTreeSet<VmId>) {
        let inventory = self.0.guests.inventory();
        let mut edits = Vec::new();
        for id in guests {
            if inventory.guest(&guest_key(id)).is_some_and(|guest| guest.state == State::Running) {
                edits.push(end_trial_edit(membership.me, id.as_str()));
            }
        }
        if !edits.is_empty()
            && let Err(error) = commit_edits(membership, move |_, _| edits).await
        {
            warn!(%error, "cannot end the trial of a restored guest");
        }
    }

    /// Turns `onboot` on again for the containers that this boot has held back by turning it off.
    pub(super) async fn restore_onboot(&self, containers: Vec<VmId>) {
        if containers.is_empty() {
            return;
        }
        let mut listings = self.0.guests.changes();
        while !is_listed(&self.0.guests.inventory(), Engine::Incus)
            && listings.changed().await.is_ok()
        {}
        sleep(AUTOSTART_DELAY).await;

        let Ok(settings) = self.settings().await else { return };
        for id in containers {
            let changes = VmChanges { onboot: Some(true), ..VmChanges::default() };
            let request = VmRequest::Change(id.clone(), changes.into());
            if let Err(error) = self.run_unattended(request, settings.context()).await {
                warn!(container = %id, %error, "cannot turn onboot on again");
            }
        }
    }
}
