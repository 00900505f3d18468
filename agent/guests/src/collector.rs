//! The task that collects this node's guest inventory. It never waits for an engine, and reads
//! files on blocking threads.
//!
//! A periodic *scan* of the host finds the engines, and each gets a task that reports its guests
//! (`source`). The collector merges those reports with *samples* of the guests' load and with the
//! requests of other tasks, and publishes the result as [`LocalGuests`].

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use peerage_base::task::{spawn, spawn_blocking};
use peerage_engines::{self as engines, EnginePaths, EngineSite};
use peerage_helper::HelperClient;
use peerage_inventory::{
    Engine, Guest, GuestCollector, GuestKey, Inventory, Report, Source, machine_id_hash,
};
use peerage_types::notice::NoticeText;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::arrivals::{ARRIVALS, Arrival, Arrivals};
use super::cache::FileCache;
use super::history::GuestHistory;
use super::local::{InventoryStage, LocalGuests};
use super::problems::GuestProblems;
use super::sampling::Samples;
use super::{Guests, source};

/// Interval between scans for installed engines.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);
const SCANS_PER_IDENTITY_READ: u32 = 12;

/// Interval between samples of the guests' CPU and memory usage.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(15);
const FIRST_SAMPLE_DELAY: Duration = Duration::from_millis(600);

/// Time to wait for the first listing of all engines before a partial inventory is shown.
const STARTUP_WAIT: Duration = Duration::from_secs(1);

/// Name of the cache file that lists the containers run by systemd units.
const UNITS: &str = "units";
/// Name of the cache file with this node's last known guests.
pub(super) const LAST_KNOWN: &str = "own";
const SAVE_INTERVAL: Duration = Duration::from_secs(600);

/// Capacity of the queues of reports and of requests.
pub(super) const QUEUE_LENGTH: usize = 16;

/// A request to the collector task.
pub(super) enum CollectorRequest {
    /// Forgets a container whose systemd unit no longer exists.
    RemoveUnit(GuestKey),
    /// Connects to an engine again, and lists its guests.
    Relist(Engine),
    /// Replaces the addresses that a VM's guest agent has reported.
    SetAddresses(GuestKey, Vec<IpAddr>),
    /// Replaces the VMs whose traffic is observed, and their addresses.
    SetObservedAddresses(BTreeMap<GuestKey, Vec<IpAddr>>),
    /// Says whether interrupted work on VMs cannot be recovered.
    SetRecoveryFailing(bool),
    /// Replaces what is known of migrations.
    SetMigrations(MigrationSummary),
    /// Records the live migration of the VM with this UUID to this node.
    AddArrival(String, Arrival),
}

/// What the list of guests and the node's health show of its migrations.
#[derive(Debug, Default)]
pub struct MigrationSummary {
    /// The status words that replace libvirt's, by UUID.
    pub statuses: BTreeMap<String, &'static str>,
    /// Whether a migration waits to learn which node owns its guest.
    pub is_in_doubt: bool,
}

/// Spawns the collector task, which publishes to `local_guests`.
pub(super) fn spawn_collector(
    guests: &Guests,
    engine_paths: EnginePaths,
    local_guests: watch::Sender<LocalGuests>,
    request_rx: mpsc::Receiver<CollectorRequest>,
) {
    let helper = guests.helper().clone();
    let Guests { cache, history, change_count, .. } = guests.clone();
    let (reports, report_rx) = mpsc::channel(QUEUE_LENGTH);
    spawn(async move {
        let units = cache.read_items(UNITS).await;
        spawn(save_guests_on_change(local_guests.subscribe(), cache.clone(), history.clone()));
        let task = CollectorTask {
            collector: GuestCollector::new(units.clone(), cache.read_items(LAST_KNOWN).await),
            saved_units: units,
            arrivals: Arrivals::new(cache.read_items(ARRIVALS).await),
            engine_paths: Arc::new(engine_paths),
            helper,
            cache,
            history,
            change_count,
            local_guests,
            reports,
            sources: BTreeMap::new(),
            host: None,
            samples: Samples::default(),
            agent_addresses: BTreeMap::new(),
            observed_addresses: BTreeMap::new(),
            is_recovery_failing: false,
            migrations: MigrationSummary::default(),
            jobs: JoinSet::new(),
        };
        task.run(report_rx, request_rx).await;
    });
}

/// Saves the guests to disk, so that they can be shown if an engine is failing after the agent
/// restarts.
pub(super) async fn save_last_known_guests(
    local_guests: &watch::Receiver<LocalGuests>,
    cache: &FileCache,
    now_ms: u64,
) {
    let LocalGuests { inventory, stage, .. } = local_guests.borrow().clone();
    if stage == InventoryStage::Complete {
        cache.write_items(LAST_KNOWN, inventory.last_known(now_ms)).await;
    }
}

