//! Errors of the transitions between standalone and member.

use peerage_base::age::PassphraseError;
use peerage_cluster::invitation::TokenError;
use peerage_cluster::leave_check::Loss;
use peerage_cluster::roster::NameError;
use peerage_crdt::WriteError;
use peerage_store::StoreError;
use peerage_types::id::DataCenterId;

use crate::admission::join::JoinError;
use crate::backup::BackupError;
use crate::replica::WriteFailure;

/// Why creating, joining or leaving a cluster failed. The node is unchanged, except after
/// [`Self::PutAside`], when it is standalone.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The node is already in a cluster.
    #[error("this node is already a member of {name} ({id})", id = .id.short())]
    AlreadyMember {
        /// The Data Center's name.
        name: String,
        /// The cluster's id.
        id: DataCenterId,
    },
    /// The node is busy creating, joining or leaving a cluster.
    #[error("this node is busy creating, joining or leaving a cluster")]
    Turning,
    /// Another host with this node's key is the active member.
    #[error("{0}")]
    DuplicateIdentity(String),
    /// The identity cannot be changed while the node is a member, because the other nodes would no
    /// longer recognize it.
    #[error(
        "this node is a member of {name}, whose other nodes would not recognize it with a new \
         identity"
    )]
    StillMember {
        /// The Data Center's name.
        name: String,
    },
    /// No other member is known to have all of this node's changes.
    #[error("{0}")]
    Loss(Loss),
    /// An uploaded backup chunk does not continue at the expected offset.
    #[error("this part of the backup starts at byte {at}, but {there} bytes have been received")]
    OtherPart {
        /// The chunk's offset.
        at: u64,
        /// The number of bytes received so far.
        there: u64,
    },
    /// The backup is unusable.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The backup does not hold the key of the node that made it.
    #[error("this backup contains no private keys, so it cannot restore the node's identity")]
    NoIdentity,
    /// The node's key is not stored in a data directory.
    #[error("this agent has no stored key")]
    NoKeyPlace,
    /// The node belongs to no Data Center.
    #[error("this node is standalone")]
    Standalone,
    /// The name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The host name is not a valid node name, and no other name was given.
    #[error("this node has no name yet, and its host name cannot be used: {0}")]
    Nameless(NameError),
    /// The Join Information is invalid, or the password is wrong.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The Join Information has no secret, and no password was given.
    #[error("this Join Information was created without its secret")]
    PasswordNeeded,
    /// No seed admitted the node.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The node could not reconnect to any of the seeds.
    #[error(transparent)]
    Meet(#[from] ReconnectError),
    /// A write was refused.
    #[error(transparent)]
    Write(#[from] WriteFailure),
    /// The disk failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The node has left its cluster, but its data could not be archived.
    #[error(
        "this node is now standalone, but the data of its last cluster could not be archived yet: \
         {0}"
    )]
    PutAside(#[source] StoreError),
    /// The write violates a limit or rule.
    #[error(transparent)]
    Rule(#[from] WriteError),
    /// The passphrase for an encrypted backup is unusable.
    #[error(transparent)]
    Passphrase(#[from] PassphraseError),
}

/// Why this node could not reconnect to any seed. The node is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum ReconnectError {
    /// The Join Information names only the node itself.
    #[error(
        "this Join Information was created on this node, and names no other node to reconnect to"
    )]
    OnlyItself,
    /// None of the nodes listed in the Join Information responds.
    #[error("none of the nodes in the Join Information can be reached: {}", .0.join("; "))]
    Unreachable(Vec<String>),
    /// A seed answered and refused this node.
    #[error("{by} refused: {cause}")]
    Refused {
        /// The name of the refusing node, or its id if the name is unknown.
        by: String,
        /// The reason that the refusing node gave.
        cause: String,
    },
}
