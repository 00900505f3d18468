//! This node's links: the addresses that it advertises to other nodes.
//!
//! The sources, in order of precedence: links set at runtime (`peerage links set`), which are
//! persisted; the configuration; and the host's interface addresses, which are tracked as they
//! change. A change is advertised immediately, with backoff if the addresses keep flapping
//! ([`FlapDamper`]).

mod devices;
mod guests;
mod interfaces;
mod names;
mod netlink;
mod sockets;

use std::future::pending;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use peerage_base::task::spawn;
use peerage_store::{Store, StoreError, Write};
use peerage_swim::isolation::Network;
use peerage_types::address::Address;
use peerage_types::links::{FlapDamper, Link, Priority, canonical};
use peerage_types::time::HumanDuration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use crate::clock::Clock;

pub use devices::{Device, learned_macs, list_devices};
pub use interfaces::{HostAddress, default_route_addresses, host_addresses, host_network};
pub use names::warn_unresolved_names;
pub use sockets::listening_addresses;

use netlink::AddressChanges;

/// Store metadata key for the links that were set at runtime.
pub const META_LINKS: &str = "links";

/// Debounce delay after the kernel reports an address change, since changes often come in bursts.
const DEBOUNCE: Duration = Duration::from_millis(200);

/// Polling interval for the host's addresses if kernel notifications are unavailable.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

const COMMANDS_MAX: usize = 8;

/// A function that returns the state of this host's network. Simulations substitute their own.
pub type NetworkStateFn = fn() -> Network;

/// The source of this node's links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// Set by the operator at runtime.
    Set,
    /// Set in the configuration. Holds the name of the file, environment variable or flag.
    Configured(String),
    /// The host's interfaces.
    Interfaces,
    /// The address that the agent listens on.
    Listen,
}

/// The links that this node advertises.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnLinks {
    /// The source of these links.
    pub origin: Origin,
    /// The links, best first. Never empty.
    pub links: Vec<OwnLink>,
    /// The file, environment variable or flag whose links are overridden by links set at runtime,
    /// if any.
    pub overruled: Option<String>,
    /// When these links are reverted unless they are confirmed, in Unix milliseconds. `None` if
    /// they are permanent.
    pub tried_until_ms: Option<u64>,
}

/// One of the addresses at which this node is reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnLink {
    /// The advertised address.
    pub address: Address,
    /// The link's priority.
    pub priority: Priority,
    /// An optional name, given by the operator.
    pub name: Option<String>,
    /// The network interface that has the address; `None` for a NAT address or a DNS name.
    pub interface: Option<String>,
}

impl OwnLinks {
    /// Returns the addresses, best first.
    pub fn addresses(&self) -> Vec<Address> {
        self.links.iter().map(|link| link.address.clone()).collect()
    }
}

/// The startup inputs from which the links are determined.
#[derive(Debug, Clone)]
pub struct LinkInputs {
    /// The links from the configuration, in order, with the name of the file, variable or flag that
    /// sets them.
    pub configured: Option<(Vec<Link>, String)>,
    /// The stored value of [`META_LINKS`].
    pub kept: Option<Vec<u8>>,
    /// Where the agent listens.
    pub bound: SocketAddr,
}

/// Unconfirmed links. They are not persisted, so a restart reverts to the previous links.
#[derive(Debug)]
struct LinkTrial {
    ends: Instant,
    until_ms: u64,
    previous_links: Option<Vec<Link>>,
}

/// The parsed form of [`LinkInputs`].
#[derive(Debug)]
struct LinkSources {
    set: Option<Vec<Link>>,
    configured: Option<(Vec<Link>, String)>,
    bound: SocketAddr,
}

