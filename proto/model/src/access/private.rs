//! The initial permissions of a private cluster, in which unprivileged local users can only view
//! node status.

use peerage_crdt::{Edit, Path};
use peerage_types::id::{GrantId, RoleId};

use super::access_map::CustomRole;
use super::caller::Rank;
use super::compat::RoleRef;
use super::grant::{Grant, Grantee};
use super::privilege::Privilege;
use super::privilege_set::PrivilegeSet;
use super::record::{AuditStamp, Subject};
use super::resource_path::ResourcePath;

/// The name of the role that can only view node status. It is a custom role, because version 0.1
/// ignores grants of built-in roles that it does not know.
const ROLE: &str = "StatusViewer";

/// Returns the edits that restrict unprivileged local users on all hosts to viewing node status.
/// `new_id` generates random IDs.
pub fn private_cluster_permission_edits(
    stamp: &AuditStamp,
    mut new_id: impl FnMut() -> [u8; 16],
) -> Vec<(Path, Edit)> {
    let role = RoleId(new_id());
    let others = Grantee::Local(Rank::Others, None);
    let privileges = PrivilegeSet::of([Privilege::NodeAudit, Privilege::MemberAudit]);
    let comment = "views the state of the nodes, but no settings or users";
    let definition = CustomRole::update_edit(None, Some(ROLE), Some(comment), Some(privileges));
    // Write a grant on `/` and revoke it immediately. That disables the default read access of
    // these users without granting anything.
    let mut end_of_default =
        Grant::new(others, RoleRef::Own(role), ResourcePath::root()).create_edit(stamp);
    end_of_default.set.extend(Grant::revoke_edit(stamp).set);
    // Grant the role on `/nodes`, not `/`, where its `member.audit` privilege would also allow
    // listing invitations.
    let nodes = ResourcePath::parse_stored("/nodes").expect("this path exists");
    let grant = Grant::new(others, RoleRef::Own(role), nodes).create_edit(stamp);
    vec![
        (Subject::Role(role).path(), stamp.stamp_creation(definition)),
        (Subject::Grant(GrantId(new_id())).path(), end_of_default),
        (Subject::Grant(GrantId(new_id())).path(), grant),
    ]
}
