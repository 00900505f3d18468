//! Connects this node's worker to the other node's, for one migration or its dry run.
//!
//! Three futures run side by side. One reads from the peer and queues inputs for the worker, one
//! writes that queue to the worker, and one passes the worker's events on. The worker's last event
//! decides the result, whatever has happened to the peer.
//!
//! A *worker* is the privileged process that sends or receives the VM. The workers' messages travel
//! as frames on the connection's *control stream*. Disks and memory travel on *data streams*, each
//! of which is copied to or from a socket that the worker hands over, on the session's own thread.

use std::collections::VecDeque;
use std::future::pending;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerage_guest::vm::{DataChannel, MigrationInput, VmError, VmEvent, VmOutcome};
use peerage_helper::{VmEvents, VmInput};
use peerage_jobs::JobContext;
use peerage_mesh::{BulkConnection, SOCKET_BUFFER_BYTES, TcpFallback};
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;
use quinn::{RecvStream, SendStream};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::protocol::{Control, Frame, read, write};
use super::proxy::{self, Meter};
use super::transfer_thread::Transfers;
use super::watchdog::Watchdog;

/// How many messages wait for the worker.
const INPUTS_MAX: usize = 16;

/// Interval at which the other node must still be a member.
const MEMBER_INTERVAL: Duration = Duration::from_secs(1);

/// How long the other node's last output is waited for.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a cancelled migration may take to end, before its connection is closed.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(15);

/// One node's side of a migration, with its connection to the other node.
pub(super) struct Session<'a> {
    pub(super) membership: &'a Membership,
    pub(super) control: Control,
    /// Counts the bytes sent, and limits their rate.
    pub(super) meter: Arc<Meter>,
    pub(super) role: Role<'a>,
}

/// Which side of the migration this node is.
#[derive(Clone, Copy)]
pub(super) enum Role<'a> {
    /// It sends the VM. `job` gets the output of both workers. A dry run has no job.
    Source { job: Option<&'a JobContext> },
    /// It receives the VM, and sends its worker's output to the source.
    Target,
}

impl<'a> Role<'a> {
    fn is_source(self) -> bool {
        matches!(self, Self::Source { .. })
    }

    fn job(self) -> Option<&'a JobContext> {
        match self {
            Self::Source { job } => job,
            Self::Target => None,
        }
    }
}

pub(super) struct SessionEnd {
    /// The result of this node's worker.
    pub(super) result: Result<VmOutcome, VmError>,
    /// What has happened to the other side before that.
    pub(super) peer: PeerEnd,
}

/// How the other node's side of a session has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PeerEnd {
    /// The other side has succeeded or is still running, or this node's job was cancelled.
    Regular,
    /// The other node has reported this error.
    Failed(VmError),
    /// The control stream has ended or failed before the last frame.
    Disconnected,
    /// Nothing was transferred for this long, so the connection was closed.
    Stalled(Duration),
}

/// The state that the two directions of a running session share.
struct Relay<'a> {
    membership: &'a Membership,
    bulk: &'a BulkConnection,
    meter: Arc<Meter>,
    role: Role<'a>,
    watchdog: Watchdog,
    peer_end: Mutex<PeerEnd>,
    /// On the target, the data streams that wait for a socket from the worker, oldest first.
    accepted: Mutex<VecDeque<(SendStream, RecvStream)>>,
    /// Where a copy reports that its data cannot go over TCP.
    fallback: mpsc::Sender<TcpFallback>,
}

impl Session<'_> {
    /// Relays until this node's worker ends. `observe` gets the worker's phases and the downtime.
    pub(super) async fn run(
        self,
        (mut events, worker_input): (VmEvents, VmInput),
        mut observe: impl FnMut(VmEvent),
    ) -> SessionEnd {
        let Self { membership, mut control, meter, role } = self;
        let Control { bulk, send, recv } = &mut control;
        let (fallback, fallbacks) = mpsc::channel(1);
        let relay = Relay {
            membership,
            bulk,
            meter,
            role,
            watchdog: Watchdog::default(),
            peer_end: Mutex::new(PeerEnd::Regular),
            accepted: Mutex::new(VecDeque::new()),
            fallback,
        };
        let (queue_sender, queue_receiver) = mpsc::channel(INPUTS_MAX);
        let read_peer = relay.handle_peer(recv, queue_sender, fallbacks);
        let write_worker = feed_worker(queue_receiver, worker_input);
        let peer_to_worker = Box::pin(async {
            tokio::join!(read_peer, write_worker);
        });
        let worker_to_peer = Box::pin(relay.handle_worker(&mut events, send, &mut observe));

        let end = run_until_worker_ends(worker_to_peer, peer_to_worker).await;
        control.close().await;
        end
    }
}

