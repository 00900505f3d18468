//! A network card as a domain has it, with the state that its spec lacks.

use crate::spec::Nic;

/// A network card with its port on the host.
#[derive(Debug, Clone)]
pub struct Port {
    /// The card.
    pub nic: Nic,
    /// The tap device, while the domain runs.
    pub tap: Option<String>,
    /// Whether the guest sees a cable in it.
    pub is_link_up: bool,
    /// Its alias, unless libvirt has chosen that.
    pub(crate) alias: Option<String>,
    pub(crate) boot_order: Option<u32>,
}
