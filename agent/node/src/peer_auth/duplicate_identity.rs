//! Detects duplicate identities: two running hosts with the same key, typically from a cloned disk.
//!
//! Each hello carries a boot id, which identifies one run of the agent process. A member that sees
//! a new boot id for a node probes the process that it knew before. After a restart that process is
//! silent, while after a clone it responds. If both are alive, every member rejects the one that
//! started later.
//!
//! The later process believes the refusal only if it includes a statement signed by the earlier
//! one. Otherwise any member could evict every node that dials it.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use peerage_cluster::wire::{BootId, CloseCode, Hello, Refusal, RefusalCode};
use peerage_mesh::{Mesh, Path};
use peerage_swim::liveness::State;
use peerage_types::id::NodeId;
use serde_bytes::ByteBuf;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::membership::{EventSink, Members, Membership};

/// Timeout for probing whether a node's previously known agent process is still running.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of addresses probed in the search for a second agent with the same key.
const PROBED_ADDRESSES_MAX: usize = 4;

/// Timeout for a closed connection to leave the pool.
const DISCONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const DISCONNECT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Another running agent process that uses the same node key.
struct LiveBoot {
    hello: Hello,
    boot_id: BootId,
    /// The address at which that process responds.
    address: SocketAddr,
    /// Where the process was found, as a phrase for messages.
    location: String,
    /// Whether this node has a connection to that process.
    connected: bool,
}

/// Detects other hosts with a member's key.
pub(super) struct DuplicateDetector {
    members: Members,
    mesh: Mesh,
    events: EventSink,
}

impl DuplicateDetector {
    pub(super) fn new(membership: &Membership) -> Self {
        let Membership { members, mesh, events, .. } = membership;
        Self { members: members.clone(), mesh: mesh.clone(), events: events.clone() }
    }

    /// Checks that the member connecting from `remote` is the only host with its key.
    ///
    /// # Errors
    /// The refusal to send if an agent with the same key started earlier and is still running.
    pub(super) async fn check_unique_identity(
        &self,
        peer: NodeId,
        hello: &Hello,
        remote: SocketAddr,
    ) -> Result<(), Refusal> {
        // Neither an identity probe nor a bulk connection becomes the peer's member connection.
        if hello.only_looks {
            return Ok(());
        }
        let Some(boot_id) = hello.boot_id() else { return Ok(()) };
        let Some(known) = self.find_other_agent_process(peer, hello, boot_id, remote).await else {
            return Ok(());
        };
        let name = self.members.roster().name_of(&peer);
        let from = self.describe_path(self.mesh.path_of(remote));

        // The caller started later, so it is the clone. The original's statement proves that.
        if boot_id > known.boot_id {
            let event_text = format!(
                "a host {from} with the key of {name} was refused: {name} is already online {}, \
                 so its disk was probably cloned",
                known.location
            );
            warn!("{event_text}");
            self.events.publish_member_event(&name, "duplicate", event_text);
            let message = refusal_message(&name, &known.hello, &known.location, hello);
            let answer =
                self.mesh.fetch_hello(peer, known.address, Some(boot_id), PROBE_TIMEOUT).await;
            let statement = answer.and_then(|answer| answer.word);
            let evidence =
                statement.iter().map(|statement| ByteBuf::from(statement.encode())).collect();
            let refusal = Refusal::new(RefusalCode::DuplicateIdentity, message);
            return Err(Refusal { evidence, ..refusal });
        }

        // The known process is the clone, unless the hello is a delayed one from a process that has
        // since exited. So confirm that its sender is alive.
        let fresh = self.mesh.fetch_hello(peer, remote, None, PROBE_TIMEOUT).await;
        if known.connected && fresh.and_then(|fresh| fresh.boot_id()) == Some(boot_id) {
            let event_text = format!(
                "closed the connection to a host {} with the key of {name}: another host {from} \
                 started earlier with that key, so a disk was cloned",
                known.location
            );
            warn!("{event_text}");
            self.events.publish_member_event(&name, "duplicate", event_text);
            let message = refusal_message(&name, hello, &from, &known.hello);
            self.mesh.close(peer, CloseCode::Refused, &message);
            wait_for_disconnect(&self.mesh, peer, known.boot_id).await;
        }
        Ok(())
    }

    /// Finds a running agent with this member's key, and returns its location as a phrase for
    /// messages. Checks the existing connection, then the member's addresses.
    pub(super) async fn locate_running_agent(&self, peer: NodeId) -> Option<String> {
        if let Some(status) = self.mesh.peer(peer)
            && self.mesh.is_responsive(peer, PROBE_TIMEOUT).await
        {
            return Some(self.describe_path(status.path));
        }
        let recorded = self.members.roster().member(&peer)?.all_addresses();
        let addresses = self.mesh.resolve(&recorded).await;
        let mut probes = self.probe_addresses(peer, addresses);
        while let Some((at, found)) = probes.next().await {
            if found.is_some() {
                return Some(self.describe_path(Path::Direct(at)));
            }
        }
        None
    }

    /// Returns a running agent process that has the key of `peer` but a different `boot_id`, if
    /// there is one.
    async fn find_other_agent_process(
        &self,
        peer: NodeId,
        hello: &Hello,
        boot_id: BootId,
        remote: SocketAddr,
    ) -> Option<LiveBoot> {
        let Some(status) = self.mesh.peer(peer) else {
            return self.probe_for_other_agent_process(peer, hello, boot_id, remote).await;
        };
        let known = status.hello.boot_id().filter(|known| *known != boot_id)?;
        if !self.mesh.is_responsive(peer, PROBE_TIMEOUT).await {
            info!(peer = self.members.roster().name_of(&peer), "its agent restarted");
            return None;
        }
        let hello = Hello::clone(&status.hello);
        let location = self.describe_path(status.path);
        Some(LiveBoot { hello, boot_id: known, address: status.remote, location, connected: true })
    }

