//! Checks the disks, arrays and pools of this host.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use peerage_base::blocking::run_isolated;
use peerage_helper::HelperClient;
use peerage_helper::storage::disks::{physical_disks, pool_states};
use peerage_helper_proto::{HostRequest, HostResponse};
use peerage_monitor_proto::resources::alerts::{AlertKind, CheckOutcome, Device};
use peerage_monitor_proto::resources::disks::{
    Counters, Disk, DiskCheck, DiskReport, Health, Pool,
};
use peerage_monitor_proto::resources::mdstat::parse_mdstat;
use tokio::time::timeout;

use super::Resources;
use super::sampler::read;

/// A little longer than the helper waits for its subprocess.
const HELPER_TIMEOUT: Duration = Duration::from_secs(110);

/// A driver can hold a lock on its files in `/proc` and `/sys` while its device hangs.
const KERNEL_TIMEOUT: Duration = Duration::from_secs(10);

/// The unit of a disk's `size` in sysfs, whatever its real sector size.
const SECTOR_BYTES: u64 = 512;

const NOT_ALLOWED: &str =
    "this node does not allow disk checks: as root, run `peerage helper allow disks`";

/// What is known of the disks, arrays and pools.
#[derive(Default)]
pub(super) struct DiskState {
    /// The disks and ZFS pools. A health is what was last observed.
    report: DiskReport,
    counters: BTreeMap<String, Counters>,
    /// The identity of each disk, by its device.
    identities: BTreeMap<String, Identity>,
    /// The devices of the disks that have stopped answering.
    silent: BTreeSet<String>,
    outcome: CheckOutcome,
    arrays: Vec<(Pool, Counters)>,
    /// Whether the arrays could not be read the last time.
    are_arrays_unknown: bool,
    pool_states: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Eq)]
struct Identity {
    id: String,
    is_removable: bool,
}

impl Resources {
    /// Returns the result of the last check.
    pub fn disks(&self) -> DiskReport {
        self.state().disks.to_report()
    }

    /// Checks the disks, unless the last check is younger than `age_max`. Waits for one that runs.
    pub async fn check_disks(&self, age_max: Duration) {
        let asked_at = Instant::now();
        let mut checked = self.0.disks_checked.lock().await;
        if checked.is_some_and(|at| asked_at.saturating_duration_since(at) <= age_max) {
            return;
        }
        let result = match run_isolated("/sys/block", KERNEL_TIMEOUT, list_from_kernel).await {
            Ok(listed) => {
                // The disks are listed at once, since SMART can take long.
                self.state().disks.set_listed(listed);
                ask_helper(self.0.helper.get()).await
            }
            Err(_) => Err(CheckOutcome::Failed("the kernel does not list the disks".to_owned())),
        };
        // A check that was not allowed does not count, so the next call asks again.
        *checked = (result != Err(CheckOutcome::NotAllowed)).then(Instant::now);
        self.state().disks.set_checked(result);
        if let Some(measurement) = self.measure_live().await {
            self.update_alerts(&measurement).await;
        }
    }

    /// Returns whether the last check has failed, or a disk has not answered it.
    pub(super) fn needs_early_disk_check(&self) -> bool {
        let disks = &self.state().disks;
        !disks.silent.is_empty() || disks.outcome.failure().is_some()
    }

    /// Reads the states of the software RAID arrays and ZFS pools, which needs no privilege. Returns
    /// whether a pool has changed its state, which is never so before the first disk check.
    pub(super) async fn check_arrays(&self) -> bool {
        let states = run_isolated("/proc/mdstat", KERNEL_TIMEOUT, || {
            if is_container() {
                return Default::default();
            }
            (parse_mdstat(&read("/proc/mdstat")), pool_states())
        })
        .await;
        let disks = &mut self.state().disks;
        disks.are_arrays_unknown = states.is_err();
        let Ok((arrays, pools)) = states else { return false };
        disks.arrays = arrays;
        let has_changed = pools != disks.pool_states;
        disks.pool_states = pools;
        has_changed && disks.outcome != CheckOutcome::Pending
    }

    pub(super) fn observed_devices(&self) -> (Vec<Device>, CheckOutcome) {
        let disks = &self.state().disks;
        (disks.to_devices(), disks.outcome.clone())
    }
}

impl DiskState {
    /// Replaces the list of disks. One that was there before keeps its findings.
    fn set_listed(&mut self, listed: Vec<(Disk, Identity)>) {
        let identities = BTreeMap::from_iter(
            listed.iter().map(|(disk, identity)| (disk.device.clone(), identity.clone())),
        );
        self.silent.retain(|device| self.identities.get(device) == identities.get(device));

        let mut disks = Vec::new();
        for (disk, _) in listed {
            let is_same = self.identities.get(&disk.device) == identities.get(&disk.device);
            let earlier =
                self.report.disks.iter().find(|known| is_same && known.device == disk.device);
            disks.push(earlier.cloned().unwrap_or(disk));
        }
        self.report.disks = disks;
        self.identities = identities;
    }

