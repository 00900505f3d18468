//! Sets up storages on this host. The agent never accesses their directories, where a dead server
//! would block it. It sends requests to the helper, with a timeout.

use std::collections::BTreeMap;
use std::path::Path as FilePath;
use std::sync::{Mutex, Once, OnceLock};
use std::time::Duration;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Path, Replica};
use peerage_helper_proto::{HostRequest, HostResponse, Request};
use peerage_settings::{TYPE, effective_fields_for_node};
use peerage_storage::{MOUNT_SECONDS, Storage, Usage, Volume};
use peerage_types::id::NodeId;
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::context::ApplyContext;
use super::error::{ApplyError, DocumentError};
use super::queue::{query_replica, read_decrypted};
use super::snapshot::Fields;
use super::status::{ConsumerDescription, ConsumerStatus};
use crate::lock;

pub(super) const STORAGES: &str = "storage/";

/// The storage types that are on a server.
const SHARED_TYPES: [&str; 7] = ["cephfs", "cifs", "iscsi", "nfs", "pbs", "rbd", "restic"];

/// Path that identifies the task which unmounts removed storages. No document has this path.
pub(super) const SWEEP: &str = "storage";

/// The table in the helper's allowlist that enables storages.
const TABLE: &str = "storage";

/// The mount.cifs message for rejected credentials (`EACCES`).
const ACCESS_DENIED_MESSAGE: &str = "mount error(13)";

/// Interval between health probes of a storage. It is long because each probe makes systemd start a
/// root process.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(300);

/// A listing probes the storages whose usage is older than this, the oldest first. It starts a limited
/// number of probes, and waits for a limited time.
pub(super) const LISTED_USAGE_AGE_MAX: Duration = Duration::from_secs(5);
pub(super) const LISTING_PROBES_MAX: usize = 16;
pub(super) const LISTING_WAIT: Duration = Duration::from_secs(1);

/// Interval and timeout of the TCP connections that detect when a server stops or returns.
const SERVER_CHECK_INTERVAL: Duration = Duration::from_secs(15);
const SERVER_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The port of Ceph's monitors, for version 2 of its protocol.
const MONITOR_PORT: u16 = 3300;

/// Interval at which the mount table is read for a local directory.
const MOUNT_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(super) const STORAGES_MAX: usize = 256;

/// Timeout for the helper to set up one storage.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(4 * MOUNT_SECONDS);

/// Returns the storages that this host should set up. A storage with an invalid document has no
/// fields.
pub(super) fn storages_for_node(
    replica: &Replica,
    roster: &Roster,
    me: &NodeId,
) -> impl Iterator<Item = (Path, ConsumerDescription)> {
    replica.documents(STORAGES).filter_map(move |(path, document)| {
        let fields = effective_fields_for_node(path, document, roster, me)?;
        Some((
            path.clone(),
            ConsumerDescription { stamp: document.stamp(), fields, rejection: None },
        ))
    })
}

/// The consumer of one storage document.
#[derive(Debug)]
pub(super) struct StorageConsumer {
    type_name: String,
    libvirt: bool,
    /// Whether all nodes see the same contents.
    pub(super) is_shared: bool,
    /// The error if the server has rejected the password. It is not tried again, because retries
    /// from all nodes would make the server lock the account.
    auth_error: OnceLock<String>,
    /// Logs the first request to the helper. The later ones are retries and probes.
    first_request: Once,
    /// The usage at the last successful probe.
    usage: Mutex<Option<Usage>>,
    /// What the last successful probe has found to be limited.
    limitation: Mutex<Option<String>>,
    /// The pool in which an RBD storage keeps its data, if that is not `pool`.
    data_pool: Option<String>,
    /// The NFS or SMB server, or the first monitor of Ceph, once the storage has been active.
    server: OnceLock<(String, u16)>,
    /// Whether the server accepted the last connection.
    is_server_up: Mutex<Option<bool>>,
    /// The path of a local directory, and its [`related_mounts`] before the last probe.
    mounts: Mutex<Option<(String, Vec<String>)>>,
}

