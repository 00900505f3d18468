//! The authorization policy: the cluster's RBAC configuration plus this host's local users.

use std::sync::Arc;

use peerage_cluster::roster::Roster;
use peerage_types::id::NodeId;

use crate::access_map::Access;
use crate::caller::{Caller, Local, OriginalCaller, Process, Rank};

/// The input to [`decide`](crate::decide). The agent builds a new one whenever a part changes.
#[derive(Debug, Clone, PartialEq)]
pub struct Policy {
    /// How this host's local users are classified.
    pub host: Arc<Host>,
    /// This node.
    pub me: NodeId,
    /// The roster, for resolving node names in requests.
    pub roster: Arc<Roster>,
    /// Users, groups, roles, grants and tokens. Empty on a standalone node.
    pub access: Arc<Access>,
    /// The time against which expiry is checked, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// The data needed to classify a host's local users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// The user that the agent runs as.
    pub agent_uid: u32,
    /// The name of the group whose members are [`Rank::Group`].
    pub group: String,
    /// The ID of that group, or `None` if the host has no such group.
    pub group_id: Option<u32>,
    /// The names of the users that the host lists as members of that group.
    pub members: Vec<String>,
}

impl Host {
    /// Returns the privilege class of a process. Group membership is taken from the process's
    /// groups or the host's member list, so a newly added user need not log in again.
    pub fn rank(&self, process: &Process) -> Rank {
        let is_in_group = self.group_id.is_some_and(|id| {
            process.gid == id
                || process.groups.contains(&id)
                || process.user.as_ref().is_some_and(|user| self.members.contains(user))
        });
        match process.uid {
            0 => Rank::Root,
            uid if uid == self.agent_uid => Rank::Root,
            _ if is_in_group => Rank::Group,
            _ => Rank::Others,
        }
    }
}

impl Policy {
    /// Returns the identity to send when forwarding the call, or `None` if it was already
    /// forwarded.
    pub fn identity_to_forward(&self, caller: &Caller) -> Option<OriginalCaller> {
        match caller {
            Caller::Process(process) => {
                let rank = self.host.rank(process);
                Some(OriginalCaller::Local(Local { name: process.to_string(), rank }))
            }
            Caller::User(user) => Some(OriginalCaller::User(user.clone())),
            Caller::Forwarded(_) => None,
        }
    }
}
