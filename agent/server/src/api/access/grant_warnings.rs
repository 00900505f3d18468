//! Handlers that add and list grants with a warning for each that matches nothing.

use std::collections::BTreeSet;

use peerage_api::access::{AddGrant, CheckedGrant, Grant, ListGrants};
use peerage_api::guests::{Guest, ListGuests};
use peerage_api::{Detailed, RequestResult};
use peerage_crdt::Replica;
use peerage_model::access::{Caller, KnownObjects, unmatched_path_warning};
use peerage_model::guests::Engine;

use crate::api::{Agent, ApiResult, Handle, List, Serve, VisibilityFilter};

/// The objects that a caller may see.
struct VisibleObjects {
    visibility: VisibilityFilter,
    documents: BTreeSet<String>,
    guests: Vec<Guest>,
}

impl Serve<Detailed<ListGrants>> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        Detailed(request): Detailed<ListGrants>,
    ) -> ApiResult<List<CheckedGrant>> {
        let grants = self.serve(caller, request).await?.all();
        let objects = self.objects_for(caller, &grants).await;
        Ok(List::from_vec(grants.into_iter().map(|grant| objects.check(grant)).collect()))
    }
}

impl Handle<Detailed<AddGrant>> for Agent {
    async fn handle(
        &self,
        caller: &Caller,
        Detailed(request): Detailed<AddGrant>,
    ) -> RequestResult<CheckedGrant> {
        let grant = self.handle(caller, request).await?;
        Ok(self.objects_for(caller, std::slice::from_ref(&grant)).await.check(grant))
    }
}

impl Agent {
    /// Reads the documents and guests, each only if the paths of `grants` call for it.
    async fn objects_for(&self, caller: &Caller, grants: &[Grant]) -> VisibleObjects {
        let visibility = self.visibility_filter(caller);
        let mut objects =
            VisibleObjects { visibility, documents: BTreeSet::new(), guests: Vec::new() };
        let names_documents = grants
            .iter()
            .any(|grant| grant.path.starts_with("/settings/") || grant.path.starts_with("/certs/"));
        if let Some(membership) = self.node.membership().filter(|_| names_documents) {
            let list = |replica: &Replica| {
                Vec::from_iter(replica.documents("").map(|(path, _)| path.to_string()))
            };
            let paths = membership.replica.read(list).await.unwrap_or_default();
            objects.documents =
                paths.into_iter().filter(|path| objects.visibility.can_read(path)).collect();
        }
        if grants.iter().any(|grant| grant.path.contains("/guests/")) {
            let guests = self.serve_authorized(caller, ListGuests::default()).await;
            let visible = guests
                .map(|list| list.all())
                .unwrap_or_default()
                .into_iter()
                .filter(|guest| objects.visibility.is_visible(guest));
            objects.guests = visible.collect();
        }
        objects
    }
}

impl VisibleObjects {
    fn check(&self, grant: Grant) -> CheckedGrant {
        CheckedGrant { warning: unmatched_path_warning(&grant.path, grant.propagate, self), grant }
    }
}

impl KnownObjects for VisibleObjects {
    fn has_document(&self, path: &str) -> Option<bool> {
        let below = format!("{path}/");
        let exists = self.documents.contains(path)
            || self
                .documents
                .range(below.clone()..)
                .next()
                .is_some_and(|path| path.starts_with(&below));
        (exists || self.visibility.can_read_below(path)).then_some(exists)
    }

    fn documents(&self) -> impl Iterator<Item = &str> {
        self.documents.iter().map(String::as_str)
    }

    fn has_guest(&self, node: &str, engine: &str, key: &str) -> bool {
        self.guests
            .iter()
            .any(|guest| guest.key == key && guest.engine.as_str() == engine && guest.node == node)
    }

    fn find_guest(&self, node: &str, name: &str) -> Option<(Engine, &str)> {
        let guest = self
            .guests
            .iter()
            .find(|guest| (guest.key == name || guest.name == name) && guest.node == node)?;
        Some((guest.engine, &guest.key))
    }
}