impl StorageConsumer {
    pub(super) fn new(fields: &Fields) -> Self {
        let type_name = fields.get(TYPE).and_then(Value::as_str).unwrap_or_default();
        Self {
            type_name: type_name.to_owned(),
            is_shared: SHARED_TYPES.contains(&type_name)
                || fields.get("shared").is_some_and(|value| value == true),
            libvirt: fields.get("libvirt").is_some_and(|value| value == true),
            auth_error: OnceLock::new(),
            first_request: Once::new(),
            usage: Mutex::default(),
            limitation: Mutex::default(),
            data_pool: fields.get("data-pool").and_then(Value::as_str).map(str::to_owned),
            server: OnceLock::new(),
            is_server_up: Mutex::default(),
            mounts: Mutex::default(),
        }
    }

    pub(super) fn usage(&self) -> Option<Usage> {
        *lock(&self.usage)
    }

    pub(super) fn limitation(&self) -> Option<String> {
        lock(&self.limitation).clone()
    }

    /// Sets up the storage, and checks that it responds.
    pub(super) async fn activate(
        &self,
        path: &Path,
        context: &ApplyContext,
    ) -> Result<ConsumerStatus, ApplyError> {
        if let Some(why) = self.auth_error.get() {
            return Err(ApplyError::Storage(why.clone()));
        }
        let type_name = &self.type_name;
        // Ask first, so that a host that sets up nothing never decrypts the password.
        if !context.helper.is_allowed(&HostRequest::CheckStorageType(type_name.clone())).await? {
            return Err(not_allowed_error(type_name));
        }
        // Persist that this host has set up a storage, so that cleanup is still attempted after an
        // agent restart.
        let sweep = unmount_task_path();
        if context.checkpoints.load::<bool>(&sweep).await.is_none() {
            context.checkpoints.save(&sweep, &true).await;
        }

        let (request, server) = self.activation_request(path, context).await?;
        self.first_request
            .call_once(|| info!(storage = %path, type_name, "setting up the storage"));
        let response = timeout(MOUNT_TIMEOUT, context.helper.request_host(&request)).await;
        let response =
            response.map_err(|_| ApplyError::Storage("the storage does not answer".to_owned()))?;
        let (usage, limitation) = match response {
            Ok(HostResponse::Active(usage)) => (usage, None),
            Ok(HostResponse::Limited(usage, why)) => (usage, Some(why)),
            Ok(_) => return Err(not_allowed_error(type_name)),
            Err(why) if why.to_string().contains(ACCESS_DENIED_MESSAGE) => {
                let why = format!("{why}; it will be retried when its document changes");
                return Err(ApplyError::Storage(self.auth_error.get_or_init(|| why).clone()));
            }
            Err(why) => return Err(why.into()),
        };

        if self.usage().is_none() {
            info!(storage = %path, "the storage is active");
        }
        *lock(&self.usage) = Some(usage);
        *lock(&self.limitation) = limitation;
        if let Some(server) = server {
            self.server.get_or_init(|| server);
        }
        Ok(ConsumerStatus::Done(None))
    }

    /// Returns the request that activates the storage, and the host and port of its server. For a
    /// local directory it also records the current mounts.
    async fn activation_request(
        &self,
        path: &Path,
        context: &ApplyContext,
    ) -> Result<(HostRequest, Option<(String, u16)>), ApplyError> {
        let id = storage_id(path);
        let libvirt = self.libvirt;
        let mut server = None;
        let request = if Volume::TYPES.contains(&self.type_name.as_str()) {
            let volume: Box<Volume> = read_decrypted(&context.membership, path).await?;
            if let Volume::Rbd { monhost, .. } = &*volume {
                server = monhost.first().map(|monitor| (monitor.clone(), MONITOR_PORT));
                HostRequest::ActivateRbd { id, volume, data_pool: self.data_pool.clone() }
            } else {
                let mut is_active = self.usage().is_some();
                if let Volume::Restic(_) = *volume {
                    is_active |= !is_creator(context, path).await;
                }
                HostRequest::ActivateVolume { id, volume, libvirt, is_active }
            }
        } else {
            let storage: Box<Storage> = read_decrypted(&context.membership, path).await?;
            server = storage.server().map(|(host, port)| (host.to_owned(), port));
            if !SHARED_TYPES.contains(&self.type_name.as_str()) {
                let mounts = related_mounts(&storage.path).await;
                *lock(&self.mounts) = Some((storage.path.clone(), mounts));
            }
            HostRequest::ActivateDirectory { id, storage, libvirt }
        };
        Ok((request, server))
    }

