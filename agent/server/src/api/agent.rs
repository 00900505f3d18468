//! The shared state of the API handlers.

use std::borrow::Borrow;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::{Arc, Mutex};

use peerage_access::SignIn;
use peerage_access_proto::Caller;
use peerage_api::settings::Fields;
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation};
use peerage_apply::Programs;
use peerage_base::task::spawn;
use peerage_certs::{Certs, WebCertificate};
use peerage_guests::Guests;
use peerage_host::config::Config;
use peerage_host::links::LinksHandle;
use peerage_jobs::Jobs;
use peerage_mesh::PerPeerLimits;
use peerage_monitor::resources::Resources;
use peerage_monitor::task_copies::TaskCopies;
use peerage_node::node::Node;
use peerage_vms::Vms;
use peerage_vms::images::Images;
use tokio::sync::{Semaphore, watch};

use super::host_choice::Choice;
use super::host_description::HostDescriptionCache;
use super::{Reply, ReplyShape, Serve, VisibilityFilter, authorize_operation};

/// Maximum number of concurrent queries that are sent to all members. Each query opens a stream to
/// every member.
const FAN_OUTS_MAX: usize = 8;

/// Maximum number of concurrent backups. Each needs as much disk space as the journal.
const BACKUPS_MAX: usize = 2;

/// Maximum number of uploads that are forwarded to one node. Each can take a quarter of the
/// connection's send window, which replication shares.
pub(super) const FORWARDED_UPLOADS_MAX: usize = 3;

/// The services of one node that the API handlers use. Every route has a clone, so they are behind one
/// `Arc`.
// The trait object hides the services' fields from the compiler. It would otherwise walk all their
// types, to prove `Send` and `Sync`, once for every handler and extractor.
#[derive(Clone)]
pub struct Agent(Arc<dyn Borrow<AgentServices> + Send + Sync>);

impl Deref for Agent {
    type Target = AgentServices;

    fn deref(&self) -> &AgentServices {
        (*self.0).borrow()
    }
}

/// The contents of an [`Agent`].
#[derive(Clone)]
pub struct AgentServices {
    pub(super) node: Arc<Node>,
    pub(super) links: LinksHandle,
    pub(super) sign_in: SignIn,
    pub(super) web: WebStatus,
    /// Applies the settings to the programs on this host.
    pub(super) programs: Programs,
    pub(super) certs: Certs,
    pub(super) guests: Guests,
    pub(super) resources: Resources,
    pub(super) vms: Vms,
    pub(super) images: Images,
    pub(super) task_copies: Option<TaskCopies>,
    /// The configuration with which the agent has started.
    pub(super) config: Option<Arc<Config>>,
    /// What `peerage setup` has chosen for this host.
    pub(super) host_choice: watch::Sender<Choice>,
    /// Limits concurrent reads of logs, and concurrent checks of the node.
    pub(super) diagnosis_permits: Arc<Semaphore>,
    /// Limits concurrent fan-out queries to all members.
    pub(super) fan_out_permits: Arc<Semaphore>,
    /// Limits concurrent queries for live usage.
    pub(super) live_permits: Arc<Semaphore>,
    /// Held during a disk check that a request has started.
    pub(super) disk_check_permit: Arc<Semaphore>,
    /// Limits the uploads that are forwarded to each node.
    pub(super) upload_permits: Arc<PerPeerLimits>,
    /// Limits concurrent backups.
    pub(super) backup_permits: Arc<Semaphore>,
    /// The last description of this host that a page has asked for.
    pub(super) host_description: HostDescriptionCache,
    /// The options for the web UI, as they were last read.
    pub(super) ui_options: Arc<Mutex<Arc<Fields>>>,
}

/// The state of the HTTPS listener, which serves the web UI and the API.
#[derive(Clone)]
pub enum WebStatus {
    /// Disabled in the configuration.
    Off,
    /// Failed to start, with the reason.
    Failed(String),
    /// Listening.
    Serving {
        /// The TCP address. `0.0.0.0` or `[::]` means all addresses of the node.
        address: SocketAddr,
        /// The certificate.
        certificate: WebCertificate,
    },
}

