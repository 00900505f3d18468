//! What the nodes have observed of a realm, and whose turn it is to sync it.

use std::time::Duration;

use peerage_crdt::{Edit, Path};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use peerage_types::time::DRIFT_MAX;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::definition::Realm;
use crate::record::Record;

pub(super) const STATUS_RECORDS: &str = "@access/realm-status/";

const SIGN_IN_PROBLEM: &str = "sign_in_problem";
const PROVEN_CLIENT: &str = "proven_client";
const FORMER_CLIENT_ID: &str = "former_client_id";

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

/// A sign-in that an OpenID Connect provider has confirmed.
#[derive(Debug, Clone, Copy)]
pub struct ProviderSignIn<'a> {
    /// The address to which the provider has returned the user.
    pub redirect_url: &'a str,
    /// What was wrong with the claims.
    pub problem: Option<&'a str>,
    /// Whether the subject already belonged to a user.
    pub is_known_user: bool,
}

/// The client and the redirect address with which a sign-in has worked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProvenClient {
    /// The [`Realm::client_revision`].
    revision: String,
    redirect_url: String,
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
    /// The client of the last sign-in that has worked.
    pub(crate) proven_client: Option<ProvenClient>,
    /// The client ID under which the users were linked, until one of them signs in under another.
    pub former_client_id: Option<String>,
}

impl SyncRecord {
    fn from_field(record: &Record, name: &str) -> Option<Self> {
        Self::deserialize(record.value(name)?).ok()
    }
}

impl RealmStatus {
    pub(super) fn from_record(record: &Record) -> Self {
        // A success writes `false` to this field, which also clears a concurrent failure.
        let is_cleared = record.concurrent_values("failure").any(|value| value == false);
        Self {
            success: SyncRecord::from_field(record, "success"),
            failure: if is_cleared { None } else { SyncRecord::from_field(record, "failure") },
            sign_in_problem: record.text(SIGN_IN_PROBLEM),
            proven_client: record
                .value(PROVEN_CLIENT)
                .and_then(|value| ProvenClient::deserialize(value).ok()),
            former_client_id: record.text(FORMER_CLIENT_ID),
        }
    }

    pub(crate) fn path(realm: &Realm) -> Path {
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
        Some(system_record::set(Self::path(realm), SIGN_IN_PROBLEM, &text_or_false(problem)))
    }

    /// Returns the edit that records what a confirmed sign-in has shown, unless that is known.
    pub fn accepted_sign_in_edit(
        &self,
        realm: &Realm,
        sign_in: &ProviderSignIn<'_>,
    ) -> Option<(Path, Edit)> {
        let mut edit = Edit::default();
        if self.sign_in_problem.as_deref() != sign_in.problem {
            edit.set.insert(system_record::field(SIGN_IN_PROBLEM), text_or_false(sign_in.problem));
        }
        let client = ProvenClient {
            revision: realm.client_revision(),
            redirect_url: sign_in.redirect_url.to_owned(),
        };
        if self.proven_client.as_ref() != Some(&client) {
            edit.set.insert(system_record::field(PROVEN_CLIENT), json!(client));
        }
        if sign_in.is_known_user && self.former_client_id.is_some() {
            edit.set.insert(system_record::field(FORMER_CLIENT_ID), text_or_false(None));
        }

        if edit.set.is_empty() { None } else { Some((Self::path(realm), edit)) }
    }

    /// Returns the redirect address of the last sign-in, if it used the realm's current client.
    pub fn proven_redirect_url(self, realm: &Realm) -> Option<String> {
        let client = self.proven_client?;
        (client.revision == realm.client_revision()).then_some(client.redirect_url)
    }

    /// Returns the edit for a realm with users whose client ID may have changed. With pairwise
    /// subjects (OpenID Connect Core 1.0, section 8), another client gets other subjects.
    pub fn client_change_edit(&self, before: &Realm, after: &Realm) -> Option<(Path, Edit)> {
        let linked_under = self.former_client_id.as_ref().or(before.options.client_id.as_ref());
        let former = linked_under.filter(|id| Some(*id) != after.options.client_id.as_ref());
        if former == self.former_client_id.as_ref() {
            return None;
        }
        let value = text_or_false(former.map(String::as_str));
        Some(system_record::set(Self::path(after), FORMER_CLIENT_ID, &value))
    }

    /// Returns the age of the last complete sync of the realm as it is defined now. One that is
    /// dated in the future does not count.
    pub fn sync_age(&self, realm: &Realm, now_ms: u64) -> Option<Duration> {
        let last = self.success.as_ref()?;
        let is_in_future = last.at_ms > now_ms + DRIFT_MAX.as_millis() as u64;
        if last.revision != realm.revision() || is_in_future {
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
        let own_key = (Some(me) != last, me);
        let rank = online.into_iter().filter(|&node| (Some(node) != last, node) < own_key).count();
        // Rank 0 waits no step, rank 1 one, ranks 2 and 3 two, ranks 4 to 7 three.
        let steps = (rank + 1).next_power_of_two().ilog2();
        TAKEOVER_STEP * steps
    }
}

/// Returns the stored form of an optional text.
fn text_or_false(text: Option<&str>) -> Value {
    text.map_or(Value::Bool(false), Value::from)
}
