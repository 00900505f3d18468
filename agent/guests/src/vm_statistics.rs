//! Polls libvirt for the sizes and counters of this node's VMs, and turns the counters into rates.
//!
//! While no VM runs, libvirt is asked only on request, so that it can exit when it is idle.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::guests::statistics::{VmStatistics, VmTransfers};
use peerage_engines::{
    DeviceCounters, DomainStatistics, find_unresponsive_domains, read_domain_statistics,
};
use peerage_inventory::{Engine, State};
use peerage_node::node::Node;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::local::LocalGuests;

/// The interval between readings while a VM runs.
const INTERVAL: Duration = Duration::from_secs(15);

/// The shortest interval between readings, however often VMs change.
const INTERVAL_MIN: Duration = Duration::from_secs(2);

/// A reading that takes longer is discarded, because its time is too uncertain for a rate.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Older statistics count as unknown.
const AGE_MAX: Duration = Duration::from_secs(45);

/// How long a request waits for a new reading.
const REFRESH_WAIT: Duration = Duration::from_secs(1);

/// Maximum number of unfinished readings. One that waits for a hung QEMU keeps one of libvirt's 20
/// threads, so it is never abandoned and repeated.
const READINGS_MAX: usize = 3;

/// A QEMU that has not answered for this long counts as hung.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(30);

/// The latest statistics. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct VmStatisticsPoller {
    latest: watch::Sender<Option<(Instant, Vec<VmStatistics>)>>,
    reading_requested: Arc<Notify>,
}

impl VmStatisticsPoller {
    /// Returns the latest statistics, or none if they are too old.
    pub(super) fn latest(&self) -> Vec<VmStatistics> {
        match &*self.latest.borrow() {
            Some((at, vms)) if at.elapsed() < AGE_MAX => vms.clone(),
            _ => Vec::new(),
        }
    }

    /// Like [`latest`](Self::latest), but first asks libvirt if no periodic reading has done so.
    pub(super) async fn fetch(&self) -> Vec<VmStatistics> {
        let mut changes = self.latest.subscribe();
        let is_current = changes.borrow().as_ref().is_some_and(|(at, _)| at.elapsed() < INTERVAL);
        if !is_current {
            self.reading_requested.notify_one();
            // After the timeout, the previous reading is the best there is.
            let _ = timeout(REFRESH_WAIT, changes.changed()).await;
        }
        self.latest()
    }

