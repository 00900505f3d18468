//! The steps of a plan that add and change CD drives.

use peerage_guest::vm::{CdOptions, ImageRef};

use super::draft::Draft;
use crate::models::DiskBus;
use crate::quirks::Quirk;
use crate::spec::{CDS_MAX, CdDrive, DrivePort, FileRef, cd_name};
use crate::{Result, fail};

impl Draft<'_> {
    /// Looks up the image for a CD drive.
    pub(super) fn cd_image(&self, image: &ImageRef) -> Result<FileRef> {
        if !image.name().is_iso() {
            fail!(
                Invalid,
                "{image} is a disk image, and a CD drive needs an ISO: see `peerage image list`"
            );
        }
        Ok(self.host.image(image)?.file)
    }

    /// Adds a drive with the first free index.
    pub(super) fn add_cd(&mut self, options: &CdOptions) -> Result<()> {
        let drives = &self.spec.further_cds;
        let Some(index) = (1..CDS_MAX).find(|index| drives.iter().all(|cd| cd.index != *index))
        else {
            fail!(Invalid, "a VM can have at most {CDS_MAX} CD drives");
        };
        // The first drive comes with it, and needs its port.
        self.spec.platform.settings.quirks.remove(&Quirk::NoCdDrive);
        let bus = match options.bus {
            Some(bus) => bus.into(),
            None => self.spec.platform.default_cd_port().bus,
        };
        let port = self.free_cd_port(index, bus)?;
        self.configure_cd(CdDrive { index, image: None, port }, options)
    }

    /// Applies `options` to a drive, which replaces the one with its index in the planned VM.
    pub(super) fn configure_cd(&mut self, mut drive: CdDrive, options: &CdOptions) -> Result<()> {
        let CdOptions { iso, eject, bus, port } = options;
        match iso {
            Some(_) if *eject => fail!(Invalid, "a change cannot both insert and eject a CD"),
            Some(image) => drive.image = Some(self.cd_image(image)?),
            None if *eject => drive.image = None,
            None => {}
        }
        if let Some(bus) = bus.map(DiskBus::from).filter(|bus| *bus != drive.port.bus) {
            drive.port = self.free_cd_port(drive.index, bus)?;
        }
        drive.port.port = port.unwrap_or(drive.port.port);
        self.spec.set_cd_drive(drive);
        Ok(())
    }

    /// Returns a port for the drive with this index. A bus without ports is refused when the plan is
    /// finished.
    pub(super) fn free_cd_port(&self, index: u8, bus: DiskBus) -> Result<DrivePort> {
        if !bus.has_ports() {
            return Ok(DrivePort { bus, port: 0 });
        }
        let usual = self.spec.platform.default_cd_port();
        let preferred = if bus == usual.bus { usual.port } else { 0 };
        let port = self.spec.unused_port(&cd_name(index), &bus, preferred)?;
        Ok(DrivePort { bus, port })
    }

    /// Moves each drive away from a port that a disk has been given. `placed` has the names of the
    /// drives whose ports the user has chosen, which stay.
    pub(super) fn move_displaced_cds(&mut self, placed: &[String]) -> Result<()> {
        for mut drive in self.spec.present_cd_drives() {
            let is_taken =
                self.spec.attached_disks().any(|disk| disk.port().as_ref() == Some(&drive.port));
            if is_taken && !placed.contains(&drive.name()) {
                drive.port = self.free_cd_port(drive.index, drive.port.bus)?;
                self.spec.set_cd_drive(drive);
            }
        }
        Ok(())
    }
}
