//! File permissions for mirrored documents: a file is readable by the users who may read the
//! document through the socket.

use peerage_access_proto::{Caller, Policy, Privilege, Process, Resource, decide};
use peerage_crdt::Path;

/// An id that belongs to no user or group.
const NOBODY: u32 = u32::MAX - 1;

/// The users of this host that are allowed to read a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readers {
    /// Root and the agent's user.
    Root,
    /// Root, the agent's user, and the members of the group with this id.
    Group(u32),
    /// All users.
    All,
}

impl Readers {
    /// Determines which users are allowed to read the document at `path`.
    pub(super) fn for_document(policy: &Policy, path: &Path) -> Self {
        match policy.host.group_id {
            // If the group is denied, restrict the file to root, because a file mode cannot exclude
            // one group while allowing everyone else.
            Some(group) if !may_read(policy, path, group) => Self::Root,
            _ if may_read(policy, path, NOBODY) => Self::All,
            Some(group) => Self::Group(group),
            None => Self::Root,
        }
    }

    pub(super) fn mode(self) -> u32 {
        match self {
            Self::Root => 0o600,
            Self::Group(_) => 0o640,
            Self::All => 0o644,
        }
    }
}

/// Returns whether a process with no other privilege than the group `gid` may read a document.
fn may_read(policy: &Policy, path: &Path, gid: u32) -> bool {
    let requirement = Privilege::SettingsAudit.on(Resource::Setting(path.as_str()));
    let process = Process { uid: NOBODY, gid, user: None, groups: Vec::new(), session: None };
    decide(policy, &Caller::Process(process), requirement).allows()
}
