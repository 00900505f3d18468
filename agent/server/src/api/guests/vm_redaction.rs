//! Hides the VMs that a worker's error names, such as the users of an image, from callers who may
//! not see them. A worker knows no permissions, and names a VM as `UUID` or `NODE/UUID`.

use peerage_access_proto::Privilege;
use peerage_api::guests::vms::{VmId, vm_resource};
use serde_json::Value;

use crate::api::VisibilityFilter;
use crate::api::redaction::HIDDEN;

impl VisibilityFilter {
    /// Replaces each hidden VM in a text, also within paths. A bare UUID is of a VM of `node`.
    pub(crate) fn redact_vms(&self, text: &str, node: &str) -> String {
        let mut redacted = text.to_owned();
        for word in text.split_whitespace() {
            let name = word.trim_end_matches([':', ',', ';', '.']);
            let (node, uuid) = name.split_once('/').unwrap_or((node, name));
            let Ok(vm) = uuid.parse::<VmId>() else { continue };
            if !self.is_allowed(Privilege::GuestAudit.on(vm_resource(node, &vm))) {
                redacted = redacted.replace(name, HIDDEN).replace(uuid, HIDDEN);
            }
        }
        redacted
    }

    /// Applies [`redact_vms`](Self::redact_vms) to the texts of a stored API error.
    pub(crate) fn redact_vms_in_json(&self, error: &mut Value, node: &str) {
        for value in error.as_object_mut().into_iter().flat_map(|fields| fields.values_mut()) {
            if let Value::String(text) = value {
                *text = self.redact_vms(text, node);
            }
        }
    }
}
