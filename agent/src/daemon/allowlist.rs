//! Gives the CLI, which does not depend on the helper's crate, an editor for the allowlist.

use std::any::Any;
use std::io::ErrorKind;
use std::path::Path;
use std::thread;

use peerage_api::guests::devices::{DeviceMapping, DeviceName, DeviceSelector};
use peerage_api::guests::import::LocalVm;
use peerage_api::guests::vms::VmId;
use peerage_api::{ApiError, ErrorCode};
use peerage_cli::{AllowlistEntry, AllowlistFile};
use peerage_helper::units::{failover, shutdown};
use peerage_helper::vms::{AdoptionPermit, host_support};
use peerage_helper::{AllowlistEditor, AllowlistError, Capability, CapabilityStatus, FILE};
use peerage_vms::vm_error;
use peerage_worker::{NewMapping, map_device};

/// Opens the helper's allowlist for editing: the file at `path`, or else the default one.
///
/// # Errors
/// If it is unreadable or invalid.
pub fn open_allowlist(path: Option<&Path>) -> Result<Box<dyn AllowlistFile>, ApiError> {
    let editor = AllowlistEditor::open(path.unwrap_or(Path::new(FILE))).map_err(to_api_error)?;
    Ok(Box::new(LocalAllowlist(editor)))
}

struct LocalAllowlist(AllowlistEditor);

impl AllowlistFile for LocalAllowlist {
    fn path(&self) -> &Path {
        self.0.path()
    }

    fn entries(&self) -> Vec<AllowlistEntry> {
        let entries = Capability::ALL.map(|capability| {
            let CapabilityStatus { name, allowed, limited, details, types } =
                self.0.status(capability);
            let section = capability.section();
            let manual_step = self.0.manual_step(capability);
            AllowlistEntry { name, allowed, limited, details, types, section, manual_step }
        });
        entries.into()
    }

    fn set_allowed(&mut self, name: &str, is_allowed: bool) -> Result<(), ApiError> {
        let Some(capability) = Capability::ALL.into_iter().find(|known| known.name() == name)
        else {
            return Err(ApiError::new(ErrorCode::BadRequest, format!("cannot allow {name:?}")));
        };
        let edited = if is_allowed { self.0.allow(capability) } else { self.0.deny(capability) };
        edited.map_err(to_api_error)
    }

    fn changed_paths(&self) -> Vec<&Path> {
        self.0.changed_paths()
    }

    fn check_saveable(&self) -> Result<(), ApiError> {
        self.0.check_saveable().map_err(to_api_error)
    }

    fn save(&self) -> Result<(), ApiError> {
        self.0.save().map_err(to_api_error)
    }

    fn configure_vm_shutdown(&self) -> std::io::Result<()> {
        let mut allowed = self.entries().into_iter().filter(|entry| entry.allowed);
        let is_allowed = allowed.any(|entry| entry.name == "vms" || entry.name == "containers");
        let configure = if is_allowed { shutdown::install } else { shutdown::remove_if_unused };
        let path = self.path();
        outside_runtime(|| configure(path))
    }

    fn configure_failover(&self) -> std::io::Result<()> {
        let path = self.path();
        outside_runtime(|| failover::install(path))
    }

    fn support_warnings(&self, names: &[&str]) -> Vec<String> {
        let checked = outside_runtime(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            std::io::Result::Ok(runtime.block_on(host_support::check(Path::new("/"), names)))
        });
        let findings = match checked {
            Ok(findings) => findings,
            Err(error) => return vec![format!("cannot check this host: {error}")],
        };

        let mut warnings = Vec::new();
        for finding in findings {
            if let Some(remedy) = finding.remedy {
                warnings.push(format!("{}: {remedy}", finding.message));
            }
        }
        warnings
    }

    fn allow_bridge(&mut self, bridge: &str) -> Result<bool, ApiError> {
        self.0.allow_bridge(bridge).map_err(to_api_error)
    }

    fn device(&self, name: &DeviceName) -> Result<Option<DeviceMapping>, ApiError> {
        Ok(self.0.devices().map_err(to_api_error)?.remove(name))
    }

    fn add_device(
        &mut self,
        name: &DeviceName,
        selector: &DeviceSelector,
        rom: Option<&Path>,
    ) -> Result<Vec<String>, ApiError> {
        let rom = match rom {
            Some(path) => Some(std::path::absolute(path).map_err(|error| {
                ApiError::new(ErrorCode::BadRequest, format!("{}: {error}", path.display()))
            })?),
            None => None,
        };
        let rom = rom.as_deref().map(Path::to_string_lossy);
        let mut new =
            map_device(Path::new("/"), name, selector, rom.as_deref()).map_err(|error| {
                let error = vm_error(error);
                if rustix::process::geteuid().is_root() {
                    return error;
                }
                // Other users cannot see whether a disk is in use.
                error.hint("run this command as root")
            })?;
        if let Some(previous) = self.device(name)? {
            new.inherit_rom(&previous);
        }
        let NewMapping { mapping, warnings } = new;
        self.0.set_device(name, Some(&mapping)).map_err(to_api_error)?;
        Ok(warnings)
    }

    fn remove_device(&mut self, name: &DeviceName) -> Result<(), ApiError> {
        self.0.set_device(name, None).map_err(to_api_error)
    }

    fn permit_adoption(&self, uuid: &str) -> Result<Box<dyn Any>, ApiError> {
        let vm = uuid
            .parse()
            .map_err(|error| ApiError::new(ErrorCode::BadRequest, format!("{error}")))?;
        let permit = AdoptionPermit::create(self.path(), &vm).map_err(|error| {
            permit_error(error.kind(), format!("cannot permit the adoption: {error}"))
        })?;
        Ok(Box::new(permit))
    }

    fn permit_import(&self, vm: &LocalVm) -> Result<(VmId, Box<dyn Any>), ApiError> {
        let id = VmId::from_random(rand::random());
        let permit = AdoptionPermit::for_import(self.path(), &id, vm).map_err(|error| {
            permit_error(error.kind(), format!("cannot permit the import: {error}"))
        })?;
        Ok((id, Box::new(permit)))
    }
}

/// Runs `work` on another thread, because it starts a runtime, which cannot be nested in the CLI's.
fn outside_runtime<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(work).join().expect("it does not panic"))
}

fn permit_error(kind: ErrorKind, message: String) -> ApiError {
    match kind {
        ErrorKind::PermissionDenied => {
            ApiError::new(ErrorCode::Refused, message).hint("run this command as root")
        }
        _ => ApiError::new(ErrorCode::Failed, message),
    }
}

fn to_api_error(error: AllowlistError) -> ApiError {
    let (code, hint) = match &error {
        AllowlistError::Write { error, .. } if error.kind() == ErrorKind::PermissionDenied => {
            (ErrorCode::Refused, "run this command as root")
        }
        AllowlistError::Write { .. } => {
            (ErrorCode::Failed, "`peerage helper list` shows what is allowed")
        }
        _ => (ErrorCode::Failed, "nothing was changed; as root, correct the file in an editor"),
    };
    ApiError::new(code, error.to_string()).hint(hint)
}