    /// Waits until a directory's disk is mounted or unmounted, or a share's server comes or goes.
    pub(super) async fn wait_for_drift(&self, context: &ApplyContext) {
        let recorded = lock(&self.mounts).clone();
        let Some((path, mounts)) = recorded else {
            return self.wait_for_server_change(context).await;
        };
        loop {
            sleep(MOUNT_CHECK_INTERVAL).await;
            if related_mounts(&path).await != mounts {
                return;
            }
        }
    }

    /// Waits until the server of a mounted share stops or starts accepting connections. That only
    /// triggers a probe, which decides the status.
    async fn wait_for_server_change(&self, context: &ApplyContext) {
        let Some((host, port)) = self.server.get() else { return std::future::pending().await };
        loop {
            let connected =
                timeout(SERVER_CHECK_TIMEOUT, context.sender.egress.connect_tcp(host, *port)).await;
            let is_up = connected.is_ok_and(|stream| stream.is_ok());
            let was_up = lock(&self.is_server_up).replace(is_up);
            // Before the first check, the server counts as up, because the storage has been active.
            if was_up.unwrap_or(true) != is_up {
                return;
            }
            sleep(SERVER_CHECK_INTERVAL).await;
        }
    }
}

/// Returns whether this node creates the repository of a restic storage. Two nodes that did so at once
/// would leave it with two keys. It is the node that has added the storage, or else its first node.
async fn is_creator(context: &ApplyContext, path: &Path) -> bool {
    let roster = context.membership.roster();
    let path = path.clone();
    let creator = query_replica(&context.membership, move |replica| {
        let document = replica.document(&path)?;
        let (_, _, change) = document.fields().find(|(field, ..)| field.as_str() == TYPE)?;
        let mut candidates =
            std::iter::once(change.dot.writer.node).chain(roster.current().map(|member| member.id));
        candidates.find(|node| {
            roster.is_current(node)
                && effective_fields_for_node(&path, document, &roster, node).is_some()
        })
    });
    creator.await.flatten() == Some(context.membership.me)
}

fn not_allowed_error(type_name: &str) -> ApplyError {
    ApplyError::Storage(format!(
        "this node does not allow {type_name} storage: as root, run `peerage helper allow storage`"
    ))
}

/// Returns the mount points that may contain a directory. The agent does not resolve the symbolic
/// links above it, so a mount point with the same last component counts too.
async fn related_mounts(directory: &str) -> Vec<String> {
    // Without the table, the periodic probe still notices a change.
    let table = tokio::fs::read("/proc/self/mountinfo").await.unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let directory = FilePath::new(directory);
    // The fifth field is the mount point (proc_pid_mountinfo(5)).
    let points = table.lines().filter_map(|line| line.split(' ').nth(4));
    let related = points.filter(|point| {
        directory.starts_with(point) || FilePath::new(point).file_name() == directory.file_name()
    });
    related.map(str::to_owned).collect()
}

/// Unmounts the storages that no longer apply to this host.
pub(super) async fn unmount_removed_storages(
    context: &ApplyContext,
) -> Result<ConsumerStatus, ApplyError> {
    let has_set_up_storage = context.checkpoints.load::<bool>(&unmount_task_path()).await.is_some();
    if !has_set_up_storage {
        return Ok(ConsumerStatus::Off(None));
    }
    let roster = context.membership.roster();
    let me = context.membership.me;
    let folders = query_replica(&context.membership, move |replica| {
        let mut folders = BTreeMap::new();
        for (path, storage) in storages_for_node(replica, &roster, &me).take(STORAGES_MAX + 1) {
            let folder = storage.fields.get("path").and_then(Value::as_str);
            folders.insert(storage_id(&path), folder.map(str::to_owned));
        }
        folders
    });
    let retained = folders.await.ok_or(DocumentError::Stopping)?;
    if retained.len() > STORAGES_MAX {
        return Err(ApplyError::Invalid(format!(
            "a node sets up only the first {STORAGES_MAX} storages"
        )));
    }
    context.helper.request_if_enabled(&Request::Unmount { but: retained }, TABLE).await?;
    Ok(ConsumerStatus::Off(None))
}

pub(super) fn unmount_task_path() -> Path {
    SWEEP.parse().expect("a word is a path")
}

pub(super) fn storage_id(path: &Path) -> String {
    path.as_str().strip_prefix(STORAGES).unwrap_or_default().to_owned()
}
