//! Handlers that add and list grants with a warning for each that matches nothing.

use std::collections::BTreeSet;

use peerage_access_proto::{
    Caller, Grantee, KnownObjects, Privilege, Resource, is_mistyped_path, unmatched_path_warning,
};
use peerage_api::ApiResult;
use peerage_api::access::{AddGrant, CheckedGrant, Grant, ListGrants};
use peerage_api::guests::Guest;
use peerage_api::target::Target;
use peerage_inventory::{Engine, Health};

use crate::api::failure::bad_request;
use crate::api::{Agent, List, Serve, VisibilityFilter};

/// The objects that a caller may see.
struct VisibleObjects {
    visibility: VisibilityFilter,
    documents: BTreeSet<String>,
    guests: Vec<Guest>,
    /// The IDs of the nodes, each with an engine that has listed its guests.
    listed_engines: BTreeSet<(String, Engine)>,
}

impl Serve<ListGrants> for Agent {
    async fn serve(&self, caller: &Caller, request: ListGrants) -> ApiResult<List<CheckedGrant>> {
        let grants = self.list_grants(caller, request).await?.all();
        let paths: Vec<&str> = grants.iter().map(|grant| grant.path.as_str()).collect();
        let objects = self.objects_for(caller, &paths).await;
        Ok(List::from_vec(grants.into_iter().map(|grant| objects.check(grant)).collect()))
    }
}

impl Serve<AddGrant> for Agent {
    async fn serve(&self, caller: &Caller, request: AddGrant) -> ApiResult<CheckedGrant> {
        let grant = self.add_grant(caller, request).await?;
        let objects = self.objects_for(caller, &[&grant.path]).await;
        Ok(objects.check(grant))
    }
}

impl Agent {
    /// Refuses a deny rule that would protect nothing because its path is mistyped.
    pub(super) async fn check_deny_path(&self, caller: &Caller, rule: &AddGrant) -> ApiResult<()> {
        if !rule.forbid || !is_mistyped_path(&rule.path, rule.propagate) {
            return Ok(());
        }
        let objects = self.objects_for(caller, &[&rule.path]).await;
        let Some(why) = unmatched_path_warning(&rule.path, rule.propagate, &objects) else {
            return Ok(());
        };
        if rule.propagate && rule.path.starts_with("/settings/") {
            let hint = "correct the path, or create the document before you deny access to it";
            return Err(bad_request(why).hint(hint));
        }
        Err(bad_request(why))
    }

    /// Reads the documents and guests, each only if `paths` call for it.
    async fn objects_for(&self, caller: &Caller, paths: &[&str]) -> VisibleObjects {
        let visibility = self.visibility_filter(caller);
        let mut objects = VisibleObjects {
            visibility,
            documents: BTreeSet::new(),
            guests: Vec::new(),
            listed_engines: BTreeSet::new(),
        };
        let names_documents =
            paths.iter().any(|path| path.starts_with("/settings/") || path.starts_with("/certs/"));
        if let Some(membership) = self.node.membership().filter(|_| names_documents) {
            let paths = membership.replica.read(|replica| {
                Vec::from_iter(replica.documents("").map(|(path, _)| path.to_string()))
            });
            let paths = paths.await.unwrap_or_default();
            objects.documents =
                paths.into_iter().filter(|path| objects.visibility.can_read(path)).collect();
        }
        if paths.iter().any(|path| path.contains("/guests/")) {
            for branch in self.fetch_guest_tree(caller, &Target::default()).await {
                for status in branch.engines.iter().filter(|status| status.health == Health::Ok) {
                    objects.listed_engines.insert((branch.id.clone(), status.engine));
                }
                objects.guests.extend(branch.guests);
            }
        }
        objects
    }
}

impl VisibleObjects {
    fn check(&self, grant: Grant) -> CheckedGrant {
        let warning = self
            .former_member_warning(&grant)
            .or_else(|| self.pool_warning(&grant))
            .or_else(|| unmatched_path_warning(&grant.path, grant.propagate, self));
        CheckedGrant { warning, grant }
    }

    /// Returns a warning if the pool of a rule was removed.
    fn pool_warning(&self, grant: &Grant) -> Option<String> {
        let access = &self.visibility.policy.access;
        let place = &access.grant_named(&grant.id)?.place;
        if access.pools().get(&place.pool()?).is_some() {
            return None;
        }
        let path = &grant.path;
        Some(match grant.forbid {
            true => format!("{path} was removed, but the deny rule still applies to its guests"),
            false => format!("{path} was removed, so the permission has no effect"),
        })
    }

    /// Returns a warning if a grant has no effect because a node is gone. Its path does not show
    /// that, since another node can have the same name.
    fn former_member_warning(&self, grant: &Grant) -> Option<String> {
        let policy = &self.visibility.policy;
        let roster = &policy.roster;
        let stored = policy.access.grant_named(&grant.id)?;
        if let Grantee::Local(_, Some(node)) = stored.to
            && !roster.is_current(&node)
        {
            return Some(no_effect_warning(&grant.to));
        }

        let node = stored.place.node()?;
        let hosts = match stored.place.guest() {
            Some((engine, key)) => policy.access.pve_hosts().hosts_of(&node, engine, key),
            None => vec![node],
        };
        let (current, former): (Vec<_>, Vec<_>) =
            hosts.into_iter().partition(|host| roster.is_current(host));
        if current.is_empty() {
            return Some(no_effect_warning(&grant.path));
        }

        // The VM may have migrated to a node that was then removed.
        let uuid = stored.place.vm_uuid()?;
        if former.is_empty() || !current.iter().all(|host| self.lacks_vm(&host.to_string(), uuid)) {
            return None;
        }
        let path = &grant.path;
        Some(format!("{path} names a VM that no member has, so the permission has no effect"))
    }

    /// Returns whether the caller can see that the node with this ID does not have a VM.
    fn lacks_vm(&self, node: &str, uuid: &str) -> bool {
        let engine = Engine::of_uuid(uuid);
        let vm = Resource::Guest { node, engine: engine.as_str(), key: uuid };
        self.listed_engines.contains(&(node.to_owned(), engine))
            && self.visibility.is_allowed(Privilege::GuestAudit.on(vm))
            && !self.guests.iter().any(|guest| guest.node_id == node && guest.key == uuid)
    }
}

fn no_effect_warning(subject: &str) -> String {
    format!("{subject} names a former member, so the permission has no effect")
}

impl KnownObjects for VisibleObjects {
    fn has_document(&self, path: &str) -> Option<bool> {
        let below = format!("{path}/");
        let next = self.documents.range(below.clone()..).next();
        let exists =
            self.documents.contains(path) || next.is_some_and(|next| next.starts_with(&below));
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
