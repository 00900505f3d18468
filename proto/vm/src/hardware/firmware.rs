//! The builds of the UEFI firmware OVMF, and how a domain's XML names its firmware.
//!
//! libvirt selects a build by its features, but not by its size, and UEFI variables fit only a build
//! of their own size. So a requested size is looked up among the files of the distributions.

use peerage_guest::vm::Firmware;
use peerage_guest::vm::hardware::FirmwareSize::{self, FourMib, TwoMib};
use roxmltree::Node;

use crate::spec::{FirmwareFile, Platform};
use crate::xml::{select, text, value};
use crate::{Result, fail_at};

/// The files of a build, without and with Secure Boot.
struct Build {
    size: FirmwareSize,
    directory: &'static str,
    plain: Files,
    secure: Files,
}

struct Files {
    code: &'static str,
    variables: &'static str,
}

/// The builds of Debian, Ubuntu and Fedora whose names show their size.
const BUILDS: &[Build] = &[
    Build {
        size: FourMib,
        directory: "/usr/share/OVMF",
        plain: Files { code: "OVMF_CODE_4M.fd", variables: "OVMF_VARS_4M.fd" },
        secure: Files { code: "OVMF_CODE_4M.ms.fd", variables: "OVMF_VARS_4M.ms.fd" },
    },
    Build {
        size: FourMib,
        directory: "/usr/share/edk2/ovmf",
        plain: Files { code: "OVMF_CODE_4M.qcow2", variables: "OVMF_VARS_4M.qcow2" },
        secure: Files {
            code: "OVMF_CODE_4M.secboot.qcow2",
            variables: "OVMF_VARS_4M.secboot.qcow2",
        },
    },
    Build {
        size: TwoMib,
        directory: "/usr/share/OVMF",
        plain: Files { code: "OVMF_CODE.fd", variables: "OVMF_VARS.fd" },
        secure: Files { code: "OVMF_CODE.ms.fd", variables: "OVMF_VARS.ms.fd" },
    },
];

impl Platform {
    /// Returns the size of the UEFI firmware, if a build has been chosen and its name shows that.
    pub(crate) fn firmware_size(&self) -> Option<FirmwareSize> {
        let path = &self.loader.as_ref()?.path;
        if path.to_ascii_lowercase().contains("4m") {
            return Some(FourMib);
        }
        // RHEL has a build of 4 MiB under such a name, in another directory.
        path.starts_with("/usr/share/OVMF/OVMF_CODE.").then_some(TwoMib)
    }

    /// Chooses a build of this size. The platform must already have the path of its variables.
    pub(crate) fn select_firmware(
        &mut self,
        size: FirmwareSize,
        has_file: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let Some(nvram) = &mut self.nvram else {
            fail_at!("firmware_size", Invalid, "only UEFI has a size: add --firmware uefi");
        };
        for build in BUILDS.iter().filter(|build| build.size == size) {
            let is_secure = self.firmware == Firmware::UefiSecure;
            let files = if is_secure { &build.secure } else { &build.plain };
            let code = format!("{}/{}", build.directory, files.code);
            let variables = format!("{}/{}", build.directory, files.variables);
            if has_file(&code) && has_file(&variables) {
                nvram.format = code.ends_with(".qcow2").then(|| "qcow2".to_owned());
                self.loader = Some(FirmwareFile { path: code, format: nvram.format.clone() });
                self.nvram_template = Some(variables);
                return Ok(());
            }
        }
        fail_at!(
            "firmware_size",
            Refused,
            "this node has no UEFI firmware of the size {size}: choose the other size, or a node \
             whose package ovmf has it"
        )
    }
}

/// Reads the kind of firmware. A UEFI domain names its `loader`, or lets libvirt select one.
pub(super) fn parse_firmware_kind(root: Node<'_, '_>, loader: Option<&FirmwareFile>) -> Firmware {
    let is_uefi = value(root, "os@firmware") == Some("efi") || loader.is_some();
    if !is_uefi {
        return Firmware::Bios;
    }

    let has_secure_loader = value(root, "os/loader@secure") == Some("yes");
    // libvirt selects a firmware with Secure Boot, unless that is turned off or the chipset lacks it.
    let is_q35 = value(root, "os/type@machine").is_some_and(|machine| machine.contains("q35"));
    let is_turned_off = value(root, "os/firmware/feature@enabled") == Some("no")
        || value(root, "os/loader@secure") == Some("no");
    let selects_secure_loader = loader.is_none() && is_q35 && !is_turned_off;
    if has_secure_loader || selects_secure_loader { Firmware::UefiSecure } else { Firmware::Uefi }
}

pub(super) fn parse_firmware_file(root: Node<'_, '_>, path: &str) -> Option<FirmwareFile> {
    let node = *select(root, path).first()?;
    Some(FirmwareFile { path: node.text()?.to_owned(), format: text(node, "@format") })
}
