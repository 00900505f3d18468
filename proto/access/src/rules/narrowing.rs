//! Recognizes the edits that can take access away from someone.

use peerage_crdt::{Edit, Path};

use crate::access_map::Access;
use crate::grant::{GRANT, Grantee};
use crate::record::{ROOT, Subject};

/// The fields, and the beginnings of fields, that decide nobody's access. Those of a second factor count
/// among them, because the response to its setup has the only copy of the recovery codes.
const NEUTRAL_FIELDS: [&str; 7] =
    ["name", "comment", "mail", "totp", "recovery:", "step:", "quota:"];

/// The beginnings of the fields that put a user into a group, and a privilege into a role.
const LIST_FIELDS: [&str; 2] = ["in:", "may:"];

impl Access {
    /// Returns whether `edits` can take access away. `self` is the state after them.
    pub fn may_be_narrowed_by(&self, edits: &[(Path, Edit)]) -> bool {
        edits.iter().any(|(path, edit)| !self.only_widens(path, edit))
    }

    fn only_widens(&self, path: &Path, edit: &Edit) -> bool {
        if let Some(Subject::Grant(id)) = Subject::at(path) {
            let Some(grant) = self.grants().find(|grant| grant.id == Some(id)) else {
                return false;
            };
            // Such a grant replaces the default of those users.
            let replaces_default = matches!(grant.to, Grantee::Local(..)) && grant.place.is_root();
            let is_new = edit.set.contains_key(GRANT);
            return is_new && !grant.forbid && !replaces_default;
        }
        let is_creation = edit.set.contains_key("added");
        if is_creation || !path.as_str().starts_with(ROOT) {
            return true;
        }

        // A deny rule can name the group or the role.
        let has_deny_rules = self.grants().any(|grant| grant.forbid);

        let are_set_fields_harmless = edit.set.iter().all(|(field, value)| {
            let field = field.as_str();
            starts_with_any(field, &NEUTRAL_FIELDS)
                || (field == "disabled" && *value == false)
                || (starts_with_any(field, &LIST_FIELDS) && *value == true && !has_deny_rules)
        });
        let are_unset_fields_harmless = edit.unset.iter().all(|field| {
            starts_with_any(field.as_str(), &NEUTRAL_FIELDS) || field.as_str() == "disabled"
        });
        !edit.remove && are_set_fields_harmless && are_unset_fields_harmless
    }
}

fn starts_with_any(field: &str, starts: &[&str]) -> bool {
    starts.iter().any(|start| field.starts_with(start))
}
