//! Adds the planned users, groups, roles and grants that the cluster lacks.
//!
//! A user or group of the same name may be somebody else's, so it receives grants only if its
//! comment shows that an import created it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use peerage_api::access::{
    AddGrant, AddGroup, AddRole, AddUser, Grant, Group, ListGrants, ListGroups, ListRoles,
    ListUsers, Role, SetUser, User,
};
use peerage_api::{ApiError, FiniteResponse, Operation, Span};

use super::grants::{Grantees, PlannedGrant, plan_grants};
use super::privileges::TargetRole;
use super::scopes::{Inventory, list_scopes};
use super::user_cfg::{PveUser, UserConfig};
use crate::Client;
use crate::import::history::History;
use crate::import::report::{Outcome, Report};

/// Ends the comment of everything that the import creates.
const MARK: &str = "(from Proxmox VE)";

/// Maximum length of an imported comment, in characters. With the mark, the agent accepts it.
const COMMENT_CHARS_MAX: usize = 400;

/// Maximum length of the name of a user or group, in characters.
const NAME_CHARS_MAX: usize = 64;

const PASSWORD_STEP: &str = "Passwords cannot be imported. Set one for each local user who signs in: \
                             peerage user passwd NAME";

const NAME_TAKEN: &str = "the name is taken by an object that was not imported";

/// Imports the users, groups and permissions.
///
/// # Errors
/// Only those that end the import.
pub(in crate::import::proxmox) async fn import_access(
    config: &UserConfig,
    inventory: &Inventory,
    client: &Client,
    history: &mut History,
    report: &mut Report,
) -> Result<(), ApiError> {
    if config.users.is_empty() && config.groups.is_empty() && config.acl.entries.is_empty() {
        return Ok(());
    }
    let mut writer = match AccessWriter::new(config, client, history, report).await {
        Ok(writer) => writer,
        Err(error) => return report.reject("user.cfg", error),
    };
    let mut grantees = Grantees::default();
    writer.add_groups(&mut grantees).await?;
    writer.add_users(&mut grantees).await?;
    let scopes = list_scopes(inventory, &config.acl);
    let plan = plan_grants(config, &scopes, &grantees, writer.report);
    writer.add_memberships(&grantees, &plan).await?;
    writer.add_grants(&grantees, &plan).await
}

struct AccessWriter<'a> {
    config: &'a UserConfig,
    client: &'a Client,
    report: &'a mut Report,
    history: &'a mut History,
    removed_groups: BTreeSet<String>,
    // What the cluster had before the import.
    users: Vec<User>,
    groups: Vec<Group>,
    roles: Vec<Role>,
    grants: Vec<Grant>,
}

impl<'a> AccessWriter<'a> {
    async fn new(
        config: &'a UserConfig,
        client: &'a Client,
        history: &'a mut History,
        report: &'a mut Report,
    ) -> Result<Self, ApiError> {
        let users =
            client.call(&ListUsers {}).await?.into_iter().map(|listed| listed.user).collect();
        let groups = client.call(&ListGroups {}).await?;
        let roles = client.call(&ListRoles {}).await?;
        let grants =
            client.call(&ListGrants {}).await?.into_iter().map(|listed| listed.grant).collect();
        Ok(Self {
            config,
            client,
            report,
            history,
            removed_groups: BTreeSet::new(),
            users,
            groups,
            roles,
            grants,
        })
    }

    async fn add_groups(&mut self, grantees: &mut Grantees) -> Result<(), ApiError> {
        let mut taken =
            BTreeSet::from_iter(self.groups.iter().map(|group| group.name.to_lowercase()));
        for (name, group) in &self.config.groups {
            let item = format!("group {name}");
            let is_usable = if self.group(name).is_some_and(|group| is_marked(&group.comment)) {
                self.report.record(Outcome::Unchanged, &item, "");
                true
            } else if self.history.was_removed(&item, self.report) {
                self.removed_groups.insert(name.clone());
                false
            } else {
                let comment = Some(mark_comment(&group.comment));
                let request = AddGroup { name: name.clone(), comment, groups: Vec::new() };
                self.claim_name(&item, name, &mut taken)
                    && self.add(&item, comment_note(&group.comment), &request).await?
            };
            if is_usable {
                self.history.insert(&item);
                grantees.groups.insert(name.clone());
            }
            for user in group.users.iter().filter(|user| !self.config.users.contains_key(*user)) {
                self.report.skip(&item, &format!("its member {user} is not in user.cfg"));
            }
        }
        Ok(())
    }

