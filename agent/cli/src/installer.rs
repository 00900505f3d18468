//! The interface through which `peerage setup` installs packages. The caller supplies it, because the
//! package managers are in the helper's crate, on which the CLI does not depend.

use std::sync::mpsc::Sender;

use peerage_api::ApiError;

/// The functions that find and install what this host lacks for VMs.
#[derive(Debug, Clone, Copy)]
pub struct Installer {
    /// Returns what is missing for VMs. It blocks.
    pub find_missing: fn() -> Result<MissingSoftware, ApiError>,
    /// Adds what is missing for containers. It blocks.
    pub add_container_engine: fn(&mut MissingSoftware) -> Result<(), ApiError>,
    /// Installs the packages, sends each line of the output, and starts the engines. It blocks.
    pub install: fn(&MissingSoftware, Sender<String>) -> Result<(), ApiError>,
}

/// What this host lacks for guests.
#[derive(Debug)]
pub struct MissingSoftware {
    /// The names of the packages.
    pub packages: Vec<String>,
    /// Whether libvirt has no socket.
    pub is_libvirt_stopped: bool,
    /// Whether containers are wanted, and neither Incus nor LXD listens.
    pub is_container_engine_stopped: bool,
}
