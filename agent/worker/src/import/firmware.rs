//! Turns Proxmox VE's EFI disk and TPM volume into the firmware state of the new VM.

use std::collections::BTreeMap;
use std::fs;

use peerage_guest::vm::hardware::FirmwareSize;
use peerage_guest::vm::import::pve_config::{EFI_DISK, TPM_STATE};
use peerage_vm::archive::firmware::{
    LARGE_VARIABLES_BYTES, SMALL_VARIABLES_BYTES, move_variables, permanent_tpm_state, to_qcow2,
};
use peerage_vm::import::ForeignVm;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};

use crate::error::AtPath as _;
use crate::records::state_files::{Kind, StateFiles};
use crate::worker::Worker;

/// The first bytes of each volume with firmware state. All later bytes are zeros, or unused.
pub(super) type StateVolumes = BTreeMap<Kind, Vec<u8>>;

/// Returns the kind of state in the volume with this key, if it is no disk.
pub(super) fn state_kind(key: &str) -> Option<Kind> {
    match key {
        EFI_DISK => Some(Kind::Nvram),
        TPM_STATE => Some(Kind::Tpm),
        _ => None,
    }
}

pub(super) fn convert(
    worker: &Worker,
    vm: &ForeignVm,
    spec: &VmSpec,
    mut volumes: StateVolumes,
) -> Result<StateFiles> {
    let platform = &spec.platform;
    let mut files = StateFiles::default();
    volumes.retain(|_, bytes| bytes.iter().any(|byte| *byte != 0));

    if let Some(size) = vm.firmware_size
        && let Some(template) = &platform.nvram_template
    {
        match volumes.remove(&Kind::Nvram) {
            Some(volume) => files.insert(Kind::Nvram, &fit_variables(volume, size, template)?),
            None => worker.channel.warn("the EFI disk is empty, so the VM gets new UEFI variables"),
        }
    }

    // The volume is empty until the VM first starts.
    if platform.tpm
        && let Some(mut volume) = volumes.remove(&Kind::Tpm)
    {
        volume.resize(crate::records::state_files::FILE_BYTES_MAX as usize, 0);
        match permanent_tpm_state(&volume) {
            Some([]) => {}
            Some(state) => files.insert(Kind::Tpm, state),
            None => return unreadable(TPM_STATE),
        }
    }
    Ok(files)
}

fn fit_variables(
    mut variables: Vec<u8>,
    size: FirmwareSize,
    template_path: &str,
) -> Result<Vec<u8>> {
    let is_large = size == FirmwareSize::FourMib;
    variables.resize(if is_large { LARGE_VARIABLES_BYTES } else { SMALL_VARIABLES_BYTES }, 0);
    if is_large && template_path.ends_with(".qcow2") {
        return Ok(to_qcow2(variables));
    }
    let template = fs::read(template_path).at(template_path)?;
    if template.len() == variables.len() {
        return Ok(variables);
    }
    match move_variables(&variables, template) {
        Some(moved) => Ok(moved),
        None => unreadable(EFI_DISK),
    }
}

fn unreadable<T>(key: &str) -> Result<T> {
    fail!(Invalid, "{key} has an unknown format: to import the VM without it, add --drop {key}")
}
