//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::ApiError;
use peerage_api::guests::Powered;
use peerage_crdt::Path;
use peerage_helper::HelperClient;
use peerage_mesh::Message;
use peerage_model::access::{Account, Caller};
use peerage_model::certs::{CertCase, Fleet, Key, Material};
use peerage_model::guests::Inventory;
use peerage_node::node::Node;
use peerage_types::id::{NodeId, SessionId};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::sync::mpsc::Receiver;
use tokio_rustls::client::TlsStream;

use crate::access::{IssuedTicket, RequestContext, Rights, SignIn, SignInError};
use crate::acme::{AcmeError, Client};
use crate::apply::{MetricsSource, Programs};
use crate::certs::{CertContext, Certs, KeyAndChain, OrderError, Vault};
use crate::egress::Egress;
use crate::guests::{Guests, NodeGuests, Power, PowerRequest};

#[doc(hidden)]
impl RequestContext {
    #[deprecated = "renamed to `authenticated`"]
    pub fn known(caller: Arc<Caller>) -> Self {
        Self::authenticated(caller)
    }

    #[deprecated = "renamed to `is_still_valid`"]
    pub fn still_holds(&self, sign_in: &SignIn) -> bool {
        self.is_still_valid(sign_in)
    }
}

#[doc(hidden)]
impl SignIn {
    #[deprecated = "renamed to `reissue_after_leaving`"]
    pub fn after_leaving(&self, ticket: &str) -> Option<IssuedTicket> {
        self.reissue_after_leaving(ticket)
    }

    #[deprecated = "renamed to `confirm_password`"]
    pub async fn confirm(&self, account: &Account, password: String) -> Result<(), SignInError> {
        self.confirm_password(account, password).await
    }

    #[deprecated = "renamed to `end_session`"]
    pub fn end(&self, session: SessionId) {
        self.end_session(session);
    }
}

#[doc(hidden)]
impl AcmeError {
    #[deprecated = "renamed to `is_problem`"]
    pub fn is(&self, name: &str) -> bool {
        self.is_problem(name)
    }

    #[deprecated = "renamed to `is_transient`"]
    pub fn is_passing(&self) -> bool {
        self.is_transient()
    }

    #[deprecated = "renamed to `retry_delay`"]
    pub fn pause(&self) -> Option<Duration> {
        self.retry_delay()
    }
}

#[doc(hidden)]
impl Client {
    #[deprecated = "renamed to `fetch_renewal_window`"]
    pub async fn window(
        &mut self,
        id: &str,
    ) -> Result<Option<(Range<u64>, Option<Duration>)>, AcmeError> {
        self.fetch_renewal_window(id).await
    }
}

#[doc(hidden)]
impl Programs {
    #[deprecated = "renamed to `start`"]
    pub fn keep(
        &self,
        node: &Arc<Node>,
        rights: &Rights,
        metrics_source: MetricsSource,
        dispatches: Receiver<Message>,
    ) {
        self.start(node, rights, metrics_source, dispatches);
    }

    #[deprecated = "renamed to `test_target`"]
    pub async fn test(&self, target: &Path, who: &str, at_ms: u64) -> Result<(), String> {
        self.test_target(target, who, at_ms).await
    }
}

#[doc(hidden)]
impl CertContext {
    #[deprecated = "renamed to `decrypt_secret`"]
    pub async fn secret(
        &self,
        path: &str,
        field: &str,
        sealed: Option<&Value>,
    ) -> Result<String, String> {
        self.decrypt_secret(path, field, sealed).await
    }

    #[deprecated = "renamed to `reconcile_account`"]
    pub async fn settle(&self, name: &str) -> Result<(), OrderError> {
        self.reconcile_account(name).await
    }

    #[deprecated = "renamed to `emit_event`"]
    pub fn tell(&self, name: &str, description: &str) {
        self.emit_event(name, description);
    }

    #[deprecated = "renamed to `wait_for_state`"]
    pub async fn until(&self, condition: impl Fn(&Fleet) -> bool) {
        self.wait_for_state(condition).await;
    }
}

#[doc(hidden)]
impl Certs {
    #[deprecated = "renamed to `context`"]
    pub fn office(&self) -> Option<Arc<CertContext>> {
        self.context()
    }
}

#[doc(hidden)]
impl Vault {
    #[deprecated = "renamed to `store_key_and_chain`"]
    pub async fn keep(
        &self,
        case: &CertCase<'_>,
        pair: KeyAndChain,
    ) -> Result<(Key, Material), String> {
        self.store_key_and_chain(case, pair).await
    }
}

#[doc(hidden)]
impl Egress {
    #[deprecated = "renamed to `fetch_certificate`"]
    pub async fn certificate_of(
        &self,
        host: &str,
        port: u16,
        name: &str,
    ) -> Result<Vec<u8>, String> {
        self.fetch_certificate(host, port, name).await
    }

    #[deprecated = "renamed to `handshake_unverified`"]
    pub async fn secure_any(
        &self,
        stream: TcpStream,
        host: &str,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        self.handshake_unverified(stream, host).await
    }
}

#[doc(hidden)]
impl Guests {
    #[deprecated = "renamed to `cached_guests`"]
    pub fn glance(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, NodeGuests> {
        self.cached_guests(nodes)
    }

    #[deprecated = "renamed to `known_inventories`"]
    pub fn known(&self) -> Vec<(NodeId, Arc<Inventory>)> {
        self.known_inventories()
    }

    #[deprecated = "renamed to `changes`"]
    pub fn news(&self) -> tokio::sync::watch::Receiver<u64> {
        self.changes()
    }

    #[deprecated = "renamed to `disabled`"]
    pub fn none(node: Arc<Node>, helper: HelperClient, data: &std::path::Path) -> Self {
        Self::disabled(node, helper, data)
    }

    #[deprecated = "renamed to `fetch_guests`"]
    pub async fn survey(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, NodeGuests> {
        self.fetch_guests(nodes).await
    }
}

#[doc(hidden)]
impl Power {
    #[deprecated = "renamed to `perform`"]
    pub async fn act(self: &Arc<Self>, request: PowerRequest) -> Result<Powered, ApiError> {
        self.perform(request).await
    }
}
