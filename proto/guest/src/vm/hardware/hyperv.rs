//! Hyper-V enlightenments: the interfaces of Microsoft's hypervisor that KVM offers to Windows
//! (QEMU's `docs/system/i386/hyperv.rst`).

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::error::ValueError;
use super::text::{join_list, json_from_text, shorten, split_list, text_from_json};

const VENDOR_PREFIX: &str = "vendor_id=";
const VENDOR_BYTES_MAX: usize = 12;

/// An enlightenment, named as in libvirt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Enlightenment {
    /// Turns off the guest's timeouts for stalled processors.
    Relaxed,
    /// A paravirtualized APIC.
    Vapic,
    /// Paravirtualized spinlocks.
    Spinlocks,
    /// The reference clock.
    Time,
    /// The index of each virtual processor.
    Vpindex,
    /// The time for which a virtual processor has run.
    Runtime,
    /// The synthetic interrupt controller.
    Synic,
    /// Synthetic timers.
    Stimer,
    /// Synthetic timers that deliver ordinary interrupts.
    StimerDirect,
    /// A register that resets the VM.
    Reset,
    /// The frequencies of the TSC and the APIC.
    Frequencies,
    /// Notifies a nested Hyper-V when the TSC's frequency changes.
    Reenlightenment,
    /// Paravirtualized TLB flushes.
    Tlbflush,
    /// Paravirtualized interrupts between processors.
    Ipi,
    /// An enlightened VMCS for a nested Hyper-V, on Intel only.
    Evmcs,
    /// Lets the guest use the hardware's virtual APIC together with the synthetic controller.
    Avic,
    /// Faster updates of a nested Hyper-V's MSR bitmaps.
    EmsrBitmap,
    /// Passes the arguments of hypercalls in XMM registers.
    XmmInput,
}

impl Enlightenment {
    /// All of them.
    pub const ALL: &[Self] = &[
        Self::Relaxed,
        Self::Vapic,
        Self::Spinlocks,
        Self::Time,
        Self::Vpindex,
        Self::Runtime,
        Self::Synic,
        Self::Stimer,
        Self::StimerDirect,
        Self::Reset,
        Self::Frequencies,
        Self::Reenlightenment,
        Self::Tlbflush,
        Self::Ipi,
        Self::Evmcs,
        Self::Avic,
        Self::EmsrBitmap,
        Self::XmmInput,
    ];

    /// Returns those without which QEMU refuses this one.
    pub fn requirements(self) -> &'static [Self] {
        match self {
            Self::Synic | Self::Tlbflush | Self::Ipi => &[Self::Vpindex],
            Self::Stimer => &[Self::Synic, Self::Time],
            Self::StimerDirect => &[Self::Stimer],
            Self::Evmcs => &[Self::Vapic],
            _ => &[],
        }
    }
}

/// The enlightenments of a VM, such as `relaxed,vapic,time`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HyperV {
    /// Those that are turned on.
    pub enlightenments: BTreeSet<Enlightenment>,
    vendor_id: Option<String>,
}

impl HyperV {
    /// Returns exactly these enlightenments.
    pub fn of(enlightenments: &[Enlightenment]) -> Self {
        Self { enlightenments: enlightenments.iter().copied().collect(), vendor_id: None }
    }

    /// Returns the name under which the hypervisor identifies itself, if it is not Microsoft's.
    pub fn vendor_id(&self) -> Option<&str> {
        self.vendor_id.as_deref()
    }

    /// Sets the [vendor ID](Self::vendor_id).
    ///
    /// # Errors
    /// It is too long, or has special characters.
    pub fn set_vendor_id(&mut self, text: &str) -> Result<(), ValueError> {
        let is_valid = (1..=VENDOR_BYTES_MAX).contains(&text.len())
            && text.chars().all(|letter| letter.is_ascii_alphanumeric() || " _-.".contains(letter));
        if !is_valid {
            return Err(ValueError::VendorId);
        }
        self.vendor_id = Some(text.to_owned());
        Ok(())
    }
}

impl FromStr for HyperV {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let mut hyperv = Self::default();
        for entry in split_list(text) {
            if let Some(vendor) = entry.strip_prefix(VENDOR_PREFIX) {
                hyperv.set_vendor_id(vendor)?;
                continue;
            }
            let Ok(enlightenment) = entry.parse() else {
                let known = Self::of(Enlightenment::ALL).to_string().replace(',', ", ");
                return Err(ValueError::ListedChoice(shorten(entry), known));
            };
            hyperv.enlightenments.insert(enlightenment);
        }
        Ok(hyperv)
    }
}

impl fmt::Display for HyperV {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.enlightenments.iter().map(Enlightenment::to_string);
        let vendor = self.vendor_id().map(|vendor| format!("{VENDOR_PREFIX}{vendor}"));
        f.pad(&join_list(names.chain(vendor)))
    }
}

text_from_json!(Enlightenment);
json_from_text!(HyperV);
