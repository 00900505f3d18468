//! Passes an administrator's changes under `trust/` on to the realms.

use peerage_crdt::Replica;
use peerage_model::access::{Area, Resource, Verb};
use peerage_node::replica::Edits;

use super::write_options::{RevertScope, WriteOptions};

/// Returns the changes to the realms' copies, if the author of `edits` could also edit the realms.
///
/// Only certificates that the write itself brings are approved. Those that a revert restores, or
/// that an export repeats, may be anyone's. A trial changes no copy, since nothing would undo that.
pub(super) fn approval_edits(replica: &Replica, edits: &Edits, options: WriteOptions) -> Edits {
    let author = options.visibility;
    let realms = options.visibility.policy.access.realms();
    let documents = Vec::from_iter(
        edits
            .iter()
            .filter(|(path, edit)| path.as_str().starts_with("trust/") && edit.until_ms.is_none()),
    );
    let is_denied = |resource| author.authorize(Verb::modify(Area::Access).on(resource)).is_err();
    if documents.is_empty()
        || realms.all().next().is_none()
        || [Resource::Root, Resource::Access].into_iter().any(is_denied)
    {
        return Vec::new();
    }
    let mut trust = realms.trust().clone();
    for (path, edit) in documents {
        let stored = |field| replica.document(path)?.value(field);
        let written = |field| {
            edit.set
                .get(field)
                .or(stored(field).filter(|_| !edit.remove && !edit.unset.contains(field)))
        };
        if ["certificates", "disable"].into_iter().all(|field| stored(field) == written(field)) {
            continue;
        }
        let is_new = options.revert == RevertScope::None
            && stored("certificates") != written("certificates");
        match written("certificates")
            .and_then(|it| it.as_str())
            .filter(|_| written("disable").is_none_or(|it| it != true))
        {
            Some(certificates) if is_new => {
                drop(trust.0.insert(path.to_string(), certificates.to_owned()))
            }
            certificates => {
                trust.0.retain(|other, copy| other != path.as_str() || certificates == Some(copy))
            }
        }
    }
    realms.trust().edits_to(&trust)
}
