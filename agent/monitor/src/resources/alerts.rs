//! Evaluates this node's alerts, saves them, and turns them into its health notice.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{fs, io};

use peerage_base::atomic_file::Replacement;
use peerage_base::task::spawn_blocking;
use peerage_crdt::{Path, Replica};
use peerage_monitor_proto::resources::alerts::{Alert, AlertState, Alerts, Observation};
use peerage_monitor_proto::resources::{SharedUsage, StorageUsage};
use peerage_node::membership::Membership;
use peerage_settings::effective_fields;
use peerage_types::notice::{NoticeText, NoticeTopic};
use tracing::warn;

use super::{Measurement, Resources};

/// The file in the data directory that keeps the alerts across a restart.
pub const ALERTS_FILE: &str = "alerts.json";

const HINT: &str = "`peerage node alerts` and the node's Disks page show the details, and let you acknowledge an alert; the limits are the alert fields of `options`";

/// The alerts, and their file.
#[derive(Default)]
pub(super) struct AlertStore {
    alerts: Alerts,
    file: Option<PathBuf>,
    saved: Alerts,
    /// Whether the notice is active.
    has_notice: bool,
}

impl Resources {
    /// Reads the saved alerts, and saves them there from now on.
    pub async fn load_alerts(&self, file: PathBuf) {
        let mut store = self.0.alerts.lock().await;
        let path = file.clone();
        let read = spawn_blocking(move || Ok(serde_json::from_slice::<Alerts>(&fs::read(path)?)?));
        match read.await.unwrap_or_else(|error| Err(io::Error::from(error))) {
            Ok(alerts) => {
                store.saved = alerts.clone();
                store.alerts = alerts;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => warn!(
                "earlier alerts and their acknowledgements are lost: {}: {error}",
                file.display()
            ),
        }
        store.file = Some(file);
    }

    /// Evaluates the alerts on a current measurement, and returns them.
    pub async fn current_alerts(&self) -> Vec<Alert> {
        if let Some(measurement) = self.measure_live().await {
            self.update_alerts(&measurement).await;
        }
        self.0.alerts.lock().await.alerts.list()
    }

    /// Acknowledges or dismisses an alert, or with `undo` withdraws the acknowledgement.
    ///
    /// # Errors
    /// The alerts cannot be saved. The change then lasts until the agent restarts.
    pub async fn acknowledge(&self, id: &str, undo: bool) -> io::Result<()> {
        let mut store = self.0.alerts.lock().await;
        if undo {
            store.alerts.unacknowledge(id)
        } else {
            store.alerts.acknowledge(id)
        };
        if active_messages(&store.alerts).is_empty() {
            // Nothing has recovered, so the usual all-clear would be wrong.
            self.0.node.notices().forget(&[NoticeTopic::Resources]);
        }
        self.publish_notice(&mut store, Vec::new());
        store.save().await
    }

    pub(super) async fn update_alerts(&self, measurement: &Measurement) {
        let mut options = Default::default();
        let storages = self.storages();
        let mut reported_elsewhere = BTreeSet::new();
        let mut configured_storages = Some(BTreeSet::new());
        if let Some(membership) = self.0.node.membership() {
            let roster = membership.roster();
            let read = membership.replica.read(move |replica: &Replica| {
                let path = Path::setting("options").ok()?;
                Some(effective_fields(&path, replica.document(&path)?, &roster))
            });
            let Ok(fields) = read.await else { return };
            options = fields.unwrap_or_default();
            reported_elsewhere = self.reported_elsewhere(&membership, &storages);
            configured_storages = self.0.programs.storage_ids();
        }
        let mut store = self.0.alerts.lock().await;
        let (devices, disk_check) = self.observed_devices();
        // A live measurement covers too short a time to judge the CPU by.
        let figures = self.sampled().map_or(measurement.figures, |sample| sample.figures);
        let observation = Observation {
            options: &options,
            figures: &figures,
            file_systems: &measurement.file_systems,
            read_only: &measurement.read_only,
            unresponsive: &measurement.unresponsive,
            storages: &storages,
            reported_elsewhere: &reported_elsewhere,
            configured_storages: configured_storages.as_ref(),
            devices: &devices,
            disk_check: &disk_check,
        };
        let announced = store.alerts.update(&observation, self.0.node.now().mono);
        self.publish_notice(&mut store, announced);
        // A full disk is an alert of its own, and the next evaluation tries again.
        let _ = store.save().await;
    }

    /// Of the online nodes that have a shared storage, the one with the lowest ID reports it.
    fn reported_elsewhere(
        &self,
        membership: &Membership,
        storages: &[StorageUsage],
    ) -> BTreeSet<String> {
        let alive = membership.members.alive();
        let records = self.records();
        let lower = records.range(..membership.me).filter(|(node, _)| alive.contains(node));
        let reported = Vec::from_iter(lower.flat_map(|(_, record)| &record.shared_storage));

        let mut elsewhere = BTreeSet::new();
        for local in storages.iter().filter(|storage| storage.is_shared) {
            let id_hash = SharedUsage::hash(&local.id);
            // A record that shows it much emptier is stale or false, and must not silence the alert.
            if reported.iter().any(|shared| {
                shared.id_hash == id_hash && shared.used.abs_diff(local.used) <= local.total / 10
            }) {
                elsewhere.insert(local.id.clone());
            }
        }
        elsewhere
    }

    fn publish_notice(&self, store: &mut AlertStore, announced: Vec<String>) {
        let notices = self.0.node.notices();
        let message = active_messages(&store.alerts).join("; ");
        let was_active = store.has_notice;
        store.has_notice = !message.is_empty();
        let notice = store.has_notice.then(|| NoticeText::new(message, HINT));
        notices.set(NoticeTopic::Resources, notice);
        // `set` reports a notice only when it begins, so later alerts are reported here.
        if was_active {
            for message in announced {
                notices.report_newly_affected(NoticeTopic::Resources, message);
            }
        }
        notices.share_current(NoticeTopic::Resources);
    }
}

fn active_messages(alerts: &Alerts) -> Vec<String> {
    let active = alerts.list().into_iter().filter(|alert| alert.state == AlertState::Active);
    active.map(|alert| alert.message).collect()
}

impl AlertStore {
    /// Writes the file if anything has changed.
    async fn save(&mut self) -> io::Result<()> {
        let alerts = self.alerts.without_pending();
        if alerts == self.saved {
            return Ok(());
        }
        let Some(file) = self.file.clone() else { return Ok(()) };
        let bytes = serde_json::to_vec(&alerts)?;
        spawn_blocking(move || Replacement::new(file).mode(0o600).write(&bytes)).await??;
        self.saved = alerts;
        Ok(())
    }
}