impl LinkSources {
    fn from_inputs(inputs: LinkInputs) -> Self {
        let LinkInputs { configured, kept: stored, bound } = inputs;
        let set = stored.and_then(|stored| match serde_json::from_slice::<Vec<Link>>(&stored) {
            Ok(links) => Some(links).filter(|links| !links.is_empty()),
            Err(error) => {
                warn!(%error, "cannot parse the stored links: set them again with `peerage links set`");
                None
            }
        });
        if let (Some(_), Some((_, source))) = (&set, &configured) {
            warn!(
                "this node's links are those that were set with `peerage links set`, not those of \
                 {source}; `peerage links auto` goes back to these"
            );
        }
        Self { set, configured, bound: canonical(bound) }
    }

    /// Returns whether the links are derived from the host's interface addresses.
    fn uses_interface_addresses(&self) -> bool {
        self.set.is_none() && self.configured.is_none() && self.bound.ip().is_unspecified()
    }

    /// Returns this node's links, given the host's current addresses.
    fn effective_links(&self, host: &[HostAddress]) -> OwnLinks {
        let mut overruled = None;
        let (origin, links) = match (&self.set, &self.configured) {
            (Some(links), configured) => {
                overruled = configured.as_ref().map(|(_, source)| source.clone());
                (Origin::Set, self.explicit_links(links, host))
            }
            (None, Some((links, source))) => {
                (Origin::Configured(source.clone()), self.explicit_links(links, host))
            }
            (None, None) if self.bound.ip().is_unspecified() => {
                (Origin::Interfaces, self.interface_links(host))
            }
            (None, None) => {
                (Origin::Listen, vec![own_link(self.bound.into(), Priority::default(), None, host)])
            }
        };
        OwnLinks { origin, links, overruled, tried_until_ms: None }
    }

    /// Gives the listen port to each address without a port, and drops the resulting duplicates.
    fn explicit_links(&self, links: &[Link], host: &[HostAddress]) -> Vec<OwnLink> {
        let mut own: Vec<OwnLink> = Vec::new();
        for link in links {
            let address = link.address.with_port(self.bound.port());
            if own.iter().all(|earlier| earlier.address != address) {
                own.push(own_link(address, link.priority, link.name.clone(), host));
            }
        }
        own
    }

    fn interface_links(&self, host: &[HostAddress]) -> Vec<OwnLink> {
        let ips = host.iter().map(|candidate| candidate.ip);
        let mut ips: Vec<_> = ips.filter(|ip| self.bound.is_ipv6() || ip.is_ipv4()).collect();
        if ips.is_empty() {
            // The host has no usable address. Advertise loopback, so that at least agents on the
            // same host can connect.
            ips.push(Ipv4Addr::LOCALHOST.into());
        }

        let links = ips.into_iter().enumerate().map(|(index, ip)| {
            let address = Address::Ip((ip, self.bound.port()).into());
            own_link(address, Priority::from_index(index), None, host)
        });
        links.collect()
    }
}

/// Builds a link, naming the interface of `host` that has its address.
fn own_link(
    address: Address,
    priority: Priority,
    name: Option<String>,
    host: &[HostAddress],
) -> OwnLink {
    let candidate =
        address.ip().and_then(|at| host.iter().find(|candidate| candidate.ip == at.ip()));
    OwnLink {
        interface: candidate.map(|candidate| candidate.interface.clone()),
        address,
        priority,
        name,
    }
}

#[derive(Debug)]
enum LinksTaskCommand {
    /// Sets the links. `None` reverts to the configuration or the host's addresses.
    Set(Option<Vec<Link>>, oneshot::Sender<Result<(), StoreError>>),
    /// Sets the links for the given duration, then reverts unless they are confirmed.
    Try(Vec<Link>, Duration, oneshot::Sender<Result<(), StoreError>>),
    /// Makes unconfirmed links permanent, if there are any.
    Confirm(oneshot::Sender<Result<bool, StoreError>>),
}

/// Why the links were not changed.
#[derive(Debug, thiserror::Error)]
pub enum LinksError {
    /// The links could not be persisted.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    Stopping,
}

/// A cloneable handle to the task that owns the links.
#[derive(Debug, Clone)]
pub struct LinksHandle {
    commands: mpsc::Sender<LinksTaskCommand>,
    own: watch::Receiver<OwnLinks>,
    addresses: watch::Receiver<Vec<Address>>,
}

