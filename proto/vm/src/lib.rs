//! The spec of a VM, and everything that follows from it without I/O: the plan of an operation, the
//! domain XML for libvirt, the cloud-init disk, and the checks of image headers.
//!
//! Only the helper's worker uses this crate. A spec comes from outside only in a migration, a
//! takeover or a restore, which check and rebuild it.

pub mod addresses;
pub mod adoption;
pub mod archive;
mod archive_error;
pub mod backup;
pub mod cloud_init;
pub mod container;
mod details;
pub mod domain;
pub mod failover;
pub mod format;
mod hardware;
pub mod host;
pub mod hotplug;
pub mod image;
pub mod import;
pub mod metadata;
pub mod migration;
pub mod models;
mod name_series;
mod obstacles;
pub mod ownership;
pub mod passthrough;
mod paths;
pub mod plan;
mod port;
pub mod quirks;
pub mod rbd;
pub mod relocation;
pub mod render;
pub mod settings;
pub mod snapshot;
pub mod spec;
pub mod storage;
#[cfg(test)]
mod tests;
mod xml;

/// Returns a [`VmError`](peerage_guest::vm::VmError) of a kind, with a formatted message.
#[macro_export]
macro_rules! fail {
    ($kind:ident, $($message:tt)*) => {
        return Err(::peerage_guest::vm::VmErrorKind::$kind.error(format_args!($($message)*)))
    };
}

/// Like [`fail!`], for an error about one field of the request. A form shows it at that field.
#[macro_export]
macro_rules! fail_at {
    ($field:expr, $kind:ident, $($message:tt)*) => {
        return Err(
            ::peerage_guest::vm::VmErrorKind::$kind.error(format_args!($($message)*)).at($field)
        )
    };
}

/// The result of an operation on a VM.
pub type Result<T> = std::result::Result<T, peerage_guest::vm::VmError>;
