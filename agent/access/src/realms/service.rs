//! The entry point to the realms of a node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use peerage_access_proto::{AuditStamp, Identity, Realm, RealmUsers};
use peerage_api::monitor::doctor::{Finding, Level};
use peerage_crdt::{Actor, Replica};
use peerage_node::node::Node;
use peerage_node::replica::{Edits, TransactionError, Views};

use super::error::RealmError;
use super::provider::{Provider, RealmState, node_failure};
use crate::lock;

const NO_CLUSTER: &str = "this node is not in a cluster";

/// Whether a commit waits for other nodes to receive its edits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replication {
    /// The online nodes get a moment to receive the edits, because a load balancer sends the next
    /// request to any of them.
    Awaited,
    /// No receipts are requested.
    Background,
}

/// Talks to the providers of all realms. Cheap to clone; clones share state.
#[derive(Clone)]
pub struct RealmService {
    pub(super) node: Arc<Node>,
    states: Arc<Mutex<BTreeMap<String, Arc<RealmState>>>>,
}

impl RealmService {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node, states: Arc::default() }
    }

    pub(crate) fn state(&self, realm: &Realm) -> Arc<RealmState> {
        lock(&self.states).entry(realm.name.clone()).or_default().clone()
    }

    /// Drops the state of the realms that no longer exist.
    pub(super) fn retain_states(&self, exists: impl Fn(&str) -> bool) {
        lock(&self.states).retain(|name, _| exists(name));
    }

    pub(crate) async fn provider(&self, realm: &Arc<Realm>) -> Result<Provider, RealmError> {
        let membership = self.node.membership().ok_or_else(|| node_failure(NO_CLUSTER))?;
        Provider::load(&membership, realm, self.state(realm), self.node.now().wall_ms).await
    }

    /// Checks a realm's provider. `login` is a name to look up in a directory, and `redirect_url`
    /// an address that an OpenID Connect provider should know.
    ///
    /// `refused_redirect` is the level of the finding if the provider refuses `redirect_url`.
    pub async fn check(
        &self,
        realm: &Arc<Realm>,
        login: Option<&str>,
        redirect_url: Option<&str>,
        refused_redirect: Level,
    ) -> Vec<Finding> {
        let provider = match self.provider(realm).await {
            Ok(provider) => provider,
            Err(error) => return vec![error.into()],
        };
        let mut findings = if realm.kind.is_directory() {
            provider.check_directory(login).await
        } else {
            provider.check_oidc(redirect_url, refused_redirect).await
        };
        findings.extend(provider.unapproved);
        findings
    }

    /// Looks up a user in a directory.
    ///
    /// # Errors
    /// No server answers, or none has the user.
    pub async fn find_user(&self, realm: &Arc<Realm>, login: &str) -> Result<Identity, RealmError> {
        self.provider(realm).await?.look_up(login).await
    }

    /// Commits the edits that `decide` derives from an answer of the provider, unless the realm has
    /// changed since the provider was asked.
    pub(crate) async fn commit<T: Send + 'static>(
        &self,
        realm: &Arc<Realm>,
        replication: Replication,
        decide: impl FnOnce(RealmUsers<'_>) -> (T, Edits) + Send + 'static,
    ) -> Result<T, String> {
        let membership = self.node.membership().ok_or(NO_CLUSTER)?;
        let actor = Actor { who: format!("realm:{}", realm.name), via: "agent".into() };
        let stamp =
            AuditStamp { by: membership.me, actor: actor.clone(), at_ms: self.node.now().wall_ms };
        let realm = realm.clone();
        let generation = format!("{:016x}", rand::random::<u64>());

        let transaction = move |replica: &Replica, views: &Views| {
            if views.access.realms().named(&realm.name) != Some(&realm) {
                return Err(());
            }
            let (result, edits) = decide(RealmUsers {
                replica,
                access: &views.access,
                realm: &realm,
                stamp: &stamp,
                generation: &generation,
            });
            let has_edits = !edits.is_empty();
            Ok(((result, has_edits), edits))
        };

        let wants_receipt = replication == Replication::Awaited;
        let outcome = membership.replica.transact(actor, wants_receipt, transaction).await;
        let ((result, has_edits), written) = outcome.map_err(|error| match error {
            TransactionError::Decided(()) => {
                "the realm was changed in the meantime: try again".to_owned()
            }
            TransactionError::Failed(why) => why.to_string(),
        })?;
        if has_edits {
            // This returns at once if no receipts were requested.
            crate::replication::wait_for_online_members(&membership, written).await;
        }
        Ok(result)
    }
}
