//! Merges the form of a user, group, role or pool with what others have changed meanwhile.

use std::collections::BTreeSet;

use peerage_api::ApiResult;
use peerage_api::access::pools::GetPool;
use peerage_api::access::{ListGroups, ListRoles, Role};

use super::forms::{SubmittedFields, original_field_name};
use super::return_to::PermissionsPage;
use super::{pool_actions, pool_quota};
use crate::view::View;
use crate::widgets::merge::Values;

/// Merges the text fields. An object that is gone is left to the action, which reports that.
pub(super) async fn merge_form(
    view: &View,
    action: &str,
    submitted: &mut SubmittedFields,
) -> ApiResult<()> {
    let found = match (action, submitted.return_page()) {
        ("set-user", PermissionsPage::User(id)) => {
            let user = view.visible_users().await.into_iter().find(|user| user.id == id);
            user.map(|user| (user.name, user.comment, user.mail))
        }
        ("set-group", PermissionsPage::Group(id)) => {
            let groups = view.visible_items(ListGroups {}).await;
            let group = groups.into_iter().find(|group| group.id == id);
            group.map(|group| (group.name, group.comment, None))
        }
        ("set-role", PermissionsPage::Role(id)) => {
            find_role(view, &id).await.map(|role| (role.name, role.comment, None))
        }
        (pool_actions::SET, PermissionsPage::Pool(pool)) => {
            view.call(GetPool { pool }).await.ok().map(|pool| (pool.name, pool.comment, None))
        }
        (pool_quota::FORM, PermissionsPage::Pool(pool)) => {
            let pool = view.call(GetPool { pool }).await?;
            return submitted.merge_current(view, &pool_quota::to_values(&pool.quota));
        }
        _ => None,
    };
    let Some((name, comment, mail)) = found else { return Ok(()) };
    let current = [("name", Some(name)), ("comment", comment), ("mail", mail)];
    let current = current.map(|(field, value)| (field.to_owned(), value.unwrap_or_default()));
    submitted.merge_current(view, &Values::from(current))
}

/// Returns a role's current privileges with the user's additions and removals, if there are any.
pub(super) async fn merge_rights(
    view: &View,
    role: &str,
    submitted: &SubmittedFields,
) -> Option<Vec<String>> {
    let ticked = BTreeSet::from_iter(submitted.all_values("rights"));
    let original = submitted.field_value(&original_field_name("rights"));
    let original = BTreeSet::from_iter(original.split_whitespace());
    if ticked == original {
        return None;
    }
    let Some(role) = find_role(view, role).await else {
        return Some(submitted.all_values_owned("rights"));
    };

    let mut rights = BTreeSet::from_iter(role.rights.iter().map(String::as_str));
    rights.retain(|right| ticked.contains(right) || !original.contains(right));
    rights.extend(ticked.difference(&original));
    Some(rights.into_iter().map(str::to_owned).collect())
}

async fn find_role(view: &View, id: &str) -> Option<Role> {
    view.visible_items(ListRoles {}).await.into_iter().find(|role| role.id == id)
}