    async fn add_users(&mut self, grantees: &mut Grantees) -> Result<(), ApiError> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let mut taken = BTreeSet::from_iter(self.users.iter().map(|user| user.name.to_lowercase()));
        for (name, user) in &self.config.users {
            let item = format!("user {name}");
            let is_active = user.enabled && (user.expires == 0 || user.expires > now);
            let existing = self.user(name).filter(|user| is_marked(&user.comment));
            let is_imported = match existing.map(|user| user.enabled) {
                Some(is_enabled) if is_enabled && !is_active => {
                    let reason = "it is enabled here, but disabled or expired in Proxmox VE";
                    self.report.record(Outcome::Kept, &item, reason);
                    true
                }
                Some(_) => {
                    self.report.record(Outcome::Unchanged, &item, "");
                    true
                }
                None if self.history.was_removed(&item, self.report) => false,
                None => {
                    self.claim_name(&item, name, &mut taken)
                        && self.add_user(name, user, is_active, now).await?
                }
            };
            if is_imported {
                self.history.insert(&item);
            }
            if is_imported && is_active {
                grantees.users.insert(name.clone());
            }
        }
        Ok(())
    }

    /// Returns whether the user was added. `now` is in Unix seconds.
    async fn add_user(
        &mut self,
        name: &str,
        user: &PveUser,
        is_active: bool,
        now: u64,
    ) -> Result<bool, ApiError> {
        let item = format!("user {name}");
        let request = AddUser {
            name: name.to_owned(),
            comment: Some(mark_comment(&user.comment)),
            mail: Some(user.mail.clone()).filter(|mail| !mail.is_empty()),
            expires: (user.expires > now).then(|| Span::seconds(user.expires - now)),
            ..AddUser::default()
        };
        let is_clamped =
            request.expires.is_some_and(|expiry| expiry.duration().as_secs() < user.expires - now);
        let note = match is_active {
            false => "disabled, without groups or grants: it is inactive",
            true if is_clamped => "its expiry is too far away, and was shortened to 100,000 days",
            true => comment_note(&user.comment),
        };
        if !self.add(&item, note, &request).await? {
            return Ok(false);
        }
        if is_active {
            self.report.add_next_step(PASSWORD_STEP);
        } else {
            let request =
                SetUser { user: request.name, enabled: Some(false), ..SetUser::default() };
            self.report.send(&item, &request, self.client).await?;
        }
        Ok(true)
    }

    /// Adds users to groups if either is new. Otherwise an administrator may have removed them.
    async fn add_memberships(
        &mut self,
        grantees: &Grantees,
        plan: &[PlannedGrant<'_>],
    ) -> Result<(), ApiError> {
        for name in &grantees.groups {
            let to = format!("group:{name}");
            let has_extra_grant = self.grants.iter().any(|grant| {
                grant.to == to
                    && !grant.forbid
                    && !plan.iter().any(|planned| is_same(planned, grant))
            });
            let gives_more =
                has_extra_grant || self.group(name).is_some_and(|group| !group.groups.is_empty());
            for user in self.config.groups[name].users.intersection(&grantees.users) {
                let item = format!("member {user} of {name}");
                let is_existing_user = self.user(user).is_some();
                match self.group(name).filter(|_| is_existing_user) {
                    Some(group) if group.users.contains(user) => {
                        self.report.record(Outcome::Unchanged, &item, "");
                    }
                    Some(_) => self.report.skip(&item, "an import does not regroup existing users"),
                    None if gives_more => {
                        self.report.skip(&item, "the group has more privileges than in Proxmox VE");
                    }
                    None => {
                        let user = user.clone();
                        let join = vec![name.clone()];
                        self.add(&item, "", &SetUser { user, join, ..SetUser::default() }).await?;
                    }
                }
            }
        }
        Ok(())
    }

    async fn add_grants(
        &mut self,
        grantees: &Grantees,
        plan: &[PlannedGrant<'_>],
    ) -> Result<(), ApiError> {
        let mut usable_roles = BTreeMap::new();
        let mut added = Vec::new();
        for planned in plan {
            let PlannedGrant { to, role, scope } = planned;
            let item = format!("grant {to} {} {}", role.name, scope.path);
            if let Entry::Vacant(entry) = usable_roles.entry(role.name) {
                entry.insert(self.add_role(role).await?);
            }
            if self.grants.iter().any(|grant| is_same(planned, grant)) {
                self.report.record(Outcome::Unchanged, &item, "");
                self.history.insert(&item);
            } else if self.has_lost_access(to) {
                self.report.skip(&item, "you have removed imported access of this user or group");
            } else if !usable_roles[role.name] {
                self.report.skip(&item, "its role was not imported");
            } else if self.has_other_members(to, grantees) {
                self.report.skip(&item, "the group has members that it lacks in Proxmox VE");
            } else {
                let request = AddGrant {
                    to: to.clone(),
                    role: role.name.to_owned(),
                    path: scope.path.clone(),
                    propagate: scope.propagate,
                    until: None,
                    reason: Some(MARK.to_owned()),
                    forbid: false,
                };
                if self.add(&item, "", &request).await? {
                    added.push(item);
                }
            }
        }
        // Until here, `has_lost_access` must see only those of earlier imports.
        for item in added {
            self.history.insert(&item);
        }
        self.report_unplanned_grants(plan);
        Ok(())
    }

    /// Reports the grants of earlier imports that the ACL no longer justifies.
    fn report_unplanned_grants(&mut self, plan: &[PlannedGrant<'_>]) {
        for grant in self.grants.iter().filter(|grant| is_marked(&grant.reason)) {
            if !plan.iter().any(|planned| is_same(planned, grant)) {
                let item = format!("grant {} {} {}", grant.to, grant.role, grant.path);
                let reason =
                    format!("this import would not add it: peerage grant remove {}", grant.id);
                self.report.record(Outcome::Kept, &item, &reason);
            }
        }
    }

    /// Adds a role unless it exists. Returns whether it has the expected privileges.
    async fn add_role(&mut self, role: &TargetRole) -> Result<bool, ApiError> {
        let is_built_in = role.rights.is_empty();
        if is_built_in {
            // A custom role can be older than the built-in one, and has its name then.
            let is_namesake =
                |other: &Role| !other.built_in && other.name.eq_ignore_ascii_case(role.name);
            return Ok(!self.roles.iter().any(is_namesake));
        }
        let item = format!("role {}", role.name);
        let rights = BTreeSet::from_iter(role.rights.iter().map(|right| (*right).to_owned()));
        let Some(existing) =
            self.roles.iter().find(|existing| existing.name.eq_ignore_ascii_case(role.name))
        else {
            let name = role.name.to_owned();
            let comment = Some(MARK.to_owned());
            let request = AddRole { name, comment, rights: rights.into_iter().collect() };
            return self.add(&item, "", &request).await;
        };
        let is_equal = BTreeSet::from_iter(existing.rights.iter().cloned()) == rights;
        match is_equal {
            true => self.report.record(Outcome::Unchanged, &item, ""),
            false => self.report.record(Outcome::Kept, &item, "it exists with other privileges"),
        }
        Ok(is_equal)
    }

    /// Returns whether `to` is a group with a member that the plan did not consider.
    fn has_other_members(&self, to: &str, grantees: &Grantees) -> bool {
        let Some(group) = to.strip_prefix("group:").and_then(|name| self.group(name)) else {
            return false;
        };
        let expected = &self.config.groups[&group.name].users;
        group.users.iter().any(|user| !expected.contains(user) || !grantees.users.contains(user))
    }

    /// Returns whether an imported grant or group of `to` is gone. A later plan can give the same access
    /// on another path, or to the group's members.
    fn has_lost_access(&self, to: &str) -> bool {
        let current: BTreeSet<String> = self.grants.iter().map(describe_grant).collect();
        if self.history.grants_of(to).any(|item| !current.contains(&item.to_lowercase())) {
            return true;
        }
        let Some(user) = to.strip_prefix("user:") else { return false };
        self.removed_groups.iter().any(|name| self.config.groups[name].users.contains(user))
    }

    /// Reserves a name, or reports why it cannot be used. Unlike Proxmox VE, peerage ignores case.
    fn claim_name(&mut self, item: &str, name: &str, taken: &mut BTreeSet<String>) -> bool {
        let is_valid = name.starts_with(char::is_alphanumeric)
            && name.chars().count() <= NAME_CHARS_MAX
            && name.chars().all(|c| c.is_alphanumeric() || "._-+@".contains(c));
        if !is_valid {
            self.report.skip(item, "a name has at most 64 letters, digits and . _ - + @");
            return false;
        }
        let is_free = taken.insert(name.to_lowercase());
        if !is_free {
            self.report.record(Outcome::Kept, item, NAME_TAKEN);
        }
        is_free
    }

    fn user(&self, name: &str) -> Option<&User> {
        self.users.iter().find(|user| user.name == name)
    }

    fn group(&self, name: &str) -> Option<&Group> {
        self.groups.iter().find(|group| group.name == name)
    }

    /// Sends a request that adds `item`, and reports it. Returns whether it succeeded.
    async fn add<O: Operation<Answer: FiniteResponse>>(
        &mut self,
        item: &str,
        note: &str,
        request: &O,
    ) -> Result<bool, ApiError> {
        let is_added = self.report.send(item, request, self.client).await?;
        if is_added {
            self.report.record(Outcome::Added, item, note);
        }
        Ok(is_added)
    }
}

fn describe_grant(grant: &Grant) -> String {
    format!("grant {} {} {}", grant.to, grant.role, grant.path).to_lowercase()
}

/// Shortens a comment, and appends the mark of an import.
pub(in crate::import::proxmox) fn mark_comment(comment: &str) -> String {
    let comment = comment.chars().map(|c| if c.is_control() { ' ' } else { c });
    let comment = String::from_iter(comment.take(COMMENT_CHARS_MAX));
    format!("{comment} {MARK}").trim_start().to_owned()
}

fn comment_note(comment: &str) -> &'static str {
    if comment.chars().count() > COMMENT_CHARS_MAX { "its comment was shortened" } else { "" }
}

/// Whether an import has created the object with this comment.
pub(in crate::import::proxmox) fn is_marked(comment: &Option<String>) -> bool {
    comment.as_ref().is_some_and(|comment| comment.ends_with(MARK))
}

/// Compares grants, ignoring expiry and suspension, which an import must not undo.
fn is_same(planned: &PlannedGrant<'_>, grant: &Grant) -> bool {
    (&grant.to, &grant.path, grant.propagate, grant.forbid)
        == (&planned.to, &planned.scope.path, planned.scope.propagate, false)
        && grant.role.eq_ignore_ascii_case(planned.role.name)
}
