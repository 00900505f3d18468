//! The task that collects this node's guest inventory. It never waits for an engine, and reads
//! files on blocking threads.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use peerage_engines::{self as engines, Places, Site};
use peerage_helper::Hands;
use peerage_model::guests::{Census, Guest, GuestKey, Inventory, Report, Source, machine_mark};
use peerage_types::notice::{NoticeKind, State};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::history::History;
use super::own::{Own, Stage};
use super::sampling::Samples;
use super::shelf::Shelf;
use super::source;

/// Interval between engine discovery runs. The next constant is the number of runs between reads of
/// the host's MAC addresses and machine id.
const FIND_EVERY: Duration = Duration::from_secs(5);
const FINDS_PER_IDENTITY: u32 = 12;

/// Interval between load samples. The next constant is the shorter delay for a guest that has just
/// started.
const SAMPLE_EVERY: Duration = Duration::from_secs(15);
const SAMPLE_SOON: Duration = Duration::from_millis(600);

/// Time to wait for the first listing of all engines before a partial inventory is shown.
const START_MAX: Duration = Duration::from_secs(1);

/// Cache file of the containers that systemd units run. The next constants are the cache file of
/// all guests and the minimum interval between its writes.
const UNITS: &str = "units";
const LAST_KNOWN: &str = "own";
const SAVE_EVERY: Duration = Duration::from_secs(600);

/// Capacity of the report queue.
const REPORTS_MAX: usize = 16;

/// Spawns the task. The returned sender accepts containers whose units no longer exist.
pub(super) fn spawn(
    places: Places,
    hands: Hands,
    shelf: Shelf,
    history: History,
    news: watch::Sender<u64>,
) -> (watch::Receiver<Own>, mpsc::Sender<GuestKey>) {
    let (own, published) =
        watch::channel(Own { sample: rand::random::<u32>().into(), ..Own::default() });
    let ((reports, heard), (losses, lost)) =
        (mpsc::channel(REPORTS_MAX), mpsc::channel(REPORTS_MAX));
    tokio::spawn(async move {
        let units = shelf.read(UNITS).await;
        tokio::spawn(save_changes(own.subscribe(), shelf.clone(), history.clone()));
        let task = Task {
            census: Census::new(units.clone(), shelf.read(LAST_KNOWN).await),
            saved_units: units,
            places: Arc::new(places),
            hands,
            shelf,
            history,
            news,
            own,
            reports,
            sources: BTreeMap::new(),
            host: None,
            samples: Samples::default(),
            jobs: JoinSet::new(),
        };
        task.run(heard, lost).await;
    });
    (published, losses)
}

/// Saves the guests to disk, so that they can be shown if an engine is failing after the agent
/// restarts.
pub(super) async fn save(own: &watch::Receiver<Own>, shelf: &Shelf, now_ms: u64) {
    let Own { inventory, stage, .. } = own.borrow().clone();
    if stage == Stage::Whole {
        shelf.write(LAST_KNOWN, inventory.last_known(now_ms)).await;
    }
}

async fn save_changes(mut own: watch::Receiver<Own>, shelf: Shelf, history: History) -> Option<()> {
    let mut saved = None;
    loop {
        let is_unsaved = |own: &Own| own.stage == Stage::Whole && Some(own.summary.digest) != saved;
        saved = Some(own.wait_for(is_unsaved).await.ok()?.summary.digest);
        save(&own, &shelf, history.node.now().wall_ms).await;
        sleep(SAVE_EVERY).await;
    }
}

struct Task {
    census: Census,
    saved_units: Vec<Guest>,
    places: Arc<Places>,
    hands: Hands,
    shelf: Shelf,
    history: History,
    news: watch::Sender<u64>,
    own: watch::Sender<Own>,
    reports: mpsc::Sender<(Source, Report)>,
    sources: BTreeMap<Source, (Site, AbortOnDropHandle<()>)>,
    /// The result of the latest host scan.
    host: Option<Host>,
    samples: Samples,
    jobs: JoinSet<Job>,
}

/// The result of a host scan.
#[derive(Clone, Default, PartialEq)]
struct Host {
    sites: Vec<Site>,
    /// The number of running guests for each engine that cannot be queried.
    running: BTreeMap<Source, u32>,
    /// The containers whose unit files no longer exist.
    lost_units: Vec<GuestKey>,
    macs: Vec<String>,
    machine: Option<u64>,
}

/// The result of a background job.
enum Job {
    Found(Host),
    /// The samples, and whether they cover all guests.
    Sampled(Samples, bool),
}

