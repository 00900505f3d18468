//! Starts a membership and wires up its tasks.
//!
//! There are two steps. [`Membership::start`] starts the local parts, so that the mesh's gate can
//! authorize callers. [`Membership::open`] then starts communicating with the other members.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use peerage_host::clock::Clock;
use peerage_swim::liveness::Liveness;
use peerage_swim::overlay::ActiveView;
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::{Notify, mpsc, watch};

use super::Membership;
use super::active_view::maintain_connections;
use super::addresses::publish_addresses;
use super::clock_skew::{ClockSkewMonitor, ClockSkewStatus, ClockStatusSinks};
use super::deps::MembershipDeps;
use super::end::MembershipEnd;
use super::events::EventSink;
use super::hello::HelloState;
use super::inbound::{
    Inbound, forward_datagrams, forward_messages, receive_pushes, serve_invite_queries,
    serve_sync_sessions,
};
use super::isolation::{IsolationDetector, update_isolation_notice};
use super::liveness::{self, LivenessHandle, ReceivedDatagram};
use super::members::Members;
use super::node_meta::{self, NodeMetaHandle, ReceivedMessage};
use super::notices::{update_member_notices, update_settings_notices};
use super::outbound::MeshTransport;
use super::peer_events::PeerEventHandler;
use super::removal::notify::RemovalNotifier;
use super::removal::refute::RemovalRefuter;
use super::removal::rejections::MembershipRejections;
use super::replication::bulk_sync::sync_large_commits;
use super::replication::commits::CommitPublisher;
use super::replication::digest_exchange::{compare_digests, publish_digest};
use super::replication::gc::{GcCoordinator, serve_gc_requests};
use super::replication::key_distribution::distribute_secret_keys;
use super::replication::lag::LagTracker;
use super::roster_watch::RosterWatcher;
use super::sessions::Sessions;
use super::state_changes::{
    forward_local_health, forward_relay_hints, handle_liveness_events, publish_absent_members,
};
use super::tasks::Tasks;
use crate::replica::receipts::Receipts;
use crate::replica::routing::TreeRouter;
use crate::replica::sync::Pusher;
use crate::replica::{Disk, ReplicaTask};

/// The state passed from [`Membership::start`] to [`Membership::open`].
pub(crate) struct MembershipStartup {
    inbound: Inbound,
    liveness_inbox: mpsc::Sender<ReceivedDatagram>,
    node_meta_inbox: mpsc::Sender<ReceivedMessage>,
    others: watch::Sender<BTreeSet<NodeId>>,
    addresses: watch::Receiver<Vec<Address>>,
    clock: Clock,
    host_sampler: node_meta::host::HostSampler,
    clock_status: watch::Sender<ClockSkewStatus>,
    /// Notified when a commit is too large to be pushed to the other members.
    large_commit: Arc<Notify>,
}

