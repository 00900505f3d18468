//! The policy: what the Data Center has decided, with what this host knows of its own users.

use std::sync::Arc;

use peerage_cluster::roster::Roster;
use peerage_types::id::NodeId;

use super::access_map::Access;
use super::caller::{Asker, Caller, Local, Process, Rank};

/// What [`decide`](super::decide) decides by. The agent makes a new one when a part of it changes.
#[derive(Debug, Clone, PartialEq)]
pub struct Policy {
    /// How this host's users are told apart.
    pub host: Arc<Host>,
    /// This node.
    pub me: NodeId,
    /// The members, by whose names requests name nodes.
    pub roster: Arc<Roster>,
    /// Users, groups, roles, grants and tokens; none where the node is in no Data Center.
    pub access: Arc<Access>,
    /// The time by which grants, tokens and users end, in milliseconds since 1970.
    pub now_ms: u64,
}

/// How a host's users are told apart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// The user that the agent runs as.
    pub agent_uid: u32,
    /// The name of the group whose members are [`Rank::Group`].
    pub group: String,
    /// The id of that group; `None` where the host has no such group.
    pub group_id: Option<u32>,
    /// The names of the users that the host lists as members of that group.
    pub members: Vec<String>,
}

impl Host {
    /// What a process is on this host. Its group is judged by the groups that it has, or by the
    /// host's list, so that a user who was just added need not log in again.
    pub fn rank(&self, process: &Process) -> Rank {
        let is_listed = |user: &String| self.members.contains(user);
        let is_in_group = self.group_id.is_some_and(|id| {
            process.gid == id
                || process.groups.contains(&id)
                || process.user.as_ref().is_some_and(is_listed)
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
    /// The caller as this node tells it to another one, to which it forwards the call; `None` where
    /// the call was forwarded already.
    pub fn asker(&self, caller: &Caller) -> Option<Asker> {
        match caller {
            Caller::Process(process) => {
                let rank = self.host.rank(process);
                Some(Asker::Local(Local { name: process.to_string(), rank }))
            }
            Caller::User(user) => Some(Asker::User(user.clone())),
            Caller::Forwarded(_) => None,
        }
    }
}
