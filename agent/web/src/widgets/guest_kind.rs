//! The addresses and the texts in which the pages of VMs and of containers differ. What the pages
//! offer follows from [`Capabilities`](peerage_api::guests::vms::Capabilities).

use peerage_api::guests::Kind;

use crate::view::View;

pub(crate) const NEW_VM_PATH: &str = "/guests/new";
pub(crate) const NEW_CONTAINER_PATH: &str = "/guests/new-container";

/// The texts for one kind of guest, in the user's language.
pub(crate) struct KindTexts {
    pub(crate) create_path: &'static str,
    pub(crate) create_title: &'static str,
    pub(crate) create_fact: &'static str,
    pub(crate) guide_page: &'static str,
    /// The heading of the login and the addresses.
    pub(crate) settings_title: &'static str,
    /// When a change to those takes effect.
    pub(crate) settings_change: &'static str,
    /// What the clone of a running guest contains.
    pub(crate) live_clone: &'static str,
    pub(crate) move_disk_means: &'static str,
    pub(crate) to_template_means: &'static str,
    /// The action that turns a template back into a guest.
    pub(crate) from_template: &'static str,
    pub(crate) from_template_means: &'static str,
}

impl View {
    pub(crate) fn kind_texts(&self, kind: Kind) -> KindTexts {
        let vms = &self.messages().vms;
        let vm_changes = &self.messages().vm_changes;
        let containers = &self.messages().containers;
        match kind {
            Kind::Vm => KindTexts {
                create_path: NEW_VM_PATH,
                create_title: vms.create_vm,
                create_fact: vms.create_fact,
                guide_page: "vms",
                settings_title: "cloud-init",
                settings_change: vms.cloud_init_change,
                live_clone: vm_changes.live_clone,
                move_disk_means: vm_changes.move_means,
                to_template_means: vms.to_template_means,
                from_template: vms.to_vm,
                from_template_means: vms.to_vm_means,
            },
            Kind::Container => KindTexts {
                create_path: NEW_CONTAINER_PATH,
                create_title: containers.create,
                create_fact: containers.create_fact,
                guide_page: "containers",
                settings_title: containers.settings,
                settings_change: containers.settings_change,
                live_clone: containers.live_clone,
                move_disk_means: containers.move_means,
                to_template_means: containers.to_template_means,
                from_template: containers.to_container,
                from_template_means: containers.to_container_means,
            },
        }
    }

    /// Returns the kind of guest that the requested page creates.
    pub(crate) fn kind_to_create(&self) -> Kind {
        if self.current_path() == NEW_CONTAINER_PATH { Kind::Container } else { Kind::Vm }
    }
}