async fn save_guests_on_change(
    mut local_guests: watch::Receiver<LocalGuests>,
    cache: FileCache,
    history: GuestHistory,
) -> Option<()> {
    let mut saved_digest = None;
    loop {
        let unsaved = local_guests.wait_for(|local| {
            local.complete_digest().is_some_and(|digest| Some(digest) != saved_digest)
        });
        saved_digest = Some(unsaved.await.ok()?.summary.digest);
        save_last_known_guests(&local_guests, &cache, history.node.now().wall_ms).await;
        sleep(SAVE_INTERVAL).await;
    }
}

struct CollectorTask {
    collector: GuestCollector,
    saved_units: Vec<Guest>,
    arrivals: Arrivals,
    engine_paths: Arc<EnginePaths>,
    helper: HelperClient,
    cache: FileCache,
    history: GuestHistory,
    change_count: watch::Sender<u64>,
    local_guests: watch::Sender<LocalGuests>,
    reports: mpsc::Sender<(Source, Report)>,
    sources: BTreeMap<Source, (EngineSite, AbortOnDropHandle<()>)>,
    /// The result of the latest host scan.
    host: Option<HostScan>,
    samples: Samples,
    agent_addresses: BTreeMap<GuestKey, Vec<IpAddr>>,
    observed_addresses: BTreeMap<GuestKey, Vec<IpAddr>>,
    is_recovery_failing: bool,
    migrations: MigrationSummary,
    jobs: JoinSet<JobResult>,
}

/// The result of a host scan.
#[derive(Clone, Default, PartialEq)]
struct HostScan {
    sites: Vec<EngineSite>,
    /// The number of running guests for each engine that cannot be queried.
    running: BTreeMap<Source, u32>,
    /// The containers whose unit files no longer exist.
    lost_units: Vec<GuestKey>,
    macs: Vec<String>,
    machine: Option<u64>,
}

enum JobResult {
    Scanned(HostScan),
    Sampled { samples: Samples, covers_all: bool },
}

impl CollectorTask {
    async fn run(
        mut self,
        mut report_rx: mpsc::Receiver<(Source, Report)>,
        mut request_rx: mpsc::Receiver<CollectorRequest>,
    ) {
        let start = Instant::now();
        // The times of the next engine scan and the next load sample. Each is `None` while that job
        // is running, and `sample_at` also until there is a guest to sample.
        let mut scan_at = Some(start);
        let mut sample_at = None;
        let mut scan_count = 0;
        let mut is_sampling = false;
        let mut last_full_sample = start;
        loop {
            let is_starting = self.local_guests.borrow().stage == InventoryStage::Starting;
            let should_publish = tokio::select! {
                () = self.local_guests.closed() => return,
                () = sleep_until(start + STARTUP_WAIT), if is_starting => true,
                Some((source, report)) = report_rx.recv() => {
                    let now_ms = self.history.node.now().wall_ms;
                    self.sources.contains_key(&source) && self.collector.apply_report(source, report, now_ms)
                }
                Some(request) = request_rx.recv() => {
                    // The engine may just have been installed.
                    if matches!(request, CollectorRequest::Relist(_)) && scan_at.is_some() {
                        scan_at = Some(Instant::now());
                    }
                    self.handle_request(request);
                    true
                }
                () = sleep_until(scan_at.unwrap_or(start)), if scan_at.is_some() => {
                    self.start_scan(scan_count % SCANS_PER_IDENTITY_READ == 0);
                    scan_at = None;
                    scan_count = scan_count.wrapping_add(1);
                    false
                }
                () = sleep_until(sample_at.unwrap_or(start)), if sample_at.is_some() => {
                    self.start_sampling(last_full_sample.elapsed() >= SAMPLE_INTERVAL);
                    sample_at = None;
                    is_sampling = true;
                    false
                }
                Some(Ok(job)) = self.jobs.join_next() => match job {
                    JobResult::Scanned(host) => {
                        scan_at = Some(Instant::now() + DISCOVERY_INTERVAL);
                        self.apply_scan(host)
                    }
                    JobResult::Sampled { samples, covers_all } => {
                        self.samples = samples;
                        is_sampling = false;
                        if covers_all {
                            last_full_sample = Instant::now();
                        }
                        self.publish_inventory(start);
                        self.publish_loads(covers_all);
                        true
                    }
                },
            };
            if !should_publish {
                continue;
            }
            self.publish_inventory(start);

            // Schedule the next sample, which is due early if a guest has none yet.
            let inventory = self.local_guests.borrow().inventory.clone();
            if !is_sampling && inventory.guests.iter().any(|guest| !guest.state.is_off()) {
                let due = if self.samples.is_incomplete(&inventory) {
                    Instant::now() + FIRST_SAMPLE_DELAY
                } else {
                    last_full_sample + SAMPLE_INTERVAL
                };
                sample_at = Some(sample_at.map_or(due, |at| at.min(due)));
            }
        }
    }

