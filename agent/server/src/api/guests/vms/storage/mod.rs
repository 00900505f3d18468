//! Storages, their contents, and their moves.

mod impact;
mod relocate;
mod relocation;
mod usage;
