//! What a host offers to VMs: its capabilities, its memory and its mounts.

pub mod ballooning;
pub mod capabilities;
pub mod mounts;
