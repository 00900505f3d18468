//! `Access`: the cluster's RBAC configuration, as known to one replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Document, Edit, Path, Replica};
use peerage_inventory::PveHosts;
use peerage_types::id::{GrantId, GroupId, NodeId, RoleId, SessionId, TokenId, UserId};
use peerage_types::time::Hlc;
use serde_json::json;

use super::account::{
    Account, AccountUpdate, Group, Groups, group_with_ancestors, nesting_depth,
    update_inherited_groups,
};
use super::caller::Rank;
use super::grant::{GRANT, Grant, Grantee};
use super::names::{
    ID_PREFIX_MIN, Name, Named, find_by_name_or_id, impl_named, resolve_name_conflicts, same_name,
};
use super::pool::Pools;
use super::privilege_set::PrivilegeSet;
use super::realm::Realms;
use super::record::{
    AuditStamp, COMMENT, MADE_ON, NAME, REMOVED, ROOT, Record, Subject, insert_or_remove,
    parse_field, set_field_edit,
};
use super::resource_path::{ResourcePath, ResourcePathError};
use super::role::{BuiltInRole, RoleRef};
use super::token::{Scope, Token};

/// Maximum number of individually revoked sessions. Beyond that, all of the user's sessions are
/// revoked instead.
const REVOKED_SESSIONS_MAX: usize = 1024;

/// Prefix of the fields that list a role's privileges, one field per privilege.
const MAY: &str = "may:";

/// A custom (user-defined) role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CustomRole {
    /// The role ID.
    pub id: RoleId,
    /// The role name.
    pub name: Name,
    /// An administrator's comment.
    pub comment: Option<String>,
    /// The privileges that every concurrent write of the role includes. A grant of the role allows
    /// only these.
    pub sure: PrivilegeSet,
    /// The privileges that any concurrent write of the role includes. A deny rule for the role
    /// denies all of these.
    pub maybe: PrivilegeSet,
    /// Whether the role was removed.
    pub removed: bool,
}

impl BuiltInRole {
    /// Returns the edit that stores a role which 0.4 lacks as a custom role. Without that record, nodes
    /// of 0.4 would ignore a deny rule with the role. This version never reads the record.
    pub fn record_edit(self, stamp: &AuditStamp) -> Option<(Path, Edit)> {
        if self != Self::StatusViewer {
            return None;
        }
        let id = self.reserved_id()?;
        let privileges = Some(self.privileges());
        let edit =
            CustomRole::update_edit(None, Some(self.name()), Some(self.comment()), privileges);
        Some((Subject::Role(id).path(), stamp.stamp_creation(edit)))
    }
}

impl CustomRole {
    fn from_record(id: RoleId, record: &Record) -> Self {
        let mut sure = Vec::new();
        let mut maybe = Vec::new();
        for (name, is_sure) in record.list_elements(MAY) {
            let Ok(privilege) = name.parse() else { continue };
            maybe.push(privilege);
            if is_sure {
                sure.push(privilege);
            }
        }
        Self {
            id,
            name: Name::new(record.text(NAME).unwrap_or_default(), record.written_at(NAME)),
            comment: record.text(COMMENT),
            sure: PrivilegeSet::of(sure),
            maybe: PrivilegeSet::of(maybe),
            removed: record.is_set_by_any(REMOVED),
        }
    }

    /// Returns the edit that sets a role's name, comment and privileges. `None` leaves a value
    /// unchanged. `before` is the current role.
    pub fn update_edit(
        before: Option<&Self>,
        name: Option<&str>,
        comment: Option<&str>,
        privileges: Option<PrivilegeSet>,
    ) -> Edit {
        let mut edit = Edit::default();
        if let Some(name) = name {
            edit.set.insert(parse_field(NAME), json!(name));
        }
        match comment {
            Some("") if before.is_some_and(|role| role.comment.is_some()) => {
                edit.unset.insert(parse_field(COMMENT));
            }
            None | Some("") => {}
            Some(comment) => drop(edit.set.insert(parse_field(COMMENT), json!(comment))),
        }
        let previous = before.map(|role| role.maybe).unwrap_or_default();
        if let Some(privileges) = privileges {
            for privilege in privileges.members() {
                edit.set.insert(parse_field(&format!("{MAY}{privilege}")), json!(true));
            }
            for privilege in previous.members().filter(|privilege| !privileges.contains(*privilege))
            {
                edit.unset.insert(parse_field(&format!("{MAY}{privilege}")));
            }
        }
        edit
    }
}

