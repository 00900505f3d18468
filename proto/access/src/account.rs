//! Cluster users and groups, decoded from their records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_crdt::Edit;
use peerage_types::id::{GroupId, UserId};
use peerage_types::time::Hlc;
use serde_json::json;

use super::names::{Name, Named, impl_named};
use super::realm::{LINK_FIELDS, REALM_MARK, RealmLink, Realms};
use super::record::{AuditStamp, COMMENT, NAME, REMOVED, Record, parse_field};
use crate::credentials::totp::TotpState;

/// Maximum nesting depth of groups.
pub const NESTING_MAX: usize = 8;

/// Maximum length of a comment or email address, in characters.
pub const COMMENT_CHARS_MAX: usize = 500;

/// Field names in user and group records.
const MAIL: &str = "mail";
const EXPIRES: &str = "expires_ms";
const DISABLED: &str = "disabled";
const PASSWORD: &str = "password";
const GENERATION: &str = "generation";
/// Prefix of the group membership fields, one field per group.
const IN: &str = "in:";

/// The group memberships of a user or group. Concurrent writes can disagree on them: grants apply
/// only through memberships that all writes agree on, while deny rules apply through any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Groups {
    /// The groups that all concurrent writes agree on.
    pub sure: BTreeSet<GroupId>,
    /// The groups in any concurrent write.
    pub maybe: BTreeSet<GroupId>,
}

impl Groups {
    fn from_record(record: &Record) -> Self {
        let mut groups = Self::default();
        for (id, is_sure) in record.list_elements(IN) {
            let Ok(id) = id.parse() else { continue };
            groups.maybe.insert(id);
            if is_sure {
                groups.sure.insert(id);
            }
        }
        groups
    }

    /// Returns these groups plus their ancestors. Undisputed memberships (`sure`) are followed up
    /// to [`NESTING_MAX`] levels. Possible ones (`maybe`) are followed without limit, because
    /// concurrent edits can produce a longer chain and deny rules must cover all of it.
    fn with_ancestors(&self, groups: &BTreeMap<GroupId, Arc<Group>>) -> Self {
        let sure =
            reachable_groups(groups, existing_groups(groups, &self.sure), NESTING_MAX, |group| {
                existing_groups(groups, &group.groups.sure)
            });
        let maybe = reachable_groups(groups, self.maybe.clone(), groups.len() + 1, |group| {
            group.groups.maybe.clone()
        });
        Self { sure, maybe }
    }
}

fn existing_groups(
    groups: &BTreeMap<GroupId, Arc<Group>>,
    ids: &BTreeSet<GroupId>,
) -> BTreeSet<GroupId> {
    ids.iter().copied().filter(|id| groups.get(id).is_some_and(|group| !group.removed)).collect()
}

/// Searches breadth-first for at most `levels` levels, of which `start` is the first.
fn reachable_groups(
    groups: &BTreeMap<GroupId, Arc<Group>>,
    start: BTreeSet<GroupId>,
    levels: usize,
    parents: impl Fn(&Group) -> BTreeSet<GroupId>,
) -> BTreeSet<GroupId> {
    let mut reached = start.clone();
    let mut frontier = start;
    for _ in 1..levels {
        if frontier.is_empty() {
            break;
        }
        let candidates =
            frontier.iter().filter_map(|id| groups.get(id)).flat_map(|group| parents(group));
        frontier = candidates.filter(|id| !reached.contains(id)).collect();
        reached.extend(&frontier);
    }
    reached
}

/// A cluster user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// The user ID.
    pub id: UserId,
    /// The user name.
    pub name: Name,
    /// Whether the user is barred from signing in and from all operations.
    pub disabled: bool,
    /// An administrator's comment.
    pub comment: Option<String>,
    /// The email address.
    pub mail: Option<String>,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
    /// The password hash as a PHC string, if any. If two were set concurrently, neither is valid,
    /// because one may be an attacker's.
    pub password: Option<String>,
    /// Whether two passwords were set concurrently and none has been set since.
    pub password_contested: bool,
    /// The TOTP second factor, or `None` if the password suffices.
    pub codes: Option<TotpState>,
    /// The session generation: a random string that each valid session must carry. Changing it
    /// revokes all of the user's sessions. If both sides of a partition change it, the sessions of
    /// both sides are revoked.
    pub generation: String,
    /// The direct group memberships.
    pub groups: Groups,
    /// The direct and inherited group memberships.
    pub all_groups: Groups,
    /// Whether the user was removed.
    pub removed: bool,
}

