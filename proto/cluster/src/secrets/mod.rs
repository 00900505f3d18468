//! Secrets: values that are sealed wherever they lie, and that members open.
//!
//! A sealed value is an object with one name, [`MARK`](peerage_types::sealing::MARK). It stands in the settings, in their history, on the
//! wire, in exports and in backups. It is sealed with the key of an *epoch*. Each member has that key,
//! wrapped for it alone, in the record of the epoch. A member makes a new epoch where every one that it
//! knows was open to a node that is gone, or that is not accepted yet. So whoever was removed reads nothing
//! that is written later, and a member can always write, also on its side of a partition.
//!
//! What a node knew before it went, it knows for ever. Such values are listed until somebody sets new
//! ones ([`exposed`]).

mod epoch;

#[cfg(test)]
mod tests;

pub use epoch::{
    Epochs, Exposed, Sealer, Wrap, Wrapping, are_used, exposed, is_epoch, mending, missing,
    wrapping,
};
pub use peerage_crdt::epoch::Unopened;
