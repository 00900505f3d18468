//! The addresses and the titles of Create VM and Create Container.

use peerage_api::guests::Kind;

use crate::view::View;

pub(crate) const PATH: &str = "/guests/new";
pub(crate) const CONTAINER_PATH: &str = "/guests/new-container";

/// What differs between the two wizards.
pub(crate) struct Wizard {
    pub(crate) path: &'static str,
    pub(crate) title: &'static str,
    pub(crate) fact: &'static str,
    pub(crate) guide_page: &'static str,
}

impl Wizard {
    pub(crate) fn of(view: &View, kind: Kind) -> Self {
        let vms = &view.messages().vms;
        let containers = &view.messages().containers;
        match kind {
            Kind::Vm => {
                Self { path: PATH, title: vms.create_vm, fact: vms.create_fact, guide_page: "vms" }
            }
            Kind::Container => Self {
                path: CONTAINER_PATH,
                title: containers.create,
                fact: containers.create_fact,
                guide_page: "containers",
            },
        }
    }
}
