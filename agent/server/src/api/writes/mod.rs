//! The path that every write to the settings takes: its options, its checks and its commit.

pub(crate) mod commit;
pub(crate) mod network_records;
mod network_validation;
pub(crate) mod quota;
mod realm_trust;
pub(crate) mod secrets;
pub(crate) mod storage_pins;
pub(crate) mod validation;
pub(crate) mod write_options;
