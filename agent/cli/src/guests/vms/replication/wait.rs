//! `peerage guest replicate --wait`, which waits until each replica is newer than the command.

use std::collections::BTreeMap;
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
    /// The time of the command by the clock of each node that had a complete replica, in milliseconds.
    started_ms: BTreeMap<String, u64>,
}

impl RoundWait {
    /// Starts the clock. Call it before the policy is written, so that the first round counts.
    pub(super) async fn begin(uuid: &VmId, client: &Client) -> Result<Self, ApiError> {
        let request = GetReplication { uuid: Some(uuid.clone()) };
        let guests = client.call(&request).await?.guests;
        Ok(Self::after(request, guests.into_iter().flat_map(|guest| guest.replicas)))
    }

    fn after(request: GetReplication, replicas: impl Iterator<Item = ReplicaStatus>) -> Self {
        let mut old_problems = Vec::new();
        let mut started_ms = BTreeMap::new();
        for ReplicaStatus { node_id, time_ms, age_ms, problem, .. } in replicas {
            old_problems.extend(problem);
            started_ms.extend(time_ms.zip(age_ms).map(|(time, age)| (node_id, time + age)));
        }
        Self { request, started: Instant::now(), old_problems, started_ms }
    }

    /// Returns whether a replica is newer than the command. The clocks of the nodes may differ.
    fn is_new(&self, replica: &ReplicaStatus) -> bool {
        match self.started_ms.get(&replica.node_id) {
            Some(started_ms) => replica.time_ms.is_some_and(|time_ms| time_ms >= *started_ms),
            // The age includes the time that its answer has taken, so the clock is read after that.
            None => replica
                .age_ms
                .is_some_and(|age_ms| Duration::from_millis(age_ms) <= self.started.elapsed()),
        }
    }

    /// Shows the progress until all replicas are new, or a round fails. A first copy can take
    /// hours, so there is no timeout.
    pub(super) async fn finish(
        self,
        client: &Client,
        console: &mut Console,
    ) -> Result<(), ApiError> {
        let outcome = loop {
            let asked = Instant::now();
            match self.poll(client).await {
                Ok(Some(progress)) => console.set_progress_line(&progress),
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            }
            // Each answer takes work on the replicas' nodes, which must not slow the round down.
            sleep(POLL_INTERVAL.max(asked.elapsed() * 2)).await;
        };
        console.set_progress_line("");
        outcome
    }

    /// Returns the progress, or `None` once all replicas are new.
    async fn poll(&self, client: &Client) -> Result<Option<String>, ApiError> {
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
            if self.is_new(replica) {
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn replica(time_ms: u64, age_ms: u64) -> ReplicaStatus {
        let fields = json!({
            "node": "b", "node_id": "b", "state": "ok", "storages": [], "time_ms": time_ms, "age_ms": age_ms,
        });
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn slow_answer_does_not_make_a_new_replica_look_old() {
        let wait =
            RoundWait::after(GetReplication { uuid: None }, [replica(1000, 500)].into_iter());
        assert!(!wait.is_new(&replica(1499, 0)));
        assert!(wait.is_new(&replica(1500, 3_600_000)));
    }
}
