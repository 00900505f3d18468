//! Backups: all that a node holds of its Data Center, in one file, and a new Data Center made of one.
//!
//! A backup can be larger than the body of a request. So its beginning is sent ahead in parts, and its
//! last part comes with the request that restores it.

use std::time::Duration;

use peerage_model::access::{Area, Resource, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Method, Named, Operation, Raw, Whole, flag};

/// How many bytes of a backup one request carries at most. In Base64 they take a third more.
pub const PART_BYTES_MAX: usize = 1024 * 1024;

/// How long writing a backup, or a whole Data Center, to the disk may take.
const COPYING_MAX: Duration = Duration::from_secs(300);

/// Makes a backup of the Data Center, as this node knows it: the settings with their history, the
/// members, and who may do what. The answer is the file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MakeBackup {
    /// Whether the file also holds this node's own private keys, by which a host becomes this node
    /// again. Only root of the host gets them, on its socket.
    #[serde(deserialize_with = "flag")]
    pub with_identity: bool,
}

impl Operation for MakeBackup {
    type Answer = Raw;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "backup";
    // The file says everything, the hashes of passwords too.
    const VERB: Verb = Verb::modify(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn patience(&self) -> Duration {
        COPYING_MAX
    }
}

/// Sends a part of a backup ahead of [`Restore`], which brings the last part. A backup of up to 1 MiB
/// needs none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SendBackup {
    /// How many bytes of the backup were sent before; 0 begins anew.
    pub at: u64,
    /// The part, at most 1 MiB, in Base64.
    pub part: String,
}

impl Operation for SendBackup {
    type Answer = Whole<BackupSent>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "restore/parts";
    const VERB: Verb = Verb::modify(Area::DataCenter);

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// How much of a backup has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupSent {
    /// How many bytes of the backup are here.
    pub bytes: u64,
}

/// Founds a new Data Center on this node, which must be standalone, with what a backup holds: its
/// settings, users, groups, roles and grants. They are written anew, all or nothing. Members and
/// invitations are not taken over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// The last part of the backup, at most 1 MiB, in Base64.
    pub part: String,
    /// How many bytes of the backup [`SendBackup`] has brought before.
    #[serde(default)]
    pub at: u64,
    /// The name of the new Data Center; `None` for that of the old one.
    #[serde(default)]
    pub name: Option<String>,
}

impl Operation for Restore {
    type Answer = Whole<Restored>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "restore";
    const VERB: Verb = Verb::modify(Area::DataCenter);

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn patience(&self) -> Duration {
        COPYING_MAX
    }
}

/// A Data Center that has been founded with what a backup held.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Restored {
    /// The new Data Center.
    pub datacenter: Named,
    /// This node, its first member.
    pub node: Named,
    /// What the backup holds.
    pub backup: BackupContents,
    /// What was not taken over beside members, invitations and tokens, and why, in words.
    pub left_out: Vec<String>,
    /// The folder on this host that keeps the backup. The old history can be read there.
    pub history: String,
}

/// What a backup holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupContents {
    /// The Data Center's name.
    pub datacenter: String,
    /// Its id.
    pub datacenter_id: String,
    /// The node that made it, by its name in the Data Center.
    pub node: String,
    /// The id of that node.
    pub node_id: String,
    /// When it was made, as RFC 3339; `None` of what a node kept when it left or was removed.
    pub made: Option<String>,
    /// Whether it holds the private keys of that node.
    pub identity: bool,
    /// The names of the members.
    pub members: Vec<String>,
    /// The ids of the invitations that nobody had revoked.
    pub invitations: Vec<String>,
    /// The names of the users.
    pub users: Vec<String>,
    /// The names of the groups.
    pub groups: Vec<String>,
    /// The names of the roles that the Data Center had made for itself.
    pub roles: Vec<String>,
    /// How many grants there are.
    pub grants: u64,
    /// The names of the tokens of programs.
    pub tokens: Vec<String>,
    /// How many documents the settings have.
    pub documents: u64,
    /// How many changes are kept, with those of the history and of the Data Center's own records.
    pub changes: u64,
    /// The size of the file, in bytes.
    pub bytes: u64,
    /// What of it cannot be read, of data that a node put aside damaged.
    pub damage: Option<String>,
}

/// A host that has become a node again, out of that node's backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BroughtBack {
    /// What the backup holds.
    pub backup: BackupContents,
    /// The id of the node that the host was before; `None` where it was none.
    pub was: Option<String>,
    /// The folder on this host that keeps what it had before; `None` where it had nothing.
    pub kept: Option<String>,
}
