//! Checks the disks, arrays and pools of this host.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use peerage_helper::HelperClient;
use peerage_helper::disks::physical_disks;
use peerage_model::helper::{HostRequest, HostResponse};
use peerage_model::resources::disks::{Disk, DiskReport, Health, Pool};
use peerage_model::resources::mdstat::parse_mdstat;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::Resources;
use super::sampler::read;

/// A little longer than the helper waits for its subprocess.
const HELPER_TIMEOUT: Duration = Duration::from_secs(110);

const NOT_ALLOWED: &str =
    "this node does not allow disk checks: as root, run `peerage helper allow disks`";

impl Resources {
    /// Returns the result of the last check.
    pub fn disks(&self) -> DiskReport {
        DiskReport::clone(&self.state().disks)
    }

    /// Checks the disks, unless a check is running or the last one is younger than `age_max`.
    pub async fn check_disks(&self, age_max: Duration) {
        let Ok(mut checked) = self.0.disks_checked.try_lock() else { return };
        if checked.is_some_and(|at| at.elapsed() < age_max) {
            return;
        }
        let Ok(mut report) = spawn_blocking(list_from_kernel).await else { return };
        // The first check lists the disks at once, since SMART can take long.
        if self.disks().disks.is_empty() {
            Arc::make_mut(&mut self.state().disks).disks = report.disks.clone();
        }
        let answer = ask_helper(self.0.helper.get()).await;
        *checked = (!matches!(answer, Ok(None))).then(Instant::now);
        let earlier = self.disks();
        match answer {
            Ok(Some(answer)) => add_health(&mut report, answer, &earlier),
            Ok(None) => report.unchecked = Some(NOT_ALLOWED.to_owned()),
            Err(why) => report = DiskReport { unchecked: Some(why), ..earlier },
        }
        self.state().disks = report.into();
    }

    /// Reads the state of the software RAID arrays, which needs no privilege.
    pub(super) fn check_arrays(&self) {
        let (arrays, disks) = (read_arrays(), &mut self.state().disks);
        let pools = &mut Arc::make_mut(disks).pools;
        *pools =
            arrays.into_iter().chain(pools.iter().filter(|it| it.kind == "zfs").cloned()).collect();
    }
}

/// Returns `None` if root does not allow the check.
async fn ask_helper(helper: Option<&HelperClient>) -> Result<Option<DiskReport>, String> {
    let Some(helper) = helper else { return Ok(None) };
    match timeout(HELPER_TIMEOUT, helper.request_host(&HostRequest::CheckDisks))
        .await
        .map_err(|_| "the disk check did not finish")??
    {
        HostResponse::Disks(report) => Ok(Some(report)),
        _ => Ok(None),
    }
}

/// A container sees the disks and arrays of its host, which are not its own to report.
fn is_container() -> bool {
    ["/run/systemd/container", "/run/.containerenv", "/.dockerenv"]
        .iter()
        .any(|it| Path::new(it).exists())
}

fn read_arrays() -> Vec<Pool> {
    if is_container() {
        Vec::new()
    } else {
        parse_mdstat(&read("/proc/mdstat")).into_iter().map(|it| it.0).collect()
    }
}

/// Lists what the kernel shows to every user. It does not touch the disks.
fn list_from_kernel() -> DiskReport {
    let disk = |name: String| {
        let attribute = |path: &str| read(&format!("/sys/block/{name}/{path}")).trim().to_owned();
        let kind = match name.as_str() {
            name if name.starts_with("nvme") => "nvme",
            name if name.starts_with("vd") || name.starts_with("xvd") => "virtual",
            _ if attribute("queue/rotational") == "1" => "hdd",
            _ => "ssd",
        };
        let size = attribute("size").parse::<u64>().unwrap_or_default().saturating_mul(512);
        Disk {
            device: format!("/dev/{name}"),
            model: attribute("device/model"),
            kind: kind.to_owned(),
            size,
            ..Disk::default()
        }
    };
    DiskReport {
        disks: physical_disks().into_iter().filter(|_| !is_container()).map(disk).collect(),
        pools: read_arrays(),
        ..DiskReport::default()
    }
}

/// Adds the helper's findings. A disk that sleeps or does not answer keeps those of the `earlier` check.
fn add_health(report: &mut DiskReport, answer: DiskReport, earlier: &DiskReport) {
    for disk in &mut report.disks {
        let find =
            |report: &DiskReport| report.disks.iter().find(|it| it.device == disk.device).cloned();
        let Some(mut found) = find(&answer) else { continue };
        if let Some(before) = find(earlier).filter(|_| found.health == Health::Unknown) {
            found = Disk { asleep: found.asleep, ..before };
        }
        let model = if found.model.is_empty() { disk.model.clone() } else { found.model.clone() };
        *disk = Disk { model, kind: disk.kind.clone(), size: disk.size, ..found };
    }
    let has_failed = answer.pools.is_empty() && answer.unchecked.is_some();
    report.pools.extend(
        earlier
            .pools
            .iter()
            .filter(|it| has_failed && it.kind == "zfs")
            .cloned()
            .chain(answer.pools),
    );
    (report.hidden_file_systems, report.unchecked) = (answer.hidden_file_systems, answer.unchecked);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleeping_disk_keeps_its_last_health() {
        let report = |health, asleep| DiskReport {
            disks: vec![Disk { device: "/dev/sda".into(), health, asleep, ..Disk::default() }],
            ..DiskReport::default()
        };
        let mut now = report(Health::Unknown, false);
        add_health(&mut now, report(Health::Unknown, true), &report(Health::Failed, false));
        assert_eq!(now, report(Health::Failed, true));
    }
}
