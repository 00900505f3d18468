//! Applies the `network/` settings to this host, watches them, and keeps the status of each document.
//!
//! The `reconciler` works in rounds. It plans from the documents and the `underlay`, and has the
//! helper repair what differs. A change that could cut the host off gets a `rollback` unless the
//! `witnesses`, this node's peers, still respond after it.

mod encryption;
mod reconciler;
mod rollback;
mod underlay;
mod witnesses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use peerage_crdt::{Path, Stamp};
use peerage_network::{PortForward, SECTION, has_lost_claim, read_claims, read_documents};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use self::reconciler::Reconciler;
pub use self::underlay::HostUnderlay;
use super::context::ApplyContext;
use super::error::{ApplyError, DocumentError};
use super::queue::query_replica;
use super::status::ConsumerStatus;
use crate::lock;

/// Path that identifies the task which applies the network. No document has this path.
pub(super) const NETWORK: &str = "network";

/// Interval at which the devices are compared with their state after the last round. This needs no
/// privileges and starts no process, so it is shorter than the interval of the rounds.
const DRIFT_INTERVAL: Duration = Duration::from_secs(2);

/// Whether a network document is in effect on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkState {
    /// It is applied.
    Active,
    /// It has yet to be applied.
    Pending,
    /// It cannot be applied, for this reason.
    Failed(String),
}

/// The consumer of all network documents.
#[derive(Debug, Default)]
pub(super) struct NetworkConsumer {
    reconciler: tokio::sync::Mutex<Reconciler>,
    last_round: Mutex<LastRound>,
    /// Notified when any node's claims on DHCP addresses change.
    pub(super) claims_changed: Notify,
}

/// What a round has observed. The keys are the IDs of documents.
#[derive(Debug, Clone, Default, PartialEq)]
struct Observation {
    /// The documents that apply to this node.
    documents: BTreeSet<String>,
    /// Those that have not been seen to work or to fail yet.
    pending: BTreeSet<String>,
    problems: BTreeMap<String, String>,
    warnings: BTreeMap<String, String>,
    /// The zones and vnets that have a tunnel here, each with whether that is encrypted.
    tunnels: BTreeMap<String, bool>,
    /// The guests' ports that have lost their bridge.
    detached: BTreeMap<String, Vec<String>>,
    /// This node's forwards, each with its subnet or why it cannot work.
    forwards: Vec<(PortForward, Result<String, String>)>,
    /// The devices that the plan names.
    devices: BTreeSet<String>,
}

#[derive(Debug, Default)]
struct LastRound {
    /// The stamp of the latest change that it covered.
    latest: Option<Stamp>,
    observation: Observation,
    device_state: BTreeSet<String>,
    /// When the next round is due, if there is anything to watch.
    next_at: Option<Instant>,
}

pub(super) fn consumer_path() -> Path {
    NETWORK.parse().expect("a word is a path")
}

fn paths_of<'i>(ids: impl Iterator<Item = &'i String>) -> Vec<String> {
    ids.map(|id| format!("{SECTION}{id}")).collect()
}

fn id_of(path: &Path) -> &str {
    path.as_str().strip_prefix(SECTION).unwrap_or_default()
}

impl NetworkConsumer {
    /// Returns the status of one document, given its `stamp`.
    pub(super) fn status_of(&self, path: &Path, stamp: Option<Stamp>) -> ConsumerStatus {
        let round = self.last_round();
        let id = id_of(path);
        let Observation { documents, pending, problems, detached, .. } = &round.observation;
        if stamp > round.latest {
            return ConsumerStatus::Pending;
        }
        let problem = problems
            .get(id)
            .cloned()
            .or_else(|| detached.get(id).map(|ports| describe_detached(id, ports)));
        match problem {
            Some(why) => ConsumerStatus::Failed(why.into()),
            None if pending.contains(id) => ConsumerStatus::Running,
            None if documents.contains(id) => ConsumerStatus::Done(round.latest),
            None => ConsumerStatus::Off(None),
        }
    }

