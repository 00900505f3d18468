//! The operations of a [`Replica`](crate::Replica), in the order of a change's life: it is merged in
//! memory, committed to disk, and only then notified to watchers and offered to peers.

mod anti_entropy;
mod durability;
mod load;
mod merge;
mod notification;