    /// Returns the UUIDs of the running VMs whose QEMU hangs. libvirt is asked only if a VM lacks its
    /// rates, because each QEMU that gives them has answered.
    pub(super) async fn find_unresponsive(&self, guests: &LocalGuests) -> Vec<String> {
        let latest = self.latest();
        let has_silent_vm = libvirt_vms(guests).iter().any(|(name, state)| {
            *state == State::Running
                && !latest.iter().any(|vm| vm.name == *name && vm.rates.is_some())
        });
        if !has_silent_vm {
            return Vec::new();
        }
        let Some(site) = guests.libvirt_site() else { return Vec::new() };

        match timeout(READ_TIMEOUT, find_unresponsive_domains(site, UNRESPONSIVE_AFTER)).await {
            Ok(Ok(uuids)) => uuids,
            // The collector reports a libvirt that fails or hangs.
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }

    /// Takes readings until the collector ends.
    pub(super) async fn run(self, node: Arc<Node>, mut local_guests: watch::Receiver<LocalGuests>) {
        let mut meters = BTreeMap::new();
        let mut readings = JoinSet::new();
        let mut known_vms = Vec::new();
        let mut last_start = Instant::now();
        let mut is_requested = false;
        loop {
            let guests = local_guests.borrow_and_update().clone();
            let site = guests.libvirt_site();
            let vms = libvirt_vms(&guests);
            let is_any_on = vms.iter().any(|(_, state)| !state.is_off());
            is_requested |= vms != known_vms;
            known_vms = vms;

            let may_read = site.is_some() && !known_vms.is_empty() && readings.len() < READINGS_MAX;
            let due = last_start + if is_requested { INTERVAL_MIN } else { INTERVAL };
            tokio::select! {
                changed = local_guests.changed() => if changed.is_err() { return },
                () = self.reading_requested.notified() => is_requested = true,
                () = sleep_until(due), if may_read && (is_requested || is_any_on) => {
                    let Some(site) = site.cloned() else { continue };
                    let started = Instant::now();
                    let now_s = node.now().wall_ms / 1000;
                    readings.spawn(async move { (started, read_domain_statistics(&site, now_s).await) });
                    last_start = started;
                    is_requested = false;
                }
                Some(Ok((started, reading))) = readings.join_next() => {
                    if started.elapsed() < READ_TIMEOUT {
                        // The collector reports libvirt's errors. Here they only make the figures unknown.
                        let vms = match reading {
                            Ok(domains) => update_meters(&mut meters, &node.id().to_string(), domains),
                            Err(_) => Vec::new(),
                        };
                        self.latest.send_replace(Some((Instant::now(), vms)));
                    }
                }
            }
        }
    }
}

/// Returns the name and the state of each libvirt VM.
fn libvirt_vms(guests: &LocalGuests) -> Vec<(String, State)> {
    let vms = guests.inventory.guests.iter().filter(|guest| guest.engine == Engine::Libvirt);
    vms.map(|vm| (vm.name.clone(), vm.state)).collect()
}

/// Adds a reading to the meters of the running VMs, and drops the other meters.
fn update_meters(
    meters: &mut BTreeMap<String, TransferMeter>,
    node_id: &str,
    domains: Vec<DomainStatistics>,
) -> Vec<VmStatistics> {
    let now = Instant::now();
    let mut earlier = std::mem::take(meters);
    let mut vms = Vec::new();
    for domain in domains {
        let Ok(uuid) = domain.uuid.parse() else { continue };
        let mut meter = earlier.remove(&domain.uuid).unwrap_or_default();
        let rates = meter.update(&domain, now);
        vms.push(VmStatistics {
            node_id: node_id.to_owned(),
            uuid,
            name: domain.name,
            cores: domain.cores,
            memory_bytes: domain.memory_kib.saturating_mul(1024),
            memory_used_bytes: domain.memory_used_kib.map(|kib| kib.saturating_mul(1024)),
            totals: domain.run.map(|_| meter.totals),
            rates,
        });
        if domain.run.is_some() {
            meters.insert(domain.uuid, meter);
        }
    }
    vms
}

/// Adds up the growth of each device's counters. A plain sum over the devices would drop when one is
/// unplugged, which Prometheus takes for a reset and shows as a spike.
#[derive(Default)]
struct TransferMeter {
    previous: Option<CounterReading>,
    totals: VmTransfers<u64>,
}

struct CounterReading {
    at: Instant,
    run: u32,
    disks: DeviceCounters,
    cards: DeviceCounters,
}

impl TransferMeter {
    /// Adds a reading, and returns the rates since the last complete one of the same run.
    fn update(&mut self, domain: &DomainStatistics, at: Instant) -> Option<VmTransfers<f64>> {
        let current = CounterReading {
            at,
            run: domain.run?,
            disks: domain.disks.clone()?,
            cards: domain.cards.clone()?,
        };
        let previous = self.previous.take().filter(|previous| previous.run == current.run);
        // The reading is kept even if there is no earlier one to compare it with.
        let current = self.previous.insert(current);
        let previous = previous?;

        let (disk_read, disk_write) = growth(&previous.disks, &current.disks);
        let (net_in, net_out) = growth(&previous.cards, &current.cards);
        let totals = &mut self.totals;
        totals.disk_read = totals.disk_read.saturating_add(disk_read);
        totals.disk_write = totals.disk_write.saturating_add(disk_write);
        totals.net_in = totals.net_in.saturating_add(net_in);
        totals.net_out = totals.net_out.saturating_add(net_out);

        let seconds = (at - previous.at).as_secs_f64();
        (seconds > 0.0).then(|| VmTransfers {
            disk_read: disk_read as f64 / seconds,
            disk_write: disk_write as f64 / seconds,
            net_in: net_in as f64 / seconds,
            net_out: net_out as f64 / seconds,
        })
    }
}

/// Returns by how much the counters have grown on the devices that are in both readings.
fn growth(before: &DeviceCounters, after: &DeviceCounters) -> (u64, u64) {
    let mut inward = 0_u64;
    let mut outward = 0_u64;
    for (name, counters) in after {
        let Some(earlier) = before.get(name) else { continue };
        inward = inward.saturating_add(counters.0.saturating_sub(earlier.0));
        outward = outward.saturating_add(counters.1.saturating_sub(earlier.1));
    }
    (inward, outward)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a reading of a domain whose disks have read these bytes.
    fn reading(run: u32, disks: Option<&[(&str, u64)]>) -> DomainStatistics {
        DomainStatistics {
            run: Some(run),
            disks: disks.map(|disks| {
                disks.iter().map(|(name, read)| ((*name).to_owned(), (*read, 0))).collect()
            }),
            cards: Some(DeviceCounters::new()),
            ..DomainStatistics::default()
        }
    }

    #[test]
    fn rates_have_no_spike_after_an_unplugged_disk_a_busy_domain_or_a_restart() {
        let start = Instant::now();
        let mut meter = TransferMeter::default();
        for (seconds, domain, rate, total) in [
            (0, reading(1, Some(&[("vda", 5_000), ("vdb", 9_000)])), None, 0),
            (10, reading(1, Some(&[("vda", 5_100), ("vdb", 9_100)])), Some(20.0), 200),
            (20, reading(1, Some(&[("vda", 5_200)])), Some(10.0), 300),
            (30, reading(1, None), None, 300),
            (40, reading(1, Some(&[("vda", 5_400)])), Some(10.0), 500),
            (50, reading(2, Some(&[("vda", 90_000)])), None, 500),
        ] {
            let rates = meter.update(&domain, start + Duration::from_secs(seconds));
            assert_eq!(rates.map(|rates| rates.disk_read), rate, "at {seconds} s");
            assert_eq!(meter.totals.disk_read, total, "at {seconds} s");
        }
    }
}
