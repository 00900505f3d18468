//! Distributes the keys that encrypt secrets. Each node publishes a public key (its sealing key),
//! and members that have an encryption key wrap it for members that lack it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_cluster::roster::{member_path, sealing_key_edit};
use peerage_cluster::secrets::{
    Wrap, has_secrets, missing_keys, prepare_wrap_jobs, repair_own_keys,
};
use peerage_crdt::{Actor, Edit, Path};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::membership::members::Members;
use crate::replica::{ReplicaHandle, TransactionError};

/// Delay between the turns of the members that can share a missing key, so that usually only the
/// first one does.
const HOLDER_STAGGER: Duration = Duration::from_millis(700);

/// Interval for checking for missing keys when the roster has not changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Delay before a failed write is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Pause between two batches of [`WRAPPED_AT_ONCE`] keys.
const BATCH_PAUSE: Duration = Duration::from_millis(100);

/// Maximum number of keys that are encrypted for other members in one batch.
const WRAPPED_AT_ONCE: usize = 64;

/// The writes of this module do not ask the other members for receipts.
const WANTS_RECEIPTS: bool = false;

/// Distributes keys until the membership ends.
pub(crate) async fn distribute_secret_keys(members: Members, replica: ReplicaHandle) {
    let mut views = replica.views();
    let mut missing_since: BTreeMap<Wrap, Instant> = BTreeMap::new();
    let mut published_at = None;
    let mut repaired_at = None;
    loop {
        views.mark_unchanged();
        // Rate-limit republishing, in case another node keeps overwriting the key.
        if published_at.is_none_or(|at: Instant| at.elapsed() >= RETRY_DELAY) {
            match publish_sealing_key(&members, &replica).await {
                Ok(true) => published_at = Some(Instant::now()),
                Ok(false) => {}
                Err(()) => {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            }
        }
        if repaired_at.is_none_or(|at: Instant| at.elapsed() >= CHECK_INTERVAL) {
            repaired_at = Some(Instant::now());
            run_key_repair(&replica).await;
        }
        let until_next_check = share_due_keys(&members, &replica, &mut missing_since).await;
        tokio::select! {
            changed = views.changed() => if changed.is_err() { return },
            () = sleep(until_next_check) => {}
        }
    }
}

/// Writes the public key with which this node receives secrets to its roster record. Does nothing
/// if it is already there or no secrets are in use. Returns whether it was written, or an error if
/// the write failed.
async fn publish_sealing_key(members: &Members, replica: &ReplicaHandle) -> Result<bool, ()> {
    let me = members.me;
    let transaction = replica.transact(Actor::agent(), WANTS_RECEIPTS, move |replica, views| {
        let key = replica.keyring().own().public();
        let own = views.roster.member(&me);
        let lacks_key = own.is_some_and(|own| own.is_current() && own.sealing != Some(key));
        if !lacks_key || !has_secrets(replica) {
            // Nothing to write: this aborts the transaction, and is not a failure.
            return Err(());
        }
        Ok(((), vec![(member_path(&me), sealing_key_edit(key, rand::random()))]))
    });
    match transaction.await {
        Err(TransactionError::Failed(error)) => {
            // Logged only at debug level, because disk and clock problems already raise their own
            // notices.
            debug!(%error, "this node's key for secrets is not published yet");
            Err(())
        }
        written => Ok(written.is_ok()),
    }
}

/// Shares encryption keys with the members that lack them, once it is this node's turn among the
/// key's holders. Returns the delay until the next check.
async fn share_due_keys(
    members: &Members,
    replica: &ReplicaHandle,
    missing_since: &mut BTreeMap<Wrap, Instant>,
) -> Duration {
    let roster = members.roster();
    let Ok(missing) = replica.read(move |replica| missing_keys(replica, &roster)).await else {
        return CHECK_INTERVAL;
    };
    if missing.is_empty() {
        missing_since.clear();
        return CHECK_INTERVAL;
    }
    let now = Instant::now();
    let me = members.me;
    let mut alive = members.alive();
    alive.insert(me);
    let still_missing: BTreeSet<Wrap> = missing.iter().map(|(wrap, _)| *wrap).collect();
    missing_since.retain(|wrap, _| still_missing.contains(wrap));

    // The live holders of a key take turns in the order of their ids.
    let due = missing.iter().map(|(wrap, holders)| {
        let rank = holders.intersection(&alive).take_while(|node| **node != me).count();
        let since = *missing_since.entry(*wrap).or_insert(now);
        (*wrap, since + HOLDER_STAGGER * u32::try_from(rank).unwrap_or(u32::MAX))
    });
    let (ready, later): (Vec<_>, Vec<_>) = due.partition(|(_, at)| *at <= now);

    let wraps: BTreeSet<Wrap> = ready.iter().map(|(wrap, _)| *wrap).take(WRAPPED_AT_ONCE).collect();
    if !wraps.is_empty() {
        let is_written = write_wrapped_keys(members, replica, &wraps).await;
        if !is_written {
            // A start time in the future retries these keys later, after the others.
            missing_since.extend(wraps.iter().map(|wrap| (*wrap, now + CHECK_INTERVAL)));
        }
        if ready.len() > wraps.len() {
            return BATCH_PAUSE;
        }
    }
    let next = later.into_iter().map(|(_, at)| at.saturating_duration_since(now)).min();
    next.unwrap_or(CHECK_INTERVAL).min(CHECK_INTERVAL)
}

/// Encrypts keys for the members that lack them and writes the results, one write per key
/// generation. Returns whether all succeeded.
async fn write_wrapped_keys(
    members: &Members,
    replica: &ReplicaHandle,
    wraps: &BTreeSet<Wrap>,
) -> bool {
    let roster = members.roster();
    let expected_count = wraps.len();
    let wraps = wraps.clone();
    let jobs = replica.read(move |replica| prepare_wrap_jobs(replica, &roster, &wraps)).await;
    let mut edits: BTreeMap<Path, Edit> = BTreeMap::new();
    for wrapping in jobs.unwrap_or_default() {
        if let Some((path, field, wrap)) = wrapping.wrap_key(&mut rand::rng()) {
            edits.entry(path).or_default().set.insert(field, wrap);
        }
    }
    let wrapped = edits.values().map(|edit| edit.set.len()).sum::<usize>();
    let mut all_written = wrapped == expected_count;
    for (path, edit) in edits {
        let written = replica.write(path, edit, Actor::agent(), WANTS_RECEIPTS).await;
        if let Err(error) = written {
            debug!(%error, "a member does not get the keys of secrets yet");
            all_written = false;
        }
    }
    all_written
}

/// Repairs this node's own keys if another member has overwritten them.
async fn run_key_repair(replica: &ReplicaHandle) {
    let transaction = replica.transact(Actor::agent(), WANTS_RECEIPTS, move |replica, _| {
        let edits = repair_own_keys(replica, &mut rand::rng());
        if edits.is_empty() { Err(()) } else { Ok(((), edits)) }
    });
    match transaction.await {
        Ok(_) => warn!("a member had written over this node's keys of secrets"),
        Err(TransactionError::Decided(())) => {}
        Err(TransactionError::Failed(error)) => {
            debug!(%error, "this node's keys are not repaired yet")
        }
    }
}
