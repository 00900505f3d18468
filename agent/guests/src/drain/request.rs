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

pub(crate) async fn write_maintenance_edit(
    drain: &Drain,
    edit: (Path, Edit),
) -> Result<(), ApiError> {
    let written = drain
        .membership
        .replica
        .transact(drain.actor.clone(), false, |_, _| Ok::<_, Infallible>(((), vec![edit])));
    written.await.map(drop).map_err(|TransactionError::Failed(why)| {
        ApiError::new(ErrorCode::Failed, format!("the maintenance state cannot be recorded: {why}"))
            .hint("`peerage status` shows what is wrong with this node")
    })
}

pub(crate) fn drain_step(
    guest: &GuestKey,
    name: &str,
    outcome: StepOutcome,
    message: String,
) -> DrainStep {
    DrainStep {
        engine: guest.engine,
        key: guest.key.clone(),
        name: name.to_owned(),
        outcome,
        message,
    }
}
