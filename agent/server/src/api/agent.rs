//! The agent that front ends ask.

use std::net::SocketAddr;
use std::sync::Arc;

use peerage_api::{ApiError, ErrorCode, Operation};
use peerage_host::links::LinksHandle;
use peerage_model::access::Caller;
use peerage_node::node::Node;
use peerage_services::access::SignIn;
use peerage_services::apply::Programs;
use peerage_services::certs::{Certs, WebCertificate};
use peerage_services::guests::Guests;
use tokio::sync::Semaphore;

use super::{Answer, Form, Reply, Serve, Sight, admit_operation};

/// How many lists are gathered from all members at once: each takes a session of every member.
const GATHERED_MAX: usize = 8;

/// How many backups are made and sent at once: each takes as much of the disk as the journal.
const BACKUPS_AT_ONCE: usize = 2;

/// What the operations of one node are served with.
#[derive(Clone)]
pub struct Agent {
    pub(super) node: Arc<Node>,
    pub(super) links: LinksHandle,
    pub(super) sign_in: SignIn,
    pub(super) web: WebStanding,
    /// What brings the settings to the programs of this host.
    pub(super) programs: Programs,
    pub(super) certs: Certs,
    pub(super) guests: Guests,
    /// The turns for lists that are gathered from all members.
    pub(super) gathering: Arc<Semaphore>,
    /// The turns for backups.
    pub(super) backing_up: Arc<Semaphore>,
}

/// Where this node serves its pages, and the api over HTTPS.
#[derive(Clone)]
pub enum WebStanding {
    /// Nowhere: it is turned off.
    Off,
    /// Nowhere, for this reason.
    Failed(String),
    /// Here.
    Serving {
        /// The TCP address. Where it is `0.0.0.0` or `[::]`, all addresses of the node are meant.
        address: SocketAddr,
        /// The certificate.
        certificate: WebCertificate,
    },
}

impl Agent {
    /// The operations of this node, with its links, and with what brings the settings to programs, for those whom
    /// `sign_in` recognises.
    pub fn new(
        node: Arc<Node>,
        links: LinksHandle,
        sign_in: SignIn,
        web: WebStanding,
        programs: Programs,
        certs: Certs,
        guests: Guests,
    ) -> Self {
        let gathering = Arc::new(Semaphore::new(GATHERED_MAX));
        let backing_up = Arc::new(Semaphore::new(BACKUPS_AT_ONCE));
        Self { node, links, sign_in, web, programs, certs, guests, gathering, backing_up }
    }

    /// The id of this node.
    pub fn id(&self) -> String {
        self.node.id().to_string()
    }

    /// The time by this node's clock, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.node.now().wall_ms
    }

    /// The names of this node and of its Data Center.
    pub fn names(&self) -> (String, Option<String>) {
        let membership = self.node.membership();
        let datacenter = membership.map(|membership| membership.roster().datacenter_name.clone());
        (self.node.name(), datacenter)
    }

    /// Serves an operation where the caller may ask for it.
    ///
    /// # Errors
    /// Those of [`admit_operation`] and of the operation.
    pub async fn admitted<O>(&self, caller: &Caller, request: O) -> Answer<Reply<O>>
    where
        O: Operation<Answer: Form>,
        Self: Serve<O>,
    {
        admit_operation(&self.sign_in.rights().policy(), caller, &request)?;
        self.serve(caller, request).await
    }

    /// Returns what a caller may see now.
    pub(super) fn sight(&self, caller: &Caller) -> Sight {
        Sight::new(self.sign_in.rights().policy_for(caller), Arc::new(caller.clone()))
    }

    /// Finds out who a caller is.
    pub fn sign_in(&self) -> &SignIn {
        &self.sign_in
    }
}

/// Runs work that must be finished once it is begun, also when the caller hangs up.
pub(super) async fn to_the_end<T: Send + 'static>(
    work: impl Future<Output = Answer<T>> + Send + 'static,
) -> Answer<T> {
    let done = tokio::spawn(work).await;
    done.unwrap_or_else(|error| {
        Err(ApiError::new(ErrorCode::Internal, format!("the agent failed at it: {error}"))
            .hint("its journal tells more"))
    })
}
