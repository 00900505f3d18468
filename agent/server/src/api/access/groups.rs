//! Handlers that list, add, change and remove groups and roles.

use peerage_api::access::{
    self as api, AddGroup, AddRole, Gone, ListGroups, ListRoles, RemoveGroup, RemoveRole, SetGroup,
    SetRole,
};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{
    Access, BuiltIn, COMMENT_CHARS_MAX, Caller, Group, NESTING_MAX, NoVerb, OwnRole, Policy,
    RoleRef, Subject, Verb, Verbs, Wish,
};
use peerage_node::replica::Edits;
use peerage_types::id::{GroupId, RoleId};
use peerage_types::time::Hlc;

use super::writing::{
    Sight, bounded, free_name, groups, groups_to_quit, keeps_forbids, nobody, removing, write,
};
use crate::api::{Agent, Answer, List, Serve};

impl Serve<ListGroups> for Agent {
    async fn serve(&self, _: &Caller, _: ListGroups) -> Answer<List<api::Group>> {
        let access = self.sign_in.rights().policy().access;
        let mut groups: Vec<_> = access.groups().map(|group| shown(group, &access)).collect();
        groups.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(List::made(groups))
    }
}

fn shown(group: &Group, access: &Access) -> api::Group {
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

fn now((id, policy): (GroupId, Policy)) -> Answer<api::Group> {
    let access = &policy.access;
    let group = access.group_named(&id.to_string());
    group.map(|group| shown(group, access)).ok_or_else(|| nobody("group", &id.short()))
}

impl Serve<AddGroup> for Agent {
    async fn serve(&self, caller: &Caller, request: AddGroup) -> Answer<api::Group> {
        bounded("the comment", request.comment.as_deref(), COMMENT_CHARS_MAX)?;
        let id = GroupId(rand::random());
        let decide = move |sight: &Sight<'_>, request| {
            let AddGroup { name, comment, groups: into } = request;
            let taken = sight.access.groups().map(|group| group.name.shown.as_str());
            let name = Some(free_name(&name, "group", taken)?);
            let enters = groups(sight.access, &into)?;
            let wish = Wish { name, comment, enters, ..Wish::default() };
            let edits = vec![(Subject::Group(id).path(), wish.adding(sight.touch))];
            check_nesting(sight, id, &edits)?;
            Ok((id, edits))
        };
        now(write(self, caller, request, decide).await?)
    }
}

impl Serve<SetGroup> for Agent {
    async fn serve(&self, caller: &Caller, request: SetGroup) -> Answer<api::Group> {
        bounded("the comment", request.comment.as_deref(), COMMENT_CHARS_MAX)?;
        let decide = |sight: &Sight<'_>, request| {
            let SetGroup { group, name, comment, join, quit } = request;
            let group = sight.access.group_named(&group).ok_or_else(|| nobody("group", &group))?;
            let id = group.id;
            let others = sight.access.groups().filter(|other| other.id != id);
            let others = others.map(|other| other.name.shown.as_str());
            let name = name.map(|name| free_name(&name, "group", others)).transpose()?;
            let enters = groups(sight.access, &join)?;
            let quits = groups_to_quit(sight.access, &group.groups, &quit)?;
            let enters_any = !enters.is_empty();
            let wish = Wish { name, comment, enters, quits, ..Wish::default() };
            let subject = Subject::Group(id);
            let edits = vec![(subject.path(), Access::changing(sight.replica, subject, &wish))];
            if enters_any {
                check_nesting(sight, id, &edits)?;
            }
            Ok((id, edits))
        };
        now(write(self, caller, request, decide).await?)
    }
}

/// Checks that the edits neither make the group contain itself nor nest it too deeply.
fn check_nesting(sight: &Sight<'_>, id: GroupId, edits: &Edits) -> Answer<()> {
    let after = sight.access.edited(sight.replica, edits, Hlc::at(sight.touch.at_ms));
    if after.nesting_of_group(id) <= NESTING_MAX {
        return Ok(());
    }
    let name = after.name_of_group(&id);
    let message = format!(
        "the group {name} would contain itself, or be nested more than {NESTING_MAX} levels deep"
    );
    Err(ApiError::new(ErrorCode::Refused, message)
        .hint("`peerage group list` shows which groups are in which"))
}

impl Serve<RemoveGroup> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveGroup) -> Answer<Gone> {
        let decide = |sight: &Sight<'_>, request: RemoveGroup| {
            let name = &request.group;
            let group = sight.access.group_named(name).ok_or_else(|| nobody("group", name))?;
            let (ended, edits) = removing(sight, Subject::Group(group.id))?;
            let (name, id) = (group.name.shown.clone(), group.id.to_string());
            Ok((Gone { name, id, ended }, edits))
        };
        Ok(write(self, caller, request, decide).await?.0)
    }
}

