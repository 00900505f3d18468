//! The replicas of containers, which are made of files instead of volumes.
//!
//! The source keeps an [index](crate::container::tree::changes) of what the replica has. Its digest is
//! the *mark* of the point in time. If the marks differ, the target builds an index from its files.
//!
//! A round is one conversation on a data connection, in MessagePack:
//!
//! 1. The source sends its mark, and the target says whether it has the same.
//! 2. If not, the target sends its index.
//! 3. The source sends the changes, and then a [`Summary`](record::Summary).
//!
//! The target stages and commits the changes as it does those of a VM. It keeps the container's files as
//! [blobs](blobs), so none of their names, links, owners or modes mean anything to its host.

mod blobs;
mod record;
mod source;
mod target;
#[cfg(test)]
mod tests;
mod wire;

pub(crate) use self::record::{ContainerPoint, ContainerReplicaRecord};
pub(crate) use self::source::send_changes;
pub(super) use self::source::{index_extension, send_round};
pub(crate) use self::target::ContainerReplica;
pub(super) use self::target::{receive_round, recover};
