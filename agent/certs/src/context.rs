//! The context shared by the certificate jobs of one cluster: its state, and write access to the
//! certificate records.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use peerage_certs_proto::{CertCase, Entry, Fleet, Slot};
use peerage_cluster::secrets::DecryptError;
use peerage_crdt::{Actor, Field, Path, Replica};
use peerage_egress::Egress;
use peerage_helper::HelperClient;
use peerage_node::feed::FeedEvent;
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_node::replica::{Edits, TransactionError, Views};
use peerage_swim::liveness::State;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};
use tracing::info;

use super::vault::Vault;
use crate::CertError;
use crate::challenges::Prover;

/// Timeout for receiving the key that decrypts a secret. A new member, or one that has just learned
/// of the cluster's first secret, gets the key slightly after the secret.
const KEY_WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The context in which this node runs the certificate jobs of one cluster.
pub struct CertContext {
    /// Publishes challenges.
    pub prover: Prover,
    /// Stores keys and chains.
    pub vault: Vault,
    /// The outbound client for CAs.
    pub outside: Egress,
    pub(super) node: Arc<Node>,
    pub(super) membership: Arc<Membership>,
    pub(super) helper: HelperClient,
    /// Held while an account is registered or its key is rolled over.
    pub(super) account_lock: Mutex<()>,
    /// When this context was created, on the node's monotonic clock.
    started: Duration,
}

impl CertContext {
    pub(super) fn new(
        node: Arc<Node>,
        membership: Arc<Membership>,
        helper: HelperClient,
        vault: PathBuf,
    ) -> Self {
        Self {
            prover: Prover::new(membership.clone(), helper.clone()),
            vault: Vault::new(vault, membership.replica.clone()),
            outside: Egress::default().for_cluster(membership.replica.clone()),
            account_lock: Mutex::default(),
            started: node.now().mono,
            node,
            membership,
            helper,
        }
    }

    /// Returns a snapshot of the cluster's certificate state and membership.
    pub fn fleet(&self) -> Fleet {
        let now = self.node.now();
        let statuses = self.membership.members.statuses();
        let mono_to_wall_ms =
            |mono| now.wall_ms.saturating_sub(now.mono.saturating_sub(mono).as_millis() as u64);
        let Views { roster, certs: catalog, .. } = self.membership.replica.views().borrow().clone();
        let away =
            statuses.iter().filter(|(_, status)| matches!(status.state, State::Down | State::Left));
        Fleet {
            catalog,
            roster,
            away: away.map(|(node, status)| (*node, mono_to_wall_ms(status.since))).collect(),
            me: self.membership.me,
            started_ms: mono_to_wall_ms(self.started),
            now_ms: now.wall_ms,
        }
    }

    /// Waits until `condition` is true of the cluster's certificate state, or the membership ends.
    /// The caller must apply a timeout.
    pub async fn wait_for_state(&self, condition: impl Fn(&Fleet) -> bool) {
        let mut views = self.membership.replica.views();
        let mut statuses = self.membership.members.watch_statuses();
        while !condition(&self.fleet()) {
            let changed = tokio::select! {
                changed = views.changed() => changed,
                changed = statuses.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Decrypts an encrypted field. If this node lacks the key and an online member has it, waits
    /// for the key to arrive.
    pub async fn decrypt_secret(
        &self,
        path: &str,
        field: &str,
        sealed: Option<&Value>,
    ) -> Result<String, CertError> {
        let (Ok(document), Ok(name), Some(sealed)) =
            (Path::setting(path), Field::named(field), sealed)
        else {
            return Err(CertError::Unavailable(format!("{path} has no {field} yet")));
        };
        let replica = &self.membership.replica;
        let deadline = Instant::now() + KEY_WAIT_TIMEOUT;
        let mut views = replica.views();
        loop {
            views.mark_unchanged();
            let document = document.clone();
            let name = name.clone();
            let sealed = sealed.clone();
            let opened = replica.read(move |replica| replica.open(&document, &name, &sealed)).await;
            let key_may_arrive = match opened? {
                Ok(Value::String(text)) => return Ok(text),
                Err(DecryptError::NoKey(holders)) => {
                    self.fleet().present().any(|node| holders.contains(&node))
                }
                _ => false,
            };
            let should_retry =
                key_may_arrive && matches!(timeout_at(deadline, views.changed()).await, Ok(Ok(())));
            if !should_retry {
                return Err(CertError::Unavailable(format!(
                    "this node cannot decrypt the {field} of {path}: `peerage settings get {path} \
                     --reveal` shows why"
                )));
            }
        }
    }

    /// Runs `decide` on the latest state and commits its edits. Returns whether it chose to write.
    pub(super) async fn commit_edits(
        &self,
        decide: impl FnOnce(&Replica, &Fleet) -> Option<Edits> + Send + 'static,
    ) -> Result<bool, CertError> {
        struct NothingToWrite;

        let fleet = self.fleet();
        let transaction = move |replica: &Replica, views: &Views| {
            let fleet =
                Fleet { catalog: views.certs.clone(), roster: views.roster.clone(), ..fleet };
            decide(replica, &fleet).map(|edits| ((), edits)).ok_or(NothingToWrite)
        };
        let wants_receipts = false;
        match self.membership.replica.transact(Actor::agent(), wants_receipts, transaction).await {
            Ok(_) => Ok(true),
            Err(TransactionError::Decided(NothingToWrite)) => Ok(false),
            Err(TransactionError::Failed(error)) => Err(error.into()),
        }
    }

    /// Runs `decide` on a certificate's latest state and commits the entries that it returns.
    /// Writes nothing if the certificate is no longer configured. Returns whether it wrote.
    pub(super) async fn update_record(
        &self,
        slot: &Slot,
        decide: impl FnOnce(&CertCase) -> Option<Vec<Entry>> + Send + 'static,
    ) -> Result<bool, CertError> {
        let slot = slot.clone();
        self.commit_edits(move |_, fleet| {
            let case = fleet.case(&slot)?;
            let entries = decide(&case)?;
            Some(vec![slot.edit(entries)])
        })
        .await
    }

    /// Writes entries to a certificate's record.
    pub(super) async fn write_record(
        &self,
        slot: &Slot,
        entries: Vec<Entry>,
    ) -> Result<(), CertError> {
        let edit = slot.edit(entries);
        self.commit_edits(move |_, _| Some(vec![edit])).await.map(drop)
    }

    /// Logs and emits an event about a certificate.
    pub fn emit_event(&self, name: &str, description: &str) {
        let message = format!("the certificate {name} {description}");
        info!("{message}");
        let event = FeedEvent::local_observation("certificate", &self.node.name(), message);
        let event = FeedEvent { data: json!({"name": name}), ..event };
        self.node.events().publish(event, self.now_ms());
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.node.now().wall_ms
    }
}