impl LinksHandle {
    /// Starts the task. Needs tokio's runtime.
    pub fn spawn(inputs: LinkInputs, store: Store, clock: Clock) -> Self {
        let sources = LinkSources::from_inputs(inputs);
        let links = sources.effective_links(&host_addresses());
        let (commands, inbox) = mpsc::channel(COMMANDS_MAX);
        let (own, own_receiver) = watch::channel(links.clone());
        let (addresses, addresses_receiver) = watch::channel(links.addresses());
        let task = Task {
            sources,
            trial: None,
            store,
            clock,
            own_links: own,
            addresses,
            flap_damper: FlapDamper::default(),
        };
        spawn(task.run(inbox));
        Self { commands, own: own_receiver, addresses: addresses_receiver }
    }

    /// Returns this node's current links.
    pub fn own(&self) -> OwnLinks {
        self.own.borrow().clone()
    }

    /// Returns a watch channel of this node's addresses, best first.
    pub fn addresses(&self) -> watch::Receiver<Vec<Address>> {
        self.addresses.clone()
    }

    /// Sets and persists the links. `None` reverts to the configuration or the host's addresses.
    /// `links` must already be validated and sorted by priority.
    ///
    /// # Errors
    /// [`LinksError`]; the links are unchanged.
    pub async fn set(&self, links: Option<Vec<Link>>) -> Result<(), LinksError> {
        self.send_command(|reply| LinksTaskCommand::Set(links, reply)).await
    }

    /// Sets the links temporarily. The previous links are restored after `duration` unless the new
    /// ones are confirmed.
    ///
    /// # Errors
    /// [`LinksError`]; the links are unchanged.
    pub async fn try_out(&self, links: Vec<Link>, duration: Duration) -> Result<(), LinksError> {
        self.send_command(|reply| LinksTaskCommand::Try(links, duration, reply)).await
    }

    /// Makes temporary links permanent. Returns `false` if no links await confirmation.
    ///
    /// # Errors
    /// [`LinksError`]; the links stay temporary.
    pub async fn confirm(&self) -> Result<bool, LinksError> {
        self.send_command(LinksTaskCommand::Confirm).await
    }

    async fn send_command<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<T, StoreError>>) -> LinksTaskCommand,
    ) -> Result<T, LinksError> {
        let (reply, reply_receiver) = oneshot::channel();
        self.commands.send(command(reply)).await.map_err(|_| LinksError::Stopping)?;
        Ok(reply_receiver.await.map_err(|_| LinksError::Stopping)??)
    }
}

struct Task {
    sources: LinkSources,
    trial: Option<LinkTrial>,
    store: Store,
    clock: Clock,
    own_links: watch::Sender<OwnLinks>,
    addresses: watch::Sender<Vec<Address>>,
    flap_damper: FlapDamper,
}

impl Task {
    async fn run(mut self, mut commands: mpsc::Receiver<LinksTaskCommand>) {
        let mut host = HostChanges::NotStarted;
        // When to read the host's addresses next, if at all.
        let mut due: Option<Instant> = None;
        loop {
            let tracks_host = self.sources.uses_interface_addresses();
            tokio::select! {
                command = commands.recv() => match command {
                    Some(LinksTaskCommand::Set(links, reply)) => {
                        let _ = reply.send(self.set_links(links).await);
                        // Re-read the host's addresses now, because they were not tracked while
                        // explicit links were in effect.
                        due = Some(Instant::now());
                    }
                    Some(LinksTaskCommand::Try(links, duration, reply)) => {
                        self.start_trial(links, duration);
                        let _ = reply.send(Ok(()));
                    }
                    Some(LinksTaskCommand::Confirm(reply)) => {
                        let _ = reply.send(self.confirm_links().await);
                    }
                    None => return,
                },
                () = sleep_until_or_forever(self.trial.as_ref().map(|trial| trial.ends)) => {
                    self.revert_trial();
                    due = Some(Instant::now());
                }
                () = host.wait_for_change(), if tracks_host => due = due.or(Some(Instant::now() + DEBOUNCE)),
                () = sleep_until_or_forever(due), if tracks_host => due = self.refresh_host_addresses(),
            }
        }
    }

