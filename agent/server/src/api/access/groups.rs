//! Handlers that list, add, change and remove groups and roles.

use peerage_access_proto::{
    Access, AccountUpdate, BuiltInRole, Caller, CustomRole, Group, NESTING_MAX, Policy, Privilege,
    PrivilegeSet, RoleRef, Subject,
};
use peerage_api::access::{
    self as api, AddGroup, AddRole, Gone, ListGroups, ListRoles, RemoveGroup, RemoveRole, SetGroup,
    SetRole,
};
use peerage_api::{ApiResult, AtField as _};
use peerage_node::replica::Edits;
use peerage_types::id::{GroupId, RoleId};
use peerage_types::time::Hlc;

use super::write::{
    AccessTxContext, check_comment, check_no_deny_rules, commit_access_edits, not_found_error,
    removal_edits, resolve_groups, resolve_groups_to_leave, validate_new_name,
};
use crate::api::failure::{bad_request, refused_error};
use crate::api::{Agent, List, Serve};

impl Serve<ListGroups> for Agent {
    async fn serve(&self, _: &Caller, _: ListGroups) -> ApiResult<List<api::Group>> {
        let access = self.sign_in.rights().policy().access;
        let mut groups: Vec<_> =
            access.groups().map(|group| group_to_api(group, &access)).collect();
        groups.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(List::from_vec(groups))
    }
}

fn group_to_api(group: &Group, access: &Access) -> api::Group {
    let users = access.accounts().filter(|account| account.all_groups.maybe.contains(&group.id));
    let mut users: Vec<_> = users.map(|account| account.name.shown.clone()).collect();
    users.sort();
    api::Group {
        name: group.name.shown.clone(),
        id: group.id.to_string(),
        comment: group.comment.clone(),
        groups: access.names_of_groups(&group.groups),
        users,
    }
}

fn updated_group_to_api((id, policy): (GroupId, Policy)) -> ApiResult<api::Group> {
    let access = &policy.access;
    let group = access.group_named(&id.to_string());
    group
        .map(|group| group_to_api(group, access))
        .ok_or_else(|| not_found_error("group", &id.short()))
}

impl Serve<AddGroup> for Agent {
    async fn serve(&self, caller: &Caller, request: AddGroup) -> ApiResult<api::Group> {
        check_comment(request.comment.as_deref())?;
        let id = GroupId(rand::random());

        let commit = commit_access_edits(self, caller, request, move |tx, request| {
            let AddGroup { name, comment, groups } = request;
            let taken = tx.access.groups().map(|group| group.name.shown.as_str());
            let name = Some(validate_new_name(&name, "group", taken).at_field("name")?);
            let enters = resolve_groups(tx.access, &groups)?;
            let update = AccountUpdate { name, comment, enters, ..AccountUpdate::default() };
            let edits = vec![(Subject::Group(id).path(), update.create_edit(tx.audit_stamp))];
            check_nesting(tx, id, &edits)?;
            Ok((id, edits))
        });
        updated_group_to_api(commit.await?)
    }
}

impl Serve<SetGroup> for Agent {
    async fn serve(&self, caller: &Caller, request: SetGroup) -> ApiResult<api::Group> {
        check_comment(request.comment.as_deref())?;
        updated_group_to_api(commit_access_edits(self, caller, request, update_group).await?)
    }
}

fn update_group(tx: &AccessTxContext<'_>, request: SetGroup) -> ApiResult<(GroupId, Edits)> {
    let SetGroup { group, name, comment, join, quit } = request;
    let group = tx.access.group_named(&group).ok_or_else(|| not_found_error("group", &group))?;
    let id = group.id;
    let others = tx.access.groups().filter(|other| other.id != id);
    let others = others.map(|other| other.name.shown.as_str());
    let name =
        name.map(|name| validate_new_name(&name, "group", others)).transpose().at_field("name")?;

    let enters = resolve_groups(tx.access, &join)?;
    let quits = resolve_groups_to_leave(tx.access, &group.groups, &quit)?;
    let enters_any = !enters.is_empty();
    let update = AccountUpdate { name, comment, enters, quits, ..AccountUpdate::default() };
    let subject = Subject::Group(id);
    let edits = vec![(subject.path(), Access::update_edit(tx.replica, subject, &update))];
    if enters_any {
        check_nesting(tx, id, &edits)?;
    }
    Ok((id, edits))
}

/// Checks that the edits neither make the group contain itself nor nest it too deeply.
fn check_nesting(tx: &AccessTxContext<'_>, id: GroupId, edits: &Edits) -> ApiResult<()> {
    let after = tx.access.with_edits(tx.replica, edits, Hlc::at(tx.audit_stamp.at_ms));
    if after.nesting_of_group(id) <= NESTING_MAX {
        return Ok(());
    }
    let name = after.name_of_group(&id);
    let message = format!(
        "the group {name} would contain itself, or be nested more than {NESTING_MAX} levels deep"
    );
    Err(refused_error(message).hint("`peerage group list` shows how the groups are nested"))
}

impl Serve<RemoveGroup> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveGroup) -> ApiResult<Gone> {
        let commit = commit_access_edits(self, caller, request, |tx, request| {
            let name = &request.group;
            let group =
                tx.access.group_named(name).ok_or_else(|| not_found_error("group", name))?;
            let (ended, edits) = removal_edits(tx, Subject::Group(group.id))?;
            Ok((Gone { name: group.name.shown.clone(), id: group.id.to_string(), ended }, edits))
        });
        Ok(commit.await?.0)
    }
}

