//! Decides at each write under `trust/` whether realms may use the CA.

use peerage_crdt::Replica;
use peerage_model::access::{Area, Realms, Resource, Verb};
use peerage_node::replica::Edits;

use super::VisibilityFilter;

/// Returns the records that approve the certificates in `edits`, if their author could also edit
/// the realms, and that withdraw the approval of removed ones.
pub(super) fn approval_edits(replica: &Replica, edits: &Edits, author: &VisibilityFilter) -> Edits {
    let approves = || {
        author.policy.access.realms().all().next().is_some()
            && [Resource::Root, Resource::Access]
                .into_iter()
                .all(|it| author.authorize(Verb::modify(Area::Access).on(it)).is_ok())
    };
    let documents = edits.iter().filter(|(path, _)| path.as_str().starts_with("trust/"));
    let records = documents.filter_map(|(path, edit)| match edit.set.get("certificates") {
        Some(certificates) => approves().then(|| Realms::trust_edit(path, certificates)),
        None => Realms::distrust_edit(replica, path)
            .filter(|_| edit.remove || edit.unset.contains("certificates")),
    });
    records.collect()
}
