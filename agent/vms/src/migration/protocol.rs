//! The messages that two agents exchange on a *bulk connection*: a QUIC connection of its own for a
//! large transfer. On each node, a privileged *worker* process does the actual migration.
//!
//! The dialler opens a control stream of JSON frames, which starts with a [`Request`]. In a
//! migration, the source opens a further stream for each data connection, which starts with a frame
//! that has its [`DataChannel`](peerage_guest::vm::DataChannel). Both ends then
//! negotiate whether its data goes over TCP.

use std::net::IpAddr;
use std::time::Duration;

use peerage_api::ApiError;
use peerage_api::guests::migration::CheckKind;
use peerage_guest::vm::{BackupRef, MigrationCheck, MigrationId, MigrationPhase, VmError, VmId};
use peerage_inventory::{GuestKey, Moment};
use peerage_mesh::{BulkConnection, BulkRoute, read_frame, write_frame};
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;
use quinn::{RecvStream, SendStream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

/// Maximum size of a frame, in bytes. The largest has a VM's firmware variables.
const FRAME_BYTES_MAX: usize = 16 << 20;

/// How long the last frame may take to be read, before the connection is closed.
const LINGER: Duration = Duration::from_secs(5);

/// The control stream outranks the data streams, so that the handover does not wait behind data.
const CONTROL_PRIORITY: i32 = 1;

/// The first frame. Members trust each other, so the sender has authorized the user.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Begins a migration to the receiver. [`Frame`]s follow in both directions.
    Migrate {
        vm: VmId,
        is_dry_run: bool,
        history: VmHistory,
        /// The guest's name, if the receiver is to check the affinity rules.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ruled_name: Option<String>,
    },
    /// Reports the sender's phase in an interrupted migration. The response is a [`Report`].
    Settle { id: MigrationId, phase: Option<MigrationPhase> },
    /// Asks the receiver to migrate a guest to the sender. The response is a [`Returned`].
    Return { guest: GuestKey, by: String },
    /// Asks the receiver to start a clone that the sender has delivered. The response is a `Result`.
    StartClone { vm: VmId, by: String },
    /// Asks for a backup on the receiver's storage. The response is a `Result` with the backup, if
    /// it exists. The sender needs that to authorize the user.
    FindBackup(BackupRef),
    /// Asks the receiver to send a backup. [`Frame`]s follow in both directions.
    SendBackup { id: BackupRef, is_dry_run: bool },
    /// Asks the receiver to store a new backup. [`Frame`]s follow in both directions.
    StoreBackup { storage: String, vm: VmId, is_dry_run: bool },
    /// Asks the receiver to update its replica of a VM. [`Frame`]s follow in both directions.
    Replicate(VmId),
}

/// The response to [`Request::Settle`]: the receiver's phase, or `None` if the receiver has no
/// record of the migration.
pub(super) type Report = Result<Option<MigrationPhase>, ApiError>;

/// The result of the migration that a [`Request::Return`] has asked for.
pub(super) type Returned = Result<(), ApiError>;

/// A VM's history, which moves with it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct VmHistory {
    /// Its events, oldest first.
    pub(super) events: Vec<Moment>,
    /// Its graphs, in Base64.
    pub(super) graphs: String,
    /// Its graphs from libvirt's statistics, in Base64.
    pub(super) statistics: String,
    /// For how long it has been running. Unlike a time, this does not depend on the sender's clock.
    pub(super) uptime_ms: Option<u64>,
    /// Its addresses, for which the target asks the guest.
    pub(super) addresses: Vec<IpAddr>,
}

/// What either agent sends on the control stream during a migration.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Frame {
    /// A message from the sender's worker to the receiver's. The agents do not interpret it.
    Peer(String),
    /// A line of the worker's output.
    Output(String),
    /// The worker's progress, such as in zeroing a volume: the bytes done, and their total.
    Progress(u64, u64),
    /// The sender's worker has ended, with an error or, if it has succeeded, with `None`.
    Ended(Option<VmError>),
}

/// A bulk connection with its control stream.
pub(super) struct Control {
    pub(super) bulk: BulkConnection,
    pub(super) send: SendStream,
    pub(super) recv: RecvStream,
}

impl Control {
    /// Connects to a member and sends the request. The error is the check that has failed.
    pub(super) async fn open(
        membership: &Membership,
        peer: NodeId,
        route: BulkRoute<'_>,
        request: &Request,
    ) -> Result<Self, MigrationCheck> {
        let roster = membership.roster();
        let name = roster.name_of(&peer);
        if !roster.is_current(&peer) {
            return Err(CheckKind::State.failed(format!("{name} is no longer a member")));
        }

        let bulk = membership.mesh.dial_bulk(peer, route).await.map_err(|why| {
            CheckKind::Connection.unknown(format!("{name} cannot be reached: {why}"))
        })?;

        let broken =
            || CheckKind::Connection.unknown(format!("the connection with {name} was lost"));
        let (send, recv) = bulk.connection.open_bi().await.map_err(|_| broken())?;
        let mut control = Self::new(bulk, send, recv);
        write(&mut control.send, request).await.ok_or_else(broken)?;
        Ok(control)
    }

    pub(super) fn new(bulk: BulkConnection, send: SendStream, recv: RecvStream) -> Self {
        // This fails only on a closed stream, which the next write also notices.
        let _ = send.set_priority(CONTROL_PRIORITY);
        Self { bulk, send, recv }
    }

    /// Sends the last frame, and closes the connection.
    pub(super) async fn finish(mut self, last: &(impl Serialize + Sync)) {
        write(&mut self.send, last).await;
        self.close().await;
    }

    /// Closes the connection once the peer has all frames.
    pub(super) async fn close(mut self) {
        if self.send.finish().is_ok() {
            // The connection is closed however this wait ends.
            let _ = timeout(LINGER, self.send.stopped()).await;
        }
    }
}

/// Sends a frame. Returns `None` if the frame cannot be sent.
pub(super) async fn write(send: &mut SendStream, frame: &(impl Serialize + Sync)) -> Option<()> {
    let json = serde_json::to_vec(frame).ok()?;
    write_frame(send, &json, FRAME_BYTES_MAX).await.ok()
}

/// Returns the next frame, or `None` if the stream has ended or the frame cannot be read.
pub(super) async fn read<T: DeserializeOwned>(recv: &mut RecvStream) -> Option<T> {
    let Ok(Some(json)) = read_frame(recv, FRAME_BYTES_MAX).await else { return None };
    serde_json::from_slice(&json).ok()
}
