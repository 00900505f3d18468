//! The operations that find the VMs and backup jobs that depend on a storage or a network.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_access_proto::{Privilege, Requirement, Resource};
use peerage_guest::vm::VmUsage;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::effect::Impact;
use crate::settings::Fields;
use crate::settings::apply::PlannedChange;
use crate::{Listed, Method, Operation, Recording, Restricted};

/// The path prefixes of the documents that VMs depend on.
pub const SECTIONS: [&str; 2] = ["storage/", "network/"];

/// The fields of documents, by path. A document without fields does not exist.
pub type DocumentStates = BTreeMap<String, Fields>;

/// Returns whether VMs can depend on the document at `path`.
pub fn concerns_vms(path: &str) -> bool {
    SECTIONS.iter().any(|section| path.starts_with(section))
}

/// Lists the VMs and backup jobs that a change of storages and networks affects. It writes nothing.
/// Without `before` and `after`, it lists the VMs that do not match the current settings.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListImpact {
    /// All fields that documents had before the change, by path; `{}` if one did not exist. Other
    /// documents have their current fields.
    pub before: DocumentStates,
    /// All fields that documents have after the change, in the same form.
    pub after: DocumentStates,
}

impl ListImpact {
    /// Returns the request for the differences between two states, unless there are none.
    pub fn between(before: &DocumentStates, after: &DocumentStates) -> Option<Self> {
        let mut request = Self::default();
        for path in before.keys().chain(after.keys()).filter(|path| concerns_vms(path)) {
            if before.get(path) != after.get(path) {
                request.before.insert(path.clone(), before.get(path).cloned().unwrap_or_default());
                request.after.insert(path.clone(), after.get(path).cloned().unwrap_or_default());
            }
        }
        if request.after.is_empty() { None } else { Some(request) }
    }

    /// Returns the request for the changes that a dry run has planned, unless none concerns VMs.
    pub fn of_plan(current: &DocumentStates, changes: &[PlannedChange]) -> Option<Self> {
        let mut after = current.clone();
        for change in changes {
            let fields = after.entry(change.path.clone()).or_default();
            fields.retain(|name, _| !change.removed && !change.unset.contains(name));
            fields.extend(change.set.clone());
        }
        Self::between(current, &after)
    }

    /// Returns the request for giving one document these fields, if it concerns VMs.
    pub fn of_write(path: &str, fields: Fields) -> Option<Self> {
        let after = DocumentStates::from([(path.to_owned(), fields)]);
        concerns_vms(path).then_some(Self { before: DocumentStates::new(), after })
    }
}

impl Operation for ListImpact {
    type Answer = Listed<Impact>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "impact";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;
    const TASK: Recording = Recording::Never;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(30)
    }
}

/// Lists the storages and bridges that the VMs of a node depend on. Only the VMs on which the caller
/// has `guest.audit` are named.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListVmUsage {
    /// The name or ID of the node.
    pub node: String,
}

impl Operation for ListVmUsage {
    type Answer = Listed<VmUsage>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "hosts/{node}/vm-usage";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

impl Restricted for VmUsage {
    fn requirement(&self) -> Option<Requirement<'_>> {
        None
    }
}