    /// Probes the addresses of `peer` for a second agent process with its key. Used when there is
    /// no connection to the node but gossip says that it is alive.
    async fn probe_for_other_agent_process(
        &self,
        peer: NodeId,
        hello: &Hello,
        boot_id: BootId,
        remote: SocketAddr,
    ) -> Option<LiveBoot> {
        let status = self.members.status(&peer)?;
        if !matches!(status.state, State::Alive | State::Suspect) {
            return None;
        }
        let recorded = self.members.roster().member(&peer)?.all_addresses();
        let addresses = self.mesh.resolve(&recorded);
        // Keep this short: the peer is waiting for the response to its hello.
        let addresses = timeout(PROBE_TIMEOUT, addresses).await;
        let addresses = addresses.unwrap_or_else(|_| self.mesh.resolve_cached(&recorded));
        let callers_own = self.mesh.resolve_cached(&hello.addresses);
        let is_this_boot = status.boot.is_none_or(|boot| boot == hello.boot);
        let others = addresses_to_probe(&addresses, is_this_boot, &callers_own, remote);

        let mut probes = self.probe_addresses(peer, others);
        while let Some((at, found)) = probes.next().await {
            let Some(hello) = found else { continue };
            match hello.boot_id() {
                Some(other) if other != boot_id => {
                    let location = self.describe_path(Path::Direct(at));
                    return Some(LiveBoot {
                        hello,
                        boot_id: other,
                        address: at,
                        location,
                        connected: false,
                    });
                }
                // The same agent process responded at another of its host's addresses.
                _ => {}
            }
        }
        None
    }

    /// Fetches the hello of `peer` at the first few addresses concurrently.
    fn probe_addresses(
        &self,
        peer: NodeId,
        addresses: Vec<SocketAddr>,
    ) -> FuturesUnordered<impl Future<Output = (SocketAddr, Option<Hello>)>> {
        let addresses = addresses.into_iter().take(PROBED_ADDRESSES_MAX);
        let probes = addresses.map(|at| async move {
            let hello = self.mesh.fetch_hello(peer, at, None, PROBE_TIMEOUT).await;
            (at, hello)
        });
        probes.collect()
    }

    /// Formats a path as a phrase for messages.
    fn describe_path(&self, path: Path) -> String {
        match path {
            Path::Direct(_) => format!("{path:#}"),
            Path::Through(relay) => {
                format!("through {}", self.members.roster().name_of(&relay))
            }
        }
    }
}

/// Returns the addresses to probe for a second agent with the same key: the recorded ones except
/// `remote`. If gossip already lists the connecting process as alive, its own addresses are skipped
/// too. The rest must still be probed: once any member has accepted a clone, gossip lists the
/// clone, and only the recorded addresses lead to the original.
fn addresses_to_probe(
    recorded: &[SocketAddr],
    is_this_boot: bool,
    own: &[SocketAddr],
    remote: SocketAddr,
) -> Vec<SocketAddr> {
    let own = if is_this_boot { own } else { &[] };
    recorded.iter().copied().filter(|at| *at != remote && !own.contains(at)).collect()
}

fn refusal_message(name: &str, first: &Hello, location: &str, later: &Hello) -> String {
    let machine = match (&first.machine, &later.machine) {
        (Some(first), Some(later)) if first == later => "on this machine",
        (Some(_), Some(_)) => "on another machine",
        _ => "on another host",
    };
    format!(
        "another agent with the same node.key runs {machine}, {location}, and is already the \
         member {name}"
    )
}

/// Waits, with a timeout, until the connection to the agent process with this `boot_id` has left
/// the pool.
async fn wait_for_disconnect(mesh: &Mesh, peer: NodeId, boot_id: BootId) {
    let disconnected = async {
        while mesh.peer(peer).is_some_and(|status| status.hello.boot_id() == Some(boot_id)) {
            tokio::time::sleep(DISCONNECT_POLL_INTERVAL).await;
        }
    };
    // On timeout the new connection is rejected once and redials.
    let _ = tokio::time::timeout(DISCONNECT_TIMEOUT, disconnected).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the hosts to probe. Each host is given as the last byte of its address.
    fn hosts_to_probe(
        recorded: &[u8],
        is_this_boot: bool,
        own: &[u8],
        remote: u8,
    ) -> Vec<SocketAddr> {
        let recorded = Vec::from_iter(recorded.iter().copied().map(host));
        let own = Vec::from_iter(own.iter().copied().map(host));
        addresses_to_probe(&recorded, is_this_boot, &own, host(remote))
    }

    fn host(n: u8) -> SocketAddr {
        ([10, 0, 0, n], 4747).into()
    }

    /// After one member accepts a clone, gossip lists the clone as the live process. The members
    /// must still probe for the original.
    #[test]
    fn live_clone_does_not_hide_the_original() {
        assert_eq!(hosts_to_probe(&[3, 4], true, &[9], 9), [host(3), host(4)]);
        assert_eq!(hosts_to_probe(&[3], false, &[9], 9), [host(3)]);
    }

    /// The addresses of an agent already known to be alive are skipped, because one of them could
    /// be unreachable from here and probing it would delay the handshake.
    #[test]
    fn addresses_of_known_live_agent_are_not_probed() {
        assert_eq!(hosts_to_probe(&[3, 4], true, &[3, 4], 3), []);
        // After a restart, gossip still lists the previous agent process, so the node's other
        // addresses are probed.
        assert_eq!(hosts_to_probe(&[3, 4], false, &[3, 4], 3), [host(4)]);
    }
}