    /// Merges the result of a check into the listed disks, and replaces the pools.
    fn set_checked(&mut self, result: Result<DiskCheck, CheckOutcome>) {
        let (mut check, outcome) = match result {
            Ok(check) => {
                let outcome = match check.report.unchecked.clone() {
                    None => CheckOutcome::Complete,
                    Some(why) if check.has_all_disks => CheckOutcome::Partial(AlertKind::Disk, why),
                    Some(why) if check.has_all_pools => CheckOutcome::Partial(AlertKind::Pool, why),
                    Some(why) => CheckOutcome::Failed(why),
                };
                (check, outcome)
            }
            Err(outcome) => (DiskCheck::default(), outcome),
        };
        for disk in &mut self.report.disks {
            let checked = check.report.disks.iter().find(|checked| checked.device == disk.device);
            match checked {
                Some(checked) if checked.health != Health::Unknown => {
                    let model = if checked.model.is_empty() { &disk.model } else { &checked.model };
                    let model = model.clone();
                    let kind = disk.kind.clone();
                    *disk = Disk { model, kind, size: disk.size, ..checked.clone() };
                    self.silent.remove(&disk.device);
                }
                // The disk is asleep or has not answered, and keeps its earlier findings.
                Some(checked) => {
                    disk.asleep = checked.asleep;
                    if !checked.asleep && disk.health != Health::Unknown {
                        self.silent.insert(disk.device.clone());
                    }
                    let counters = self.counters.remove(&disk.device).unwrap_or_default();
                    check.counters.insert(disk.device.clone(), counters);
                }
                None => {
                    disk.health = Health::Unknown;
                    disk.temperature = None;
                    disk.asleep = false;
                    disk.problems.clear();
                    self.silent.remove(&disk.device);
                }
            }
        }

        // After a failure, the pools are still listed, but nothing is known of them.
        let are_pools_unknown = outcome.failure().is_some() && !outcome.covers(AlertKind::Pool);
        if are_pools_unknown && check.report.pools.is_empty() {
            for Pool { name, kind, .. } in self.report.pools.drain(..) {
                check.report.pools.push(Pool { name, kind, ..Pool::default() });
            }
        }
        self.report.pools = check.report.pools;
        self.counters = check.counters;
        self.report.hidden_file_systems = check.report.hidden_file_systems;
        self.report.unchecked = match &outcome {
            CheckOutcome::NotAllowed => Some(NOT_ALLOWED.to_owned()),
            outcome => outcome.failure().map(str::to_owned),
        };
        self.outcome = outcome;
    }

    fn to_report(&self) -> DiskReport {
        let mut report = self.report.clone();
        for disk in report.disks.iter_mut().filter(|disk| self.silent.contains(&disk.device)) {
            disk.health = disk.health.or_worse(Health::Warning);
            disk.temperature = None;
            disk.problems.push("it no longer answers its health check".to_owned());
        }
        report.pools.splice(0..0, self.arrays().map(|(array, _)| array));
        report
    }

    fn arrays(&self) -> impl Iterator<Item = (Pool, Counters)> {
        self.arrays.iter().cloned().map(|(mut array, counters)| {
            if self.are_arrays_unknown {
                array.add_problem(Health::Warning, "its state cannot be read".to_owned());
            }
            (array, counters)
        })
    }

    fn to_devices(&self) -> Vec<Device> {
        let mut devices = Vec::new();
        for disk in &self.report.disks {
            let Some(identity) = self.identities.get(&disk.device) else { continue };
            let is_silent = self.silent.contains(&disk.device);
            devices.push(Device {
                kind: AlertKind::Disk,
                identity: identity.id.clone(),
                name: disk.device.clone(),
                health: if is_silent { Health::Unknown } else { disk.health },
                problems: disk.problems.clone(),
                counters: self.counters.get(&disk.device).cloned().unwrap_or_default(),
                is_asleep: disk.asleep && !is_silent,
                is_removable: identity.is_removable,
            });
        }
        for (array, counters) in self.arrays() {
            devices.push(pool_device(AlertKind::Array, array, counters));
        }
        for pool in &self.report.pools {
            let counters = self.counters.get(&pool.name).cloned().unwrap_or_default();
            devices.push(pool_device(AlertKind::Pool, pool.clone(), counters));
        }
        devices
    }
}

fn pool_device(kind: AlertKind, pool: Pool, counters: Counters) -> Device {
    let Pool { name, health, problems, .. } = pool;
    Device {
        kind,
        identity: name.clone(),
        name,
        health,
        problems,
        counters,
        is_asleep: false,
        is_removable: false,
    }
}