impl Task {
    async fn run(
        mut self,
        mut heard: mpsc::Receiver<(Source, Report)>,
        mut lost: mpsc::Receiver<GuestKey>,
    ) {
        let start = Instant::now();
        // A job's deadline is `None` while it is running.
        let (mut find_at, mut sample_at) = (Some(start), None);
        let (mut finds, mut is_sampling, mut sampled_all) = (0, false, start);
        loop {
            let is_starting = self.own.borrow().stage == Stage::Starting;
            let changed = tokio::select! {
                () = self.own.closed() => return,
                () = sleep_until(start + START_MAX), if is_starting => true,
                Some((source, report)) = heard.recv() => {
                    let now_ms = self.history.node.now().wall_ms;
                    self.sources.contains_key(&source) && self.census.hear(source, report, now_ms)
                }
                Some(key) = lost.recv() => {
                    self.census.forget_unit(&key);
                    true
                }
                () = sleep_until(find_at.unwrap_or(start)), if find_at.is_some() => {
                    self.find(finds % FINDS_PER_IDENTITY == 0);
                    (find_at, finds) = (None, finds.wrapping_add(1));
                    false
                }
                () = sleep_until(sample_at.unwrap_or(start)), if sample_at.is_some() => {
                    self.sample(sampled_all.elapsed() >= SAMPLE_EVERY);
                    (sample_at, is_sampling) = (None, true);
                    false
                }
                Some(Ok(job)) = self.jobs.join_next() => match job {
                    Job::Found(host) => {
                        find_at = Some(Instant::now() + FIND_EVERY);
                        self.take_host(host)
                    }
                    Job::Sampled(samples, of_all) => {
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
                let due = if self.samples.lack(&inventory) {
                    Instant::now() + SAMPLE_SOON
                } else {
                    sampled_all + SAMPLE_EVERY
                };
                sample_at = Some(sample_at.map_or(due, |at| at.min(due)));
            }
        }
    }

    fn find(&mut self, reads_identity: bool) {
        let (places, before) = (self.places.clone(), self.host.clone().unwrap_or_default());
        let inventory = self.own.borrow().inventory.clone();
        // A rootless container's unit is in a home directory, which the agent cannot read.
        let stopped = self
            .census
            .units()
            .filter(|it| it.user.is_none() && inventory.guest(&it.full_key()) == Some(it));
        let stopped: Vec<Guest> = stopped.cloned().collect();
        self.jobs.spawn_blocking(move || {
            let unasked = inventory.sources.iter().filter(|status| status.health.is_unasked());
            let lost =
                stopped.iter().filter(|guest| !guest.unit().is_some_and(engines::unit_exists));
            let machine = || machine_mark(&fs::read_to_string("/etc/machine-id").ok()?);
            let (macs, machine) = if reads_identity {
                (engines::own_macs(), machine())
            } else {
                (before.macs, before.machine)
            };
            Job::Found(Host {
                sites: engines::find(&places),
                running: unasked
                    .filter_map(|it| Some((it.source, engines::running_by_groups(it.source)?)))
                    .collect(),
                lost_units: lost.map(Guest::full_key).collect(),
                macs,
                machine,
            })
        });
    }

    /// Starts a task for each new engine and stops those of removed engines. Returns whether
    /// anything changed.
    fn take_host(&mut self, host: Host) -> bool {
        // A unit must be missing in two scans, because `systemctl daemon-reload` regenerates
        // Quadlet's files.
        let before = self.host.iter().flat_map(|before| &before.lost_units);
        before
            .filter(|key| host.lost_units.contains(key))
            .for_each(|key| self.census.forget_unit(key));
        if self.host.as_ref() == Some(&host) && host.lost_units.is_empty() {
            return false;
        }
        for source in self
            .sources
            .keys()
            .filter(|source| !host.sites.iter().any(|site| site.source == **source))
        {
            self.census.forget(*source);
        }
        self.sources.retain(|_, (site, _)| host.sites.contains(site));
        for site in &host.sites {
            let task = || {
                tokio::spawn(source::follow(site.clone(), self.hands.clone(), self.reports.clone()))
            };
            self.sources
                .entry(site.source)
                .or_insert_with(|| (site.clone(), AbortOnDropHandle::new(task())));
        }

        self.own.send_modify(|own| own.sites = host.sites.clone().into());
        self.host = Some(host);
        true
    }

    fn sample(&mut self, of_all: bool) {
        let (samples, inventory) = (self.samples.clone(), self.own.borrow().inventory.clone());
        self.jobs.spawn(async move {
            let next = spawn_blocking(move || samples.next(&inventory, of_all));
            Job::Sampled(next.await.unwrap_or_default(), of_all)
        });
    }

    fn publish(&mut self, start: Instant) {
        let host = self.host.clone().unwrap_or_default();
        self.census.count_unasked(|source| host.running.get(&source).copied());
        let inventory = Inventory {
            macs: host.macs,
            machine: host.machine,
            ..self.census.inventory(&self.samples.networks())
        };
        let before = self.own.borrow().clone();
        let stage = match self.host.is_some()
            && self.sources.keys().all(|source| inventory.status(*source).is_some())
        {
            true => Stage::Whole,
            false if start.elapsed() >= START_MAX => Stage::Partial,
            false => Stage::Starting,
        };
        if stage > before.stage {
            self.own.send_modify(|own| own.stage = stage);
        }
        self.save_units();
        if inventory == *before.inventory {
            return;
        }
        self.history.tell_changes(&before.inventory, &inventory);
        self.history.node.notices().set(NoticeKind::Engines, notice(&inventory));
        let is_news = !inventory.sources.is_empty() || !before.inventory.sources.is_empty();
        self.own.send_modify(|own| {
            own.before = Some((own.summary.digest, own.inventory.clone()));
            own.loads = inventory.guests.iter().map(|guest| self.samples.load(guest)).collect();
            (own.summary, own.inventory) = (inventory.summary(), Arc::new(inventory));
        });
        if is_news {
            self.news.send_modify(|count| *count += 1);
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
        if self.census.units().ne(&self.saved_units) {
            self.saved_units = self.census.units().cloned().collect();
            let (shelf, units) = (self.shelf.clone(), self.saved_units.clone());
            tokio::spawn(async move { shelf.write(UNITS, units).await });
        }
    }
}

fn notice(inventory: &Inventory) -> Option<State> {
    let faults = inventory.sources.iter().filter(|status| status.health.is_fault());
    let faults: Vec<String> =
        faults.map(|it| format!("{} ({}): {}", it.source, it.health.word(), it.why)).collect();
    let hint =
        "check the engine's own journal; until it answers, its guests are shown as last known";
    (!faults.is_empty()).then(|| State::new(faults.join("; "), hint))
}
