//! The approval check for certificates, accounts and plugins, whose jobs work on a snapshot of the
//! catalog.

use peerage_access_proto::approval;
use peerage_certs_proto::Catalog;
use peerage_crdt::Path;
use peerage_node::membership::Membership;

use crate::CertError;

/// Checks that the destination to which the secrets of `path` would be sent is approved, and is
/// still the one that the calling job read. `is_current` makes that comparison. It gets a catalog
/// with the stored document and its `records`.
pub(crate) async fn check_secret_destination(
    membership: &Membership,
    path: String,
    records: Vec<Path>,
    is_current: impl FnOnce(&Catalog) -> bool + Send + 'static,
) -> Result<(), CertError> {
    let path = Path::setting(&path).map_err(|error| CertError::Unapproved(error.to_string()))?;
    let checked = membership.replica.read(move |replica| {
        approval::check(replica, &path)
            .map_err(|error| CertError::Unapproved(format!("{path}: {error}")))?;
        let catalog = Catalog::default().with_changes(replica, records.iter().chain([&path]));
        if !is_current(&catalog) {
            return Err(CertError::Unapproved(format!("{path} has just been changed")));
        }
        Ok(())
    });
    checked.await?
}
