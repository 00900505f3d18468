//! Warns if the host's template of UEFI variables lacks Microsoft's Secure Boot certificates of 2023.
//!
//! They replace those of 2011, and media that are signed only with them do not boot otherwise.
//! libvirt before 9.2 chooses the template only when a VM starts, so it is looked up here in the
//! same way: in the firmware descriptors of QEMU's `docs/interop/firmware.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use peerage_guest::vm::Firmware;
use peerage_vm::spec::VmSpec;
use serde_json::Value;
use x509_parser::parse_x509_certificate;

/// A descriptor in a later directory replaces one of the same name, and an empty one hides it.
const DESCRIPTOR_DIRS: [&str; 2] = ["usr/share/qemu/firmware", "etc/qemu/firmware"];

/// The common names of each certificate of 2011 and of its successor: for Windows, and for other
/// systems.
const SUCCESSORS: [[&str; 2]; 2] = [
    ["Microsoft Windows Production PCA 2011", "Windows UEFI CA 2023"],
    ["Microsoft Corporation UEFI CA 2011", "Microsoft UEFI CA 2023"],
];

/// Returns the warning for a new VM on the host at `root`. A template that cannot be read, or that
/// has only the administrator's own keys, causes none.
pub(crate) fn certificate_warning(root: &Path, spec: &VmSpec) -> Option<String> {
    if spec.platform.firmware != Firmware::UefiSecure {
        return None;
    }
    let template = find_template(root)?;
    let variables = fs::read(root.join(template.trim_start_matches('/'))).ok()?;
    let names = certificate_names(&variables);

    let is_outdated =
        SUCCESSORS.iter().any(|[old, new]| names.contains(*old) && !names.contains(*new));
    is_outdated.then(|| {
        format!(
            "{template} lacks Microsoft's Secure Boot certificates of 2023, so media that are \
             signed only with those do not boot: for such media, install a newer OVMF first, or \
             create the VM with `--firmware uefi`"
        )
    })
}

/// Returns the common names of the certificates in a file of UEFI variables, in which each is DER.
fn certificate_names(variables: &[u8]) -> BTreeSet<String> {
    /// The start of a sequence of 256 to 65,535 bytes.
    const SEQUENCE: [u8; 2] = [0x30, 0x82];
    (0..variables.len())
        .filter(|start| variables[*start..].starts_with(&SEQUENCE))
        .filter_map(|start| {
            let (_, certificate) = parse_x509_certificate(&variables[start..]).ok()?;
            Some(certificate.subject().iter_common_name().next()?.as_str().ok()?.to_owned())
        })
        .collect()
}

/// Returns the path of the template in the first descriptor that has keys for an x86-64 VM.
fn find_template(root: &Path) -> Option<String> {
    let mut descriptors: BTreeMap<_, PathBuf> = BTreeMap::new();
    for dir in DESCRIPTOR_DIRS {
        let Ok(entries) = fs::read_dir(root.join(dir)) else { continue };
        descriptors.extend(entries.flatten().map(|entry| (entry.file_name(), entry.path())));
    }
    descriptors.values().find_map(|path| read_enrolled_template(path))
}

fn read_enrolled_template(path: &Path) -> Option<String> {
    let descriptor: Value = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
    let features = descriptor["features"].as_array()?;
    let targets = descriptor["targets"].as_array()?;
    let has_keys = features.iter().any(|feature| feature == "enrolled-keys");
    let is_x86 = targets.iter().any(|target| target["architecture"] == "x86_64");
    if !has_keys || !is_x86 {
        return None;
    }
    descriptor["mapping"]["nvram-template"]["filename"].as_str().map(str::to_owned)
}
