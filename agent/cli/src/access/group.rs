//! The `peerage group` and `peerage role` commands, which manage user groups and roles.

use clap::Subcommand;
use peerage_api::access::{
    AddGroup, AddRole, Gone, Group, ListGroups, ListRoles, RemoveGroup, RemoveRole, Role, SetGroup,
    SetRole,
};
use peerage_api::{ApiError, ErrorCode};

use crate::completion::{group_completer, role_completer};
use crate::output::confirm::Confirmation;
use crate::output::details::{find_named, print_details};
use crate::output::table::Table;
use crate::{CliResult, Client, Console};

/// Manage groups of users.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// Add a group
    Add {
        /// The group's name
        name: String,
        /// Make the new group a member of this parent group; may be repeated
        #[arg(long, value_name = "GROUP", add = group_completer())]
        group: Vec<String>,
        /// A comment
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
    },
    /// List the groups and their users
    List,
    /// Show a group and its users
    Show {
        /// The group's name or id
        #[arg(add = group_completer())]
        name: String,
    },
    /// Change a group
    Set {
        /// The group's name or id
        #[arg(add = group_completer())]
        group: String,
        /// The group's new name
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// A comment; an empty string removes it
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
        /// Add the group to this parent group; may be repeated
        #[arg(long, visible_alias = "group", value_name = "GROUP", add = group_completer())]
        join: Vec<String>,
        /// Remove the group from this parent group; may be repeated
        #[arg(long, value_name = "GROUP", add = group_completer())]
        quit: Vec<String>,
    },
    /// Remove a group and its grants permanently; its users are kept
    Remove {
        /// The group's name or id
        #[arg(add = group_completer())]
        name: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

pub(crate) async fn run_group_command(
    command: GroupCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        GroupCommand::Add { name, group, comment } => {
            let group = client.call(&AddGroup { name, comment, groups: group }).await?;
            print_group_result(&group, "is added", console)
        }
        GroupCommand::List => list_groups(client, console).await,
        GroupCommand::Set { group, name, comment, join, quit } => {
            let request = SetGroup { group, name, comment, join, quit };
            if request == (SetGroup { group: request.group.clone(), ..SetGroup::default() }) {
                return nothing_to_change_error("group");
            }
            let group = client.call(&request).await?;
            print_group_result(&group, "is changed", console)
        }
        GroupCommand::Show { name } => {
            let groups = client.call(&ListGroups {}).await?;
            let group = find_named("group", &name, groups, |group| (&group.name, &group.id))?;
            let rows = [
                ("Name", &*group.name),
                ("Member of", &group.groups.join(" ")),
                ("Users", &group.users.join(" ")),
                ("Comment", group.comment.as_deref().unwrap_or_default()),
            ];
            print_details(&group, &rows, console)
        }
        GroupCommand::Remove { name, confirmation } => {
            let question = format!("Remove the group {name} and its permissions permanently?");
            confirmation.ask(&question, console)?;
            let removal = client.call(&RemoveGroup { group: name }).await?;
            print_removal_result(&removal, "group", console)
        }
    }
}

/// Returns the error for a `set` command without any change.
pub(crate) fn nothing_to_change_error(command: &str) -> CliResult {
    let message = "no change was specified";
    let hint = format!("`peerage {command} set --help` shows what can be changed");
    Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint).into())
}

async fn list_groups(client: &Client, console: &mut Console) -> CliResult {
    let groups = client.call(&ListGroups {}).await?;
    if console.wants_json() {
        return console.print_json(&groups);
    }
    if groups.is_empty() {
        console.print_info("no groups: `peerage group add NAME` adds one");
        return Ok(());
    }
    let mut table = Table::new(&["NAME", "IN", "USERS", "COMMENT"]);
    for group in &groups {
        table.add_row([
            group.name.as_str(),
            &group.groups.join(" "),
            &group.users.join(" "),
            group.comment.as_deref().unwrap_or(""),
        ]);
    }
    console.print_table(&table)
}

fn print_group_result(group: &Group, outcome: &str, console: &mut Console) -> CliResult {
    console.print_result(group, format!("the group {} {outcome}", group.name))
}

/// Prints the name of the removed user, group or role, and how many grants and tokens were removed
/// with it.
pub(crate) fn print_removal_result(removal: &Gone, kind: &str, console: &mut Console) -> CliResult {
    let with_it = match removal.ended {
        0 => String::new(),
        1 => ", along with one permission or token".to_owned(),
        ended => format!(", along with {ended} permissions and tokens"),
    };
    let message = format!("the {kind} {} is removed{with_it}", removal.name);
    console.print_result(removal, message)
}

/// Manage roles, which are sets of privileges.
#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// Add a role
    Add {
        /// The role's name
        name: String,
        /// The role's privileges, such as settings.audit; `peerage role list` shows all
        #[arg(required = true, value_name = "PRIVILEGE")]
        rights: Vec<String>,
        /// A comment
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
    },
    /// List the roles and their privileges
    List,
    /// Show a role and its privileges
    Show {
        /// The role's name or id
        #[arg(add = role_completer())]
        name: String,
    },
    /// Change a role that is not built in
    Set {
        /// The role's name or id
        #[arg(add = role_completer())]
        role: String,
        /// The complete new list of privileges; if omitted, they stay unchanged
        #[arg(value_name = "PRIVILEGE")]
        rights: Vec<String>,
        /// The role's new name
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// A comment; an empty string removes it
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
    },
    /// Remove a role that is not built in, and its grants
    Remove {
        /// The role's name or id
        #[arg(add = role_completer())]
        name: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

pub(crate) async fn run_role_command(
    command: RoleCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        RoleCommand::Add { name, rights, comment } => {
            let role = client.call(&AddRole { name, comment, rights }).await?;
            print_role_result(&role, "is added", console)
        }
        RoleCommand::List => {
            let roles = client.call(&ListRoles {}).await?;
            if console.wants_json() {
                return console.print_json(&roles);
            }
            let mut table = Table::new(&["NAME", "COMMENT", "PRIVILEGES"]);
            for role in &roles {
                let comment = role.comment.as_deref().unwrap_or("");
                table.add_row([role.name.as_str(), comment, &role.rights.join(" ")]);
            }
            console.print_table(&table)
        }
        RoleCommand::Set { role, rights, name, comment } => {
            let rights = (!rights.is_empty()).then_some(rights);
            let request = SetRole { role, name, comment, rights };
            if request == (SetRole { role: request.role.clone(), ..SetRole::default() }) {
                return nothing_to_change_error("role");
            }
            let role = client.call(&request).await?;
            print_role_result(&role, "is changed", console)
        }
        RoleCommand::Show { name } => {
            let roles = client.call(&ListRoles {}).await?;
            let role = find_named("role", &name, roles, |role| (&role.name, &role.id))?;
            let rows = [
                ("Name", &*role.name),
                ("Built in", if role.built_in { "yes" } else { "no" }),
                ("Privileges", &role.rights.join(" ")),
                ("Comment", role.comment.as_deref().unwrap_or_default()),
            ];
            print_details(&role, &rows, console)
        }
        RoleCommand::Remove { name, confirmation } => {
            let question = format!("Remove the role {name} and its permissions permanently?");
            confirmation.ask(&question, console)?;
            let removal = client.call(&RemoveRole { role: name }).await?;
            print_removal_result(&removal, "role", console)
        }
    }
}

fn print_role_result(role: &Role, outcome: &str, console: &mut Console) -> CliResult {
    let message = format!("the role {} {outcome}: {}", role.name, role.rights.join(" "));
    console.print_result(role, message)
}
