//! The certificates of this node: those that settings want, and that of its pages.
//!
//! The rules are [`peerage_model::certs`]. `schedule` asks them after every change what is to be done, and runs that
//! as jobs. A job commits what it achieved and keeps nothing in memory, so the agent may stop at any moment. A
//! certificate that cannot be renewed leaves the last one in use.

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

/// The folder in the agent's data folder with the keys of this node's own certificates.
const VAULT: &str = "certs";

/// The work on certificates. Cheap to clone; the default does no work.
#[derive(Clone, Default)]
pub struct Certs(watch::Sender<Option<Arc<Office>>>);

impl Certs {
    /// Orders, renews and deploys from now on, in each Data Center that the node is in. `sessions` are those of members
    /// that want challenges answered.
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

    /// The office, while the node is in a Data Center.
    pub fn office(&self) -> Option<Arc<Office>> {
        self.0.borrow().clone()
    }
}
