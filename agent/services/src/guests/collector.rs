//! The task that collects this node's guest inventory. It never waits for an engine, and reads
//! files on blocking threads.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use peerage_engines::{self as engines, EnginePaths, EngineSite};
use peerage_helper::HelperClient;
use peerage_model::guests::{
    Guest, GuestCollector, GuestKey, Inventory, Report, Source, machine_id_hash,
};
use peerage_types::notice::{NoticeKind, NoticeText};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::cache::FileCache;
use super::history::GuestHistory;
use super::local::{InventoryStage, LocalGuests};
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
const LAST_KNOWN: &str = "own";
const SAVE_INTERVAL: Duration = Duration::from_secs(600);

/// Capacity of the report queue.
const REPORTS_MAX: usize = 16;

/// Spawns the collector task. Returns a watch on this node's guests, and a sender for reporting
/// containers whose systemd unit no longer exists.
pub(super) fn spawn(
    places: EnginePaths,
    helper: HelperClient,
    cache: FileCache,
    history: GuestHistory,
    change_count: watch::Sender<u64>,
) -> (watch::Receiver<LocalGuests>, mpsc::Sender<GuestKey>) {
    let (own, published) = watch::channel(LocalGuests {
        sample: rand::random::<u32>().into(),
        ..LocalGuests::default()
    });
    let ((reports, report_rx), (losses, lost)) =
        (mpsc::channel(REPORTS_MAX), mpsc::channel(REPORTS_MAX));
    tokio::spawn(async move {
        let units = cache.read(UNITS).await;
        tokio::spawn(save_changes(own.subscribe(), cache.clone(), history.clone()));
        let task = CollectorTask {
            collector: GuestCollector::new(units.clone(), cache.read(LAST_KNOWN).await),
            saved_units: units,
            places: Arc::new(places),
            helper,
            cache,
            history,
            change_count,
            own,
            reports,
            sources: BTreeMap::new(),
            host: None,
            samples: Samples::default(),
            jobs: JoinSet::new(),
        };
        task.run(report_rx, lost).await;
    });
    (published, losses)
}

/// Saves the guests to disk, so that they can be shown if an engine is failing after the agent
/// restarts.
pub(super) async fn save(own: &watch::Receiver<LocalGuests>, cache: &FileCache, now_ms: u64) {
    let LocalGuests { inventory, stage, .. } = own.borrow().clone();
    if stage == InventoryStage::Complete {
        cache.write(LAST_KNOWN, inventory.last_known(now_ms)).await;
    }
}

async fn save_changes(
    mut own: watch::Receiver<LocalGuests>,
    cache: FileCache,
    history: GuestHistory,
) -> Option<()> {
    let mut saved = None;
    loop {
        let is_unsaved = |own: &LocalGuests| {
            own.stage == InventoryStage::Complete && Some(own.summary.digest) != saved
        };
        saved = Some(own.wait_for(is_unsaved).await.ok()?.summary.digest);
        save(&own, &cache, history.node.now().wall_ms).await;
        sleep(SAVE_INTERVAL).await;
    }
}