impl Membership {
    /// Starts the parts of the membership that need no other node. Publish the result to the code
    /// that authorizes peers, then call [`Membership::open`].
    pub(crate) async fn start<D: Disk>(deps: MembershipDeps<D>) -> (Arc<Self>, MembershipStartup) {
        let me = deps.key.node_id();
        let datacenter = deps.replica.datacenter();
        let initial_meta = deps.initial_node_meta();
        let hello = deps.initial_hello();
        let clock = deps.clock;
        let mesh = deps.mesh;
        let tasks = Tasks::default();
        let receipts = Arc::new(Receipts::default());
        let large_commit = Arc::new(Notify::new());
        let (active_view_tx, active_view) = watch::channel(ActiveView::default());
        let absent = watch::Sender::default();
        let router = TreeRouter::new(me, deps.connections, absent.subscribe());

        // The three owners of state: the replica, the failure detector and the node metadata.
        let (task, replica) = ReplicaTask::new(
            deps.replica,
            deps.disk,
            |views| {
                let outbox = Arc::new(MeshTransport(mesh.clone()));
                let pusher =
                    Pusher::new(me, outbox, views.clone(), active_view.clone(), rand::random());
                let pusher = pusher.with_router(router);
                let changes = deps.changes;
                let events = deps.events.clone();
                let large_commit = large_commit.clone();
                CommitPublisher { pusher, changes, events, views, large_commit, clock }
            },
            receipts.clone(),
            clock,
        );
        let others: watch::Sender<BTreeSet<NodeId>> =
            watch::Sender::new(replica.views().borrow().roster.others(me).collect());
        let (liveness_inbox, datagrams) = mpsc::channel(liveness::INBOX_LEN);
        let liveness = LivenessHandle::spawn(
            deps.key.clone(),
            Liveness::new(me, deps.boot, deps.connections, StdRng::seed_from_u64(rand::random())),
            active_view_tx,
            clock,
            others.subscribe(),
            datagrams,
            MeshTransport(mesh.clone()),
        );
        let (node_meta_inbox, messages) = mpsc::channel(node_meta::INBOX_LEN);
        let vitals = NodeMetaHandle::spawn(
            deps.key.clone(),
            deps.boot,
            datacenter,
            initial_meta,
            (others.subscribe(), active_view.clone()),
            messages,
            MeshTransport(mesh.clone()),
        );
        tasks.spawn(publish_absent_members(liveness.statuses(), absent));
        tasks.spawn(run_replica(task, deps.ended.clone()));

        // The handles that are built on those three.
        let hello_state = HelloState::new(me, replica.clone(), hello);
        hello_state.refresh_from_roster().await;
        let members = Members::new(me, &replica, &liveness, active_view);
        let objections = MembershipRejections::new(
            members.clone(),
            mesh.clone(),
            deps.notices.clone(),
            vitals.clone(),
            tasks.clone(),
        );
        let (clock_status, clock_status_rx) = watch::channel(ClockSkewStatus::default());
        let membership = Arc::new(Self {
            datacenter,
            me,
            sessions: Sessions::new(members.clone(), replica.clone(), receipts, mesh.clone()),
            horizon: IsolationDetector {
                members: members.clone(),
                mesh: mesh.clone(),
                hello_state: hello_state.clone(),
                network: deps.network,
            },
            removal_notifier: RemovalNotifier {
                members: members.clone(),
                rejections: objections.clone(),
                node_meta: vitals.clone(),
                mesh: mesh.clone(),
            },
            forgetting: GcCoordinator::new(members.clone(), replica.clone(), mesh.clone(), clock),
            events: EventSink { feed: deps.events, clock },
            lagging: LagTracker::default(),
            pending: Arc::default(),
            notices: deps.notices,
            hello_state,
            ended: deps.ended,
            time: clock_status_rx,
            members,
            objections,
            replica,
            liveness,
            vitals,
            mesh,
            tasks,
        });
        let startup = MembershipStartup {
            inbound: deps.inbound,
            liveness_inbox,
            node_meta_inbox,
            others,
            addresses: deps.addresses,
            clock,
            host_sampler: deps.host_sampler,
            clock_status,
            large_commit,
        };
        (membership, startup)
    }

