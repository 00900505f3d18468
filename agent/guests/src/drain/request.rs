//! The request for a drain or a resume, and what its steps record.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::guests::{DrainStep, StepOutcome};
use peerage_api::{ApiError, ErrorCode};
use peerage_crdt::{Actor, Edit, Path};
use peerage_inventory::GuestKey;
use peerage_node::membership::Membership;
use peerage_node::replica::TransactionError;

/// A request to drain or resume.
#[derive(Clone)]
pub struct Drain {
    /// The cluster in which the maintenance state is recorded.
    pub membership: Arc<Membership>,
    /// The requester.
    pub actor: Actor,
    /// The requester's display name.
    pub by: String,
    /// The reason for the maintenance.
    pub reason: String,
    /// Timeout for each guest.
    pub timeout: Option<Duration>,
}

impl Drain {
    /// Writes a change of the maintenance state to the replica.
    pub(crate) async fn record(&self, edit: (Path, Edit)) -> Result<(), ApiError> {
        let wants_receipt = false;
        let write = self.membership.replica.transact(self.actor.clone(), wants_receipt, |_, _| {
            Ok::<_, Infallible>(((), vec![edit]))
        });
        write.await.map(drop).map_err(|TransactionError::Failed(why)| {
            let message = format!("the maintenance state cannot be recorded: {why}");
            ApiError::new(ErrorCode::Failed, message)
                .hint("`peerage status` shows what is wrong with this node")
        })
    }

    /// Names who has asked for the power actions and the migrations, for their events.
    pub(crate) fn requester(&self) -> String {
        format!("{} (for the maintenance)", self.by)
    }
}

pub(crate) fn drain_step(
    guest: &GuestKey,
    name: &str,
    outcome: StepOutcome,
    message: impl Into<String>,
) -> DrainStep {
    DrainStep {
        engine: guest.engine,
        key: guest.key.clone(),
        name: name.to_owned(),
        outcome,
        message: message.into(),
    }
}
