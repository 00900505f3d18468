//! The interface through which commands edit the helper's allowlist. The caller supplies it, because
//! the file's format is defined in the helper's crate, on which the CLI does not depend.

use std::any::Any;
use std::path::Path;

use peerage_api::guests::devices::{DeviceMapping, DeviceName, DeviceSelector};
use peerage_api::guests::import::LocalVm;
use peerage_api::guests::vms::VmId;
use peerage_api::{ApiError, ErrorCode};
use serde::Serialize;

/// The helper's allowlist on this host, with edits that are not yet saved.
pub trait AllowlistFile {
    /// Returns the path of the file.
    fn path(&self) -> &Path;

    /// Returns the state of each name, including unsaved edits.
    fn entries(&self) -> Vec<AllowlistEntry>;

    /// Allows or denies a name, without saving.
    ///
    /// # Errors
    /// If its table cannot be edited.
    fn set_allowed(&mut self, name: &str, is_allowed: bool) -> Result<(), ApiError>;

    /// Returns the files that have been edited.
    fn changed_paths(&self) -> Vec<&Path>;

    /// Checks, without writing, that the edits can be saved.
    ///
    /// # Errors
    /// If the result is invalid, or this user cannot write it.
    fn check_saveable(&self) -> Result<(), ApiError>;

    /// Saves the edits.
    ///
    /// # Errors
    /// If the result is invalid, or cannot be written.
    fn save(&self) -> Result<(), ApiError>;

    /// Makes guests shut down with this host if `vms` or `containers` is allowed. Otherwise undoes
    /// that, unless the host still has guests.
    ///
    /// # Errors
    /// If the caller is not root, or systemd refuses.
    fn configure_vm_shutdown(&self) -> std::io::Result<()> {
        Ok(())
    }

    /// Makes sanlock use a watchdog, and starts the guard of failover.
    ///
    /// # Errors
    /// If the host lacks sanlock or a watchdog, the caller is not root, or systemd refuses.
    fn configure_failover(&self) -> std::io::Result<()> {
        Err(std::io::Error::other("only the peerage program can do that"))
    }

    /// Returns what makes this host unsupported or untested for the capabilities with these names.
    fn support_warnings(&self, _names: &[&str]) -> Vec<String> {
        Vec::new()
    }

    /// Allows VMs on one of the host's own bridges, without saving. Returns whether that is a change.
    ///
    /// # Errors
    /// If `vms` is not allowed, or its table cannot be edited.
    fn allow_bridge(&mut self, _bridge: &str) -> Result<bool, ApiError> {
        Err(ApiError::new(ErrorCode::Refused, "only the peerage program can allow a bridge"))
    }

    /// Returns the device that has a name.
    ///
    /// # Errors
    /// If the allowlist is invalid.
    fn device(&self, _name: &DeviceName) -> Result<Option<DeviceMapping>, ApiError> {
        Err(no_devices_error())
    }

    /// Names a device of this host, without saving. Returns warnings.
    ///
    /// # Errors
    /// If there is no such device, or the host uses it.
    fn add_device(
        &mut self,
        _name: &DeviceName,
        _selector: &DeviceSelector,
        _rom: Option<&Path>,
    ) -> Result<Vec<String>, ApiError> {
        Err(no_devices_error())
    }

    /// Removes the name of a device, without saving.
    ///
    /// # Errors
    /// If its table cannot be edited.
    fn remove_device(&mut self, _name: &DeviceName) -> Result<(), ApiError> {
        Err(no_devices_error())
    }

    /// Permits the helper to adopt a VM until the result is dropped.
    ///
    /// # Errors
    /// If the caller is not root.
    fn permit_adoption(&self, _uuid: &str) -> Result<Box<dyn Any>, ApiError> {
        Err(ApiError::new(ErrorCode::Refused, "only the peerage program can adopt a VM"))
    }

    /// Permits the agent to import a VM from this host's files. Returns the permit's ID, and a value
    /// whose drop ends it.
    ///
    /// # Errors
    /// If the caller is not root.
    fn permit_import(&self, _vm: &LocalVm) -> Result<(VmId, Box<dyn Any>), ApiError> {
        Err(ApiError::new(ErrorCode::Refused, "only the peerage program can import files"))
    }
}

fn no_devices_error() -> ApiError {
    ApiError::new(ErrorCode::Refused, "only the peerage program can name a device")
}

/// Opens the allowlist at a path, or the default one.
pub type OpenAllowlist = fn(Option<&Path>) -> Result<Box<dyn AllowlistFile>, ApiError>;

/// A row of `peerage helper list`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AllowlistEntry {
    /// The name, such as `storage`.
    pub name: &'static str,
    /// Whether any of it is allowed.
    pub allowed: bool,
    /// Whether it is allowed for fewer storage types, engines or actions than by default.
    pub limited: bool,
    /// The values in effect, on one line.
    pub details: String,
    /// The allowed storage types. Empty for other names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub types: Vec<String>,
    /// The settings section that takes effect with it, if there is one.
    #[serde(skip)]
    pub section: Option<&'static str>,
    /// What root must still do on this host before it has an effect.
    #[serde(skip)]
    pub manual_step: Option<&'static str>,
}
