//! The fields for disks, network cards and CD drives, which Create VM, Clone and Hardware share.

use maud::Markup;
use peerage_api::guests::vms::fields::{CD_FIELDS, DISK_FIELDS, NIC_FIELDS};
use peerage_api::guests::vms::{CdOptions, DiskOptions, NicOptions, VmHost};

use super::widgets::Widgets;
use super::widgets::choices::Choices;
use super::widgets::entries::{Entries, EntryError};
use crate::view::View;

impl Entries {
    pub(super) fn parse_disk(&self, view: &View) -> Result<DiskOptions, EntryError> {
        let mut disk = DiskOptions { storage: self.text("storage"), ..DiskOptions::default() };
        for field in DISK_FIELDS {
            self.parse_into(view, field.name, field.set, &mut disk)?;
        }
        Ok(disk)
    }

    /// Parses a CD drive. `current_image` stays in the drive unless the user has chosen another.
    pub(super) fn parse_cd(
        &self,
        view: &View,
        current_image: Option<&str>,
    ) -> Result<CdOptions, EntryError> {
        let mut cd = CdOptions::default();
        if self.text("iso").as_deref() != current_image {
            cd.iso = self.parse("iso")?;
            cd.eject = cd.iso.is_none();
        }
        for field in CD_FIELDS {
            self.parse_into(view, field.name, field.set, &mut cd)?;
        }
        Ok(cd)
    }

    pub(super) fn parse_card(&self, view: &View) -> Result<NicOptions, EntryError> {
        let network = self.require("network", view.messages().forms.choose_one)?;
        let mut card = NicOptions { network, ..NicOptions::default() };
        for field in NIC_FIELDS {
            self.parse_into(view, field.name, field.set, &mut card)?;
        }
        Ok(card)
    }
}

impl Widgets<'_> {
    pub(super) fn storage_select(&self, host: &VmHost, default: &str) -> Markup {
        let options = Choices::blank(&self.default_label(default)).names(&host.storages);
        self.field("storage", self.view.messages().vms.storage).select(&options)
    }
}
