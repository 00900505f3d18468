//! `peerage guest replicate --wait`, which waits until each replica is newer than the command.

use std::time::Duration;

use peerage_api::guests::replication::{GetReplication, GuestReplication, ReplicaStatus};
use peerage_api::guests::vms::VmId;
use peerage_api::{ApiError, ErrorCode};
use tokio::time::{Instant, sleep};

use crate::{Client, Console};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a node may take to learn of a new policy, and to start a round with it.
const GRACE_PERIOD: Duration = Duration::from_secs(15);

/// A wait for the next round to each target of a guest.
pub(super) struct RoundWait {
    request: GetReplication,
    started: Instant,
    /// The problems of earlier rounds, which the new policy may solve.
    old_problems: Vec<String>,
}

impl RoundWait {
    /// Starts the clock. Call it before the policy is written, so that the first round counts.
    pub(super) async fn begin(uuid: &VmId, client: &Client) -> Result<Self, ApiError> {
        let request = GetReplication { uuid: Some(uuid.clone()) };
        let guests = client.call(&request).await?.guests;
        let replicas = guests.into_iter().flat_map(|guest| guest.replicas);
        let old_problems = replicas.filter_map(|replica| replica.problem).collect();
        Ok(Self { request, started: Instant::now(), old_problems })
    }

    /// Shows the progress until all replicas are new, or a round fails. A first copy can take
    /// hours, so there is no timeout.
    pub(super) async fn finish(
        self,
        client: &Client,
        console: &mut Console,
    ) -> Result<(), ApiError> {
        let outcome = loop {
            match self.poll(client).await {
                Ok(Some(progress)) => console.set_progress_line(&progress),
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            }
            sleep(POLL_INTERVAL).await;
        };
        console.set_progress_line("");
        outcome
    }

    /// Returns the progress, or `None` once all replicas are new.
    async fn poll(&self, client: &Client) -> Result<Option<String>, ApiError> {
        // Ages are compared, because the clocks may differ. They are measured after this moment.
        let waited = self.started.elapsed();
        let replication = client.call(&self.request).await?;
        let guest = replication.guests.first();
        if waited >= GRACE_PERIOD {
            check_replicated(guest)?;
        }
        let Some(guest) = guest.filter(|guest| !guest.replicas.is_empty()) else {
            return Ok(Some("waiting for the first round".to_owned()));
        };

        let mut pending = Vec::new();
        for replica in &guest.replicas {
            if replica.age_ms.is_some_and(|age_ms| Duration::from_millis(age_ms) <= waited) {
                continue;
            }
            self.check_round(replica, waited)?;
            pending.push(match replica.progress {
                Some(percent) => format!("{} {percent}%", replica.node),
                None => replica.node.clone(),
            });
        }
        if pending.is_empty() {
            return Ok(None);
        }
        Ok(Some(format!("replicating to {}", pending.join(", "))))
    }

    /// Fails if the last round has failed, unless a newer one may still replace an old problem.
    fn check_round(&self, replica: &ReplicaStatus, waited: Duration) -> Result<(), ApiError> {
        let Some(problem) = &replica.problem else { return Ok(()) };
        let is_retrying = waited < GRACE_PERIOD || replica.progress.is_some();
        if is_retrying && self.old_problems.contains(problem) {
            return Ok(());
        }
        let message = format!("the replica on {} was not updated: {problem}", replica.node);
        Err(ApiError::new(ErrorCode::Failed, message)
            .hint("the node keeps trying, and `peerage guest replicate` shows the state"))
    }
}

/// Fails if no round can be expected for the guest.
fn check_replicated(guest: Option<&GuestReplication>) -> Result<(), ApiError> {
    let message = match guest {
        Some(GuestReplication { problem: Some(problem), .. }) => problem.as_str(),
        Some(guest) if !guest.replicas.is_empty() => return Ok(()),
        _ => "the guest is not replicated, or its node does not answer",
    };
    Err(ApiError::new(ErrorCode::Failed, message.to_owned()))
}
