//! Assembles the agent on a host environment: a key, a socket, a disk and a clock.
//!
//! The daemon passes the real host's environment, and a simulation passes its own. Everything
//! between that environment and the API is wired here, so a simulation runs the same agent as a
//! host.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use peerage_base::task::spawn;
use peerage_cluster::wire::StreamKind;
use peerage_host::clock::Clock;
use peerage_host::links::NetworkStateFn;
use peerage_mesh::{Bind, BulkConnection, Mesh, Message, RosterAddrs, Router, Session, Underlay};
use peerage_node::membership::Inbound;
use peerage_node::membership::node_meta::host::HostSampler;
use peerage_node::node::{KeyLocation, META_BOOT, META_PORT, Node, NodeDeps, OwnName};
use peerage_node::notices::{Notices, watch_disk};
use peerage_node::peer_auth::gate::NodeGate;
use peerage_node::peer_auth::seed::serve_joiners;
use peerage_server::api::Calls;
use peerage_store::{RecoveredState, Store, StoreError, Write};
use peerage_types::address::Address;
use peerage_types::identity::Keypair;
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::sync::{Mutex, mpsc, watch};
use tracing::info;

/// Capacities of the queues for incoming mesh traffic, one for each kind of traffic.
const DATAGRAMS_MAX: usize = 1024;
const MESSAGES_MAX: usize = 256;
const DIGESTS_MAX: usize = 64;
const FRAMES_MAX: usize = 64;
const SESSIONS_MAX: usize = 32;
const JOINERS_MAX: usize = 128;
const CALLS_MAX: usize = 64;

/// Interval at which the whole journal is read back and verified.
const SELF_CHECK_EVERY: Duration = Duration::from_secs(24 * 3600);

/// What an agent needs from its host.
pub struct HostEnv {
    /// The node's key, which is its identity.
    pub key: Keypair,
    /// The node's default name.
    pub name: OwnName,
    /// The addresses advertised to other nodes, best first.
    pub addresses: watch::Receiver<Vec<Address>>,
    /// The clock.
    pub clock: Clock,
    /// The function that samples the host's metrics.
    pub look: HostSampler,
    /// Maximum number of members that this node keeps connections to.
    pub connections: usize,
    /// The function that reads the host's network state.
    pub network: NetworkStateFn,
    /// The UDP socket for cluster traffic.
    pub underlay: Underlay,
    /// The function that binds additional UDP sockets.
    pub bind: Bind,
    /// The node's persistent storage.
    pub store: Store,
    /// The state recovered from disk at startup.
    pub image: RecoveredState,
    /// The location of the node's key file, or `None` if the key exists only in memory.
    pub key_place: Option<KeyLocation>,
}

/// A started agent: the node, and the inbound channels that the caller has to serve.
pub struct AssembledAgent {
    /// The handle to the running node.
    pub node: Arc<Node>,
    /// API calls that other members forward to this node.
    pub calls: Calls,
    /// Messages with which other members coordinate the delivery of notifications.
    pub dispatches: mpsc::Receiver<Message>,
    /// Incoming streams from members that ask this node to help with ACME challenges.
    pub challenges: mpsc::Receiver<Session>,
    /// Incoming requests from other members about guests (VMs and containers).
    pub inquiries: mpsc::Receiver<Session>,
    /// Receives an error message if the disk fails permanently.
    pub breaks: mpsc::Receiver<Arc<str>>,
}

/// Starts an agent.
///
/// # Errors
/// If a component cannot be started.
pub async fn assemble(context: HostEnv) -> anyhow::Result<AssembledAgent> {
    Ok(assemble_with_queues(context).await?.0)
}

/// The inbound queues that [`AssembledAgent`] does not have.
pub(crate) struct Queues {
    pub(crate) gossip: mpsc::Receiver<Message>,
    pub(crate) copy_requests: mpsc::Receiver<Session>,
    pub(crate) bulk_connections: mpsc::Receiver<BulkConnection>,
}