impl Agent {
    /// Creates the handler state from the node's services. `sign_in` authenticates callers.
    pub fn new(
        node: Arc<Node>,
        links: LinksHandle,
        sign_in: SignIn,
        web: WebStatus,
        programs: Programs,
        certs: Certs,
        guests: Guests,
    ) -> Self {
        let resources = Resources::new(node.clone(), programs.clone(), guests.clone());
        let vms = Vms::new(node.clone(), programs.clone(), guests.clone(), resources.clone());
        Self(Arc::new(AgentServices {
            images: Images::new(vms.clone(), guests.jobs().clone()),
            vms,
            resources,
            node,
            links,
            sign_in,
            web,
            programs,
            certs,
            guests,
            fan_out_permits: Arc::new(Semaphore::new(FAN_OUTS_MAX)),
            task_copies: None,
            config: None,
            host_choice: watch::Sender::default(),
            diagnosis_permits: Arc::new(Semaphore::new(FAN_OUTS_MAX)),
            live_permits: Arc::new(Semaphore::new(FAN_OUTS_MAX)),
            disk_check_permit: Arc::new(Semaphore::new(1)),
            upload_permits: Arc::new(PerPeerLimits::new(FORWARDED_UPLOADS_MAX)),
            backup_permits: Arc::new(Semaphore::new(BACKUPS_MAX)),
            host_description: HostDescriptionCache::default(),
            ui_options: Arc::default(),
        }))
    }

    /// Adds the service that has the tasks of offline nodes.
    #[must_use]
    pub fn with_task_copies(self, copies: TaskCopies) -> Self {
        Self(Arc::new(AgentServices { task_copies: Some(copies), ..AgentServices::clone(&self) }))
    }

    /// Adds the configuration with which the agent has started.
    #[must_use]
    pub fn with_config(self, config: Config) -> Self {
        let config = Some(Arc::new(config));
        Self(Arc::new(AgentServices { config, ..AgentServices::clone(&self) }))
    }

    /// Returns the service that measures this host.
    pub fn resources(&self) -> &Resources {
        &self.resources
    }

    /// Returns the service for this node's VMs and images.
    pub fn vms(&self) -> &Vms {
        &self.vms
    }

    /// Returns the node's job service.
    pub fn jobs(&self) -> &Jobs {
        self.guests.jobs()
    }

    /// Returns the ID of this node.
    pub fn id(&self) -> String {
        self.node.id().to_string()
    }

    /// Returns this node's wall-clock time, in Unix milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.node.now().wall_ms
    }

    /// Returns the names of this node and of its cluster.
    pub fn names(&self) -> (String, Option<String>) {
        let membership = self.node.membership();
        let datacenter = membership.map(|membership| membership.roster().datacenter_name.clone());
        (self.node.name(), datacenter)
    }

    /// Authorizes an operation, then runs it.
    ///
    /// # Errors
    /// Any error of [`authorize_operation`] or of the operation.
    pub async fn serve_authorized<O>(&self, caller: &Caller, request: O) -> ApiResult<Reply<O>>
    where
        O: Operation<Answer: ReplyShape>,
        Self: Serve<O>,
    {
        authorize_operation(&self.sign_in.rights().policy(), caller, &request)?;
        self.serve_and_record(caller, request).await
    }

    /// Returns the visibility filter for the caller's current privileges.
    pub(super) fn visibility_filter(&self, caller: &Caller) -> VisibilityFilter {
        VisibilityFilter::new(self.sign_in.rights().policy_for(caller), Arc::new(caller.clone()))
    }

    /// Returns the service that authenticates callers.
    pub fn sign_in(&self) -> &SignIn {
        &self.sign_in
    }
}

/// Runs `work` in its own task, so that it completes even if the caller disconnects.
pub(super) async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = ApiResult<T>> + Send + 'static,
) -> ApiResult<T> {
    let done = spawn(work).await;
    done.unwrap_or_else(|error| {
        Err(ApiError::new(ErrorCode::Internal, format!("internal error in the agent: {error}"))
            .hint("see the agent's journal for details"))
    })
}
