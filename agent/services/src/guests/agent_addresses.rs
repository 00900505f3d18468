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
use peerage_model::guests::{Engine, GuestKey, Kind, State};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::collector::CollectorRequest;
use super::dispatch::perform;
use super::local::LocalGuests;

/// The bounds of the interval, which is otherwise a quarter of the time since the VM was first seen.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
const INTERVAL_MAX: Duration = Duration::from_secs(300);

/// The shortest interval after a poll that has found addresses, or has failed.
const SETTLED_INTERVAL: Duration = Duration::from_secs(20);

/// Timeout for finding the VMs that have a guest agent.
const SCAN_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of concurrent polls. Each takes one of libvirt's 20 threads.
const POLLS_MAX: usize = 4;

struct PolledVm {
    pid: Option<u32>,
    first_seen: Instant,
    due: Instant,
    addresses: Vec<IpAddr>,
}

/// Sends the collector each change of a VM's addresses, until the collector ends.
pub(super) async fn poll_guest_agents(
    mut local_guests: watch::Receiver<LocalGuests>,
    helper: HelperClient,
    collector: mpsc::Sender<CollectorRequest>,
) -> Option<()> {
    let mut vms = BTreeMap::<String, PolledVm>::new();
    let publish = |key, addresses| {
        collector.send(CollectorRequest::SetAddresses(
            GuestKey { engine: Engine::Libvirt, key },
            addresses,
        ))
    };
    loop {
        let LocalGuests { inventory, sites, .. } = local_guests.borrow_and_update().clone();
        let site = sites.iter().find(|it| it.source.engine == Engine::Libvirt);
        let running = inventory.guests.iter().filter(|it| {
            site.is_some() && it.engine == Engine::Libvirt && it.state == State::Running
        });
        let now = Instant::now();
        let mut ended = std::mem::take(&mut vms);
        for guest in running {
            let is_same = ended.get(&guest.id).is_some_and(|it| it.pid == guest.pid);
            let known = is_same.then(|| ended.remove(&guest.id)).flatten();
            let new = PolledVm {
                pid: guest.pid,
                first_seen: now,
                due: now + INTERVAL_MIN,
                addresses: Vec::new(),
            };
            vms.insert(guest.id.clone(), known.unwrap_or(new));
        }
        for id in ended.into_keys() {
            publish(id, Vec::new()).await.ok()?;
        }
        let due = BTreeSet::from_iter(
            vms.iter().filter(|(_, it)| it.due <= now).map(|(id, _)| id.clone()),
        );
        if let Some(site) = site.filter(|_| !due.is_empty()) {
            let scan = timeout(SCAN_TIMEOUT, domains_with_guest_agent(site, &due)).await;
            let with_agent = scan.ok().and_then(Result::ok).unwrap_or_default();
            let polls =
                stream::iter(due).map(|id| poll_vm(&helper, site, with_agent.contains(&id), id));
            let mut polls = polls.buffer_unordered(POLLS_MAX);
            while let Some((id, addresses, interval_min)) = polls.next().await {
                let vm = vms.get_mut(&id)?;
                // VMs that started together stay in one scan.
                vm.due = now + ((now - vm.first_seen) / 4).clamp(interval_min, INTERVAL_MAX);
                if vm.addresses != addresses {
                    vm.addresses.clone_from(&addresses);
                    publish(id, addresses).await.ok()?;
                }
            }
        }
        let next = vms.values().map(|it| it.due).min();
        tokio::select! {
            changed = local_guests.changed() => changed.ok()?,
            () = sleep_until(next.unwrap_or(now)), if next.is_some() => {}
        }
    }
}

/// Returns `id`, the VM's addresses, and the shortest interval until its next poll.
async fn poll_vm(
    helper: &HelperClient,
    site: &EngineSite,
    has_agent: bool,
    id: String,
) -> (String, Vec<IpAddr>, Duration) {
    if !has_agent {
        return (id, Vec::new(), INTERVAL_MIN);
    }
    let guest = GuestRef { source: site.source, id: id.clone(), kind: Kind::Vm };
    match perform(helper, site, &GuestOperation::ListAddresses(guest)).await {
        Ok(GuestOutcome::ListAddresses(found)) if found.is_empty() => (id, found, INTERVAL_MIN),
        Ok(GuestOutcome::ListAddresses(found)) => (id, found, SETTLED_INTERVAL),
        Err(GuestError::NotAllowed(_) | GuestError::HelperOutdated) => {
            (id, Vec::new(), INTERVAL_MAX)
        }
        _ => (id, Vec::new(), SETTLED_INTERVAL),
    }
}
