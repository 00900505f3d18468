//! Polls the QEMU guest agents of this node's running libvirt VMs for their addresses.
//!
//! The interval grows with a VM's uptime, since addresses mostly change while it boots. The helper is
//! asked only about VMs in which a guest agent runs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use peerage_engines::{EngineSite, domains_with_guest_agent};
use peerage_guest::{GuestError, GuestOperation, GuestOutcome, GuestRef};
use peerage_helper::HelperClient;
use peerage_inventory::{Engine, Guest, GuestKey, Kind, State};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::collector::CollectorRequest;
use crate::dispatch::perform;
use crate::local::LocalGuests;

/// The bounds of the interval, which is otherwise a quarter of the time since the VM was first seen.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
const INTERVAL_MAX: Duration = Duration::from_secs(300);

/// The shortest interval after a poll that has found addresses, or has failed.
const SETTLED_INTERVAL: Duration = Duration::from_secs(20);

/// Timeout for finding the VMs that have a guest agent.
const SCAN_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of concurrent polls. Each takes one of libvirt's 20 threads.
const POLLS_MAX: usize = 4;

/// The polling state of a running VM.
struct PolledVm {
    /// A different process ID means that the VM was restarted.
    pid: Option<u32>,
    first_seen: Instant,
    /// The time of the next poll.
    due: Instant,
    /// The addresses that were last sent to the collector.
    addresses: Vec<IpAddr>,
}

impl PolledVm {
    fn new(pid: Option<u32>, now: Instant) -> Self {
        Self { pid, first_seen: now, due: now + INTERVAL_MIN, addresses: Vec::new() }
    }
}

/// The result of polling one VM.
struct PollResult {
    id: String,
    addresses: Vec<IpAddr>,
    /// The shortest interval until the VM's next poll.
    interval_min: Duration,
}

/// Sends the collector each change of a VM's addresses. Returns `None` once the collector ends.
pub(crate) async fn poll_guest_agents(
    mut local_guests: watch::Receiver<LocalGuests>,
    helper: HelperClient,
    collector: mpsc::Sender<CollectorRequest>,
) -> Option<()> {
    let mut vms = BTreeMap::<String, PolledVm>::new();
    loop {
        let local = local_guests.borrow_and_update().clone();
        let site = local.libvirt_site();
        let guests: &[Guest] = if site.is_some() { &local.inventory.guests } else { &[] };
        let now = Instant::now();

        let ended_ids = track_running_vms(&mut vms, guests, now);
        for id in ended_ids {
            publish(&collector, id, Vec::new()).await?;
        }
        if let Some(site) = site {
            poll_due_vms(&mut vms, &helper, site, &collector, now).await?;
        }

        let next_due = vms.values().map(|vm| vm.due).min();
        tokio::select! {
            changed = local_guests.changed() => changed.ok()?,
            () = sleep_until(next_due.unwrap_or(now)), if next_due.is_some() => {}
        }
    }
}

/// Updates `vms` to the running libvirt VMs among `guests`. Returns the IDs of the VMs that have
/// stopped running or were restarted, whose addresses are no longer valid.
fn track_running_vms(
    vms: &mut BTreeMap<String, PolledVm>,
    guests: &[Guest],
    now: Instant,
) -> Vec<String> {
    let mut previous = std::mem::take(vms);
    for guest in guests {
        if guest.engine != Engine::Libvirt || guest.state != State::Running {
            continue;
        }
        let is_same_process = previous.get(&guest.id).is_some_and(|vm| vm.pid == guest.pid);
        if is_same_process && let Some(vm) = previous.remove(&guest.id) {
            vms.insert(guest.id.clone(), vm);
        } else {
            vms.insert(guest.id.clone(), PolledVm::new(guest.pid, now));
        }
    }
    previous.into_keys().collect()
}

/// Polls the VMs that are due, publishes their changed addresses, and schedules their next polls.
/// Returns `None` if the collector has ended.
async fn poll_due_vms(
    vms: &mut BTreeMap<String, PolledVm>,
    helper: &HelperClient,
    site: &EngineSite,
    collector: &mpsc::Sender<CollectorRequest>,
    now: Instant,
) -> Option<()> {
    let due_ids: BTreeSet<String> =
        vms.iter().filter(|(_, vm)| vm.due <= now).map(|(id, _)| id.clone()).collect();
    if due_ids.is_empty() {
        return Some(());
    }

    let with_agent = match timeout(SCAN_TIMEOUT, domains_with_guest_agent(site, &due_ids)).await {
        Ok(Ok(ids)) => ids,
        Ok(Err(_)) | Err(_) => BTreeSet::new(),
    };

    let mut polls = stream::iter(due_ids)
        .map(|id| poll_vm(helper, site, with_agent.contains(&id), id))
        .buffer_unordered(POLLS_MAX);
    while let Some(PollResult { id, addresses, interval_min }) = polls.next().await {
        let vm = vms.get_mut(&id)?;
        // Count from the start of the scan, so that VMs that started together stay in one scan.
        let uptime = now - vm.first_seen;
        vm.due = now + (uptime / 4).clamp(interval_min, INTERVAL_MAX);

        if vm.addresses != addresses {
            vm.addresses.clone_from(&addresses);
            publish(collector, id, addresses).await?;
        }
    }
    Some(())
}

/// Asks the helper for the addresses of a VM. A failed poll yields no addresses.
async fn poll_vm(
    helper: &HelperClient,
    site: &EngineSite,
    has_agent: bool,
    id: String,
) -> PollResult {
    if !has_agent {
        return PollResult { id, addresses: Vec::new(), interval_min: INTERVAL_MIN };
    }

    let guest = GuestRef { source: site.source, id: id.clone(), kind: Kind::Vm };
    match perform(helper, site, &GuestOperation::ListAddresses(guest)).await {
        Ok(GuestOutcome::ListAddresses(addresses)) => {
            let interval_min = if addresses.is_empty() { INTERVAL_MIN } else { SETTLED_INTERVAL };
            PollResult { id, addresses, interval_min }
        }
        Err(GuestError::NotAllowed(_) | GuestError::HelperOutdated) => {
            PollResult { id, addresses: Vec::new(), interval_min: INTERVAL_MAX }
        }
        _ => PollResult { id, addresses: Vec::new(), interval_min: SETTLED_INTERVAL },
    }
}

/// Sends the addresses of a VM to the collector. Returns `None` if the collector has ended.
async fn publish(
    collector: &mpsc::Sender<CollectorRequest>,
    id: String,
    addresses: Vec<IpAddr>,
) -> Option<()> {
    let guest = GuestKey { engine: Engine::Libvirt, key: id };
    collector.send(CollectorRequest::SetAddresses(guest, addresses)).await.ok()
}
