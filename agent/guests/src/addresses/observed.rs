//! Runs the helper's address observer while libvirt has a VM with a process, and passes what it
//! learns from the VMs' traffic to the collector.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use peerage_guest::GuestError;
use peerage_guest::vm::VmId;
use peerage_guest::vm::addresses::{AddressReport, ObservedVm, WatchList, WatchedVm};
use peerage_helper::HelperClient;
use peerage_inventory::{Engine, Guest, GuestKey, State};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::cache::FileCache;
use crate::collector::{CollectorRequest, LAST_KNOWN};
use crate::local::LocalGuests;

/// The delay before an observer that has ended is started again.
const RESTART_DELAY: Duration = Duration::from_secs(10);

/// The delay after the helper has refused. It ends early when a VM starts or stops.
const REFUSAL_DELAY: Duration = Duration::from_secs(300);

/// Maximum number of hints for one VM.
const HINTS_MAX: usize = 8;

#[derive(Debug, Default)]
struct Observations {
    report: AddressReport,
    /// The addresses that a VM has had, for which a new observer asks first.
    hints: BTreeMap<VmId, Vec<IpAddr>>,
    /// Why no observer runs.
    problem: Option<String>,
}

/// What is known of the addresses of this node's managed VMs. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ObservedAddresses(watch::Sender<Observations>);

impl ObservedAddresses {
    /// Returns what the observer knows of a VM, or `None` if it does not observe the VM.
    pub fn vm(&self, id: &VmId) -> Option<ObservedVm> {
        self.0.borrow().report.get(id).cloned()
    }

    /// Returns why no addresses are observed.
    pub fn problem(&self) -> Option<String> {
        self.0.borrow().problem.clone()
    }

    /// Notes the addresses that a VM has had. They are shown only if the guest answers for them.
    pub fn set_hints(&self, id: VmId, mut addresses: Vec<IpAddr>) {
        addresses.truncate(HINTS_MAX);
        self.0.send_modify(|observations| {
            observations.hints.insert(id, addresses);
        });
    }
}

pub(crate) struct ObserverTask {
    pub(crate) observed: ObservedAddresses,
    pub(crate) local_guests: watch::Receiver<LocalGuests>,
    pub(crate) helper: HelperClient,
    pub(crate) collector: mpsc::Sender<CollectorRequest>,
}

impl ObserverTask {
    /// Returns `None` once the collector ends.
    pub(crate) async fn run(mut self, cache: FileCache) -> Option<()> {
        for (guest, _) in cache.read_items::<(Guest, u64)>(LAST_KNOWN).await {
            if let Some(id) = active_vm_id(&guest) {
                self.observed.set_hints(id, guest.addresses);
            }
        }

        loop {
            let list = self.next_watch_list(&WatchList::new()).await?;
            let result = self.observe(list).await;
            let problem = result.as_ref().err().map(ToString::to_string);
            self.observed.0.send_modify(|observations| observations.problem = problem);
            self.publish(AddressReport::new()).await?;

            match result {
                Ok(()) => {}
                Err(GuestError::NotAllowed(_) | GuestError::HelperOutdated) => {
                    let refused = self.watch_list();
                    // Both the timeout and a change lead to the next attempt.
                    let _ = timeout(REFUSAL_DELAY, self.next_watch_list(&refused)).await;
                }
                Err(_) => sleep(RESTART_DELAY).await,
            }
        }
    }

    /// Runs one observer, until no VM is left.
    async fn observe(&mut self, mut list: WatchList) -> Result<(), GuestError> {
        let (reader, mut writer) = self.helper.start_address_observer().await?.into_split();
        self.observed.0.send_modify(|observations| observations.problem = None);
        let mut lines = BufReader::new(reader).lines();

        while !list.is_empty() {
            let line =
                serde_json::to_string(&self.with_hints(&list)).map_err(GuestError::failed)?;
            writer.write_all((line + "\n").as_bytes()).await.map_err(|_| observer_ended_error())?;
            let next = loop {
                tokio::select! {
                    next = self.next_watch_list(&list) => break next.unwrap_or_default(),
                    line = lines.next_line() => {
                        let line = line.ok().flatten().ok_or_else(observer_ended_error)?;
                        let report = serde_json::from_str(&line).map_err(GuestError::failed)?;
                        self.publish(report).await.ok_or_else(observer_ended_error)?;
                    }
                }
            };
            self.observed.0.send_modify(|observations| {
                // Drop the hints of the VMs that have just left the list. Others may be yet to start.
                observations.hints.retain(|id, _| next.contains_key(id) || !list.contains_key(id));
            });
            list = next;
        }
        Ok(())
    }

    /// Returns the VMs that have a process, without their hints.
    fn watch_list(&mut self) -> WatchList {
        let inventory = self.local_guests.borrow_and_update().inventory.clone();
        let mut list = WatchList::new();
        for guest in &inventory.guests {
            if let Some(id) = active_vm_id(guest) {
                let is_running = guest.state == State::Running;
                list.insert(id, WatchedVm { pid: guest.pid, is_running, hints: Vec::new() });
            }
        }
        list
    }

    /// Waits until the list differs from `current`. Cancel-safe.
    async fn next_watch_list(&mut self, current: &WatchList) -> Option<WatchList> {
        loop {
            let list = self.watch_list();
            if list != *current {
                return Some(list);
            }
            self.local_guests.changed().await.ok()?;
        }
    }

    fn with_hints(&self, list: &WatchList) -> WatchList {
        let observations = self.observed.0.borrow();
        let mut list = list.clone();
        for (id, vm) in &mut list {
            vm.hints = observations.hints.get(id).cloned().unwrap_or_default();
        }
        list
    }

    async fn publish(&self, report: AddressReport) -> Option<()> {
        let mut addresses = BTreeMap::new();
        for (id, vm) in &report {
            let key = GuestKey { engine: Engine::Libvirt, key: id.to_string() };
            addresses.insert(key, vm.addresses.clone());
            if !vm.addresses.is_empty() {
                self.observed.set_hints(id.clone(), vm.addresses.clone());
            }
        }
        self.observed.0.send_modify(|observations| observations.report = report);
        self.collector.send(CollectorRequest::SetObservedAddresses(addresses)).await.ok()
    }
}

/// Returns the UUID of a guest that is a libvirt VM with a process.
fn active_vm_id(guest: &Guest) -> Option<VmId> {
    if guest.engine != Engine::Libvirt || guest.state.is_off() {
        return None;
    }
    guest.id.parse().ok()
}

fn observer_ended_error() -> GuestError {
    GuestError::failed("the process that observes addresses has ended")
}