/// Runs both directions of a session, and returns the result of `worker_to_peer`.
async fn run_until_worker_ends(
    mut worker_to_peer: impl Future<Output = SessionEnd> + Unpin,
    mut peer_to_worker: impl Future<Output = ()> + Unpin,
) -> SessionEnd {
    tokio::select! {
        end = &mut worker_to_peer => {
            // The result is known. This only waits for the peer's last output.
            let _ = timeout(END_TIMEOUT, peer_to_worker).await;
            end
        }
        () = &mut peer_to_worker => worker_to_peer.await,
    }
}

impl Relay<'_> {
    /// Queues inputs for the worker until the peer's side ends, and records how that side ended.
    async fn handle_peer(
        &self,
        recv: &mut RecvStream,
        inputs: mpsc::Sender<MigrationInput>,
        fallbacks: mpsc::Receiver<TcpFallback>,
    ) {
        let stall = self.watchdog.wait_for_stall(|| self.meter.sent());
        // The `never` branches do not finish. They only work for as long as the others wait.
        let end = tokio::select! {
            end = self.receive_frames(recv, &inputs) => end,
            never = self.accept_streams(&inputs), if !self.role.is_source() => never,
            end = self.forward_cancellation(&inputs) => end,
            timeout = stall, if self.role.is_source() => {
                self.disconnect("stalled");
                PeerEnd::Stalled(timeout)
            }
            never = self.disconnect_on_removal() => never,
            never = self.report_fallback(fallbacks) => never,
        };
        *lock(&self.peer_end) = end;
        // The worker gets what is queued, and then learns that nothing more will come.
        drop(inputs);
    }

    /// Handles the peer's frames until the control stream ends.
    async fn receive_frames(
        &self,
        recv: &mut RecvStream,
        inputs: &mpsc::Sender<MigrationInput>,
    ) -> PeerEnd {
        loop {
            let frame = read::<Frame>(recv).await;
            self.watchdog.on_frame();
            let Some(frame) = frame else { return PeerEnd::Disconnected };
            match (frame, self.role.job()) {
                (Frame::Peer(text), _) => enqueue(inputs, MigrationInput::Peer(text)).await,
                (Frame::Output(line), Some(job)) => job.print(&line),
                (Frame::Progress(done, total), Some(job)) => job.set_progress(done, total),
                (Frame::Output(_) | Frame::Progress(..), None) => {}
                (Frame::Ended(None), _) => return PeerEnd::Regular,
                (Frame::Ended(Some(error)), _) => return PeerEnd::Failed(error),
            }
        }
    }

    /// Accepts the source's data streams, and asks the worker for a socket for each. Never returns.
    async fn accept_streams(&self, inputs: &mpsc::Sender<MigrationInput>) -> PeerEnd {
        while let Ok((send, mut recv)) = self.bulk.connection.accept_bi().await {
            if let Some(kind) = read(&mut recv).await {
                lock(&self.accepted).push_back((send, recv));
                enqueue(inputs, MigrationInput::Connect(kind)).await;
            }
        }
        pending().await
    }

    /// Forwards a cancellation of the job to the worker, and disconnects [`CANCEL_TIMEOUT`] later.
    async fn forward_cancellation(&self, inputs: &mpsc::Sender<MigrationInput>) -> PeerEnd {
        let Some(job) = self.role.job() else { return pending().await };
        job.cancelled().await;
        enqueue(inputs, MigrationInput::Cancel).await;
        sleep(CANCEL_TIMEOUT).await;
        self.disconnect("cancelled");
        PeerEnd::Regular
    }

    /// Disconnects once the peer is no longer a member. Never returns.
    async fn disconnect_on_removal(&self) -> PeerEnd {
        while self.membership.roster().is_current(&self.bulk.peer) {
            sleep(MEMBER_INTERVAL).await;
        }
        self.disconnect("no longer a member");
        pending().await
    }

    /// Reports why the data does not go over TCP, and what else slows it. Never returns.
    async fn report_fallback(&self, mut fallbacks: mpsc::Receiver<TcpFallback>) -> PeerEnd {
        if let Some(job) = self.role.job()
            && let Some(fallback) = fallbacks.recv().await
        {
            let TcpFallback { address, error, .. } = &fallback;
            job.report(&format!(
                "the data goes over UDP, which is slower, because TCP to {address} has failed: \
                 {error}"
            ));
            if fallback.are_own_buffers_capped {
                job.report(&self.describe_capped_buffers(&self.membership.me));
            }
            if fallback.are_peer_buffers_capped {
                job.report(&self.describe_capped_buffers(&self.bulk.peer));
            }
        }
        pending().await
    }

    fn describe_capped_buffers(&self, node: &NodeId) -> String {
        let name = self.membership.roster().name_of(node);
        format!(
            "the UDP buffers of {name} are small, which slows the transfer: set net.core.rmem_max \
             and net.core.wmem_max to {SOCKET_BUFFER_BYTES} there, and restart its agent"
        )
    }

    /// Closes the connection, which frees a QEMU that blocks on a data stream. This is safe at any
    /// time, because a migration must also survive a network partition.
    fn disconnect(&self, reason: &str) {
        self.bulk.connection.close(0u32.into(), reason.as_bytes());
    }

    /// Passes each of the worker's events to the peer, the job or `observe`, until the worker ends.
    ///
    /// Failed writes are ignored here. [`Self::receive_frames`] notices a lost connection.
    async fn handle_worker(
        &self,
        events: &mut VmEvents,
        send: &mut SendStream,
        observe: &mut impl FnMut(VmEvent),
    ) -> SessionEnd {
        let mut transfers = Transfers::default();
        loop {
            let event = events.next().await;
            self.watchdog.on_event(&event);
            match event {
                VmEvent::Peer(text) => {
                    write(send, &Frame::Peer(text)).await;
                }
                VmEvent::Output(line) => {
                    if let Some(job) = self.role.job() {
                        job.print(&line);
                    } else {
                        write(send, &Frame::Output(line)).await;
                    }
                }
                VmEvent::Progress(done, total) => {
                    if let Some(job) = self.role.job() {
                        job.set_progress(done, total);
                    } else {
                        write(send, &Frame::Progress(done, total)).await;
                        observe(VmEvent::Progress(done, total));
                    }
                }
                VmEvent::Stream(kind) => {
                    let stream = self.next_data_stream(kind).await;
                    if let Some(socket) = events.take_socket()
                        && let Some(stream) = stream
                    {
                        transfers.spawn(self.copy_data(socket, stream)).await;
                    }
                }
                VmEvent::Done(result) => {
                    write(send, &Frame::Ended(result.clone().err())).await;
                    return SessionEnd { result, peer: lock(&self.peer_end).clone() };
                }
                event => observe(event),
            }
        }
    }

    /// Returns the stream for a data connection. The source opens a new stream, and the target
    /// takes the oldest stream that it has accepted.
    async fn next_data_stream(&self, kind: DataChannel) -> Option<(SendStream, RecvStream)> {
        if !self.role.is_source() {
            return lock(&self.accepted).pop_front();
        }
        let (mut send, recv) = self.bulk.connection.open_bi().await.ok()?;
        write(&mut send, &kind).await?;
        Some((send, recv))
    }

    /// Returns a future that copies one data connection, and logs its error. The worker cannot
    /// report that error, since it sees only a closed socket.
    fn copy_data(
        &self,
        socket: OwnedFd,
        stream: (SendStream, RecvStream),
    ) -> impl Future<Output = ()> + Send + use<> {
        let peer = self.bulk.peer;
        let upgrade = self.bulk.tcp_upgrade.clone();
        let meter = self.meter.clone();
        let fallbacks = self.fallback.clone();
        async move {
            // A connection falls back once, so the send fails only if the session has ended.
            let on_fallback = |fallback| drop(fallbacks.try_send(fallback));
            let result = proxy::copy(socket, stream, upgrade.as_deref(), &meter, on_fallback).await;
            if let Err(error) = result {
                // This is not a warning, because a cancellation also breaks the data connections.
                info!(%peer, %error, "a data connection of a migration has ended with an error");
            }
        }
    }
}

async fn enqueue(inputs: &mpsc::Sender<MigrationInput>, input: MigrationInput) {
    // This cannot fail: `feed_worker` keeps the receiver until the sender is dropped.
    let _ = inputs.send(input).await;
}

/// Writes the queued messages to the worker, and closes the worker's input when the queue ends.
async fn feed_worker(mut queued: mpsc::Receiver<MigrationInput>, mut input: VmInput) {
    while let Some(message) = queued.recv().await {
        // `finish` marks the end of one message. Both calls fail only if the worker has ended, and
        // its last event then says why.
        let _ = input.send(&serde_json::to_vec(&message).unwrap_or_default()).await;
        let _ = input.finish().await;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
