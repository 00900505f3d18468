//! Adds the records that fix a vnet's MTU and address family to the write that creates the vnet.

use peerage_apply::HostUnderlay;
use peerage_crdt::Replica;
use peerage_network::{Documents, SECTION, record_edits};
use peerage_node::replica::{Edits, Views};

use super::validation::fields_after_edit;

/// Returns the edits, followed by those of the records. A revert needs none: it restores a document
/// whose record is still stored, or which had none.
pub(crate) fn with_network_records(
    mut edits: Edits,
    replica: &Replica,
    views: &Views,
    underlay: &HostUnderlay,
) -> Edits {
    let written = Documents::from_iter(edits.iter().filter_map(|(path, edit)| {
        let id = path.as_str().strip_prefix(SECTION)?.to_owned();
        Some((id, fields_after_edit(replica.document(path), edit)))
    }));
    if !written.is_empty() {
        edits.extend(record_edits(replica, &views.roster, &written, underlay));
    }
    edits
}