impl Account {
    pub(super) fn from_record(id: UserId, record: &Record) -> Self {
        let given = record.text(NAME).unwrap_or_default();
        let is_local = !RealmLink::is_in(record);
        // After a partition, a local user keeps a name that a realm's user has too, because
        // the earlier naming wins.
        let named_at = if is_local { record.written_at(NAME) } else { Hlc::at(u64::MAX) };
        Self {
            id,
            name: Name::new(given, named_at),
            disabled: record.is_set_by_any(DISABLED),
            comment: record.text(COMMENT),
            mail: record.text(MAIL),
            expires_ms: record.earliest_time(EXPIRES),
            password: record.agreed_text(PASSWORD).filter(|_| is_local),
            password_contested: record.is_set_by_any(PASSWORD)
                && record.agreed_text(PASSWORD).is_none(),
            codes: TotpState::from_record(record),
            generation: record.joined_text(GENERATION),
            groups: Groups::from_record(record),
            all_groups: Groups::default(),
            // A realm's user carries this mark only to be hidden from versions without realms.
            removed: record.concurrent_values(REMOVED).any(|value| value != REALM_MARK),
        }
    }

    /// Whether the account has expired at `now_ms`.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires| expires <= now_ms)
    }
}

/// A group of users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// The group ID.
    pub id: GroupId,
    /// The group name.
    pub name: Name,
    /// An administrator's comment.
    pub comment: Option<String>,
    /// The parent groups.
    pub groups: Groups,
    /// Whether the group was removed.
    pub removed: bool,
}

impl Group {
    pub(super) fn from_record(id: GroupId, record: &Record) -> Self {
        let given = record.text(NAME).unwrap_or_default();
        Self {
            id,
            name: Name::new(given, record.written_at(NAME)),
            comment: record.text(COMMENT),
            groups: Groups::from_record(record),
            removed: record.is_set_by_any(REMOVED),
        }
    }
}

impl_named!(Account, removed);

impl_named!(Group, removed);

/// Recomputes each account's inherited groups, and those that its realm gives it.
pub(super) fn update_inherited_groups(
    accounts: &mut BTreeMap<UserId, Arc<Account>>,
    groups: &BTreeMap<GroupId, Arc<Group>>,
    realms: &Realms,
) {
    for account in accounts.values_mut() {
        let [sure, maybe] = realms.mapped_groups(&account.id);
        let direct = &account.groups;
        let inherited = Groups { sure: &sure | &direct.sure, maybe: &maybe | &direct.maybe }
            .with_ancestors(groups);
        if inherited != account.all_groups {
            Arc::make_mut(account).all_groups = inherited;
        }
    }
}

/// Returns this group and all of its ancestors, including those that concurrent writes disagree on.
pub(super) fn group_with_ancestors(
    groups: &BTreeMap<GroupId, Arc<Group>>,
    id: GroupId,
) -> BTreeSet<GroupId> {
    let alone = Groups { maybe: [id].into(), ..Groups::default() };
    alone.with_ancestors(groups).maybe
}

/// Returns the length of the longest nesting chain through this group. Exceeds [`NESTING_MAX`] if
/// there is a cycle. The cost grows with the number of groups, not the number of chains.
pub(super) fn nesting_depth(groups: &BTreeMap<GroupId, Arc<Group>>, id: GroupId) -> usize {
    let above = count_levels(id, |level| {
        let level_groups = level.iter().filter_map(|id| groups.get(id));
        level_groups.flat_map(|group| group.groups.maybe.iter().copied()).collect()
    });
    let below = count_levels(id, |level| {
        let members = groups.iter().filter(|(_, group)| !group.groups.maybe.is_disjoint(level));
        members.map(|(id, _)| *id).collect()
    });
    1 + above + below
}

