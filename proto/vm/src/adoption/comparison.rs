//! Lists the differences between a domain's definition and the one that replaces it.

use std::collections::BTreeSet;

use peerage_guest::vm::Difference;

use super::rules::{OTHER_HARDWARE, Rule, rule_for_addition, rule_for_loss};
use super::settings::flatten;
use crate::Result;
use crate::spec::VmSpec;

const HYPERV_PATHS: [&str; 2] = ["features/hyperv", "clock/timer[hypervclock]"];

/// Compares libvirt's `old_xml` with the `new_xml` that was rendered from `spec`. The differences
/// that need consent come first.
///
/// # Errors
/// A document is not well-formed.
pub fn list_differences(old_xml: &str, new_xml: &str, spec: &VmSpec) -> Result<Vec<Difference>> {
    let mut old_items = flatten(old_xml, spec)?;
    let new_items = flatten(new_xml, spec)?;
    if let Some(settings) = old_items.get_mut("currentMemory") {
        // A value that equals the full memory size, in KiB, is no difference.
        settings.remove(&format!("currentMemory={}", spec.platform.memory.0 / 1024));
    }
    // Only KVM provides Hyper-V's enlightenments.
    if !spec.platform.kvm {
        for settings in old_items.values_mut() {
            settings.retain(|setting| !HYPERV_PATHS.iter().any(|path| setting.starts_with(path)));
        }
    }

    let names: BTreeSet<&String> = old_items.keys().chain(new_items.keys()).collect();
    let absent = BTreeSet::new();
    let mut differences = Vec::new();
    for name in names {
        let old = old_items.get(name).unwrap_or(&absent);
        let new = new_items.get(name).unwrap_or(&absent);
        differences.extend(compare_item(name, old, new));
    }
    differences.sort_by_key(|difference| !difference.needs_consent);
    Ok(differences)
}

/// Returns one difference for each effect that the changes to an item have.
fn compare_item(name: &str, old: &BTreeSet<String>, new: &BTreeSet<String>) -> Vec<Difference> {
    // libvirt derives the ID of a SCSI drive from its alias, unless it has a serial number.
    let is_alias_visible = old.contains("disk/target@bus=scsi")
        && !old.iter().any(|setting| setting.starts_with("disk/serial="));

    let mut differences = Vec::new();
    for setting in old.symmetric_difference(new) {
        let is_lost = old.contains(setting);
        let rule = if is_alias_visible && setting.starts_with("disk/alias@") {
            Some(&OTHER_HARDWARE)
        } else if is_lost {
            rule_for_loss(setting)
        } else {
            rule_for_addition(setting)
        };
        let Some(rule) = rule else { continue };

        let difference = entry_for(&mut differences, name, rule);
        let list = if is_lost { &mut difference.removed } else { &mut difference.added };
        list.push(without_item(setting).to_owned());
    }
    differences
}

/// Returns the difference that has the effect of `rule`, and adds an empty one if there is none.
fn entry_for<'d>(list: &'d mut Vec<Difference>, item: &str, rule: &Rule) -> &'d mut Difference {
    let position = list.iter().position(|known| known.effect == rule.effect).unwrap_or(list.len());
    if position == list.len() {
        list.push(Difference {
            item: item.to_owned(),
            removed: Vec::new(),
            added: Vec::new(),
            effect: rule.effect.to_owned(),
            needs_consent: rule.needs_consent,
        });
    }
    &mut list[position]
}

/// Shortens `disk/driver@cache=none` to `driver@cache=none`.
fn without_item(setting: &str) -> &str {
    setting.split_once(['/', '@', '=']).map_or(setting, |(_, rest)| rest)
}
