//! This node's certificates: those that the settings request, and the one for its web UI.
//!
//! The logic is in [`peerage_model::certs`]. After every change, `schedule` asks it for the next
//! actions and runs them as jobs. A job commits its result and keeps no state in memory, so the
//! agent may stop at any moment. If a certificate cannot be renewed, the previous one stays in use.

mod accounts;
pub mod ca;
mod choice;
mod deploy;
mod duties;
mod jobs;
mod office;
mod order;
mod schedule;
mod vault;
mod web;
pub mod x509;

use std::future::pending;
use std::path::Path;
use std::sync::Arc;

use peerage_helper::Hands;
use peerage_mesh::Session;
use peerage_node::node::Node;
use peerage_types::notice::NoticeKind;
use tokio::sync::{mpsc, watch};

use self::schedule::Schedule;

pub use accounts::Unsettled;
pub use office::Office;
pub use vault::{Pair, Vault};
pub use web::{CertificateError, Current, META_WEB, Source, WebCertificate};

/// Subdirectory of the data directory for the keys of this node's own certificates.
const VAULT: &str = "certs";

/// A handle to the certificate service. Cheap to clone; the default value runs nothing.
#[derive(Clone, Default)]
pub struct Certs(watch::Sender<Option<Arc<Office>>>);

impl Certs {
    /// Spawns the task that orders, renews and deploys certificates in each cluster that the node
    /// is in. `sessions` carries other members' requests to answer challenges.
    pub fn spawn(
        node: Arc<Node>,
        hands: Hands,
        data: &Path,
        web: WebCertificate,
        mut sessions: mpsc::Receiver<Session>,
    ) -> Self {
        let (certs, vault) = (Self::default(), data.join(VAULT));
        let shown = certs.0.clone();
        tokio::spawn(async move {
            let mut memberships = node.memberships();
            loop {
                let office = memberships.borrow_and_update().clone().map(|membership| {
                    Arc::new(Office::new(node.clone(), membership, hands.clone(), vault.clone()))
                });
                shown.send_replace(office.clone());
                let working = async {
                    if let Some(office) = office {
                        let schedule = Schedule::new(office.clone(), web.clone());
                        tokio::join!(schedule.run(), office.prover.serve(&mut sessions));
                    }
                    pending().await
                };
                tokio::select! {
                    () = working => {}
                    changed = memberships.changed() => if changed.is_err() { return },
                }
                web.withdraw();
                node.notices().forget(&[NoticeKind::Certificates]);
            }
        });
        certs
    }

    /// Returns the job context, if the node is in a cluster.
    pub fn office(&self) -> Option<Arc<Office>> {
        self.0.borrow().clone()
    }
}