    fn handle_request(&mut self, request: CollectorRequest) {
        match request {
            CollectorRequest::RemoveUnit(key) => self.collector.remove_unit(&key),
            CollectorRequest::Relist(engine) => {
                for (site, task) in self.sources.values_mut() {
                    if site.source.engine == engine {
                        *task = spawn_watcher(site, &self.helper, &self.reports);
                    }
                }
            }
            CollectorRequest::SetAddresses(key, addresses) => {
                self.agent_addresses.insert(key, addresses);
                self.agent_addresses.retain(|_, addresses| !addresses.is_empty());
            }
            CollectorRequest::SetObservedAddresses(addresses) => {
                self.observed_addresses = addresses
            }
            CollectorRequest::SetMigrations(summary) => {
                self.migrations = summary;
                self.update_notice(&self.local_guests.borrow().inventory);
            }
            CollectorRequest::AddArrival(uuid, arrival) => {
                let inventory = self.local_guests.borrow().inventory.clone();
                let arrivals = self.arrivals.insert(uuid, arrival, &inventory);
                let cache = self.cache.clone();
                spawn(async move { cache.write_items(ARRIVALS, arrivals).await });
            }
            CollectorRequest::SetRecoveryFailing(is_failing) => {
                self.is_recovery_failing = is_failing;
                self.update_notice(&self.local_guests.borrow().inventory);
            }
        }
    }

    fn update_notice(&self, inventory: &Inventory) {
        let problems = GuestProblems {
            engines: engines_notice(inventory),
            is_migration_in_doubt: self.migrations.is_in_doubt,
            is_recovery_failing: self.is_recovery_failing,
        };
        problems.report(self.history.node.notices());
    }

    /// Scans the host in the background. Unless `reads_identity` is set, the host's MAC addresses
    /// and machine ID are taken from the previous scan.
    fn start_scan(&mut self, reads_identity: bool) {
        let engine_paths = self.engine_paths.clone();
        let mut scan = self.host.clone().unwrap_or_default();
        let inventory = self.local_guests.borrow().inventory.clone();
        // Check only rootful containers: a rootless container's unit file is in a home directory,
        // which the agent cannot read.
        let mut stopped: Vec<Guest> = self.collector.units().cloned().collect();
        stopped.retain(|guest| {
            guest.user.is_none() && inventory.guest(&guest.full_key()) == Some(guest)
        });

        self.jobs.spawn_blocking(move || {
            if reads_identity {
                scan.macs = engines::own_macs();
                let machine_id = fs::read_to_string("/etc/machine-id").ok();
                scan.machine = machine_id.and_then(|id| machine_id_hash(&id));
            }
            scan.sites = engines::discover_engines(&engine_paths);
            scan.running.clear();
            for status in inventory.sources.iter().filter(|status| status.health.is_unqueryable()) {
                if let Some(count) = engines::count_running_by_cgroups(status.source) {
                    scan.running.insert(status.source, count);
                }
            }
            stopped.retain(|guest| !guest.unit().is_some_and(engines::unit_exists));
            scan.lost_units = stopped.iter().map(Guest::full_key).collect();
            JobResult::Scanned(scan)
        });
    }

    /// Starts a task for each new engine and stops those of removed engines. Returns whether
    /// anything changed.
    fn apply_scan(&mut self, host: HostScan) -> bool {
        // Treat a unit as removed only if two scans in a row miss it, because
        // `systemctl daemon-reload` briefly deletes the files that Podman's Quadlet generates.
        let lost_before = self.host.iter().flat_map(|previous| &previous.lost_units);
        for key in lost_before.filter(|key| host.lost_units.contains(key)) {
            self.collector.remove_unit(key);
        }
        if self.host.as_ref() == Some(&host) && host.lost_units.is_empty() {
            return false;
        }

        for source in self.sources.keys() {
            if !host.sites.iter().any(|site| site.source == *source) {
                self.collector.remove_source(*source);
            }
        }
        self.sources.retain(|_, (site, _)| host.sites.contains(site));
        for site in &host.sites {
            self.sources.entry(site.source).or_insert_with(|| {
                (site.clone(), spawn_watcher(site, &self.helper, &self.reports))
            });
        }

        self.local_guests.send_modify(|local| local.sites = host.sites.clone().into());
        self.host = Some(host);
        true
    }

