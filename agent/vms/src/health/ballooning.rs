//! The task that has a worker resize the balloons of VMs with a minimum of memory. On a node
//! without such a VM it only sleeps, and while memory is plentiful it starts no worker.

use std::fs;
use std::time::Duration;

use peerage_guest::vm::{VmContext, VmOutcome, VmRequest};
use peerage_inventory::Engine;
use tokio::time::sleep;
use tracing::debug;

use crate::Vms;

/// The time between two steps, as in Proxmox VE.
const INTERVAL: Duration = Duration::from_secs(10);

impl Vms {
    /// Shrinks VMs while their host is short of memory, and grows them again. Never returns.
    pub async fn run_ballooning(self) {
        let mut status = self.0.health.status.subscribe();
        // The running VMs when a worker last found them all at their full size. One that arrives
        // by migration may be shrunk.
        let mut at_rest = None;
        while status.wait_for(|status| status.has_min_memory).await.is_ok() {
            let running = self.running_vms();
            let is_idle = at_rest.as_ref() == Some(&running) && !may_be_short_of_memory();
            if !is_idle && !running.is_empty() {
                let worker = self.run_unattended(VmRequest::AdjustBalloons, VmContext::default());
                at_rest = match worker.await {
                    Ok(VmOutcome::Balloons { is_at_rest: true }) => Some(running),
                    Ok(_) => None,
                    Err(error) => {
                        debug!(%error, "cannot resize the balloons");
                        None
                    }
                };
            }
            sleep(INTERVAL).await;
        }
    }

    fn running_vms(&self) -> Vec<String> {
        let inventory = self.0.guests.inventory();
        let vms = inventory.guests.iter().filter(|guest| guest.engine == Engine::Libvirt);
        vms.filter(|vm| !vm.state.is_off()).map(|vm| vm.id.clone()).collect()
    }
}

/// Returns whether less than a quarter of the memory is available, or that is unknown. The worker
/// has the exact rule.
fn may_be_short_of_memory() -> bool {
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();

    match (kibibytes(&meminfo, "MemAvailable:"), kibibytes(&meminfo, "MemTotal:")) {
        (Some(available), Some(total)) => available < total / 4,
        _ => true,
    }
}

fn kibibytes(meminfo: &str, key: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(key))?;
    line.split_whitespace().next()?.parse().ok()
}