impl_named!(CustomRole, removed);

/// The cluster's users, groups, roles, grants and tokens. Removed entries are kept, because deny
/// rules that name them still apply.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Access {
    accounts: BTreeMap<UserId, Arc<Account>>,
    groups: BTreeMap<GroupId, Arc<Group>>,
    roles: BTreeMap<RoleId, Arc<CustomRole>>,
    grants: BTreeMap<GrantId, Arc<Grant>>,
    tokens: BTreeMap<TokenId, Arc<Token>>,
    /// The expiry of each revoked session, in milliseconds since the Unix epoch.
    revoked_sessions: BTreeMap<SessionId, u64>,
    pve_hosts: PveHosts,
    realms: Realms,
    pools: Pools,
}

impl Access {
    /// Whether `path` is an RBAC record.
    pub fn is_access_path(path: &Path) -> bool {
        path.as_str().starts_with(ROOT)
    }

    /// Builds the configuration from a replica.
    pub fn of(replica: &Replica) -> Self {
        let empty = Self { pve_hosts: PveHosts::of(replica), ..Self::default() };
        empty.with_changes(replica, replica.documents(ROOT).map(|(path, _)| path))
    }

    /// Returns where Proxmox VE guests have run. A grant on such a guest follows it to other nodes.
    pub fn pve_hosts(&self) -> &PveHosts {
        &self.pve_hosts
    }

    /// Returns the realms, and the users' links to them.
    pub fn realms(&self) -> &Realms {
        &self.realms
    }

    /// Returns the pools, and the guests in them.
    pub fn pools(&self) -> &Pools {
        &self.pools
    }

