//! The state while new options are translated. Each step takes the keys that it knows.

use std::collections::BTreeMap;

use peerage_api::guests::vms::{ImageRef, VmChanges};
use peerage_guest::vm::Difference;
use peerage_guest::vm::import::pve_config::Properties;
use peerage_vm::import::pve::find_visible_loss;

use super::current::Current;
use super::keys::{Config, DeviceNames, natural_order};
use crate::error::{Error, Result};

/// The new value of each key that changes. `None` deletes it.
pub(super) type Edits = BTreeMap<String, Option<String>>;

/// The keys of the devices that a change adds, in its order.
#[derive(Debug, Default)]
pub(super) struct NewDevices {
    pub(super) disks: Vec<String>,
    pub(super) cds: Vec<String>,
    pub(super) nets: Vec<String>,
}

pub(super) struct Translation<'c> {
    pub(super) current: &'c Current,
    /// The edits that no step has taken yet.
    pub(super) rest: Edits,
    /// The whole configuration before and after them, with the native keys that clients do not see.
    pub(super) before: Config,
    pub(super) after: Config,
    pub(super) changes: VmChanges,
    pub(super) names: DeviceNames,
    pub(super) added: NewDevices,
    /// The template of a new container.
    pub(super) image: Option<ImageRef>,
    pub(super) warnings: Vec<String>,
}

impl Translation<'_> {
    /// Takes the edits of the keys that `is_selected`: first those that delete, then the others.
    pub(super) fn take_all(
        &mut self,
        is_selected: impl Fn(&str) -> bool,
    ) -> Vec<(String, Option<String>)> {
        let mut edits = Vec::from_iter(self.rest.extract_if(.., |key, _| is_selected(key)));
        edits.sort_by(|(one, first), (other, second)| {
            (first.is_some(), natural_order(one)).cmp(&(second.is_some(), natural_order(other)))
        });
        edits
    }

    /// Takes the edit of a key, with `default` in place of a deletion.
    pub(super) fn take(&mut self, key: &str, default: &str) -> Option<String> {
        self.rest.remove(key).map(|value| value.unwrap_or_else(|| default.to_owned()))
    }
}

pub(super) fn refusal(Difference { item, removed, effect, .. }: Difference) -> Error {
    let what = if removed.is_empty() { "it".to_owned() } else { removed.join(",") };
    Error::at(&item, format!("peerage cannot honour {what}: {effect}"))
}

/// Refuses the properties that no step has taken, if their loss would be noticed.
pub(super) fn refuse_rest(key: &str, properties: &Properties) -> Result<()> {
    find_visible_loss(key, properties).map_or(Ok(()), |loss| Err(refusal(loss)))
}
