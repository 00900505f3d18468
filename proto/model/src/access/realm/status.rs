//! What the nodes have observed of a realm, and whose turn it is to sync it.

use std::time::Duration;

use peerage_crdt::{Edit, Path};
use peerage_types::id::NodeId;
use peerage_types::time::DRIFT_MAX;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::definition::Realm;
use crate::access::record::Record;
use crate::system_record;

pub(super) const STATUS_RECORDS: &str = "@access/realm-status/";

/// The delay after which twice as many nodes step in for a sync that is due.
const TAKEOVER_STEP: Duration = Duration::from_secs(5);

/// One sync of a directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncRecord {
    /// When it ended, in Unix milliseconds.
    pub at_ms: u64,
    /// The node that ran it.
    pub node: NodeId,
    /// The [`Realm::revision`] that it used.
    pub revision: String,
    /// Why it failed, or what is wrong despite its success.
    pub problem: Option<String>,
}

/// The replicated observations of a realm.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RealmStatus {
    /// The last complete sync.
    pub success: Option<SyncRecord>,
    /// A sync that has failed since.
    pub failure: Option<SyncRecord>,
    /// What was wrong with the provider's answer at the last sign-in with OpenID Connect.
    pub sign_in_problem: Option<String>,
}

impl RealmStatus {
    pub(super) fn from_record(record: &Record) -> Self {
        let read = |name| SyncRecord::deserialize(record.value(name)?).ok();
        // A success writes `false` to this field, which also clears a concurrent failure.
        let is_cleared = record.concurrent_values("failure").any(|value| value == false);
        Self {
            success: read("success"),
            failure: if is_cleared { None } else { read("failure") },
            sign_in_problem: record.text("sign_in_problem"),
        }
    }

    pub(in crate::access) fn path(realm: &Realm) -> Path {
        system_record::path(&format!("{STATUS_RECORDS}{}", realm.name))
    }

    /// Returns the edit that records a complete sync.
    pub fn success_edit(realm: &Realm, sync: &SyncRecord) -> (Path, Edit) {
        let (path, mut edit) = system_record::set(Self::path(realm), "success", sync);
        edit.set.insert(system_record::field("failure"), false.into());
        (path, edit)
    }

    /// Returns the edit that records a failed sync.
    pub fn failure_edit(realm: &Realm, sync: &SyncRecord) -> (Path, Edit) {
        system_record::set(Self::path(realm), "failure", sync)
    }

    /// Returns the edit that records the result of a sign-in, unless it is the same as before.
    pub fn sign_in_edit(&self, realm: &Realm, problem: Option<&str>) -> Option<(Path, Edit)> {
        if self.sign_in_problem.as_deref() == problem {
            return None;
        }
        let value = match problem {
            Some(problem) => Value::from(problem),
            None => Value::from(false),
        };
        Some(system_record::set(Self::path(realm), "sign_in_problem", &value))
    }

    /// Returns the age of the last complete sync of the realm as it is defined now. One that is
    /// dated in the future does not count.
    pub fn sync_age(&self, realm: &Realm, now_ms: u64) -> Option<Duration> {
        let last = self.success.as_ref()?;
        if last.revision != realm.revision() {
            return None;
        }
        let is_in_future = last.at_ms > now_ms + DRIFT_MAX.as_millis() as u64;
        if is_in_future {
            return None;
        }
        Some(Duration::from_millis(now_ms.saturating_sub(last.at_ms)))
    }

    /// Returns how long a node waits for others before it runs a sync that is due.
    ///
    /// The node of the last sync goes first. The others follow in groups that double in size, so a
    /// cluster with many nodes that cannot sync still finds one within a minute.
    pub fn takeover_delay(&self, me: NodeId, online: impl IntoIterator<Item = NodeId>) -> Duration {
        let last = self.success.as_ref().map(|sync| sync.node);
        // `false` sorts first, so the node of the last sync leads, and the others follow by ID.
        let key = |node: NodeId| (Some(node) != last, node);
        let rank = online.into_iter().filter(|node| key(*node) < key(me)).count();
        let steps = (rank + 1).next_power_of_two().ilog2();
        TAKEOVER_STEP * steps
    }
}