impl Serve<ListRoles> for Agent {
    async fn serve(&self, _: &Caller, _: ListRoles) -> Answer<List<api::Role>> {
        let access = self.sign_in.rights().policy().access;
        let built_in = BuiltIn::ALL.map(|role| api::Role {
            name: role.name().to_owned(),
            id: role.name().to_owned(),
            built_in: true,
            comment: Some(role.comment().to_owned()),
            rights: words(role.verbs()),
        });
        let mut own: Vec<_> = access.own_roles().map(shown_role).collect();
        own.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(List::made(built_in.into_iter().chain(own).collect()))
    }
}

fn shown_role(role: &OwnRole) -> api::Role {
    api::Role {
        name: role.name.shown.clone(),
        id: role.id.to_string(),
        built_in: false,
        comment: role.comment.clone(),
        rights: words(role.sure),
    }
}

fn words(verbs: Verbs) -> Vec<String> {
    verbs.iter().map(|verb| verb.to_string()).collect()
}

fn verbs(words: &[String]) -> Answer<Verbs> {
    let verbs: Result<Verbs, NoVerb> = words.iter().map(|word| word.parse::<Verb>()).collect();
    match verbs {
        Ok(verbs) if verbs.count() > 0 => Ok(verbs),
        Ok(_) => Err(ApiError::new(ErrorCode::BadRequest, "a role needs at least one privilege")
            .hint("such as settings.audit; `peerage role list` shows those of other roles")),
        Err(error) => Err(ApiError::new(ErrorCode::BadRequest, error.to_string())),
    }
}

fn role_now((id, policy): (RoleId, Policy)) -> Answer<api::Role> {
    let role = policy.access.own_roles().find(|role| role.id == id);
    role.map(shown_role).ok_or_else(|| nobody("role", &id.short()))
}

fn role_names<'a>(
    access: &'a Access,
    but: Option<RoleId>,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let own = access.own_roles().filter(move |role| Some(role.id) != but);
    let own = own.map(|role| role.name.shown.as_str());
    BuiltIn::ALL.into_iter().map(|role| -> &str { role.name() }).chain(own)
}

impl Serve<AddRole> for Agent {
    async fn serve(&self, caller: &Caller, request: AddRole) -> Answer<api::Role> {
        bounded("the comment", request.comment.as_deref(), COMMENT_CHARS_MAX)?;
        let (id, verbs) = (RoleId(rand::random()), verbs(&request.rights)?);
        let decide = move |sight: &Sight<'_>, AddRole { name, comment, .. }| {
            let name = free_name(&name, "role", role_names(sight.access, None))?;
            let edit = OwnRole::editing(None, Some(&name), comment.as_deref(), Some(verbs));
            let edit = sight.touch.adding(edit);
            Ok((id, vec![(Subject::Role(id).path(), edit)]))
        };
        role_now(write(self, caller, request, decide).await?)
    }
}

/// Looks up a custom role by name. Built-in roles are rejected.
fn meant<'a>(access: &'a Access, name: &str) -> Answer<&'a OwnRole> {
    match access.role_named(name) {
        Some(RoleRef::Own(id)) => {
            access.own_roles().find(|role| role.id == id).ok_or_else(|| nobody("role", name))
        }
        Some(RoleRef::BuiltIn(role)) => {
            let message = format!("the role {} is built in, and stays as it is", role.name());
            Err(ApiError::new(ErrorCode::Refused, message)
                .hint("`peerage role add NAME RIGHT...` makes one of your own"))
        }
        None => Err(nobody("role", name)),
    }
}

impl Serve<SetRole> for Agent {
    async fn serve(&self, caller: &Caller, request: SetRole) -> Answer<api::Role> {
        bounded("the comment", request.comment.as_deref(), COMMENT_CHARS_MAX)?;
        let verbs = request.rights.as_deref().map(verbs).transpose()?;
        let decide = move |sight: &Sight<'_>, SetRole { role, name, comment, .. }| {
            let role = meant(sight.access, &role)?;
            let taken = role_names(sight.access, Some(role.id));
            let name = name.map(|name| free_name(&name, "role", taken)).transpose()?;
            if verbs.is_some_and(|verbs| role.maybe.iter().any(|verb| !verbs.has(verb))) {
                keeps_forbids(sight, Subject::Role(role.id))?;
            }
            let edit = OwnRole::editing(Some(role), name.as_deref(), comment.as_deref(), verbs);
            Ok((role.id, vec![(Subject::Role(role.id).path(), edit)]))
        };
        role_now(write(self, caller, request, decide).await?)
    }
}

impl Serve<RemoveRole> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveRole) -> Answer<Gone> {
        let decide = |sight: &Sight<'_>, request: RemoveRole| {
            let role = meant(sight.access, &request.role)?;
            let (ended, edits) = removing(sight, Subject::Role(role.id))?;
            let (name, id) = (role.name.shown.clone(), role.id.to_string());
            Ok((Gone { name, id, ended }, edits))
        };
        Ok(write(self, caller, request, decide).await?.0)
    }
}