/// Like [`assemble`], and also returns the other queues.
pub(crate) async fn assemble_with_queues(
    context: HostEnv,
) -> anyhow::Result<(AssembledAgent, Queues)> {
    let HostEnv {
        key, name, addresses, clock, look, network, underlay, bind, store, image, ..
    } = context;
    let bound = underlay.local_address().context("the address for cluster traffic")?;
    let boot = next_boot_number(&image, clock);
    let run_meta = vec![
        Write::Meta { name: META_BOOT, value: boot.to_be_bytes().to_vec() },
        Write::Meta { name: META_PORT, value: bound.port().to_be_bytes().to_vec() },
    ];
    store.commit(run_meta).await?;

    let membership = watch::Sender::new(None);
    let entering = watch::Sender::new(false);
    let past = watch::Sender::new(None);
    let gate = NodeGate {
        me: key.node_id(),
        membership: membership.subscribe(),
        entering: entering.subscribe(),
        past: past.subscribe(),
        clock,
        refusals: Arc::default(),
    };

    // Each kind of traffic gets a bounded queue, so that a flood of one delays no other.
    let mut router = Router::new();
    let inbound = Inbound {
        datagrams: lend(router.datagrams(DATAGRAMS_MAX)),
        vitals: lend(router.messages(StreamKind::Vitals, MESSAGES_MAX)),
        digests: lend(router.messages(StreamKind::Digest, DIGESTS_MAX)),
        frames: lend(router.frames(FRAMES_MAX)),
        sessions: lend(router.sessions(StreamKind::Sync, SESSIONS_MAX)),
        questions: lend(router.sessions(StreamKind::InviteUses, SESSIONS_MAX)),
        clocks: lend(router.sessions(StreamKind::Clock, SESSIONS_MAX)),
        cuts: lend(router.sessions(StreamKind::Cut, SESSIONS_MAX)),
    };
    let joiners = router.joins(JOINERS_MAX);
    let calls = Calls::new(router.sessions(StreamKind::Call, CALLS_MAX));
    let dispatches = router.messages(StreamKind::Notify, MESSAGES_MAX);
    let gossip = router.messages(StreamKind::Resources, MESSAGES_MAX);
    let copy_requests = router.sessions(StreamKind::Tasks, CALLS_MAX);
    let bulk_connections = router.bulk_connections(SESSIONS_MAX);
    let challenges = router.sessions(StreamKind::Challenge, CALLS_MAX);
    let inquiries = router.sessions(StreamKind::Guests, MESSAGES_MAX);

    let memberships = membership.subscribe();
    let find_addresses = move |peer| {
        let roster = memberships.borrow().as_ref().map(|membership| membership.roster());
        match roster.as_ref().and_then(|roster| roster.member(&peer)) {
            Some(member) => {
                RosterAddrs { advertised: member.addresses.clone(), seen: member.seen.clone() }
            }
            None => RosterAddrs::default(),
        }
    };
    let mesh = Mesh::start(&key, underlay, gate, find_addresses, router).context("the mesh")?;

    let (broken, breaks) = mpsc::channel(1);
    let parts = NodeDeps {
        key,
        boot,
        name,
        addresses,
        version: env!("CARGO_PKG_VERSION").into(),
        clock,
        look,
        connections: context.connections,
        network,
        store: store.clone(),
        mesh,
        inbound,
        membership,
        entering,
        past,
        broken,
        key_place: context.key_place,
    };
    let node = Node::begin(parts, image).await?;
    spawn(serve_joiners(node.clone(), clock, bind, joiners));
    spawn(watch_disk(store.clone(), node.notices().clone()));
    spawn(verify_journal_periodically(store, node.notices().clone()));
    Ok((
        AssembledAgent { node, calls, dispatches, challenges, inquiries, breaks },
        Queues { gossip, copy_requests, bulk_connections },
    ))
}

