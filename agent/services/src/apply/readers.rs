//! Who may read the file of a document: whoever may read the document through the socket.

use peerage_crdt::Path;
use peerage_model::access::{Area, Caller, Policy, Process, Resource, Verb, decide};

/// The number of no user and of no group.
const NOBODY: u32 = u32::MAX - 1;

/// The users of this host that may read a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readers {
    /// Root, and the user of the agent.
    Root,
    /// These, and the users of the group with this number.
    Group(u32),
    /// All.
    All,
}

impl Readers {
    /// Who may read a document.
    pub(super) fn of(policy: &Policy, path: &Path) -> Self {
        let right = Verb::audit(Area::Settings).on(Resource::Setting(path.as_str()));
        let may = |gid| {
            let process =
                Process { uid: NOBODY, gid, user: None, groups: Vec::new(), session: None };
            decide(policy, &Caller::Process(process), right).allows()
        };
        match policy.host.group_id {
            // The mode of a file cannot leave out a group and let all others in.
            Some(group) if !may(group) => Self::Root,
            _ if may(NOBODY) => Self::All,
            Some(group) => Self::Group(group),
            None => Self::Root,
        }
    }

    /// The mode of a file for them.
    pub(super) fn mode(self) -> u32 {
        match self {
            Self::Root => 0o600,
            Self::Group(_) => 0o640,
            Self::All => 0o644,
        }
    }
}
