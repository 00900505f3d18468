//! The initial permissions of a private cluster.

use peerage_crdt::{Edit, Path};
use peerage_types::id::{GrantId, RoleId};

use super::access_map::OwnRole;
use super::caller::Rank;
use super::grant::{Grant, Grantee};
use super::place::Place;
use super::record::{Subject, Touch};
use super::right::{Area, Verb};
use super::role::RoleRef;

/// The name of the role. It is a custom one, because version 0.1 ignores a grant of a built-in role
/// that it does not know.
const ROLE: &str = "StatusViewer";

/// Returns the edits that restrict the other local users of all hosts to viewing node status.
/// `new_id` generates random IDs.
pub fn private_permissions(
    touch: &Touch,
    mut new_id: impl FnMut() -> [u8; 16],
) -> Vec<(Path, Edit)> {
    let (role, others) = (RoleId(new_id()), Grantee::Local(Rank::Others, None));
    let verbs = [Area::Node, Area::Member].map(Verb::audit).into_iter().collect();
    let comment = "sees the state of the nodes, and no settings or users";
    let definition = OwnRole::editing(None, Some(ROLE), Some(comment), Some(verbs));
    // Any grant on `/`, even a revoked one, disables the default.
    let mut end_of_default = Grant::new(others, RoleRef::Own(role), Place::root()).making(touch);
    end_of_default.set.extend(Grant::ending(touch).set);
    // On `/`, `member.audit` would also list the invitations.
    let nodes = Place::read("/nodes").expect("this path exists");
    let grant = Grant::new(others, RoleRef::Own(role), nodes).making(touch);
    vec![
        (Subject::Role(role).path(), touch.adding(definition)),
        (Subject::Grant(GrantId(new_id())).path(), end_of_default),
        (Subject::Grant(GrantId(new_id())).path(), grant),
    ]
}
