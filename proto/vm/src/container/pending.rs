//! The changes of a container that wait for its next start.

use peerage_guest::vm::{HardwareItem, PendingChange};

use super::setup;
use super::spec::ContainerSpec;

impl ContainerSpec {
    /// Returns what a container that was started as `old` gets only at its next start.
    pub fn changes_since(&self, old: &Self) -> Vec<PendingChange> {
        let mut changes = Vec::new();
        let mut compare = |item: &str, describe: fn(&Self) -> String| {
            let current = describe(old);
            let next = describe(self);
            if current != next {
                let item = HardwareItem::Named(item.to_owned());
                changes.push(PendingChange { item, current: Some(current), next: Some(next) });
            }
        };
        compare("hostname", |spec| spec.settings.to_details().hostname);
        compare("nesting", |spec| spec.nesting.to_string());
        compare("user-ids", |spec| if spec.has_own_ids() { "own" } else { "shared" }.to_owned());
        if setup::adds_addresses(old, self) {
            compare("addresses", setup::describe_addresses);
        }
        changes
    }
}