impl Serve<ListRoles> for Agent {
    async fn serve(&self, _: &Caller, _: ListRoles) -> ApiResult<List<api::Role>> {
        let access = self.sign_in.rights().policy().access;
        let built_in = BuiltInRole::ALL.iter().map(|role| api::Role {
            name: access.name_of_role(&role.reference()),
            id: role.reference().to_string(),
            built_in: true,
            comment: Some(role.comment().to_owned()),
            rights: privilege_names(role.privileges()),
        });
        let mut custom: Vec<_> = access.custom_roles().map(role_to_api).collect();
        custom.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(List::from_vec(built_in.chain(custom).collect()))
    }
}

fn role_to_api(role: &CustomRole) -> api::Role {
    api::Role {
        name: role.name.shown.clone(),
        id: role.id.to_string(),
        built_in: false,
        comment: role.comment.clone(),
        rights: privilege_names(role.sure),
    }
}

fn privilege_names(privileges: PrivilegeSet) -> Vec<String> {
    privileges.members().map(|privilege| privilege.to_string()).collect()
}

fn parse_privileges(names: &[String]) -> ApiResult<PrivilegeSet> {
    let privileges: Result<Vec<_>, _> =
        names.iter().map(|name| name.parse::<Privilege>()).collect();
    match privileges {
        Ok(privileges) if !privileges.is_empty() => Ok(PrivilegeSet::of(privileges)),
        Ok(_) => Err(bad_request("a role needs at least one privilege").hint(
            "for example, settings.audit; `peerage role list` shows the privileges of other \
                 roles",
        )),
        Err(error) => Err(bad_request(error)),
    }
}

fn updated_role_to_api((id, policy): (RoleId, Policy)) -> ApiResult<api::Role> {
    let role = policy.access.custom_roles().find(|role| role.id == id);
    role.map(role_to_api).ok_or_else(|| not_found_error("role", &id.short()))
}

fn role_names<'a>(
    access: &'a Access,
    excluded: Option<RoleId>,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let custom = access.custom_roles().filter(move |role| Some(role.id) != excluded);
    let custom = custom.map(|role| role.name.shown.as_str());
    let built_in = BuiltInRole::ALL.iter().filter(move |role| !access.is_shadowed(**role));
    built_in.map(|role| -> &'a str { role.name() }).chain(custom)
}

impl Serve<AddRole> for Agent {
    async fn serve(&self, caller: &Caller, request: AddRole) -> ApiResult<api::Role> {
        check_comment(request.comment.as_deref())?;
        let id = RoleId(rand::random());
        let privileges = parse_privileges(&request.rights)?;

        let commit = commit_access_edits(self, caller, request, move |tx, request| {
            let AddRole { name, comment, .. } = request;
            let name =
                validate_new_name(&name, "role", role_names(tx.access, None)).at_field("name")?;
            let edit =
                CustomRole::update_edit(None, Some(&name), comment.as_deref(), Some(privileges));
            let edit = tx.audit_stamp.stamp_creation(edit);
            Ok((id, vec![(Subject::Role(id).path(), edit)]))
        });
        updated_role_to_api(commit.await?)
    }
}

/// Looks up a custom role by name. Built-in roles are rejected.
fn find_custom_role<'a>(access: &'a Access, name: &str) -> ApiResult<&'a CustomRole> {
    match access.role_named(name) {
        Some(RoleRef::Custom(id)) => access
            .custom_roles()
            .find(|role| role.id == id)
            .ok_or_else(|| not_found_error("role", name)),
        Some(RoleRef::BuiltIn(role)) => {
            let message = format!(
                "the role {} is built in, and cannot be changed",
                access.name_of_role(&role.reference())
            );
            Err(refused_error(message)
                .hint("create a custom role with `peerage role add NAME PRIVILEGE...`"))
        }
        None => Err(not_found_error("role", name)),
    }
}

impl Serve<SetRole> for Agent {
    async fn serve(&self, caller: &Caller, request: SetRole) -> ApiResult<api::Role> {
        check_comment(request.comment.as_deref())?;
        let privileges = request.rights.as_deref().map(parse_privileges).transpose()?;

        let commit = commit_access_edits(self, caller, request, move |tx, request| {
            let SetRole { role, name, comment, .. } = request;
            let role = find_custom_role(tx.access, &role)?;
            let taken = role_names(tx.access, Some(role.id));
            let name = name
                .map(|name| validate_new_name(&name, "role", taken))
                .transpose()
                .at_field("name")?;
            // A deny rule denies `role.maybe`, the privileges in any concurrent write of the role.
            let drops_privilege = privileges.is_some_and(|privileges| {
                role.maybe.members().any(|privilege| !privileges.contains(privilege))
            });
            if drops_privilege {
                check_no_deny_rules(tx, Subject::Role(role.id))?;
            }
            let name = name.as_deref();
            let edit = CustomRole::update_edit(Some(role), name, comment.as_deref(), privileges);
            Ok((role.id, vec![(Subject::Role(role.id).path(), edit)]))
        });
        updated_role_to_api(commit.await?)
    }
}

impl Serve<RemoveRole> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveRole) -> ApiResult<Gone> {
        let commit = commit_access_edits(self, caller, request, |tx, request| {
            let role = find_custom_role(tx.access, &request.role)?;
            let (ended, edits) = removal_edits(tx, Subject::Role(role.id))?;
            Ok((Gone { name: role.name.shown.clone(), id: role.id.to_string(), ended }, edits))
        });
        Ok(commit.await?.0)
    }
}
