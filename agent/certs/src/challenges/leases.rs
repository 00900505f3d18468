//! The leases under which this node serves http-01 challenges. A listener or file exists only while
//! a lease needs it.
//!
//! A lease survives the loss of the connection to the requesting node, because the CA may already
//! be validating.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use peerage_certs_proto::challenge::{NAMES_MAX, key_authorization};
use peerage_certs_proto::{Method, Plugin};
use peerage_helper::HelperClient;
use peerage_helper_proto::Request;
use peerage_types::id::NodeId;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout, timeout_at};

use super::listener::{Http01Listener, LeasedHosts};
use crate::CertError;

/// Extra time that an http-01 lease lasts after the pre-flight check, so that the CA can validate
/// the challenge.
pub(super) const VALIDATION_MAX: Duration = Duration::from_secs(300);

/// Maximum total number of leases under which this node serves http-01 challenges.
const LEASES_MAX: usize = 1024;

/// Maximum number of leases for one requesting member.
pub(super) const LEASES_EACH_MAX: usize = 256;

/// Maximum number of files per lease: enough for an order and its replacement.
const FILES_MAX: usize = 2 * NAMES_MAX;

/// Number of closed leases that are remembered.
const CLOSED_MAX: usize = 64;

/// Timeout for the helper to open a port or write a file.
const HELPER_TIMEOUT: Duration = Duration::from_secs(10);

/// The member that requested a lease, and the id that it chose.
type LeaseId = (NodeId, u64);

pub(super) struct Leases {
    helper: HelperClient,
    /// Held while ports and files change, so that an ending lease cannot undo the work of a new
    /// one.
    table: Mutex<LeaseTable>,
    changed: Notify,
}

#[derive(Default)]
struct LeaseTable {
    /// The active leases, oldest first.
    leases: Vec<Lease>,
    listeners: BTreeMap<ChallengeEndpoint, Http01Listener>,
    /// The ids of recently closed leases. Each request has its own stream, so a request to close a
    /// lease can arrive before the request to open it.
    closed: VecDeque<LeaseId>,
}

struct Lease {
    id: LeaseId,
    endpoint: ChallengeEndpoint,
    hosts: Arc<LeasedHosts>,
    /// The tokens for which a webroot file might exist.
    files: BTreeSet<String>,
    expires_at: Instant,
}

/// The way in which a node serves challenges.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ChallengeEndpoint {
    Standalone,
    Proxy(SocketAddr),
    Webroot(PathBuf),
}

impl Leases {
    pub(super) fn new(helper: HelperClient) -> Self {
        Self { helper, table: Mutex::default(), changed: Notify::new() }
    }

    /// Creates or renews a lease, and writes the token files if the plugin uses a webroot.
    pub(super) async fn grant_lease(
        &self,
        id: LeaseId,
        plugin: &Plugin,
        leased_hosts: LeasedHosts,
        tokens: Vec<String>,
    ) -> Result<(), CertError> {
        let endpoint = match &plugin.method {
            Method::Standalone => ChallengeEndpoint::Standalone,
            Method::Proxy { listen } => ChallengeEndpoint::Proxy(*listen),
            Method::Webroot { path } => ChallengeEndpoint::Webroot(path.clone()),
            Method::Rfc2136 { .. } | Method::Exec { .. } => {
                return Err(CertError::Plugin("the plugin only supports dns-01".to_owned()));
            }
        };
        let mut table = self.table.lock().await;
        let expires_at =
            Instant::now() + Duration::from_secs(plugin.self_check_timeout) + VALIDATION_MAX;
        let existing =
            table.leases.iter().position(|lease| lease.id == id && lease.endpoint == endpoint);
        let index = if let Some(index) = existing {
            index
        } else {
            let hosts = Arc::new(leased_hosts);
            let lease = Lease { id, endpoint, hosts, files: BTreeSet::new(), expires_at };
            self.add_lease(&mut table, lease).await?;
            table.leases.len() - 1
        };
        let lease = &mut table.leases[index];
        lease.expires_at = expires_at;
        self.changed.notify_one();

        let ChallengeEndpoint::Webroot(root) = &lease.endpoint else { return Ok(()) };
        for token in tokens {
            if lease.files.len() >= FILES_MAX {
                return Err(CertError::Challenge(format!(
                    "a certificate order may write at most {FILES_MAX} challenge files"
                )));
            }
            let text = key_authorization(&token, &lease.hosts.thumbprint);
            // Track the file first: the helper may write it even if the request times out.
            lease.files.insert(token.clone());
            self.write_or_remove_token_file(root, token, Some(text)).await?;
        }
        Ok(())
    }

    /// Appends a lease to the table, and starts its listener unless that is running.
    async fn add_lease(&self, table: &mut LeaseTable, lease: Lease) -> Result<(), CertError> {
        table.check_can_add_lease(lease.id)?;
        if !table.listeners.contains_key(&lease.endpoint)
            && let Some(listener) = self.start_listener(&lease.endpoint).await?
        {
            table.listeners.insert(lease.endpoint.clone(), listener);
        }
        table.leases.push(lease);
        table.update_listeners();
        Ok(())
    }