    /// Returns where a zone or a vnet with a tunnel is applied, which says whether that is encrypted.
    pub(super) fn tunnel_destination(&self, path: &Path) -> Option<&'static str> {
        let is_encrypted =
            *self.last_round().observation.tunnels.get(path.as_str().strip_prefix(SECTION)?)?;
        Some(if is_encrypted { "this host, encrypted" } else { "this host, not encrypted" })
    }

    /// Returns what users should know about a document that does take effect.
    pub(super) fn warning_of(&self, path: &Path) -> Option<String> {
        self.last_round().observation.warnings.get(id_of(path)).cloned()
    }

    /// Returns whether the kernel has the rules of one of this node's forwards.
    pub(super) fn forward_state(&self, forward: &PortForward) -> NetworkState {
        let round = self.last_round();
        let Observation { forwards, pending, problems, .. } = &round.observation;
        match forwards.iter().find(|(planned, _)| planned == forward) {
            Some((_, Err(why))) => NetworkState::Failed(why.clone()),
            Some((_, Ok(subnet))) if !pending.contains(subnet) => {
                let remote = forward.target.as_ref().filter(|target| target.node != forward.node);
                let problem = problems.get(subnet).or_else(|| problems.get(&remote?.vnet));
                problem.cloned().map_or(NetworkState::Active, NetworkState::Failed)
            }
            _ => NetworkState::Pending,
        }
    }

    /// Returns the names of the devices that the plan creates or uses.
    pub(super) fn devices(&self) -> BTreeSet<String> {
        self.last_round().observation.devices.clone()
    }

    /// Returns the paths of the documents that are not in effect.
    pub(super) fn failed_paths(&self) -> Vec<String> {
        paths_of(self.last_round().observation.problems.keys())
    }

    /// Returns the paths of the documents that have not been seen to work or to fail yet.
    pub(super) fn pending_paths(&self) -> Vec<String> {
        paths_of(self.last_round().observation.pending.iter())
    }

    /// Returns the paths of the removed bridges whose guests have no network.
    pub(super) fn paths_with_detached_guests(&self) -> Vec<String> {
        paths_of(self.last_round().observation.detached.keys())
    }

    /// Waits until the next round is due, something else has changed a device of the plan, or another
    /// node has won a DHCP address that this one offers. Other changes of the claims wait for the next
    /// round, because a restart of dnsmasq interrupts the leases that it is about to offer.
    pub(super) async fn wait_for_drift(&self, context: &ApplyContext) {
        let Some(next_at) = self.last_round().next_at else {
            return std::future::pending().await;
        };
        loop {
            let check_at = next_at.min(Instant::now() + DRIFT_INTERVAL);
            if timeout_at(check_at, self.claims_changed.notified()).await.is_ok() {
                let membership = &context.membership;
                let mut claims = query_replica(membership, read_claims).await.unwrap_or_default();
                // The record of a removed member stays, and its addresses are free.
                let roster = membership.roster();
                claims.retain(|node, _| node.parse().is_ok_and(|id| roster.is_current(&id)));
                if has_lost_claim(&membership.me.to_string(), &claims) {
                    return;
                }
            }

            let round = self.last_round();
            if Instant::now() >= next_at
                || device_state(&round.observation.devices) != round.device_state
            {
                return;
            }
        }
    }

    pub(super) async fn apply(&self, context: &ApplyContext) -> Result<ConsumerStatus, ApplyError> {
        let roster = context.membership.roster();
        let (latest, documents) = query_replica(&context.membership, move |replica| {
            let latest = replica
                .stored_documents(SECTION)
                .filter_map(|(_, document)| document.stamp())
                .max();
            (latest, read_documents(replica, &roster))
        })
        .await
        .ok_or(DocumentError::Stopping)?;
        let mark_pending =
            |ids: BTreeSet<String>| self.last_round().observation.pending.extend(ids);
        let (observation, next_at) =
            self.reconciler.lock().await.run_round(&documents, context, &mark_pending).await;
        let status = match observation.problems.first_key_value() {
            Some((id, why)) => Err(ApplyError::Network(format!("{SECTION}{id}: {why}"))),
            None if observation.documents.is_empty() => Ok(ConsumerStatus::Off(None)),
            None => Ok(ConsumerStatus::Done(latest)),
        };
        let device_state = device_state(&observation.devices);
        let mut round = self.last_round();
        if round.observation != observation {
            for (id, text) in &observation.warnings {
                if !round.observation.warnings.contains_key(id) {
                    warn!("{SECTION}{id}: {text}");
                }
            }
            context.changed.notify_one();
        }
        *round = LastRound { latest, observation, device_state, next_at };
        status
    }

    fn last_round(&self) -> MutexGuard<'_, LastRound> {
        lock(&self.last_round)
    }
}

/// Only counts the ports, since their names can reveal guests.
fn describe_detached(bridge: &str, ports: &[String]) -> String {
    format!(
        "the bridge {bridge} was removed, and {} of its guests' ports have no network: restore it to \
         reattach them, or move the guests to another bridge",
        ports.len()
    )
}

/// Describes whether each of these devices exists and is up, and its addresses.
fn device_state(devices: &BTreeSet<String>) -> BTreeSet<String> {
    if devices.is_empty() {
        return BTreeSet::new();
    }

    let mut state = BTreeSet::new();
    for interface in getifaddrs().into_iter().flatten() {
        let ipv6 = interface.address.as_ref().and_then(|address| address.as_sockaddr_in6());
        let is_automatic = ipv6.is_some_and(|address| address.ip().is_unicast_link_local());
        if devices.contains(&interface.interface_name) && !is_automatic {
            let address = interface.address.map(|address| address.to_string()).unwrap_or_default();
            let is_up = interface.flags.contains(InterfaceFlags::IFF_UP);
            state.insert(format!("{} {is_up} {address}", interface.interface_name));
        }
    }
    state
}
