//! The task that collects this node's guest inventory. It never waits for an engine, and reads
//! files on blocking threads.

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
use super::source;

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
pub(super) const LAST_KNOWN: &str = "own";
const SAVE_INTERVAL: Duration = Duration::from_secs(600);

/// Capacity of the report queue.
const REPORTS_MAX: usize = 16;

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

/// Spawns the collector task. Returns a watch on this node's guests, and a sender for requests.
pub(super) fn spawn_collector(
    engine_paths: EnginePaths,
    helper: HelperClient,
    cache: FileCache,
    history: GuestHistory,
    change_count: watch::Sender<u64>,
) -> (watch::Receiver<LocalGuests>, mpsc::Sender<CollectorRequest>) {
    let (local_guests, published) = watch::channel(LocalGuests {
        sample: rand::random::<u32>().into(),
        ..LocalGuests::default()
    });
    let (reports, report_rx) = mpsc::channel(REPORTS_MAX);
    let (requests, request_rx) = mpsc::channel(REPORTS_MAX);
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
    (published, requests)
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
    let mut saved = None;
    loop {
        let unsaved = local_guests
            .wait_for(|local| local.complete_digest().is_some_and(|digest| Some(digest) != saved));
        saved = Some(unsaved.await.ok()?.summary.digest);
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
    jobs: JoinSet<CollectorJobResult>,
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

/// The result of a background job.
enum CollectorJobResult {
    Found(HostScan),
    /// The samples, and whether they cover all guests.
    Sampled(Samples, bool),
}

impl CollectorTask {
    async fn run(
        mut self,
        mut report_rx: mpsc::Receiver<(Source, Report)>,
        mut request_rx: mpsc::Receiver<CollectorRequest>,
    ) {
        let start = Instant::now();
        // The times of the next engine scan and the next load sample. Each is `None` while that job
        // is running.
        let mut find_at = Some(start);
        let mut sample_at = None;
        let mut finds = 0;
        let mut is_sampling = false;
        let mut sampled_all = start;
        loop {
            let is_starting = self.local_guests.borrow().stage == InventoryStage::Starting;
            let changed = tokio::select! {
                () = self.local_guests.closed() => return,
                () = sleep_until(start + STARTUP_WAIT), if is_starting => true,
                Some((source, report)) = report_rx.recv() => {
                    let now_ms = self.history.node.now().wall_ms;
                    self.sources.contains_key(&source) && self.collector.apply_report(source, report, now_ms)
                }
                Some(request) = request_rx.recv() => {
                    // The engine may just have been installed.
                    if matches!(request, CollectorRequest::Relist(_)) {
                        find_at = find_at.map(|_| Instant::now());
                    }
                    self.handle_request(request);
                    true
                }
                () = sleep_until(find_at.unwrap_or(start)), if find_at.is_some() => {
                    self.start_scan(finds % SCANS_PER_IDENTITY_READ == 0);
                    (find_at, finds) = (None, finds.wrapping_add(1));
                    false
                }
                () = sleep_until(sample_at.unwrap_or(start)), if sample_at.is_some() => {
                    self.start_sampling(sampled_all.elapsed() >= SAMPLE_INTERVAL);
                    (sample_at, is_sampling) = (None, true);
                    false
                }
                Some(Ok(job)) = self.jobs.join_next() => match job {
                    CollectorJobResult::Found(host) => {
                        find_at = Some(Instant::now() + DISCOVERY_INTERVAL);
                        self.apply_scan(host)
                    }
                    CollectorJobResult::Sampled(samples, covers_all) => {
                        (self.samples, is_sampling) = (samples, false);
                        sampled_all = if covers_all { Instant::now() } else { sampled_all };
                        self.publish_inventory(start);
                        self.publish_loads(covers_all);
                        true
                    }
                },
            };
            if !changed {
                continue;
            }
            self.publish_inventory(start);
            let inventory = self.local_guests.borrow().inventory.clone();
            if !is_sampling && inventory.guests.iter().any(|guest| !guest.state.is_off()) {
                let due = if self.samples.is_incomplete(&inventory) {
                    Instant::now() + FIRST_SAMPLE_DELAY
                } else {
                    sampled_all + SAMPLE_INTERVAL
                };
                sample_at = Some(sample_at.map_or(due, |at| at.min(due)));
            }
        }
    }

    fn handle_request(&mut self, request: CollectorRequest) {
        match request {
            CollectorRequest::RemoveUnit(key) => self.collector.remove_unit(&key),
            CollectorRequest::Relist(engine) => {
                for (site, task) in
                    self.sources.values_mut().filter(|entry| entry.0.source.engine == engine)
                {
                    let watch = source::watch_engine(
                        site.clone(),
                        self.helper.clone(),
                        self.reports.clone(),
                    );
                    *task = AbortOnDropHandle::new(spawn(watch));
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

    fn start_scan(&mut self, reads_identity: bool) {
        let engine_paths = self.engine_paths.clone();
        let before = self.host.clone().unwrap_or_default();
        let inventory = self.local_guests.borrow().inventory.clone();
        // Check only rootful containers: a rootless container's unit file is in a home directory,
        // which the agent cannot read.
        let stopped = self.collector.units().filter(|guest| {
            guest.user.is_none() && inventory.guest(&guest.full_key()) == Some(guest)
        });
        let stopped: Vec<Guest> = stopped.cloned().collect();
        self.jobs.spawn_blocking(move || {
            let unasked = inventory.sources.iter().filter(|status| status.health.is_unqueryable());
            let lost =
                stopped.iter().filter(|guest| !guest.unit().is_some_and(engines::unit_exists));
            let (macs, machine) = if reads_identity {
                let macs = engines::own_macs();
                let machine_id = fs::read_to_string("/etc/machine-id").ok();
                (macs, machine_id.and_then(|id| machine_id_hash(&id)))
            } else {
                (before.macs, before.machine)
            };
            CollectorJobResult::Found(HostScan {
                sites: engines::discover_engines(&engine_paths),
                running: unasked
                    .filter_map(|site| {
                        Some((site.source, engines::count_running_by_cgroups(site.source)?))
                    })
                    .collect(),
                lost_units: lost.map(Guest::full_key).collect(),
                macs,
                machine,
            })
        });
    }

    /// Starts a task for each new engine and stops those of removed engines. Returns whether
    /// anything changed.
    fn apply_scan(&mut self, host: HostScan) -> bool {
        // Treat a unit as removed only if two scans in a row miss it, because
        // `systemctl daemon-reload` briefly deletes the files that Podman's Quadlet generates.
        let before = self.host.iter().flat_map(|before| &before.lost_units);
        for key in before.filter(|key| host.lost_units.contains(key)) {
            self.collector.remove_unit(key);
        }
        if self.host.as_ref() == Some(&host) && host.lost_units.is_empty() {
            return false;
        }
        for source in self
            .sources
            .keys()
            .filter(|source| !host.sites.iter().any(|site| site.source == **source))
        {
            self.collector.remove_source(*source);
        }
        self.sources.retain(|_, (site, _)| host.sites.contains(site));
        for site in &host.sites {
            self.sources.entry(site.source).or_insert_with(|| {
                let watching =
                    source::watch_engine(site.clone(), self.helper.clone(), self.reports.clone());
                (site.clone(), AbortOnDropHandle::new(spawn(watching)))
            });
        }

        self.local_guests
            .send_modify(|local_guests| local_guests.sites = host.sites.clone().into());
        self.host = Some(host);
        true
    }

    fn start_sampling(&mut self, covers_all: bool) {
        let samples = self.samples.clone();
        let inventory = self.local_guests.borrow().inventory.clone();
        self.jobs.spawn(async move {
            let next = spawn_blocking(move || samples.resample(&inventory, covers_all));
            CollectorJobResult::Sampled(next.await.unwrap_or_default(), covers_all)
        });
    }

    fn publish_inventory(&mut self, start: Instant) {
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
        let before = self.local_guests.borrow().clone();
        let stage = match self.host.is_some()
            && self.sources.keys().all(|source| inventory.status(*source).is_some())
        {
            true => InventoryStage::Complete,
            false if start.elapsed() >= STARTUP_WAIT => InventoryStage::Partial,
            false => InventoryStage::Starting,
        };
        if stage > before.stage {
            self.local_guests.send_modify(|local_guests| local_guests.stage = stage);
        }
        self.save_units();
        if inventory == *before.inventory {
            return;
        }
        self.history.record_changes(&before.inventory, &inventory);
        self.update_notice(&inventory);
        let is_news = !inventory.sources.is_empty() || !before.inventory.sources.is_empty();
        self.local_guests.send_modify(|local_guests| {
            local_guests.before =
                Some((local_guests.summary.digest, local_guests.inventory.clone()));
            local_guests.loads =
                inventory.guests.iter().map(|guest| self.samples.load_of_guest(guest)).collect();
            (local_guests.summary, local_guests.inventory) =
                (inventory.summary(), Arc::new(inventory));
        });
        if is_news {
            self.change_count.send_modify(|count| *count += 1);
        }
    }

    fn publish_loads(&self, covers_all: bool) {
        self.local_guests.send_modify(|local_guests| {
            local_guests.loads = local_guests
                .inventory
                .guests
                .iter()
                .map(|guest| self.samples.load_of_guest(guest))
                .collect();
            local_guests.sample += 1;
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

fn engines_notice(inventory: &Inventory) -> Option<NoticeText> {
    let faults = inventory.sources.iter().filter(|status| status.health.is_fault());
    let faults: Vec<String> = faults
        .map(|status| format!("{} ({}): {}", status.source, status.health.as_str(), status.why))
        .collect();
    let hint =
        "check the engine's own journal; until it answers, its guests are shown as last known";
    (!faults.is_empty()).then(|| NoticeText::new(faults.join("; "), hint))
}