    async fn set_links(&mut self, links: Option<Vec<Link>>) -> Result<(), StoreError> {
        let write = match &links {
            Some(links) => {
                let value = serde_json::to_vec(links).expect("links are plain text and numbers");
                Write::Meta { name: META_LINKS, value }
            }
            None => Write::MetaDelete { name: META_LINKS },
        };
        self.store.commit(vec![write]).await?;
        self.trial = None;
        self.sources.set = links;
        let links = self.sources.effective_links(&host_addresses());
        info!(links = format_addresses(&links), "this node's links were set");
        self.publish_links(links);
        Ok(())
    }

    async fn confirm_links(&mut self) -> Result<bool, StoreError> {
        if self.trial.is_none() {
            return Ok(false);
        }
        self.set_links(self.sources.set.clone()).await.map(|()| true)
    }

    fn start_trial(&mut self, links: Vec<Link>, duration: Duration) {
        let before = match self.trial.take() {
            Some(trial) => trial.previous_links,
            None => self.sources.set.take(),
        };
        let until_ms = self.clock.now().wall_ms + duration.as_millis() as u64;
        self.trial =
            Some(LinkTrial { ends: Instant::now() + duration, until_ms, previous_links: before });
        self.sources.set = Some(links);
        let links = self.sources.effective_links(&host_addresses());
        info!(
            links = format_addresses(&links),
            "these links are tried for {}",
            HumanDuration(duration)
        );
        self.publish_links(links);
    }

    /// Restores the previous links after a trial has expired unconfirmed.
    fn revert_trial(&mut self) {
        let Some(trial) = self.trial.take() else { return };
        self.sources.set = trial.previous_links;
        let links = self.sources.effective_links(&host_addresses());
        warn!(
            links = format_addresses(&links),
            "nobody has confirmed the links that were tried: back to those before"
        );
        self.publish_links(links);
    }

    /// Re-reads the host's addresses and publishes them if they changed. If flap damping delays the
    /// update, returns when to try again.
    fn refresh_host_addresses(&mut self) -> Option<Instant> {
        let host = host_addresses();
        let links = self.sources.effective_links(&host);
        let is_cut_off = links.links.iter().all(|link| link.address.is_loopback());
        if is_cut_off || links == *self.own_links.borrow() {
            // Keep the current links if nothing changed or only loopback is left. A host without
            // addresses cannot notify any peer, and its old addresses can come back.
            return None;
        }
        let now = self.clock.now().mono;
        let wait = self.flap_damper.wait(now);
        if !wait.is_zero() {
            return Some(Instant::now() + wait);
        }
        self.flap_damper.record_announcement(now);
        info!(links = format_addresses(&links), "this host's addresses changed");
        self.publish_links(links);
        None
    }

    fn publish_links(&self, mut links: OwnLinks) {
        links.tried_until_ms = self.trial.as_ref().map(|trial| trial.until_ms);
        let addresses = links.addresses();
        self.own_links.send_replace(links);
        self.addresses.send_if_modified(|published| {
            let is_changed = *published != addresses;
            *published = addresses;
            is_changed
        });
    }
}

fn format_addresses(links: &OwnLinks) -> String {
    links.addresses().iter().map(Address::to_string).collect::<Vec<_>>().join(" ")
}

async fn sleep_until_or_forever(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => pending().await,
    }
}

/// Detects address changes through netlink, or by polling if netlink is unavailable.
enum HostChanges {
    /// Watching has not started yet. It starts on first use.
    NotStarted,
    Netlink(AddressChanges),
    Polling,
}

impl HostChanges {
    fn listen() -> Self {
        AddressChanges::subscribe().map_or_else(Self::fall_back_to_polling, Self::Netlink)
    }

    fn fall_back_to_polling(error: io::Error) -> Self {
        let every = HumanDuration(POLL_INTERVAL);
        warn!(%error, "the kernel does not report address changes: polling every {every}");
        Self::Polling
    }

