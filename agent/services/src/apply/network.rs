//! Applies the `network/` settings to this host, and keeps the status of each document.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use peerage_crdt::{Path, Replica, Stamp};
use peerage_model::network::{Documents, SECTION};
use peerage_model::settings::effective_fields;
use peerage_node::membership::Membership;
use tokio::time::sleep;

use super::context::ApplyContext;
use super::network_change::{Applied, NetworkChange};
use super::queue::query_replica;
use super::status::ConsumerStatus;

/// Path that identifies the task which applies the network. No document has this path.
pub(super) const NETWORK: &str = "network";

/// Interval at which the devices are compared with their state after the last run.
const DRIFT_INTERVAL: Duration = Duration::from_secs(2);

/// The consumer of all network documents.
#[derive(Debug, Default)]
pub(super) struct NetworkConsumer(Mutex<LastRun>);

#[derive(Debug, Default)]
struct LastRun {
    latest: Option<Stamp>,
    /// The IDs of the documents that apply to this node.
    documents: BTreeSet<String>,
    problems: BTreeMap<String, String>,
    /// The devices that the plan names, and their state afterwards.
    devices: BTreeSet<String>,
    device_state: BTreeSet<String>,
}

pub(super) fn consumer_path() -> Path {
    NETWORK.parse().expect("a word is a path")
}

impl LastRun {
    /// Returns whether this run asked for another because a device was missing.
    fn is_rechecked(&self) -> bool {
        !self.devices.is_empty() && self.device_state.is_empty()
    }
}

impl NetworkConsumer {
    /// Returns the status of one document, given its `stamp`.
    pub(super) fn status_of(&self, path: &Path, stamp: Option<Stamp>) -> ConsumerStatus {
        let (run, id) = (self.lock(), path.as_str().strip_prefix(SECTION).unwrap_or_default());
        match run.problems.get(id) {
            _ if stamp > run.latest => ConsumerStatus::Pending,
            Some(why) => ConsumerStatus::Failed(why.as_str().into()),
            None if run.documents.contains(id) => ConsumerStatus::Done(run.latest),
            None => ConsumerStatus::Off(None),
        }
    }

    /// Returns the paths of the documents that are not in effect.
    pub(super) fn failed_paths(&self) -> Vec<String> {
        self.lock().problems.keys().map(|id| format!("{SECTION}{id}")).collect()
    }

    /// Waits until something else has deleted or changed a device of the plan.
    pub(super) async fn wait_for_drift(&self) {
        while !self.lock().devices.is_empty() {
            sleep(DRIFT_INTERVAL).await;
            let run = self.lock();
            if device_state(&run.devices) != run.device_state {
                return;
            }
        }
        std::future::pending().await
    }

    pub(super) async fn apply(&self, context: &ApplyContext) -> Result<ConsumerStatus, String> {
        let (latest, documents) = read_documents(&context.membership).await?;
        let change = NetworkChange::load(documents, consumer_path(), context).await;
        let Applied { documents, problems, devices } = change.apply().await;
        let mut state = device_state(&devices);
        let is_present = |name: &String| state.iter().any(|it| it.split(' ').next() == Some(name));
        // A device that was deleted just after the helper ran must not become the expected state.
        // An empty state counts as drift. That is tried once, in case the device never appears.
        if problems.is_empty() && !devices.iter().all(is_present) && !self.lock().is_rechecked() {
            state.clear();
        }
        let run = LastRun { latest, documents, problems, device_state: state, devices };
        let status = match run.problems.first_key_value() {
            Some((id, why)) => Err(format!("{SECTION}{id}: {why}")),
            None if run.documents.is_empty() => Ok(ConsumerStatus::Off(None)),
            None => Ok(ConsumerStatus::Done(latest)),
        };
        *self.lock() = run;
        context.changed.notify_one();
        status
    }

    fn lock(&self) -> MutexGuard<'_, LastRun> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the stamp of the latest change, and the documents.
async fn read_documents(membership: &Membership) -> Result<(Option<Stamp>, Documents), String> {
    let roster = membership.roster();
    let read = move |replica: &Replica| {
        let latest = replica.stored_documents(SECTION).filter_map(|(_, it)| it.stamp()).max();
        let documents = replica.documents(SECTION).filter_map(|(path, document)| {
            let id = path.as_str().strip_prefix(SECTION)?.to_owned();
            // A document without valid fields could be an older custom document.
            Some((id, effective_fields(path, document, &roster))).filter(|(_, it)| !it.is_empty())
        });
        (latest, documents.collect::<Documents>())
    };
    query_replica(membership, read).await.ok_or_else(|| "the agent is stopping".to_owned())
}

/// Describes whether each of these devices exists and is up, and its addresses.
fn device_state(devices: &BTreeSet<String>) -> BTreeSet<String> {
    let all = getifaddrs().into_iter().flatten().filter(|it| devices.contains(&it.interface_name));
    let is_automatic = |address: &nix::sys::socket::SockaddrStorage| {
        address.as_sockaddr_in6().is_some_and(|it| it.ip().is_unicast_link_local())
    };
    let configured = all.filter(|it| !it.address.as_ref().is_some_and(is_automatic));
    let describe = |it: nix::ifaddrs::InterfaceAddress| {
        let address = it.address.map(|address| address.to_string()).unwrap_or_default();
        format!("{} {} {address}", it.interface_name, it.flags.contains(InterfaceFlags::IFF_UP))
    };
    configured.map(describe).collect()
}
