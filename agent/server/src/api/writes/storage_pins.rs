//! Makes the pins of backup jobs and of the cluster's schedule follow a write to their storage.

use peerage_access_proto::Privilege;
use peerage_backups::location::PinForm;
use peerage_backups::pin::{PinAuthority, repin_edits};
use peerage_crdt::Replica;
use peerage_node::replica::Edits;

use crate::api::VisibilityFilter;

const STORAGES: &str = "storage/";

impl PinAuthority for VisibilityFilter {
    fn manages_jobs(&self, storage: &str) -> bool {
        self.authorize_backup_jobs().is_ok()
            && self.authorize_use(&format!("{STORAGES}{storage}")).is_ok()
    }

    fn manages_schedule(&self) -> bool {
        Privilege::BASE.iter().all(|privilege| self.is_allowed_everywhere(*privilege))
    }
}

/// Adds the new pins to `edits`, if those change a storage.
pub(crate) fn with_storage_pins(
    mut edits: Edits,
    replica: &Replica,
    form: PinForm,
    author: &VisibilityFilter,
) -> Edits {
    if edits.iter().any(|(path, _)| path.as_str().starts_with(STORAGES)) {
        let repins = repin_edits(replica, &edits, form, author);
        edits.extend(repins);
    }
    edits
}
