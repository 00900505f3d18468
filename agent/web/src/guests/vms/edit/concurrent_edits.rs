//! Merges a form of the Hardware page with what others have changed meanwhile.

use peerage_api::ApiResult;
use peerage_api::guests::vms::VmDetails;
use peerage_api::guests::vms::fields::{
    CD_FIELDS, DISK_FIELDS, DeviceField, NIC_FIELDS, fields_in_row,
};

use super::kind::EditKind;
use crate::guests::vms::failover;
use crate::guests::vms::widgets::entries::Entries;
use crate::view::View;
use crate::widgets::merge::{FieldSet, Values, merge_current, record_originals};

/// Returns the entries with which a form starts, and their originals.
pub(super) fn opening_entries(kind: EditKind<'_>, vm: &VmDetails) -> Entries {
    let (mut values, blank) = current_values(kind, vm);
    record_originals(&mut values);
    values.retain(|name, _| !blank.contains(name));
    Entries(values)
}

pub(super) fn merge_form(
    view: &View,
    kind: EditKind<'_>,
    vm: &VmDetails,
    entries: &mut Entries,
) -> ApiResult<()> {
    let sets: &[FieldSet] = match kind {
        EditKind::Boot => &[&["boot-1", "boot-*"]],
        EditKind::Failover => &[failover::FIELDS],
        _ => &[&["memory", "memory_unit"]],
    };
    let (current, mut blank) = current_values(kind, vm);
    // A field that is still blank is no edit, and must not become one.
    blank.retain(|name| entries.text(name).is_none());
    entries.0.retain(|name, _| !blank.contains(name));
    let merged = merge_current(view.messages(), &mut entries.0, &current, sets);
    entries.0.retain(|name, _| !blank.contains(name));
    merged
}

/// Returns the values of a form's fields, and the names of those that start blank, which keeps the value.
fn current_values(kind: EditKind<'_>, vm: &VmDetails) -> (Values, Vec<String>) {
    let from_table = match kind {
        EditKind::Fields(row) => Vec::from_iter(
            fields_in_row(row).iter().map(|field| (field.item.as_str(), (field.get)(vm))),
        ),
        EditKind::SetDisk(disk) => device_values(DISK_FIELDS, disk),
        EditKind::SetCard(card) => device_values(NIC_FIELDS, card),
        EditKind::SetCd(cd) => device_values(CD_FIELDS, cd),
        EditKind::Cdrom if let Some(cd) = vm.cds.first() => device_values(CD_FIELDS, cd),
        _ => Vec::new(),
    };
    let mut entries = kind.current_entries(vm);
    let mut blank = Vec::new();
    for (name, value) in from_table {
        if !entries.has(name) {
            entries.set(name, value.unwrap_or_default());
            blank.push(name.to_owned());
        }
    }
    (entries.0, blank)
}

fn device_values<O, D>(
    fields: &[DeviceField<O, D>],
    device: &D,
) -> Vec<(&'static str, Option<String>)> {
    fields.iter().map(|field| (field.name, (field.get)(device))).collect()
}