/// Returns the boot number, which identifies this run of the agent. It is at least the current Unix
/// time in seconds, so it exceeds all earlier numbers even if the disk was rolled back.
fn next_boot_number(image: &RecoveredState, clock: Clock) -> u64 {
    let stored = image.meta.get(META_BOOT).and_then(|boot| boot.as_slice().try_into().ok());
    let previous_boot = stored.map_or(0, u64::from_be_bytes);
    previous_boot.saturating_add(1).max(clock.now().wall_ms / 1000)
}

/// Verifies the journal periodically, to detect damage before the data is needed.
async fn verify_journal_periodically(store: Store, notices: Notices) {
    loop {
        tokio::time::sleep(SELF_CHECK_EVERY).await;
        let state = match store.self_check().await {
            Ok(report) if report.damage.is_none() => {
                info!(records = report.records, bytes = report.bytes, "the journal is intact");
                None
            }
            Ok(report) => Some(NoticeText::new(
                format!("the journal is damaged: {}", report.damage),
                "check the disk; the agent continues from memory, and the next start repairs what \
                 it can and fetches the rest from the other members",
            )),
            Err(StoreError::Closed) => return,
            Err(error) => Some(NoticeText::new(error.what(), error.remedy())),
        };
        notices.set(NoticeTopic::Journal, state);
    }
}

/// Lets each membership of this process use a receiver in turn.
fn lend<T>(receiver: T) -> Arc<Mutex<T>> {
    Arc::new(Mutex::new(receiver))
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::{AtomicBool, Ordering};

    use peerage_node::notices::testing::{emitted_events, notices};
    use peerage_store::{Damage, Disk, MemoryDisk, Report};

    use super::*;

    /// A test disk whose integrity check reports a damaged block while the flag is set.
    struct BitRotDisk(MemoryDisk, Arc<AtomicBool>);

    impl Disk for BitRotDisk {
        fn load(&mut self) -> Result<RecoveredState, StoreError> {
            self.0.load()
        }

        fn append(&mut self, writes: &[Write]) -> Result<(), StoreError> {
            self.0.commit(writes)
        }

        fn check(&mut self) -> Result<Report, StoreError> {
            let unnamed = usize::from(self.1.load(Ordering::Relaxed));
            Ok(Report { damage: Damage { unnamed, ..Damage::default() }, ..self.0.check()? })
        }

        fn copy_to(&mut self, path: &Path) -> Result<Damage, StoreError> {
            self.0.copy_to(path)
        }

        fn tidy(&mut self) -> Result<(), StoreError> {
            self.0.tidy()
        }

        fn compact(&mut self) -> Result<(), StoreError> {
            self.0.compact()
        }

        fn size_bytes(&self) -> u64 {
            self.0.size_bytes()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn journal_damage_is_reported_within_a_day() {
        let rotten = Arc::new(AtomicBool::new(false));
        let disk = BitRotDisk(MemoryDisk::default(), rotten.clone());
        let (store, owner) = Store::with_disk(disk, "/data/backup".into());
        tokio::spawn(owner.serve(|| Duration::ZERO));
        let (notices, events) = notices();
        tokio::spawn(verify_journal_periodically(store, notices.clone()));
        let days = |days| tokio::time::sleep(SELF_CHECK_EVERY * days + Duration::from_secs(1));
        let active_notices = || -> Vec<_> {
            let board = notices.subscribe().borrow().clone();
            board.active().map(|(kind, notice)| (kind, notice.message.clone())).collect()
        };
        days(2).await;
        assert_eq!(active_notices(), []);

        rotten.store(true, Ordering::Relaxed);
        days(1).await;

        let active = active_notices();
        assert_eq!(active.len(), 1, "{active:?}");
        assert_eq!(active[0].0, NoticeTopic::Journal);
        assert!(active[0].1.starts_with("the journal is damaged: "), "{active:?}");
        rotten.store(false, Ordering::Relaxed);
        days(1).await;
        assert_eq!(active_notices(), []);
        let logged = emitted_events(&events).await;
        assert_eq!(logged.len(), 2, "{logged:?}");
        assert_eq!(logged[1], "journal the journal is intact again");
    }
}