    /// Returns a copy updated for the changes at these paths. The result is the same as a full
    /// rebuild with [`of`](Self::of).
    pub fn with_changes<'p>(
        &self,
        replica: &Replica,
        changed: impl IntoIterator<Item = &'p Path>,
    ) -> Self {
        let mut access = self.clone();
        for path in changed {
            access.pve_hosts.reload(replica, path);
            access.realms.reload(replica, path);
            access.pools.reload(replica, path);
            let Some(subject) = Subject::at(path) else { continue };
            access.load_record(subject, read_record(replica, subject).as_ref());
        }
        access.with_derived_state()
    }

    /// Returns the configuration as it would be if `edits` were written at time `at`.
    pub fn with_edits(&self, replica: &Replica, edits: &[(Path, Edit)], at: Hlc) -> Self {
        let mut access = self.clone();
        for (path, edit) in edits {
            let Some(subject) = Subject::at(path) else { continue };
            let before = read_record(replica, subject).unwrap_or_default();
            access.load_record(subject, Some(&before.with_edit(edit, at)));
        }
        access.with_derived_state()
    }

    fn load_record(&mut self, subject: Subject, record: Option<&Record>) {
        match subject {
            Subject::User(id) => {
                self.realms.load_user(id, record);
                let account = record.map(|record| Account::from_record(id, record));
                insert_or_remove(&mut self.accounts, id, account);
            }
            Subject::Group(id) => {
                let group = record.map(|record| Group::from_record(id, record));
                insert_or_remove(&mut self.groups, id, group);
            }
            // Earlier releases stored a record for a built-in role.
            Subject::Role(id) if matches!(RoleRef::with_id(id), RoleRef::BuiltIn(_)) => {}
            Subject::Role(id) => {
                let role = record.map(|record| CustomRole::from_record(id, record));
                insert_or_remove(&mut self.roles, id, role);
            }
            Subject::Grant(id) => {
                let grant = record.and_then(|record| Grant::from_record(id, record));
                insert_or_remove(&mut self.grants, id, grant);
            }
            Subject::Token(id) => {
                let token = record.and_then(|record| Token::from_record(id, record));
                insert_or_remove(&mut self.tokens, id, token);
            }
            Subject::Ended => {
                self.revoked_sessions = record.into_iter().flat_map(revoked_sessions).collect();
            }
        }
    }

    fn with_derived_state(mut self) -> Self {
        resolve_name_conflicts(&mut self.accounts);
        resolve_name_conflicts(&mut self.groups);
        resolve_name_conflicts(&mut self.roles);
        resolve_name_conflicts(&mut self.tokens);
        self.pools.resolve_name_conflicts();
        update_inherited_groups(&mut self.accounts, &self.groups, &self.realms);
        self
    }

    /// Returns the users, ordered by ID.
    pub fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.accounts.values().map(|account| &**account).filter(|account| !account.removed)
    }

    /// Returns a user, unless removed.
    pub fn account(&self, id: &UserId) -> Option<&Account> {
        self.accounts.get(id).map(|account| &**account).filter(|account| !account.removed)
    }

    /// Looks up a user by name or ID.
    pub fn account_named(&self, text: &str) -> Option<&Account> {
        match text.parse() {
            Ok(id) => self.account(&id),
            Err(_) => find_by_name_or_id(self.accounts(), |account| account.id, text),
        }
    }

    /// Looks up a user by login name.
    pub fn account_of(&self, name: &str) -> Option<&Account> {
        self.accounts().find(|account| same_name(&account.name.shown, name))
    }

    /// Returns a user's name, even if removed, or the short ID if unknown.
    pub fn name_of(&self, id: &UserId) -> String {
        self.accounts.get(id).map_or_else(|| id.short(), |account| account.name.shown.clone())
    }

    /// Parses a resource path such as `/nodes/pve-1`.
    ///
    /// # Errors
    /// [`ResourcePathError`], with a suggested correction.
    pub fn parse_resource_path(
        &self,
        path: &str,
        roster: &Roster,
    ) -> Result<ResourcePath, ResourcePathError> {
        let user = |name: &str| self.account_named(name).map(|account| account.id);
        let pool = |name: &str| self.pools.named(name).map(|pool| pool.id);
        ResourcePath::parse_named(path, roster, user, pool)
    }

    /// Formats a resource path with names in place of IDs.
    pub fn format_resource_path(&self, resource_path: &ResourcePath, roster: &Roster) -> String {
        resource_path.format_named(roster, |id| self.name_of(id), |id| self.pools.name_of(id))
    }

    /// Formats a token scope with names in place of IDs.
    pub fn name_of_scope(&self, scope: &Scope, roster: &Roster) -> String {
        match scope {
            Scope::Role(role, resource_path) => {
                let path = self.format_resource_path(resource_path, roster);
                format!("{}@{}", self.name_of_role(role), path)
            }
            other => other.to_string(),
        }
    }

    /// Returns the groups, ordered by ID.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.groups.values().map(|group| &**group).filter(|group| !group.removed)
    }

    /// Looks up a group by name or ID.
    pub fn group_named(&self, text: &str) -> Option<&Group> {
        find_by_name_or_id(self.groups(), |group| group.id, text)
    }

    /// Returns a group's name, even if removed.
    pub fn name_of_group(&self, id: &GroupId) -> String {
        self.groups.get(id).map_or_else(|| id.short(), |group| group.name.shown.clone())
    }

    /// Returns the sorted names of these groups. A removed group is included if a deny rule still
    /// applies through it, with its short ID appended because the name may have been reused.
    pub fn names_of_groups(&self, groups: &Groups) -> Vec<String> {
        let mut names: Vec<_> =
            groups.maybe.iter().filter_map(|id| self.group_display_name(id)).collect();
        names.sort();
        names
    }

    fn group_display_name(&self, id: &GroupId) -> Option<String> {
        let group = self.groups.get(id)?;
        let name = &group.name.shown;
        if !group.removed {
            return Some(name.clone());
        }
        let has_deny_rules = self.deny_rules_of(Subject::Group(*id)).next().is_some();
        has_deny_rules.then(|| format!("{name}~{}", id.short()))
    }

    /// Looks up a group by name or ID, preferring those in `of`.
    pub fn group_among(&self, of: &Groups, text: &str) -> Option<GroupId> {
        let listed = of
            .maybe
            .iter()
            .find(|id| self.group_display_name(id).is_some_and(|name| same_name(&name, text)));
        listed.copied().or_else(|| self.group_named(text).map(|group| group.id))
    }

    /// Returns the length of the longest nesting chain through this group. Exceeds
    /// [`NESTING_MAX`](super::NESTING_MAX) if there is a cycle.
    pub fn nesting_of_group(&self, id: GroupId) -> usize {
        nesting_depth(&self.groups, id)
    }

    /// Returns the custom roles, ordered by ID.
    pub fn custom_roles(&self) -> impl Iterator<Item = &CustomRole> {
        self.roles.values().map(|role| &**role).filter(|role| !role.removed)
    }

    /// Looks up a role by name or ID.
    pub fn role_named(&self, text: &str) -> Option<RoleRef> {
        let text = text.trim();
        if let Some(role) = BuiltInRole::stored_as(text) {
            return Some(RoleRef::BuiltIn(role));
        }

        // A custom role can be older than a built-in role of the same name, and keeps that name.
        if let Some(custom) = find_by_name_or_id(self.custom_roles(), |role| role.id, text) {
            return Some(RoleRef::Custom(custom.id));
        }

        for role in BuiltInRole::ALL {
            let Some(id) = role.reserved_id() else { continue };
            let names = [role.name().to_owned(), unique_name(*role), id.to_string()];
            if names.iter().any(|name| same_name(name, text)) {
                return Some(role.reference());
            }
        }
        None
    }

    /// Returns a role's name.
    pub fn name_of_role(&self, role: &RoleRef) -> String {
        match *role {
            RoleRef::BuiltIn(role) if self.is_shadowed(role) => unique_name(role),
            RoleRef::BuiltIn(role) => role.name().to_owned(),
            RoleRef::Custom(id) => {
                self.roles.get(&id).map_or_else(|| id.short(), |role| role.name.shown.clone())
            }
        }
    }

    /// Whether a custom role from an earlier version has the name of this built-in role.
    pub fn is_shadowed(&self, role: BuiltInRole) -> bool {
        self.role_named(role.name()) != Some(role.reference())
    }

    /// Returns the privileges that a grant of the role gives.
    pub(super) fn granted_by(&self, role: &RoleRef) -> PrivilegeSet {
        match *role {
            RoleRef::BuiltIn(role) => role.privileges(),
            RoleRef::Custom(id) => match self.roles.get(&id) {
                Some(role) if !role.removed => role.sure,
                _ => PrivilegeSet::default(),
            },
        }
    }

    /// Returns the privileges that a deny rule with the role takes away, even if it was removed.
    pub(super) fn denied_by(&self, role: &RoleRef) -> PrivilegeSet {
        match *role {
            RoleRef::BuiltIn(role) => role.denied_privileges(),
            RoleRef::Custom(id) => self.roles.get(&id).map(|role| role.maybe).unwrap_or_default(),
        }
    }

    /// Returns the unrevoked grants, ordered by ID, excluding the defaults.
    pub fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.grants.values().map(|grant| &**grant).filter(|grant| !grant.ended)
    }

    /// Returns when a grant was created, in milliseconds since the Unix epoch.
    pub fn grant_created_ms(replica: &Replica, id: GrantId) -> Option<u64> {
        read_record(replica, Subject::Grant(id))?.value(GRANT)?.get("at_ms")?.as_u64()
    }

    /// Returns a copy in which no grant is suspended.
    pub(super) fn without_suspensions(&self) -> Self {
        let mut access = self.clone();
        for grant in access.grants.values_mut().filter(|grant| grant.rests_until_ms.is_some()) {
            Arc::make_mut(grant).rests_until_ms = None;
        }
        access
    }

    /// Returns all grants including revoked ones, ordered by ID, excluding the defaults.
    pub(super) fn all_grants(&self) -> impl Iterator<Item = &Grant> {
        self.grants.values().map(|grant| &**grant)
    }

    /// Returns a grant, even if revoked.
    pub(super) fn grant_including_revoked(&self, id: &GrantId) -> Option<&Grant> {
        self.grants.get(id).map(|grant| &**grant)
    }

    /// Looks up a grant by ID, or by a unique ID prefix of at least eight digits.
    pub fn grant_named(&self, text: &str) -> Option<&Grant> {
        if let Ok(id) = text.parse() {
            return self.grant_including_revoked(&id).filter(|grant| !grant.ended);
        }
        if text.len() < ID_PREFIX_MIN {
            return None;
        }
        let mut matches = self
            .grants()
            .filter(|grant| grant.id.is_some_and(|id| id.to_string().starts_with(text)));
        let first = matches.next()?;
        matches.next().is_none().then_some(first)
    }

    /// Returns the default grants still in effect for a host's local users.
    ///
    /// Each class of local users ([`Rank`]) has one default. The first explicit grant on `/` to
    /// that class replaces the default permanently, so revoking the grant never restores rights. A
    /// grant on a narrower path only adds to the default, because permission to grant on one path
    /// must not affect other paths.
    pub fn defaults_of(&self, host: NodeId) -> impl Iterator<Item = &'static Grant> {
        Grant::defaults().iter().filter(move |default| match default.to {
            Grantee::Local(rank, _) => !self.is_default_replaced(rank, host),
            _ => false,
        })
    }

    fn is_default_replaced(&self, rank: Rank, host: NodeId) -> bool {
        self.grants.values().any(|grant| {
            let Grantee::Local(class, only_host) = grant.to else { return false };
            let applies_to_host = only_host.is_none_or(|only_host| only_host == host);
            !grant.forbid && grant.place.is_root() && class == rank && applies_to_host
        })
    }

    /// Formats a grantee for display.
    pub fn name_of_grantee(&self, to: &Grantee, node: impl Fn(&NodeId) -> String) -> String {
        match to {
            Grantee::User(id) => format!("user:{}", self.name_of(id)),
            Grantee::Group(id) => format!("group:{}", self.name_of_group(id)),
            Grantee::Token(id) => format!("token:{}", self.name_of_token(id)),
            Grantee::Local(rank, None) => format!("local:{}", rank.as_str()),
            Grantee::Local(rank, Some(id)) => format!("local:{}@{}", rank.as_str(), node(id)),
        }
    }

    /// Returns the unrevoked tokens, ordered by ID.
    pub fn tokens(&self) -> impl Iterator<Item = &Token> {
        self.tokens.values().map(|token| &**token).filter(|token| !token.revoked)
    }

    /// Returns a token, unless revoked.
    pub fn token(&self, id: &TokenId) -> Option<&Token> {
        self.tokens.get(id).map(|token| &**token).filter(|token| !token.revoked)
    }

    /// Looks up a token by name or ID.
    pub fn token_named(&self, text: &str) -> Option<&Token> {
        match text.parse() {
            Ok(id) => self.token(&id),
            Err(_) => find_by_name_or_id(self.tokens(), |token| token.id, text),
        }
    }

    /// Returns a token's name, even if revoked.
    pub fn name_of_token(&self, id: &TokenId) -> String {
        self.tokens.get(id).map_or_else(|| id.short(), |token| token.name.shown.clone())
    }

    /// Whether a session was revoked.
    pub fn is_session_revoked(&self, session: &SessionId) -> bool {
        self.revoked_sessions.contains_key(session)
    }

    /// Returns the edit for [`Subject::Ended`] that revokes a session expiring at `ends_ms`.
    /// Returns `None` if the list is full; all of the user's sessions must then be revoked.
    ///
    /// Expired entries are pruned only at capacity, oldest first, because all entries look expired
    /// to a clock that is ahead.
    pub fn revoke_session_edit(
        &self,
        session: SessionId,
        ends_ms: u64,
        now_ms: u64,
    ) -> Option<Edit> {
        let expired = self.revoked_sessions.iter().filter(|(_, ends_ms)| **ends_ms <= now_ms);
        let mut expired = Vec::from_iter(expired);
        expired.sort_by_key(|(_, ends_ms)| **ends_ms);
        let excess_count = (self.revoked_sessions.len() + 1).saturating_sub(REVOKED_SESSIONS_MAX);
        expired.truncate(excess_count);

        let unset: BTreeSet<_> =
            expired.iter().map(|(id, _)| parse_field(&id.to_string())).collect();
        if self.revoked_sessions.len() - unset.len() >= REVOKED_SESSIONS_MAX {
            return None;
        }
        let set = [(parse_field(&session.to_string()), json!(ends_ms))].into();
        Some(Edit { set, unset, ..Edit::default() })
    }

    /// Returns the edit that applies an update to the current record of a user or group.
    pub fn update_edit(replica: &Replica, subject: Subject, update: &AccountUpdate) -> Edit {
        update.to_edit(&read_record(replica, subject).unwrap_or_default())
    }

    /// Returns the edits that rewrite grants and tokens from the node `from` to its replacement
    /// `to`.
    pub fn replace_node_edits(replica: &Replica, from: NodeId, to: NodeId) -> Vec<(Path, Edit)> {
        let from = from.to_string();
        let to = to.to_string();
        replica
            .documents(ROOT)
            .filter_map(|(path, document)| replace_node_edit(path, document, &from, &to))
            .collect()
    }

    /// Returns the deny rules that name a role, a group or one of its parent groups. A role or
    /// group cannot be removed while it has such rules, because users would wrongly assume that
    /// removing it lifts them.
    pub fn deny_rules_of(&self, subject: Subject) -> impl Iterator<Item = &Grant> {
        let groups = match subject {
            Subject::Group(id) => group_with_ancestors(&self.groups, id),
            _ => BTreeSet::new(),
        };
        self.grants().filter(move |grant| {
            let is_named = match (subject, grant.to) {
                (Subject::Group(_), Grantee::Group(to)) => groups.contains(&to),
                (Subject::Role(id), _) => grant.role == RoleRef::Custom(id),
                _ => false,
            };
            grant.forbid && is_named
        })
    }

    /// Returns the edits that remove a user, group or role, and revoke the grants and tokens that
    /// depend on it.
    pub fn remove_edits(
        &self,
        replica: &Replica,
        subject: Subject,
        stamp: &AuditStamp,
    ) -> Vec<(Path, Edit)> {
        let subject_record = read_record(replica, subject).unwrap_or_default();
        let grants = self
            .grants()
            .filter(|grant| self.is_revoked_with(grant, subject))
            .filter_map(|grant| grant.id);
        let grants = grants.map(|id| (Subject::Grant(id).path(), Grant::revoke_edit(stamp)));
        let tokens = self.tokens().filter(|token| subject == Subject::User(token.user));
        let tokens =
            tokens.map(|token| (Subject::Token(token.id).path(), Token::revoke_edit(stamp)));
        let itself = (subject.path(), AccountUpdate::remove_edit(&subject_record, stamp));
        std::iter::once(itself).chain(grants).chain(tokens).collect()
    }

    /// Whether removing `subject` also revokes `grant`.
    fn is_revoked_with(&self, grant: &Grant, subject: Subject) -> bool {
        match (subject, grant.to) {
            // Revoking a deny rule would restore the rights that it denies.
            (Subject::Group(_) | Subject::Role(_), _) if grant.forbid => false,
            (Subject::User(id), Grantee::User(to)) => id == to,
            (Subject::Group(id), Grantee::Group(to)) => id == to,
            (Subject::User(id), Grantee::Token(to)) => {
                self.token(&to).is_some_and(|token| token.user == id)
            }
            _ => matches!(subject, Subject::Role(id) if grant.role == RoleRef::Custom(id)),
        }
    }
}

