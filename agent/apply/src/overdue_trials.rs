//! Reverts this node's trials that outlast their duration because its clock was set back.
//!
//! A trial's deadline is a wall-clock time. If each node judged whether that time is plausible, they
//! could disagree. So only its writer does, on the monotonic clock, and reverts it with an ordinary
//! change.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use peerage_crdt::{Actor, Dot, Edit, Path, Replica, SignedChange, TRIAL_MAX};
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_types::id::NodeId;
use peerage_types::time::{DRIFT_MAX, Hlc, Now};
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

/// The time between two checks while this node has a trial.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The longest wait for an event while it has none.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// The monotonic deadlines of this node's pending trials.
#[derive(Default)]
struct TrialTimers(BTreeMap<Dot, Duration>);

impl TrialTimers {
    /// Tracks those of the `pending` trials that `me` wrote, and returns the ones to revert.
    fn observe(&mut self, pending: Vec<SignedChange>, me: NodeId, now: Now) -> Vec<SignedChange> {
        let known = std::mem::take(&mut self.0);
        let mut overdue = Vec::new();
        for change in pending.into_iter().filter(|change| change.dot.writer.node == me) {
            let Some(trial) = &change.trial else { continue };
            let remaining = Duration::from_millis(trial.until_ms.saturating_sub(now.wall_ms));
            let deadline = match known.get(&change.dot) {
                Some(deadline) => *deadline,
                None => now.mono + remaining.min(longest_duration(change.at, trial.until_ms)),
            };
            self.0.insert(change.dot, deadline);

            // An expiry that is near is better than a write, which can conflict with a confirmation.
            if deadline <= now.mono && remaining > DRIFT_MAX {
                overdue.push(change);
            }
        }
        overdue
    }
}

/// Returns an upper bound for a trial's duration. A timestamp with a logical count may have been
/// advanced past another change, so it does not show when the trial began.
fn longest_duration(written: Hlc, until_ms: u64) -> Duration {
    let is_pure_wall_time = written == Hlc::at(written.wall_ms());
    if is_pure_wall_time {
        Duration::from_millis(until_ms.saturating_sub(written.wall_ms()))
    } else {
        TRIAL_MAX
    }
}

/// Returns the edit that has the effect of the trial's expiry, or `None` if it has ended.
fn revert_edit(replica: &Replica, change: &SignedChange) -> Option<(Path, Edit)> {
    let document = replica.document(&change.path)?;
    let trial = document.trials().into_iter().find(|trial| trial.change.dot == change.dot)?;
    let mut permanent = document.after_trials()?;

    let mut edit = Edit::default();
    for field in trial.fields {
        if let Some(value) = permanent.remove(field) {
            edit.set.insert(field.clone(), value);
        } else {
            edit.unset.insert(field.clone());
        }
    }
    Some((change.path.clone(), edit))
}

async fn revert(membership: &Membership, change: SignedChange) {
    let path = change.path.clone();
    let wants_receipt = false;
    let write = membership.replica.transact(Actor::agent(), wants_receipt, move |replica, _| {
        let edit = revert_edit(replica, &change);
        let is_reverted = edit.is_some();
        Ok::<_, Infallible>((is_reverted, Vec::from_iter(edit)))
    });
    match write.await {
        Ok((true, _)) => info!(%path, "reverted a trial that began before the clock was set back"),
        Ok((false, _)) => {}
        // The next check tries again.
        Err(error) => debug!(%path, ?error, "an overdue trial cannot be reverted yet"),
    }
}

/// Watches this node's trials for as long as the agent runs.
pub async fn run(node: Arc<Node>) {
    let mut timers = TrialTimers::default();
    // Every change of a setting publishes an event.
    let mut events = node.events().watch_count();
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Some(membership) = node.membership() {
            let Ok(pending) = membership.replica.read(Replica::pending_trials).await else {
                continue;
            };
            for change in timers.observe(pending, membership.me, node.now()) {
                revert(&membership, change).await;
            }
        }
        if timers.0.is_empty() {
            // An event and the timeout both lead to the next check.
            let _ = timeout(IDLE_INTERVAL, events.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use peerage_crdt::{Field, Limits};
    use peerage_types::id::DataCenterId;
    use peerage_types::identity::Keypair;
    use serde_json::json;

    use super::*;

    const YEAR_S: u64 = 365 * 86_400;

    fn key() -> Keypair {
        Keypair::from_seed([1; 32])
    }

    fn time(mono_s: u64, wall_s: u64) -> Now {
        Now { mono: Duration::from_secs(mono_s), wall_ms: wall_s * 1000 }
    }

    /// Sets a field at `set_s`, then starts a trial of ten minutes at `tried_s`.
    fn replica_with_trial(set_s: u64, tried_s: u64) -> Replica {
        let cluster = DataCenterId([1; DataCenterId::LEN]);
        let mut replica = Replica::new(cluster, key(), Limits::default());
        let path = Path::setting("app/web").unwrap();
        let trial_end_ms = (tried_s + 600) * 1000;
        for (port, wall_s, until_ms) in [(80, set_s, None), (81, tried_s, Some(trial_end_ms))] {
            let set = [(Field::named("port").unwrap(), json!(port))].into();
            let edit = Edit { set, until_ms, ..Edit::default() };
            assert!(replica.write(&path, edit, Actor::agent(), 1, time(0, wall_s)).is_ok());
        }
        replica
    }

    #[test]
    fn only_the_writer_reverts_a_misdated_trial_after_its_duration() {
        let replica = replica_with_trial(1, YEAR_S);
        let writer = key().node_id();
        for (node, first_seen_s, count) in
            [(writer, YEAR_S, 1), (writer, 10, 1), (NodeId([2; 32]), 10, 0)]
        {
            let mut timers = TrialTimers::default();
            let counts = [time(0, first_seen_s), time(599, 609), time(600, 610)]
                .map(|now| timers.observe(replica.pending_trials(), node, now).len());
            assert_eq!(counts, [0, 0, count]);
        }
        let (_, edit) = revert_edit(&replica, &replica.pending_trials()[0]).unwrap();
        assert_eq!(Vec::from_iter(edit.set.into_values()), [json!(80)]);
    }

    #[test]
    fn trial_of_a_correct_clock_expires_without_a_write() {
        for set_s in [1, 400, YEAR_S] {
            let replica = replica_with_trial(set_s, 10);
            let mut timers = TrialTimers::default();
            for now in [time(0, 10), time(300, 310), time(600, 605)] {
                assert!(timers.observe(replica.pending_trials(), key().node_id(), now).is_empty());
            }
        }
    }
}
