//! The fields for processors, disks and network cards, which Create VM and Hardware share.

use std::ops::RangeInclusive;

use maud::{Markup, html};
use peerage_api::vms::{ByteSize, DiskOptions, NicOptions, VmHost};

use super::entries::{Entries, EntryError};
use super::widgets::{Widgets, choices};
use crate::view::View;

/// The usable VLAN IDs of IEEE 802.1Q.
const VLAN_TAGS: RangeInclusive<u16> = 1..=4094;

impl Entries {
    pub(super) fn cores(&self, view: &View) -> Result<Option<u32>, EntryError> {
        self.parse("cores").map_err(|_| EntryError::at("cores", view.messages().vms.enter_number))
    }

    pub(super) fn disk(&self) -> Result<DiskOptions, EntryError> {
        Ok(DiskOptions { storage: self.text("storage"), size: self.parse("size")? })
    }

    pub(super) fn card(&self, view: &View) -> Result<NicOptions, EntryError> {
        let network = self.require("network", view.messages().forms.choose_one)?;
        let invalid_tag = || EntryError::at("tag", view.messages().vms.enter_tag);
        let tag: Option<u16> = self.parse("tag").map_err(|_| invalid_tag())?;
        if tag.is_some_and(|tag| !VLAN_TAGS.contains(&tag)) {
            return Err(invalid_tag());
        }
        Ok(NicOptions { network, tag, mac: self.text("mac") })
    }
}

/// Formats a size with rounding. A host's memory is rarely a whole number of any unit.
pub(super) fn format_rounded(size: ByteSize) -> String {
    peerage_api::ByteSize(size.0).to_binary_units()
}

impl Widgets<'_> {
    pub(super) fn memory(&self, host: &VmHost, if_empty: &str) -> Markup {
        let help = (self.view.messages().vms.memory_help)(&format_rounded(host.max_memory));
        self.input("memory", self.view.messages().guests.memory, if_empty, &help)
    }

    pub(super) fn cores(&self, host: &VmHost, if_empty: &str) -> Markup {
        let labels = &self.view.messages().vms;
        self.input("cores", labels.cores, if_empty, &(labels.cores_help)(host.max_cores))
    }

    pub(super) fn cpu(&self, host: &VmHost, if_empty: &str) -> Markup {
        let labels = &self.view.messages().vms;
        let mut models = host.cpus.clone();
        models.retain(|model| model != "host" && model != if_empty);
        let options = choices(&[("", if_empty), ("host", "host")], &models);
        self.select("cpu", labels.cpu, &options, labels.cpu_help)
    }

    pub(super) fn storage(&self, host: &VmHost, default: &str) -> Markup {
        let options = choices(&[("", &self.default_label(default))], &host.storages);
        self.select("storage", self.view.messages().vms.storage, &options, "")
    }

    pub(super) fn disk(&self, host: &VmHost, storage: &str, size: ByteSize) -> Markup {
        let labels = &self.view.messages().vms;
        let placeholder = self.default_label(&size.to_string());
        html! {
            (self.storage(host, storage))
            (self.input("size", labels.disk_size, &placeholder, labels.disk_size_help))
        }
    }

    pub(super) fn tag(&self) -> Markup {
        let labels = &self.view.messages().vms;
        self.input("tag", labels.tag, labels.untagged, "")
    }
}