struct CollectorTask {
    collector: GuestCollector,
    saved_units: Vec<Guest>,
    places: Arc<EnginePaths>,
    helper: HelperClient,
    cache: FileCache,
    history: GuestHistory,
    change_count: watch::Sender<u64>,
    own: watch::Sender<LocalGuests>,
    reports: mpsc::Sender<(Source, Report)>,
    sources: BTreeMap<Source, (EngineSite, AbortOnDropHandle<()>)>,
    /// The result of the latest host scan.
    host: Option<HostScan>,
    samples: Samples,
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
        mut lost: mpsc::Receiver<GuestKey>,
    ) {
        let start = Instant::now();
        // The times of the next engine scan and the next load sample. Each is `None` while that job
        // is running.
        let (mut find_at, mut sample_at) = (Some(start), None);
        let (mut finds, mut is_sampling, mut sampled_all) = (0, false, start);
        loop {
            let is_starting = self.own.borrow().stage == InventoryStage::Starting;
            let changed = tokio::select! {
                () = self.own.closed() => return,
                () = sleep_until(start + STARTUP_WAIT), if is_starting => true,
                Some((source, report)) = report_rx.recv() => {
                    let now_ms = self.history.node.now().wall_ms;
                    self.sources.contains_key(&source) && self.collector.apply_report(source, report, now_ms)
                }
                Some(key) = lost.recv() => {
                    self.collector.remove_unit(&key);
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
                    CollectorJobResult::Sampled(samples, of_all) => {
                        (self.samples, is_sampling) = (samples, false);
                        sampled_all = if of_all { Instant::now() } else { sampled_all };
                        self.publish(start);
                        self.publish_loads(of_all);
                        true
                    }
                },
            };
            if !changed {
                continue;
            }
            self.publish(start);
            let inventory = self.own.borrow().inventory.clone();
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

    fn start_scan(&mut self, reads_identity: bool) {
        let (places, before) = (self.places.clone(), self.host.clone().unwrap_or_default());
        let inventory = self.own.borrow().inventory.clone();
        // Check only rootful containers: a rootless container's unit file is in a home directory,
        // which the agent cannot read.
        let stopped = self
            .collector
            .units()
            .filter(|it| it.user.is_none() && inventory.guest(&it.full_key()) == Some(it));
        let stopped: Vec<Guest> = stopped.cloned().collect();
        self.jobs.spawn_blocking(move || {
            let unasked = inventory.sources.iter().filter(|status| status.health.is_unqueryable());
            let lost =
                stopped.iter().filter(|guest| !guest.unit().is_some_and(engines::unit_exists));
            let machine = || machine_id_hash(&fs::read_to_string("/etc/machine-id").ok()?);
            let (macs, machine) = if reads_identity {
                (engines::own_macs(), machine())
            } else {
                (before.macs, before.machine)
            };
            CollectorJobResult::Found(HostScan {
                sites: engines::discover(&places),
                running: unasked
                    .filter_map(|it| {
                        Some((it.source, engines::count_running_by_cgroups(it.source)?))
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
        before
            .filter(|key| host.lost_units.contains(key))
            .for_each(|key| self.collector.remove_unit(key));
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
            let task = || {
                tokio::spawn(source::watch_engine(
                    site.clone(),
                    self.helper.clone(),
                    self.reports.clone(),
                ))
            };
            self.sources
                .entry(site.source)
                .or_insert_with(|| (site.clone(), AbortOnDropHandle::new(task())));
        }

        self.own.send_modify(|own| own.sites = host.sites.clone().into());
        self.host = Some(host);
        true
    }

    fn start_sampling(&mut self, of_all: bool) {
        let (samples, inventory) = (self.samples.clone(), self.own.borrow().inventory.clone());
        self.jobs.spawn(async move {
            let next = spawn_blocking(move || samples.resample(&inventory, of_all));
            CollectorJobResult::Sampled(next.await.unwrap_or_default(), of_all)
        });
    }

    fn publish(&mut self, start: Instant) {
        let host = self.host.clone().unwrap_or_default();
        self.collector.count_unqueryable(|source| host.running.get(&source).copied());
        let inventory = Inventory {
            macs: host.macs,
            machine: host.machine,
            ..self.collector.inventory(&self.samples.networks())
        };
        let before = self.own.borrow().clone();
        let stage = match self.host.is_some()
            && self.sources.keys().all(|source| inventory.status(*source).is_some())
        {
            true => InventoryStage::Complete,
            false if start.elapsed() >= STARTUP_WAIT => InventoryStage::Partial,
            false => InventoryStage::Starting,
        };
        if stage > before.stage {
            self.own.send_modify(|own| own.stage = stage);
        }
        self.save_units();
        if inventory == *before.inventory {
            return;
        }
        self.history.record_changes(&before.inventory, &inventory);
        self.history.node.notices().set(NoticeKind::Engines, engines_notice(&inventory));
        let is_news = !inventory.sources.is_empty() || !before.inventory.sources.is_empty();
        self.own.send_modify(|own| {
            own.before = Some((own.summary.digest, own.inventory.clone()));
            own.loads = inventory.guests.iter().map(|guest| self.samples.load(guest)).collect();
            (own.summary, own.inventory) = (inventory.summary(), Arc::new(inventory));
        });
        if is_news {
            self.change_count.send_modify(|count| *count += 1);
        }
    }

    fn publish_loads(&self, of_all: bool) {
        self.own.send_modify(|own| {
            own.loads = own.inventory.guests.iter().map(|guest| self.samples.load(guest)).collect();
            own.sample += 1;
        });
        if of_all {
            let own = self.own.borrow().clone();
            self.history.add_loads(&own.inventory, &own.loads);
        }
    }

    fn save_units(&mut self) {
        if self.collector.units().ne(&self.saved_units) {
            self.saved_units = self.collector.units().cloned().collect();
            let (cache, units) = (self.cache.clone(), self.saved_units.clone());
            tokio::spawn(async move { cache.write(UNITS, units).await });
        }
    }
}

fn engines_notice(inventory: &Inventory) -> Option<NoticeText> {
    let faults = inventory.sources.iter().filter(|status| status.health.is_fault());
    let faults: Vec<String> =
        faults.map(|it| format!("{} ({}): {}", it.source, it.health.as_str(), it.why)).collect();
    let hint =
        "check the engine's own journal; until it answers, its guests are shown as last known";
    (!faults.is_empty()).then(|| NoticeText::new(faults.join("; "), hint))
}