    async fn wait_for_change(&mut self) {
        if let Self::NotStarted = self {
            *self = Self::listen();
        }
        if let Self::Netlink(changes) = self {
            match changes.wait_for_change().await {
                Ok(()) => return,
                Err(error) => *self = Self::fall_back_to_polling(error),
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link_sources(configured: &[&str], set: &[&str], bound: &str) -> LinkSources {
        let links = |texts: &[&str]| {
            let link = |text: &&str| Link {
                address: text.parse().unwrap(),
                priority: Priority::default(),
                name: None,
            };
            (!texts.is_empty()).then(|| texts.iter().map(link).collect::<Vec<_>>())
        };
        LinkSources {
            set: links(set),
            configured: links(configured).map(|links| (links, "a file".into())),
            bound: canonical(bound.parse().unwrap()),
        }
    }

    fn origin_and_addresses(sources: &LinkSources) -> (Origin, Vec<String>) {
        let links = sources.effective_links(&[]);
        (links.origin.clone(), links.addresses().iter().map(ToString::to_string).collect())
    }

    #[test]
    fn link_precedence_is_runtime_then_config_then_listen() {
        let both =
            link_sources(&["192.0.2.1"], &["192.0.2.2", "[2001:db8::2]:7"], "127.0.0.1:5000");
        let set = vec!["192.0.2.2:5000".to_owned(), "[2001:db8::2]:7".to_owned()];
        assert_eq!(origin_and_addresses(&both), (Origin::Set, set));
        assert_eq!(both.effective_links(&[]).overruled.as_deref(), Some("a file"));
        let configured = link_sources(&["192.0.2.1"], &[], "0.0.0.0:5000");
        let from_file = Origin::Configured("a file".into());
        assert_eq!(
            origin_and_addresses(&configured),
            (from_file, vec!["192.0.2.1:5000".to_owned()])
        );
        assert!(!configured.uses_interface_addresses());
        let bound = link_sources(&[], &[], "127.0.0.1:5000");
        assert_eq!(
            origin_and_addresses(&bound),
            (Origin::Listen, vec!["127.0.0.1:5000".to_owned()])
        );
    }

    #[test]
    fn wildcard_socket_advertises_host_addresses() {
        for (bound, v6) in [("0.0.0.0:5000", false), ("[::]:5000", true)] {
            let sources = link_sources(&[], &[], bound);
            assert!(sources.uses_interface_addresses());
            let addresses = sources.effective_links(&host_addresses()).addresses();
            assert!(!addresses.is_empty());
            assert!(
                addresses
                    .iter()
                    .all(|a| { a.ip().is_some_and(|ip| v6 || ip.is_ipv4()) && a.port() == 5000 })
            );
        }
        let alone = origin_and_addresses(&link_sources(&[], &[], "[::]:5000")).1;
        assert_eq!(alone, ["127.0.0.1:5000"], "a host without a network");
    }

    #[test]
    fn ipv4_mapped_address_is_advertised_as_ipv4() {
        let bound = link_sources(&[], &[], "[::ffff:127.0.0.1]:5000");
        assert_eq!(origin_and_addresses(&bound).1, ["127.0.0.1:5000"]);
    }

    #[test]
    fn equivalent_addresses_are_deduplicated() {
        let twice =
            link_sources(&["192.0.2.1:5000", "192.0.2.1", "192.0.2.1:6"], &[], "0.0.0.0:5000");
        assert_eq!(origin_and_addresses(&twice).1, ["192.0.2.1:5000", "192.0.2.1:6"]);
    }

    #[test]
    fn unparsable_stored_links_are_ignored() {
        let stored = Some(br#"[{"address":"fe80::1"}]"#.to_vec());
        let bound = "127.0.0.1:5000".parse().unwrap();
        let sources =
            LinkSources::from_inputs(LinkInputs { configured: None, kept: stored, bound });
        assert_eq!(origin_and_addresses(&sources).0, Origin::Listen);
    }
}