    /// Starts the tasks that communicate with other members.
    pub(crate) fn open(&self, startup: MembershipStartup) {
        let MembershipStartup { inbound, others, clock_status, clock, .. } = startup;
        let Self { members, mesh, replica, sessions, vitals, notices, tasks, .. } = self;

        // Incoming traffic.
        tasks.spawn(forward_datagrams(inbound.datagrams, startup.liveness_inbox));
        tasks.spawn(forward_messages(inbound.vitals, startup.node_meta_inbox));
        tasks.spawn(receive_pushes(
            inbound.frames,
            members.clone(),
            sessions.clone(),
            mesh.clone(),
            tasks.clone(),
        ));
        tasks.spawn(serve_sync_sessions(
            inbound.sessions,
            replica.clone(),
            sessions.clone(),
            tasks.clone(),
        ));
        tasks.spawn(serve_invite_queries(
            inbound.questions,
            members.clone(),
            self.pending.clone(),
            tasks.clone(),
        ));
        tasks.spawn(serve_gc_requests(
            inbound.cuts,
            members.clone(),
            replica.clone(),
            tasks.clone(),
        ));
        tasks.spawn(compare_digests(
            inbound.digests,
            self.liveness.digest_mismatches(),
            members.clone(),
            sessions.clone(),
            mesh.clone(),
            tasks.clone(),
        ));
        let sinks = ClockStatusSinks {
            status: clock_status,
            node_meta: vitals.clone(),
            replica: replica.clone(),
            notices: notices.clone(),
        };
        let skew_monitor =
            ClockSkewMonitor::new(mesh.clone(), others.subscribe(), clock, sinks, tasks.clone());
        tasks.spawn(skew_monitor.run(inbound.clocks));

        // Reactions to state changes.
        let refuter = RemovalRefuter {
            members: members.clone(),
            replica: replica.clone(),
            sessions: sessions.clone(),
            mesh: mesh.clone(),
            clock,
        };
        let roster_watcher = RosterWatcher {
            members: members.clone(),
            others,
            hello_state: self.hello_state.clone(),
            mesh: mesh.clone(),
            events: self.events.clone(),
            refuter,
            ended: self.ended.clone(),
            tasks: tasks.clone(),
        };
        tasks.spawn(roster_watcher.watch_roster());
        let peer_events = PeerEventHandler {
            members: members.clone(),
            mesh: mesh.clone(),
            liveness: self.liveness.clone(),
            sessions: sessions.clone(),
            notices: notices.clone(),
            events: self.events.clone(),
            tasks: tasks.clone(),
        };
        tasks.spawn(peer_events.handle_mesh_events());
        tasks.spawn(maintain_connections(members.clone(), mesh.clone(), tasks.clone()));
        tasks.spawn(handle_liveness_events(
            self.liveness.clone(),
            members.clone(),
            mesh.clone(),
            self.events.clone(),
            tasks.clone(),
        ));
        tasks.spawn(forward_relay_hints(self.liveness.statuses(), mesh.clone()));
        tasks.spawn(forward_local_health(self.liveness.local_health_multiplier(), mesh.clone()));
        tasks.spawn(publish_addresses(
            startup.addresses,
            members.clone(),
            self.hello_state.clone(),
            vitals.clone(),
            replica.clone(),
        ));
        tasks.spawn(sync_large_commits(
            startup.large_commit,
            members.clone(),
            sessions.clone(),
            tasks.clone(),
        ));

        // Publishing and periodic work.
        tasks.spawn(publish_digest(
            self.me,
            replica.clone(),
            vitals.clone(),
            self.liveness.clone(),
        ));
        tasks.spawn(distribute_secret_keys(members.clone(), replica.clone()));
        tasks.spawn(self.lagging.clone().run(
            members.clone(),
            replica.clone(),
            vitals.clone(),
            clock,
        ));
        tasks.spawn(node_meta::host::publish_samples(vitals.clone(), startup.host_sampler));
        tasks.spawn(update_member_notices(members.clone(), vitals.clone(), notices.clone()));
        tasks.spawn(update_isolation_notice(self.horizon.clone(), notices.clone()));
        tasks.spawn(update_settings_notices(replica.clone(), members.clone(), notices.clone()));
        tasks.spawn(self.removal_notifier.clone().run());
        tasks.spawn(self.forgetting.clone().run(notices.clone()));
    }
}

/// Runs the replica task. A failure or panic is reported as a permanent disk failure, which stops
/// the agent: a bug in the core must not leave an agent that looks alive but never responds.
async fn run_replica<D: Disk>(
    task: ReplicaTask<D, CommitPublisher>,
    ended: mpsc::Sender<MembershipEnd>,
) {
    let outcome = AssertUnwindSafe(task.run()).catch_unwind().await;
    let outcome = outcome.unwrap_or_else(|_| Err("the replication task panicked".into()));
    if let Err(cause) = outcome {
        let _ = ended.send(MembershipEnd::DiskFailed(cause)).await;
    }
}
