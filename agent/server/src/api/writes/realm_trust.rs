//! Passes an administrator's changes under `trust/` on to the realms.

use peerage_access_proto::{Privilege, Resource};
use peerage_crdt::{Edit, Path, Replica};
use peerage_node::replica::Edits;
use serde_json::Value;

use super::write_options::{RevertScope, WriteOptions};

/// Returns the changes to the realms' copies, if the author of `edits` could also edit the realms.
///
/// Only certificates that the write itself brings are approved. Those that a revert restores, or
/// that an export repeats, may be anyone's. A trial changes no copy, since nothing would undo that.
pub(super) fn approval_edits(replica: &Replica, edits: &Edits, options: WriteOptions) -> Edits {
    let author = options.visibility;
    let realms = options.visibility.policy.access.realms();
    let documents: Vec<_> = edits
        .iter()
        .filter(|(path, edit)| path.as_str().starts_with("trust/") && edit.until_ms.is_none())
        .collect();
    if documents.is_empty()
        || realms.all().next().is_none()
        || !author.is_allowed(Privilege::AccessModify.on(Resource::Root))
        || !author.is_allowed(Privilege::AccessModify.on(Resource::Access))
    {
        return Vec::new();
    }

    let mut trust = realms.trust().clone();
    for (path, edit) in documents {
        let certificates = FieldChange::new(replica, path, edit, "certificates");
        let disable = FieldChange::new(replica, path, edit, "disable");
        if !certificates.is_changed() && !disable.is_changed() {
            continue;
        }

        let is_new = options.revert == RevertScope::None && certificates.is_changed();
        let is_disabled = matches!(disable.after, Some(Value::Bool(true)));
        let active_pem = match certificates.after {
            Some(Value::String(pem)) if !is_disabled => Some(pem),
            _ => None,
        };
        if is_new && let Some(pem) = active_pem {
            trust.0.insert(path.to_string(), pem.clone());
        } else if trust.0.get(path.as_str()) != active_pem {
            // The write approves nothing, and a copy that no longer matches is withdrawn.
            trust.0.remove(path.as_str());
        }
    }
    realms.trust().edits_to(&trust)
}

/// The value of a document's field before and after an edit.
struct FieldChange<'a> {
    before: Option<&'a Value>,
    after: Option<&'a Value>,
}

impl<'a> FieldChange<'a> {
    fn new(replica: &'a Replica, path: &Path, edit: &'a Edit, field: &str) -> Self {
        let before = replica.document(path).and_then(|document| document.value(field));
        let after = match edit.set.get(field) {
            Some(value) => Some(value),
            None if edit.remove || edit.unset.contains(field) => None,
            None => before,
        };
        Self { before, after }
    }

    fn is_changed(&self) -> bool {
        self.before != self.after
    }
}
