//! The tasks of a cluster member, from its join or startup until it leaves or is removed.
//!
//! The replica, the failure detector and the node metadata each own their state, and are connected
//! by channels that never block an owner. The mesh delivers datagrams, messages, frames and
//! sessions. The tasks here only move data between these owners, and each takes just the handles
//! that it uses. `start` wires them up.

mod addresses;
mod appeal;
mod belonging;
mod calling;
mod chronicle;
mod commits;
mod comparing;
mod end;
mod forgetting;
mod greeting;
mod inbound;
mod isolation;
mod keeping;
mod lagging;
pub mod liveness;
mod meetings;
mod members;
mod notices;
mod objections;
mod outbound;
mod parts;
mod sealing;
mod sessions;
mod spreading;
mod stalls;
mod standings;
mod starting;
mod tasks;
pub mod timekeeping;
pub mod vitals;

use std::sync::Arc;
use std::time::Duration;

use peerage_cluster::roster::Roster;
use peerage_cluster::wire::Hello;
use peerage_mesh::Mesh;
use peerage_model::guests::Marks;
use peerage_types::id::{DataCenterId, NodeId};
use tokio::sync::{mpsc, watch};

use crate::admission::Pending;
use crate::notices::Notices;
use crate::replica::ReplicaHandle;

pub use calling::Calling;
pub use chronicle::Chronicle;
pub use end::End;
pub use forgetting::Forgetting;
pub use inbound::{Inbound, Lent};
pub use isolation::Horizon;
pub use lagging::Lagging;
pub use members::Members;
pub use notices::{asked_out, name_clash};
pub use objections::{Contested, Grounds, Objections};
pub use parts::Parts;
pub use sessions::Sessions;
pub use stalls::stalled;
pub use starting::Opening;

use greeting::Greeting;
use liveness::LivenessHandle;
use notices::OF_A_MEMBER;
use tasks::Tasks;
use timekeeping::ClockStanding;
use vitals::VitalsHandle;

/// Timeout for pushing the last writes at shutdown.
const FLUSH_MAX: Duration = Duration::from_millis(250);

/// A running membership, which the node starts, opens and stops. Callers clone the handles that
/// they need.
pub struct Membership {
    /// The Data Center.
    pub datacenter: DataCenterId,
    /// This node.
    pub me: NodeId,
    /// The replica.
    pub replica: ReplicaHandle,
    /// The members.
    pub members: Members,
    /// Anti-entropy sessions with other members.
    pub sessions: Sessions,
    /// The node metadata of all members.
    pub vitals: VitalsHandle,
    /// The admissions in progress.
    pub pending: Arc<Pending>,
    /// The mesh.
    pub mesh: Mesh,
    /// The state of this node's clock.
    pub time: watch::Receiver<ClockStanding>,
    /// This node's notices: conditions that need an operator.
    pub notices: Notices,
    /// Rejections of this membership by other nodes.
    pub objections: Objections,
    /// Detects whether this node may be partitioned.
    pub horizon: Horizon,
    /// Dials removed nodes to inform them.
    pub calling: Calling,
    /// Runs tombstone GC rounds with the other members.
    pub forgetting: Forgetting,
    /// Tracks since when each member has been out of sync with this node.
    pub lagging: Lagging,
    /// Publishes membership events.
    pub chronicle: Chronicle,
    liveness: LivenessHandle,
    greeting: Greeting,
    ended: mpsc::Sender<End>,
    tasks: Tasks,
}

impl Membership {
    /// Stops all tasks, optionally after flushing writes and sending a leave message.
    pub async fn stop(&self, goodbye: bool) {
        if goodbye {
            let _ = tokio::time::timeout(FLUSH_MAX, self.replica.flush()).await;
            self.liveness.goodbye().await;
        }
        self.vitals.stop().await;
        self.tasks.stop().await;
        self.notices.forget(&OF_A_MEMBER);
    }

    /// Asks the node to end this membership, which only the node can do.
    pub fn end(&self, end: End) {
        // A full queue means that earlier requests are still pending.
        let _ = self.ended.try_send(end);
    }

    /// Returns the roster as of the last commit.
    pub fn roster(&self) -> Arc<Roster> {
        self.members.roster()
    }

    /// Returns the tags and maintenance states as of the last commit.
    pub fn marks(&self) -> Arc<Marks> {
        self.members.views().borrow().marks.clone()
    }

    /// Returns this node's hello, without the wall clock.
    pub fn hello(&self) -> Hello {
        self.greeting.hello()
    }
}
