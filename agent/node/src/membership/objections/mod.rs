//! Tracks members that reject this node's membership with valid evidence.
//!
//! This node may have been admitted by a node that had already been removed without knowing it.
//! Members that learned of the removal first do not accept the admission, and only the operator can
//! fix that. Usually, though, the admission is still propagating, so a rejection is reported only
//! once it has persisted, and the rejecting node is redialled until it accepts. This node never
//! gives up its data or membership by itself.

mod noted;
mod words;

use std::sync::Arc;
use std::time::Duration;

use peerage_cluster::wire::RefusalCode;
use peerage_mesh::{DialError, Mesh};
use peerage_model::vitals::OBJECTORS_MAX;
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use peerage_types::notice::{NoticeKind, State};
use tokio::time::sleep;

use self::noted::Noted;
use self::words::in_words;
use super::members::Members;
use super::tasks::Tasks;
use super::vitals::VitalsHandle;
use crate::notices::Notices;

pub use self::noted::Grounds;
pub use self::words::Contested;

/// Backoff for redialling a rejecting node.
const ASK_AGAIN: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(60));

/// Rejections of this node's membership. Redials the rejecting nodes, and reports persistent
/// rejections to the operator and the other members.
#[derive(Clone)]
pub struct Objections {
    noted: Arc<Noted>,
    members: Members,
    mesh: Mesh,
    notices: Notices,
    vitals: VitalsHandle,
    tasks: Tasks,
}

impl Objections {
    pub(super) fn new(
        members: Members,
        mesh: Mesh,
        notices: Notices,
        vitals: VitalsHandle,
        tasks: Tasks,
    ) -> Self {
        Self { noted: Arc::default(), members, mesh, notices, vitals, tasks }
    }

    /// Records that a dialled node does not consider this node a member.
    pub(crate) fn note(&self, by: NodeId, grounds: Grounds) {
        if self.noted.note(by, grounds) {
            self.tasks.spawn(self.clone().ask_again(by));
        }
    }

    /// Whether a rejection by this node is recorded.
    pub(super) fn is_known(&self, by: &NodeId) -> bool {
        self.noted.is_known(by)
    }

    /// Returns the persistent rejections.
    pub fn standing(&self) -> Vec<Contested> {
        let roster = self.members.roster();
        let standing = self.noted.standing();
        standing.iter().map(|(grounds, by)| in_words(&roster, *grounds, by)).collect()
    }

    /// Returns why `node` rejects this node's membership, if it does.
    pub fn of(&self, node: &NodeId) -> Option<&'static str> {
        self.noted.told(node).map(|grounds| match grounds {
            Grounds::AdmittedBy(_) => "it does not take this node in (see status)",
            Grounds::PutOutBoth { .. } => {
                "it goes on, and holds this node to be removed (see status)"
            }
        })
    }

    /// Redials a rejecting node until it accepts this node or its rejection is no longer relevant.
    async fn ask_again(self, by: NodeId) {
        for asked in 0.. {
            sleep(ASK_AGAIN.wait(asked)).await;
            let is_member = self.members.roster().is_current(&by);
            let grounds = self.noted.grounds(&by);
            let matters = is_member == matches!(grounds, Some(Grounds::AdmittedBy(_)));
            // An unreachable node proves nothing. If it rejects again, the gate records that.
            let is_over = !matters
                || self.mesh.is_connected(by)
                || match self.mesh.connect(by).await {
                    // The dial succeeded, or the rejecting host has a new identity.
                    Ok(()) | Err(DialError::WrongKey { is_self: false, .. }) => true,
                    Err(DialError::Refused(refusal)) => is_aside(refusal.code),
                    Err(_) => false,
                };
            if is_over {
                self.noted.forget(&by);
                return self.tell();
            }
            if self.noted.news(&by).is_some() {
                self.tell();
            }
        }
    }

    /// Updates the notice about rejections. Also lists the nodes that consider this one removed in
    /// its metadata, so that the other members on this side dial them too.
    fn tell(&self) {
        let contested = self.standing();
        // Each kind of rejection is announced once, however many nodes report it later.
        let grade = u8::try_from(contested.len()).unwrap_or(u8::MAX);
        let all = |each: fn(&Contested) -> &str| {
            contested.iter().map(each).collect::<Vec<_>>().join("; ")
        };
        let state = State::new(all(|c| &c.message), all(|c| &c.hint)).grade(grade);
        self.notices.set(NoticeKind::Contested, (grade > 0).then_some(state));
        let mut objectors = self.noted.put_out();
        objectors.truncate(OBJECTORS_MAX);
        self.vitals.tell(|own| own.objectors = objectors);
    }
}

/// Whether this refusal code means that the node has left the cluster: it is standalone or in
/// another one.
pub(super) fn is_aside(code: RefusalCode) -> bool {
    matches!(code, RefusalCode::Standalone | RefusalCode::WrongDataCenter)
}