/// Counts the levels of groups that `next` leads to from `start`, up to [`NESTING_MAX`].
fn count_levels(start: GroupId, next: impl Fn(&BTreeSet<GroupId>) -> BTreeSet<GroupId>) -> usize {
    let levels = std::iter::successors(Some(BTreeSet::from([start])), |level| Some(next(level)));
    levels.skip(1).take(NESTING_MAX).take_while(|level| !level.is_empty()).count()
}

/// An update to a user or group. `None` leaves a field unchanged; an empty string clears it.
#[derive(Debug, Clone, Default)]
pub struct AccountUpdate {
    /// The new name.
    pub name: Option<String>,
    /// The new comment.
    pub comment: Option<String>,
    /// The new email address.
    pub mail: Option<String>,
    /// The new expiry time in milliseconds since the Unix epoch, or `Some(None)` for never.
    pub expires_ms: Option<Option<u64>>,
    /// Whether the user may sign in.
    pub enabled: Option<bool>,
    /// The new password hash. An empty string removes the password.
    pub password: Option<String>,
    /// The new session generation ([`Account::generation`]). Changing it revokes all of the user's
    /// sessions.
    pub generation: Option<String>,
    /// The groups to join.
    pub enters: Vec<GroupId>,
    /// The groups to leave. A group that is also listed for joining is joined.
    pub quits: Vec<GroupId>,
}

impl AccountUpdate {
    /// Returns the edit that creates the user or group.
    pub fn create_edit(&self, stamp: &AuditStamp) -> Edit {
        stamp.stamp_creation(self.to_edit(&Record::default()))
    }

    /// Returns the edit that applies this update to `record`.
    pub(super) fn to_edit(&self, record: &Record) -> Edit {
        let mut edit = Edit::default();
        let texts = [
            (NAME, &self.name),
            (COMMENT, &self.comment),
            (MAIL, &self.mail),
            (PASSWORD, &self.password),
            (GENERATION, &self.generation),
        ];
        for (name, text) in texts {
            if let Some(text) = text {
                set_or_unset(&mut edit, record, name, (!text.is_empty()).then(|| json!(text)));
            }
        }
        if let Some(expires_ms) = self.expires_ms {
            set_or_unset(&mut edit, record, EXPIRES, expires_ms.map(|at| json!(at)));
        }
        if let Some(enabled) = self.enabled {
            set_or_unset(&mut edit, record, DISABLED, (!enabled).then_some(json!(true)));
        }
        for group in self.quits.iter().filter(|group| !self.enters.contains(group)) {
            set_or_unset(&mut edit, record, &format!("{IN}{group}"), None);
        }
        for group in &self.enters {
            set_or_unset(&mut edit, record, &format!("{IN}{group}"), Some(json!(true)));
        }
        edit
    }

    /// Returns the edit that removes a user or group. Personal data and credentials are erased. The
    /// name stays for the history, and groups and rights stay for deny rules, which may still
    /// arrive from the other side of a partition.
    pub(super) fn remove_edit(record: &Record, stamp: &AuditStamp) -> Edit {
        let codes = TotpState::from_record(record)
            .map(|codes| codes.disable_edit().unset)
            .unwrap_or_default();
        let personal = record.existing_fields(&[COMMENT, MAIL, PASSWORD, GENERATION]);
        Edit {
            set: [(parse_field(REMOVED), stamp.to_json())].into(),
            unset: personal.chain(codes).chain(record.existing_fields(&LINK_FIELDS)).collect(),
            ..Edit::default()
        }
    }
}

/// Sets a field, or for `None` unsets it if any writer has set it.
fn set_or_unset(edit: &mut Edit, record: &Record, name: &str, value: Option<serde_json::Value>) {
    match value {
        Some(value) => drop(edit.set.insert(parse_field(name), value)),
        None if record.is_set_by_any(name) => drop(edit.unset.insert(parse_field(name))),
        None => {}
    }
}
