//! Converts Proxmox VE's volumes with UEFI variables and TPM state to the files that libvirt uses.

use std::convert::Infallible;
use std::ops::Range;

use super::input::little_endian;
use crate::backup::{CLUSTER_BYTES, Qcow2Builder};

/// The size of the variables of OVMF's 2 MiB layout, in bytes. A volume is often larger.
pub const SMALL_VARIABLES_BYTES: usize = 128 << 10;
/// The same for its 4 MiB layout.
pub const LARGE_VARIABLES_BYTES: usize = 528 << 10;

// The header of the variable store, after that of the firmware volume (`VarStore.fdf.inc` in edk2).
const STORE_FORMAT: Range<usize> = 0x48..0x58;
const STORE_SIZE: Range<usize> = 0x58..0x5c;
const FIRST_VARIABLE: usize = 0x64;

/// `swtpmlin` as a little-endian number, and the version (`swtpm_nvstore_linear.h`).
const TPM_MAGIC: &[u8] = b"nilmptws\x01";

/// Returns the TPM's permanent state, which is the first of the files that swtpm packs into a volume.
pub fn permanent_tpm_state(volume: &[u8]) -> Option<&[u8]> {
    let header = volume.get(..20).filter(|header| header.starts_with(TPM_MAGIC))?;
    let offset = little_endian(&header[12..16]) as usize;
    let length = little_endian(&header[16..20]) as usize;
    volume.get(offset..)?.get(..length)
}

/// Copies UEFI variables into the empty store of a larger layout. Both have the same records.
pub fn move_variables(variables: &[u8], mut template: Vec<u8>) -> Option<Vec<u8>> {
    let records = variables.get(FIRST_VARIABLE..store_end(variables)?)?;
    let end = store_end(&template)?;
    if variables[STORE_FORMAT] != template[STORE_FORMAT] {
        return None;
    }
    let store = template.get_mut(FIRST_VARIABLE..end)?;
    store.fill(0xff);
    store.get_mut(..records.len())?.copy_from_slice(records);
    Some(template)
}

fn store_end(file: &[u8]) -> Option<usize> {
    Some(STORE_FORMAT.start + little_endian(file.get(STORE_SIZE)?) as usize)
}

/// Returns a qcow2 image with this content. Fedora's firmware has its variables in that format.
pub fn to_qcow2(mut content: Vec<u8>) -> Vec<u8> {
    let mut builder = Qcow2Builder::new(content.len() as u64, None);
    content.resize(content.len().next_multiple_of(CLUSTER_BYTES), 0);
    let mut tail = Vec::new();
    let mut append = |bytes: &[u8]| {
        tail.extend_from_slice(bytes);
        Ok::<_, Infallible>(())
    };
    let Ok(()) = builder.add_data(0, &content, &mut append);
    let Ok(header) = builder.finish(&mut append);
    [header, tail].concat()
}