async fn ask_helper(helper: Option<&HelperClient>) -> Result<DiskCheck, CheckOutcome> {
    let helper = helper.ok_or(CheckOutcome::NotAllowed)?;
    let response =
        timeout(HELPER_TIMEOUT, helper.request_host(&HostRequest::CheckDisksWithCounters));
    let why = match response.await {
        Ok(Ok(HostResponse::DiskCheck(check))) => return Ok(check),
        Ok(Ok(_)) => return Err(CheckOutcome::NotAllowed),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it did not finish in time".to_owned(),
    };
    // The check itself has failed only if the helper responds and allows it.
    match timeout(KERNEL_TIMEOUT, helper.list_capabilities()).await {
        Ok(Ok(Some(allowed))) if allowed.get("disks") == Some(&true) => {
            Err(CheckOutcome::Failed(why))
        }
        _ => Err(CheckOutcome::NoHelper(why)),
    }
}

/// A container sees the disks and arrays of its host, which are not its own to report.
fn is_container() -> bool {
    ["/run/systemd/container", "/run/.containerenv", "/.dockerenv"]
        .iter()
        .any(|path| Path::new(path).exists())
}

/// Lists what the kernel shows to every user. It does not touch the disks.
fn list_from_kernel() -> Vec<(Disk, Identity)> {
    let mut ids = BTreeSet::new();
    let names = physical_disks().into_iter().filter(|_| !is_container());
    names.map(|name| read_disk(&name, &mut ids)).collect()
}

/// Reads one disk from sysfs. `ids` has the WWIDs that identify other disks.
fn read_disk(name: &str, ids: &mut BTreeSet<String>) -> (Disk, Identity) {
    let kind = match name {
        name if name.starts_with("nvme") => "nvme",
        name if name.starts_with("vd") || name.starts_with("xvd") => "virtual",
        _ if read_attribute(name, "queue/rotational") == "1" => "hdd",
        _ => "ssd",
    };
    let size = read_attribute(name, "size")
        .parse::<u64>()
        .unwrap_or_default()
        .saturating_mul(SECTOR_BYTES);
    let device = format!("/dev/{name}");
    let model = read_attribute(name, "device/model");
    // The paths of a multipath disk, and the disks of some USB enclosures, share one WWID.
    let wwids = ["wwid", "device/wwid"].map(|path| read_attribute(name, path)).into_iter();
    let mut wwids = wwids.map(|wwid| Vec::from_iter(wwid.split_whitespace()).join("_"));
    // Take the first WWID that no other disk has taken, or else the device path.
    let id =
        wwids.find(|wwid| !wwid.is_empty() && ids.insert(wwid.clone())).unwrap_or(device.clone());
    let bus = fs::read_link(format!("/sys/block/{name}")).unwrap_or_default();
    // USB disks, iSCSI disks (which are below a session) and virtual devices can come and go.
    let is_removable =
        ["/usb", "/session", "/virtual/"].iter().any(|part| bus.to_string_lossy().contains(part));
    let disk = Disk { device, model, kind: kind.to_owned(), size, ..Disk::default() };
    (disk, Identity { id, is_removable })
}

fn read_attribute(name: &str, path: &str) -> String {
    read(&format!("/sys/block/{name}/{path}")).trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sda(health: Health, asleep: bool) -> Disk {
        Disk { device: "/dev/sda".into(), health, asleep, ..Disk::default() }
    }

    /// Returns the health that is shown after a check with this result.
    fn check(state: &mut DiskState, id: &str, checked: Option<Disk>) -> Health {
        let identity = Identity { id: id.into(), is_removable: false };
        state.set_listed(vec![(sda(Health::Unknown, false), identity)]);
        let report = checked.map(|disk| DiskReport { disks: vec![disk], ..DiskReport::default() });
        let check = report.map(|report| DiskCheck { report, ..DiskCheck::default() });
        state.set_checked(check.ok_or(CheckOutcome::Failed("it hangs".into())));
        state.to_report().disks[0].health
    }

    #[test]
    fn only_a_sleeping_disk_keeps_its_last_health() {
        let state = &mut DiskState::default();
        let silent = Some(sda(Health::Unknown, false));
        assert_eq!(check(state, "a", Some(sda(Health::Ok, false))), Health::Ok);
        assert_eq!(check(state, "a", Some(sda(Health::Unknown, true))), Health::Ok);
        assert_eq!(check(state, "a", silent.clone()), Health::Warning);
        assert_eq!(check(state, "b", silent), Health::Unknown, "it was replaced");
        assert_eq!(check(state, "b", Some(sda(Health::Ok, false))), Health::Ok);
        assert_eq!(check(state, "b", None), Health::Unknown, "the check has failed");
    }
}
