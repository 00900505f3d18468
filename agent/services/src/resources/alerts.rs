//! Turns the resource alerts into this node's health notice.

use peerage_crdt::{Path, Replica};
use peerage_model::resources::alerts::{Alerts, Observation};
use peerage_model::resources::{SharedUsage, StorageUsage};
use peerage_model::settings::effective_fields;
use peerage_types::notice::{NoticeKind, NoticeText};

use super::{Measurement, Resources};

const HINT: &str = "`peerage top` and the node's Disks page show the details; the limits are the alert fields of `options`";

impl Resources {
    pub(super) async fn update_alerts(&self, alerts: &mut Alerts, measurement: &Measurement) {
        let (mut options, mut storages) = (Default::default(), self.storages());
        if let Some(membership) = self.0.node.membership() {
            let roster = membership.roster();
            let read = membership.replica.read(move |replica: &Replica| {
                let path = Path::setting("options").ok()?;
                Some(effective_fields(&path, replica.document(&path)?, &roster))
            });
            let Ok(fields) = read.await else { return };
            options = fields.unwrap_or_default();
            // Of the online nodes that have a shared storage, the one with the lowest ID reports it.
            let (alive, records) = (membership.members.alive(), self.records());
            let lower = records.range(..membership.me).filter(|(node, _)| alive.contains(node));
            let reported = Vec::from_iter(lower.flat_map(|(_, record)| &record.shared_storage));
            // A record that shows it much emptier is stale or false, and must not silence the alert.
            let is_reported = |own: &StorageUsage| {
                reported.iter().any(|it| {
                    it.id_hash == SharedUsage::hash(&own.id)
                        && it.used.abs_diff(own.used) <= own.total / 10
                })
            };
            storages.retain(|it| !it.is_shared || !is_reported(it));
        }
        let disks = self.disks();
        let observation = Observation {
            options: &options,
            figures: &measurement.figures,
            file_systems: &measurement.file_systems,
            storages: &storages,
            disks: &disks,
        };
        let (notices, was_active) = (self.0.node.notices(), !alerts.active().is_empty());
        let new = alerts.update(&observation, self.0.node.now().mono);
        let message = alerts.active().join("; ");
        notices.set(
            NoticeKind::Resources,
            (!message.is_empty()).then(|| NoticeText::new(message, HINT)),
        );
        // A notice is only reported when it begins.
        for message in new.into_iter().filter(|_| was_active) {
            notices.report_newly_affected(NoticeKind::Resources, message);
        }
        notices.share_current(NoticeKind::Resources);
    }
}
