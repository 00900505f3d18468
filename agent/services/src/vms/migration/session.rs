//! Connects this node's worker to the other node's, for one migration or its dry run.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerage_guest::vm::{MigrationInput, VmError, VmEvent, VmOutcome};
use peerage_helper::{VmEvents, VmInput};
use peerage_jobs::JobContext;
use peerage_node::membership::Membership;
use quinn::{RecvStream, SendStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::protocol::{Control, Frame, read, write};
use super::proxy::{self, Meter};
use super::watchdog::Watchdog;

/// How many messages wait for the worker.
const INPUTS_MAX: usize = 16;

/// Interval at which the other node must still be a member.
const MEMBER_INTERVAL: Duration = Duration::from_secs(1);

/// How long the other node's last output is waited for.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a cancelled migration may take to end, before its connection is closed.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Session<'a> {
    pub(super) membership: &'a Membership,
    pub(super) control: Control,
    pub(super) meter: Arc<Meter>,
    pub(super) is_source: bool,
    /// The source's job. The target sends its output to the source.
    pub(super) job: Option<&'a JobContext>,
}

pub(super) struct SessionEnd {
    /// The result of this node's worker.
    pub(super) result: Result<VmOutcome, VmError>,
    /// What has happened to the other side before that.
    pub(super) peer: PeerEnd,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PeerEnd {
    /// Nothing that this node's worker does not know.
    Regular,
    Failed(VmError),
    Disconnected,
    /// Nothing was transferred for this long, so the connection was closed.
    Stalled(Duration),
}

impl Session<'_> {
    /// Relays until this node's worker ends. `observe` gets its phases and the downtime.
    pub(super) async fn run(
        self,
        (mut events, input): (VmEvents, VmInput),
        mut observe: impl FnMut(VmEvent),
    ) -> SessionEnd {
        let Self { membership, mut control, meter, is_source, job } = self;
        let peer = control.bulk.peer;
        let peer_end = Mutex::new(PeerEnd::Regular);
        let (inputs, queued) = mpsc::channel(INPUTS_MAX);
        let accepted = Mutex::new(VecDeque::<(SendStream, RecvStream)>::new());
        let Control { bulk, send, recv } = &mut control;
        let watchdog = Watchdog::default();
        // This ends the data connections, on which QEMU may block. It is as safe as a partition.
        let disconnect = |reason: &str| bulk.connection.close(0u32.into(), reason.as_bytes());

        let from_peer = async {
            let frames = async {
                loop {
                    let frame = read(recv).await;
                    watchdog.on_frame();
                    match frame {
                        Some(Frame::Peer(text)) => {
                            drop(inputs.send(MigrationInput::Peer(text)).await)
                        }
                        Some(Frame::Output(line)) => {
                            job.into_iter().for_each(|job| job.report(&line))
                        }
                        Some(Frame::Progress(done, total)) => {
                            job.into_iter().for_each(|job| job.set_progress(done, total))
                        }
                        Some(Frame::Ended(error)) => {
                            return error.map_or(PeerEnd::Regular, PeerEnd::Failed);
                        }
                        None => return PeerEnd::Disconnected,
                    }
                }
            };
            let streams = async {
                while let Ok(mut stream) = bulk.connection.accept_bi().await {
                    if let Some(kind) = read(&mut stream.1).await {
                        lock(&accepted).push_back(stream);
                        let _ = inputs.send(MigrationInput::Connect(kind)).await;
                    }
                }
                pending().await
            };
            let cancellation = async {
                let Some(job) = job else { return pending().await };
                job.cancelled().await;
                let _ = inputs.send(MigrationInput::Cancel).await;
                sleep(CANCEL_TIMEOUT).await;
                disconnect("cancelled");
                PeerEnd::Regular
            };
            let removal = async {
                while membership.roster().is_current(&peer) {
                    sleep(MEMBER_INTERVAL).await;
                }
                disconnect("no longer a member");
                pending().await
            };
            let end = tokio::select! {
                end = frames => end,
                never = streams, if !is_source => never,
                end = cancellation => end,
                timeout = watchdog.wait_for_stall(|| meter.sent()), if is_source => {
                    disconnect("stalled");
                    PeerEnd::Stalled(timeout)
                }
                never = removal => never,
            };
            *lock(&peer_end) = end;
            // The worker gets what is queued, and then learns that nothing more will come.
            drop(inputs);
        };

        let from_worker = async {
            let mut copies = JoinSet::new();
            loop {
                let event = events.next().await;
                watchdog.on_event(&event);
                match event {
                    VmEvent::Peer(text) => drop(write(send, &Frame::Peer(text)).await),
                    VmEvent::Output(line) => match job {
                        Some(job) => job.report(&line),
                        None => drop(write(send, &Frame::Output(line)).await),
                    },
                    VmEvent::Progress(done, total) => match job {
                        Some(job) => job.set_progress(done, total),
                        None => drop(write(send, &Frame::Progress(done, total)).await),
                    },
                    VmEvent::Stream(kind) => {
                        let stream = match is_source {
                            true => {
                                async {
                                    let mut stream = bulk.connection.open_bi().await.ok()?;
                                    write(&mut stream.0, &kind).await.map(|()| stream)
                                }
                                .await
                            }
                            false => lock(&accepted).pop_front(),
                        };
                        if let Some((socket, stream)) = events.take_socket().zip(stream) {
                            let meter = meter.clone();
                            copies.spawn(async move { proxy::copy(socket, stream, &meter).await });
                        }
                    }
                    VmEvent::Done(result) => {
                        write(send, &Frame::Ended(result.clone().err())).await;
                        return SessionEnd { result, peer: lock(&peer_end).clone() };
                    }
                    event => observe(event),
                }
            }
        };

        let end = {
            let mut from_peer =
                Box::pin(async { tokio::join!(from_peer, feed_worker(queued, input)) });
            let mut from_worker = Box::pin(from_worker);
            tokio::select! {
                end = &mut from_worker => {
                    let _ = timeout(END_TIMEOUT, from_peer).await;
                    end
                }
                _ = &mut from_peer => from_worker.await,
            }
        };
        control.close().await;
        end
    }
}

async fn feed_worker(mut queued: mpsc::Receiver<MigrationInput>, mut input: VmInput) {
    while let Some(message) = queued.recv().await {
        // If the worker has ended, its last event says why.
        let _ = input.send(&serde_json::to_vec(&message).unwrap_or_default()).await;
        let _ = input.finish().await;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
