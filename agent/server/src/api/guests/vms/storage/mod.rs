//! What a change of a storage or a network means for the VMs that use it.
//!
//! `usage` finds those VMs, and `impact` names them before a change. `relocation` runs the move of a
//! storage to a new path, and `relocate` is one VM's part in that move.

mod impact;
mod relocate;
mod relocation;
mod usage;
