//! This node's certificates: those that the settings request, and the one for its web UI.
//!
//! The logic is in [`peerage_certs_proto`]. After every change, `schedule` asks it for the next
//! actions and runs them as jobs. A job commits its result and keeps no state in memory, so the
//! agent may stop at any moment. If a certificate cannot be renewed, the previous one stays in use.

mod accounts;
pub mod acme;
mod acme_error;
mod actions;
mod approval;
pub mod ca;
pub mod challenges;
mod context;
mod deploy;
mod dns_providers;
mod error;
#[cfg(test)]
mod field_tests;
mod jobs;
mod order;
mod schedule;
mod sni;
mod vault;
mod web;
pub mod x509;

use std::future::pending;
use std::path::Path;
use std::sync::Arc;

pub use context::CertContext;
pub use error::CertError;
use peerage_base::task::spawn;
use peerage_helper::HelperClient;
use peerage_mesh::Session;
use peerage_node::node::Node;
use peerage_types::notice::NoticeTopic;
use tokio::sync::{mpsc, watch};
pub use vault::{KeyAndChain, Vault};
pub use web::{ActiveCertificate, CertificateError, META_WEB, Source, WebCertificate};

use self::schedule::CertScheduler;

/// Subdirectory of the data directory for the keys of this node's own certificates.
const VAULT_DIR: &str = "certs";

/// A handle to the certificate service. Cheap to clone; the default value runs nothing.
#[derive(Clone, Default)]
pub struct Certs(watch::Sender<Option<Arc<CertContext>>>);

impl Certs {
    /// Spawns the task that orders, renews and deploys certificates while the node is in a cluster.
    /// `sessions` receives other members' requests to serve ACME challenges.
    pub fn spawn(
        node: Arc<Node>,
        helper: HelperClient,
        data: &Path,
        web: WebCertificate,
        mut sessions: mpsc::Receiver<Session>,
    ) -> Self {
        let certs = Self::default();
        let vault = data.join(VAULT_DIR);
        let context_tx = certs.0.clone();
        spawn(async move {
            let mut memberships = node.watch_membership();
            loop {
                let context = memberships.borrow_and_update().clone().map(|membership| {
                    let context =
                        CertContext::new(node.clone(), membership, helper.clone(), vault.clone());
                    Arc::new(context)
                });
                context_tx.send_replace(context.clone());
                let working = async {
                    if let Some(context) = context {
                        let schedule = CertScheduler::new(context.clone(), web.clone());
                        tokio::join!(schedule.run(), context.prover.serve(&mut sessions));
                    }
                    pending().await
                };
                tokio::select! {
                    () = working => {}
                    changed = memberships.changed() => if changed.is_err() { return },
                }
                web.revert_to_self_signed();
                node.notices().forget(&[NoticeTopic::Certificates]);
            }
        });
        certs
    }

    /// Returns the job context, if the node is in a cluster.
    pub fn context(&self) -> Option<Arc<CertContext>> {
        self.0.borrow().clone()
    }
}
