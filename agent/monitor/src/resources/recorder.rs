//! Measures the host periodically, and records the history.

use std::time::Duration;

use peerage_api::monitor::resources::{Range, UsageHistory};
use peerage_base::task::spawn_blocking;
use peerage_inventory::{Engine, GuestKey};
use peerage_monitor_proto::resources::Figures;
use peerage_node::membership::Membership;
use peerage_types::address::Address;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::{Measurement, Resources, Subject, history_file};

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(15);
const FIRST_SAMPLE_DELAY: Duration = Duration::from_secs(1);
const SAVE_INTERVAL: Duration = Duration::from_secs(600);
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1800);

/// A history with more minutes than this is worth showing.
const YOUNG_MINUTES_MAX: usize = 11;

/// The interval after a check that has failed.
const DISK_RETRY_INTERVAL: Duration = Duration::from_secs(300);

/// The first disk check waits this long, to keep it out of the boot.
const FIRST_DISK_CHECK_DELAY: Duration = Duration::from_secs(60);

impl Resources {
    /// Writes the history file, if there is one.
    pub async fn save(&self) {
        let file = self.0.file.lock().await;
        let Some(path) = file.clone() else { return };
        if self.sampled().is_none() {
            return;
        }
        let encoded = self.state().history.encode();
        let vm_history = self.state().vm_history.clone();
        let saving = spawn_blocking(move || {
            let saved = history_file::save(&path, &encoded)
                .and_then(|()| history_file::save_vm_history(&path, &vm_history));
            if let Err(error) = saved {
                warn!("the history cannot be saved in {}: {error}", path.display());
            }
        });
        let _ = saving.await;
    }

    pub(super) async fn run_recorder(self) {
        let saving = async {
            loop {
                sleep(SAVE_INTERVAL).await;
                self.save().await;
            }
        };
        let pool_changed = Notify::new();
        let checking_disks = async {
            let mut delay = FIRST_DISK_CHECK_DELAY;
            let mut due_at = Instant::now();
            loop {
                let has_changed = timeout(delay, pool_changed.notified()).await.is_ok();
                // The check that has failed may have been one that a user or a rollout asked for.
                if has_changed || self.needs_early_disk_check() || Instant::now() >= due_at {
                    due_at = Instant::now() + DISK_CHECK_INTERVAL;
                    let age_max = if has_changed { Duration::ZERO } else { FIRST_DISK_CHECK_DELAY };
                    self.check_disks(age_max).await;
                }
                delay = DISK_RETRY_INTERVAL;
            }
        };
        tokio::join!(self.sample_periodically(&pool_changed), saving, checking_disks);
    }

    async fn sample_periodically(&self, pool_changed: &Notify) {
        let mut earlier = self.measure(None).await;
        sleep(FIRST_SAMPLE_DELAY).await;
        loop {
            earlier = self.measure(earlier).await;
            let has_pool_changed = self.check_arrays().await;
            if has_pool_changed {
                pool_changed.notify_one();
            }
            if let Some(measurement) = &earlier {
                self.add_to_history(measurement);
                self.add_to_vm_history(measurement.time_s);
                self.0.sampled.send_replace(earlier.clone());
                self.update_alerts(measurement).await;
            }
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Adds up the online hosts. A member that is reached on loopback is on this host, as in a demo.
    fn cluster_total(&self, membership: &Membership, own: &Measurement) -> Figures {
        let alive = membership.members.alive();
        let roster = membership.roster();
        let records = self.records();
        let elsewhere = roster.current().filter(|member| {
            let is_on_this_host =
                !member.addresses.is_empty() && member.addresses.iter().all(Address::is_loopback);
            member.id != membership.me && alive.contains(&member.id) && !is_on_this_host
        });
        let others =
            Vec::from_iter(elsewhere.filter_map(|member| Some(&records.get(&member.id)?.figures)));
        Figures::total(others.into_iter().chain([&own.figures]))
    }

    pub(super) fn add_to_first_minutes(&self, measurement: &Measurement) {
        let Some(membership) = self.0.node.membership() else { return };
        let cluster = membership.datacenter;
        let time_s = measurement.time_s;
        if self.state().first_minutes.is_open(cluster, time_s) {
            let total = self.cluster_total(&membership, measurement);
            self.state().first_minutes.add(cluster, time_s, total);
        }
    }

    /// Returns the cluster's usage in steps of seconds, while its last hour is almost empty.
    pub fn young_cluster_history(&self) -> Option<UsageHistory> {
        let cluster = self.0.node.membership()?.datacenter;
        let hour = self.history(Subject::Cluster(cluster), Range::Hour);
        let minutes = hour.series.values().map(|values| values.iter().flatten().count()).max()?;
        self.state()
            .first_minutes
            .history(cluster, self.now_s())
            .filter(|_| minutes <= YOUNG_MINUTES_MAX)
    }

    fn add_to_vm_history(&self, time_s: u64) {
        let vms = self.vm_statistics();
        let mut state = self.state();
        for vm in vms {
            // In the order of `VM_COLUMNS`.
            let sample = [
                vm.memory_used_bytes.map(|bytes| bytes as f64),
                vm.rates.map(|rates| rates.disk_read),
                vm.rates.map(|rates| rates.disk_write),
                vm.rates.map(|rates| rates.net_in),
                vm.rates.map(|rates| rates.net_out),
            ];
            if sample.iter().any(Option::is_some) {
                let key = GuestKey { engine: Engine::Libvirt, key: vm.uuid.to_string() };
                state.vm_history.add(&Subject::Guest(&key).name(), time_s, &sample);
            }
        }
    }

    fn add_to_history(&self, measurement: &Measurement) {
        let storages = self.storages();
        let guests = self.0.guests.local_loads();
        let cluster = self.0.node.membership().map(|membership| {
            (membership.datacenter, self.cluster_total(&membership, measurement))
        });
        let time_s = measurement.time_s;
        let history = &mut self.state().history;
        history.add(&Subject::Node.name(), time_s, measurement.figures.values());
        if let Some((id, total)) = cluster {
            history.add(&Subject::Cluster(id).name(), time_s, total.values());
        }
        for storage in &storages {
            let sample = [Some(storage.used as f64), Some(storage.total as f64)];
            history.add(&Subject::Storage(&storage.id).name(), time_s, &sample);
        }
        for (guest, load) in &guests {
            let sample = [
                load.cpu_percent().map(|percent| percent / 100.0),
                load.memory_bytes().map(|bytes| bytes as f64),
            ];
            if sample != [None; 2] {
                history.add(&Subject::Guest(guest).name(), time_s, &sample);
            }
        }
    }
}
