//! Checks that this node's advertised DNS names resolve.

use std::collections::BTreeSet;

use peerage_base::resolver::Resolver;
use peerage_types::address::Address;
use tokio::sync::watch;
use tracing::warn;

/// Warns about each advertised name that does not resolve on this host, at startup and whenever the
/// addresses change. The name is still advertised, because other hosts might be able to resolve it.
pub async fn warn_unresolved_names(
    resolver: Resolver,
    mut addresses: watch::Receiver<Vec<Address>>,
) {
    let mut checked_names = BTreeSet::new();
    loop {
        let advertised: BTreeSet<_> =
            addresses.borrow_and_update().iter().filter_map(|at| at.name().cloned()).collect();
        for name in advertised.difference(&checked_names) {
            if let Err(unresolved) = resolver.resolve(name).await {
                warn!(
                    "this node advertises {name}, and here {unresolved}; if the name does not \
                     resolve on other nodes either, they cannot reach this node by it"
                );
            }
        }
        checked_names = advertised;
        if addresses.changed().await.is_err() {
            return;
        }
    }
}