    /// Removes token files from the plugin's webroot, including those written by an earlier run of
    /// the agent.
    pub(super) async fn withdraw_tokens(&self, plugin: &Plugin, tokens: Vec<String>) {
        let Method::Webroot { path } = &plugin.method else { return };
        let mut table = self.table.lock().await;
        let endpoint = ChallengeEndpoint::Webroot(path.clone());
        if self.remove_files(path, &tokens).await {
            for lease in table.leases.iter_mut().filter(|lease| lease.endpoint == endpoint) {
                lease.files.retain(|token| !tokens.contains(token));
            }
        }
    }

    pub(super) async fn close_lease(&self, id: LeaseId) {
        let mut table = self.table.lock().await;
        table.closed.push_front(id);
        table.closed.truncate(CLOSED_MAX);
        self.changed.notify_one();
        self.end_matching_leases(&mut table, |lease| lease.id == id).await;
    }

    /// Ends each lease when it expires. Never returns.
    pub(super) async fn run_expiry(&self) {
        loop {
            let mut table = self.table.lock().await;
            self.end_matching_leases(&mut table, |lease| lease.expires_at <= Instant::now()).await;
            let next = table.leases.iter().map(|lease| lease.expires_at).min();
            drop(table);
            match next {
                Some(next) => timeout_at(next, self.changed.notified()).await.unwrap_or_default(),
                None => self.changed.notified().await,
            }
        }
    }

    async fn end_matching_leases(&self, table: &mut LeaseTable, is_over: impl Fn(&Lease) -> bool) {
        while let Some(index) = table.leases.iter().position(&is_over) {
            let Lease { endpoint, mut files, .. } = table.leases.remove(index);
            table.update_listeners();
            if let ChallengeEndpoint::Webroot(root) = &endpoint {
                // Keep files that a node which took over the order still needs.
                files.retain(|token| {
                    table.leases_at(&endpoint).all(|lease| !lease.files.contains(token))
                });
                self.remove_files(root, &Vec::from_iter(files)).await;
            } else if table.leases_at(&endpoint).count() == 0
                && let Some(listener) = table.listeners.remove(&endpoint)
            {
                listener.stop().await;
            }
        }
    }

    async fn start_listener(
        &self,
        endpoint: &ChallengeEndpoint,
    ) -> Result<Option<Http01Listener>, CertError> {
        let socket = match endpoint {
            ChallengeEndpoint::Webroot(_) => return Ok(None),
            ChallengeEndpoint::Standalone => {
                let socket = with_helper_timeout(self.helper.listen()).await?;
                TcpListener::from_std(socket).map_err(|error| {
                    CertError::Challenge(format!(
                        "the socket that the helper passed cannot be used: {error}"
                    ))
                })?
            }
            ChallengeEndpoint::Proxy(address) => {
                TcpListener::bind(address).await.map_err(|error| {
                    CertError::Challenge(format!(
                        "it cannot listen on {address}: {error}; change `listen` of the plugin"
                    ))
                })?
            }
        };
        let is_proxied = matches!(endpoint, ChallengeEndpoint::Proxy(_));
        Ok(Some(Http01Listener::spawn_on_socket(socket, is_proxied)))
    }

    /// Removes the files of these tokens. Returns whether all were removed.
    async fn remove_files(&self, root: &Path, tokens: &[String]) -> bool {
        for token in tokens {
            if let Err(why) = self.write_or_remove_token_file(root, token.clone(), None).await {
                // Log at debug level only, because this is expected on a node whose allowlist lacks
                // the webroot.
                tracing::debug!("a challenge is not removed from {}: {why}", root.display());
                return false;
            }
        }
        true
    }

    /// Writes `text` to the file of `token`, or removes the file if `text` is `None`.
    async fn write_or_remove_token_file(
        &self,
        root: &Path,
        token: String,
        text: Option<String>,
    ) -> Result<bool, CertError> {
        let request = Request::Webroot { root: root.to_owned(), token, text };
        with_helper_timeout(self.helper.request(&request)).await
    }
}

impl LeaseTable {
    fn check_can_add_lease(&self, id: LeaseId) -> Result<(), CertError> {
        let of_requester = self.leases.iter().filter(|lease| lease.id.0 == id.0).count();
        if self.closed.contains(&id) {
            Err(CertError::Challenge("the certificate order has ended".to_owned()))
        } else if self.leases.len() >= LEASES_MAX || of_requester >= LEASES_EACH_MAX {
            Err(CertError::Challenge(
                "it is serving challenges for too many orders: try again later".to_owned(),
            ))
        } else {
            Ok(())
        }
    }

    fn leases_at(&self, endpoint: &ChallengeEndpoint) -> impl Iterator<Item = &Lease> {
        self.leases.iter().filter(move |lease| lease.endpoint == *endpoint)
    }

    fn update_listeners(&self) {
        for (endpoint, listener) in &self.listeners {
            listener
                .set_leases(self.leases_at(endpoint).map(|lease| lease.hosts.clone()).collect());
        }
    }
}

async fn with_helper_timeout<T>(
    request: impl Future<Output = Result<T, impl ToString>>,
) -> Result<T, CertError> {
    let silent = "its privileged helper does not answer: see `systemctl status peerage-hands`";
    timeout(HELPER_TIMEOUT, request)
        .await
        .map_err(|_| CertError::helper(silent))?
        .map_err(CertError::helper)
}
