//! The CD drives of a VM.
//!
//! Every spec has a first drive, which it stores as release 0.3 does. These functions present it
//! and the further drives as one list.

use crate::models::DiskBus;
use crate::quirks::Quirk;
use crate::spec::{CdDrive, DrivePort, FileRef, Platform, VmSpec};

impl Platform {
    /// Returns where the first CD drive is by default.
    pub(crate) fn default_cd_port(&self) -> DrivePort {
        if self.is_q35() {
            DrivePort { bus: DiskBus::Sata, port: 0 }
        } else {
            DrivePort { bus: DiskBus::Ide, port: 2 }
        }
    }
}

impl VmSpec {
    /// Returns all CD drives, by index.
    pub fn cd_drives(&self) -> Vec<CdDrive> {
        let port = self.cd_port.clone().unwrap_or_else(|| self.platform.default_cd_port());
        let mut drives = vec![CdDrive { index: 0, image: self.cd.clone(), port }];
        drives.extend_from_slice(&self.further_cds);
        drives
    }

    /// Returns the drives that the guest sees. A VM that was adopted without one gets the first drive
    /// only when that is used.
    pub(crate) fn present_cd_drives(&self) -> Vec<CdDrive> {
        let is_unused = self.cd.is_none() && self.further_cds.is_empty();
        if is_unused && self.platform.settings.has(Quirk::NoCdDrive) {
            return Vec::new();
        }
        self.cd_drives()
    }

    /// Adds a drive, or replaces the one with its index.
    pub fn set_cd_drive(&mut self, drive: CdDrive) {
        if drive.index == 0 {
            self.cd = drive.image;
            self.cd_port = Some(drive.port).filter(|port| *port != self.platform.default_cd_port());
            return;
        }
        self.further_cds.retain(|other| other.index != drive.index);
        self.further_cds.push(drive);
        self.further_cds.sort_by_key(|drive| drive.index);
    }

    /// Returns the images in all drives.
    pub fn cd_images(&self) -> impl Iterator<Item = &FileRef> {
        self.cd.iter().chain(self.further_cds.iter().filter_map(|drive| drive.image.as_ref()))
    }

    /// Returns the contents of each drive, to replace or to eject.
    pub fn cd_contents(&mut self) -> impl Iterator<Item = &mut Option<FileRef>> {
        let further = self.further_cds.iter_mut().map(|drive| &mut drive.image);
        [&mut self.cd].into_iter().chain(further)
    }
}