    fn start_sampling(&mut self, covers_all: bool) {
        let samples = self.samples.clone();
        let inventory = self.local_guests.borrow().inventory.clone();
        self.jobs.spawn(async move {
            let next = spawn_blocking(move || samples.resample(&inventory, covers_all));
            JobResult::Sampled { samples: next.await.unwrap_or_default(), covers_all }
        });
    }

    /// Merges the engines' reports with the host scan, the known addresses and the migrations.
    fn build_inventory(&mut self) -> Inventory {
        let host = self.host.clone().unwrap_or_default();
        self.collector
            .record_unqueryable_running_counts(|source| host.running.get(&source).copied());
        let mut networks = self.samples.networks();
        // These replace the entries of the host's ARP table, which can be stale for hours.
        for (guest, addresses) in &self.observed_addresses {
            networks.entry(guest.clone()).or_default().addresses.clone_from(addresses);
        }
        for (guest, addresses) in &self.agent_addresses {
            networks.entry(guest.clone()).or_default().addresses.extend(addresses);
        }
        let mut inventory = Inventory {
            macs: host.macs,
            machine: host.machine,
            ..self.collector.inventory(&networks)
        };
        for guest in inventory.guests.iter_mut().filter(|guest| guest.is_manageable()) {
            if let Some(status) = self.migrations.statuses.get(&guest.id) {
                guest.word = (*status).to_owned();
            }
            self.arrivals.restore_start_time(guest);
        }
        inventory
    }

    /// Publishes the inventory and its stage, if they have changed. `start` is when the task began.
    fn publish_inventory(&mut self, start: Instant) {
        let inventory = self.build_inventory();
        let before = self.local_guests.borrow().clone();
        let have_all_reported =
            self.sources.keys().all(|source| inventory.status(*source).is_some());
        let stage = if self.host.is_some() && have_all_reported {
            InventoryStage::Complete
        } else if start.elapsed() >= STARTUP_WAIT {
            InventoryStage::Partial
        } else {
            InventoryStage::Starting
        };
        let stage = stage.max(before.stage);
        let mut with_unreported = None;
        if stage != InventoryStage::Complete {
            with_unreported = self.collector.with_unreported(&inventory).map(Arc::new);
        }
        self.save_units();

        let has_changed = inventory != *before.inventory;
        let has_view_changed = has_changed || with_unreported != before.with_unreported;
        if !has_view_changed && stage == before.stage {
            return;
        }
        if has_changed {
            self.history.record_changes(&before.inventory, &inventory);
            self.update_notice(&inventory);
        }

        let has_engines = !inventory.sources.is_empty()
            || !before.inventory.sources.is_empty()
            || before.with_unreported.is_some();
        // One update, so that a task that waits for the stage finds the guests of that stage.
        self.local_guests.send_modify(|local| {
            local.stage = stage;
            local.with_unreported = with_unreported;
            if has_changed {
                local.before = Some((local.summary.digest, local.inventory.clone()));
                local.loads = self.samples.loads(&inventory);
                local.summary = inventory.summary();
                local.inventory = Arc::new(inventory);
            }
        });
        if has_view_changed && has_engines {
            self.change_count.send_modify(|count| *count += 1);
        }
    }

    fn publish_loads(&self, covers_all: bool) {
        self.local_guests.send_modify(|local| {
            local.loads = self.samples.loads(&local.inventory);
            local.sample += 1;
        });
        if covers_all {
            let local_guests = self.local_guests.borrow().clone();
            self.history.add_loads(&local_guests.inventory, &local_guests.loads);
        }
    }

    fn save_units(&mut self) {
        if self.collector.units().ne(&self.saved_units) {
            self.saved_units = self.collector.units().cloned().collect();
            let cache = self.cache.clone();
            let units = self.saved_units.clone();
            spawn(async move { cache.write_items(UNITS, units).await });
        }
    }
}

fn spawn_watcher(
    site: &EngineSite,
    helper: &HelperClient,
    reports: &mpsc::Sender<(Source, Report)>,
) -> AbortOnDropHandle<()> {
    let watcher = source::watch_engine(site.clone(), helper.clone(), reports.clone());
    AbortOnDropHandle::new(spawn(watcher))
}

fn engines_notice(inventory: &Inventory) -> Option<NoticeText> {
    let faults = inventory.sources.iter().filter(|status| status.health.is_fault());
    let faults: Vec<String> = faults
        .map(|status| format!("{} ({}): {}", status.source, status.health.as_str(), status.why))
        .collect();
    let hint =
        "check the engine's own journal; until it answers, its guests are shown as last known";
    (!faults.is_empty()).then(|| NoticeText::new(faults.join("; "), hint))
}
