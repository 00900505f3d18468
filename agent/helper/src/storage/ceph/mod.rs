//! Access to the Ceph clusters of `rbd` storages.
//!
//! The probe of a storage leaves a *connection*: a Ceph configuration with the monitors and the key,
//! which only root can read. Workers and libvirt's hook use it without the agent. QEMU reads the
//! monitors from a second file without the key, and gets the key as a secret of libvirt.

mod client;
mod connection;
mod error;
mod libvirt;
pub(crate) mod probe;
mod status;
mod urgency;

pub use self::client::CephClient;
pub use self::connection::CephConnection;
pub(crate) use self::connection::forget_except;
pub use self::error::{CephError, CephErrorKind};
pub(crate) use self::libvirt::{has_unused_secrets, remove_unused_secrets};
pub(crate) use self::probe::probe;
pub use self::status::CephPool;
pub use self::urgency::Urgency;