/// Returns each session in the record of [`Subject::Ended`], with its expiry.
fn revoked_sessions(record: &Record) -> impl Iterator<Item = (SessionId, u64)> {
    let fields = record.list_elements("");
    fields.filter_map(|(field, _)| Some((field.parse().ok()?, record.latest_time(field)?)))
}

/// Returns a name for a built-in role that no custom role can have.
fn unique_name(role: BuiltInRole) -> String {
    role.name().to_owned() + "~built-in"
}

fn read_record(replica: &Replica, subject: Subject) -> Option<Record> {
    Record::load(replica, &subject.path())
}

/// Returns the edit that replaces the node ID `from` in a grant or token, if it occurs there.
fn replace_node_edit(
    path: &Path,
    document: &Document,
    from: &str,
    to: &str,
) -> Option<(Path, Edit)> {
    let name = match Subject::at(path)? {
        Subject::Grant(_) => GRANT,
        Subject::Token(_) => super::token::TOKEN,
        _ => return None,
    };
    let mut value_json = Record::from_document(document)?.value(name)?.clone();
    // Take out the ID of the node on which the record was created, so that the replacement
    // below does not change it.
    let made_on = value_json.as_object_mut()?.remove(MADE_ON);
    let text = value_json.to_string();
    if !text.contains(from) {
        return None;
    }
    // Plain text replacement is safe: 64 hex digits cannot match anything else.
    let mut replaced: serde_json::Value = serde_json::from_str(&text.replace(from, to)).ok()?;
    replaced.as_object_mut()?.extend(made_on.map(|node| (MADE_ON.to_owned(), node)));
    Some((path.clone(), set_field_edit(name, replaced)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sign_out_with_a_clock_that_is_ahead_prunes_only_at_capacity() {
        let session = |number: usize| SessionId((number as u128).to_be_bytes());
        let pruned = |count: usize, now_ms: u64| {
            let entries = (1..=count).map(|number| (session(number), 10_000 - number as u64));
            let access = Access { revoked_sessions: entries.collect(), ..Access::default() };
            let edit = access.revoke_session_edit(session(0), now_ms + 1, now_ms);
            edit.map(|edit| Vec::from_iter(edit.unset))
        };
        let oldest = parse_field(&session(REVOKED_SESSIONS_MAX).to_string());
        assert_eq!(pruned(REVOKED_SESSIONS_MAX - 1, 1_000_000), Some(Vec::new()));
        assert_eq!(pruned(REVOKED_SESSIONS_MAX, 1_000_000), Some(vec![oldest]));
        assert_eq!(pruned(REVOKED_SESSIONS_MAX, 0), None);
    }
}
