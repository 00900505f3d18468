//! Sets up storages on this host. The agent never accesses their directories, where a dead server
//! would block it. It sends requests to the helper, with a timeout.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Path, Replica};
use peerage_model::helper::{MOUNT_SECONDS, Request, Storage};
use peerage_model::settings::{TYPE, effective_fields_for_node};
use peerage_types::id::NodeId;
use tokio::time::timeout;

use super::context::ApplyContext;
use super::queue::{query_replica, read_decrypted};
use super::status::{ConsumerDescription, ConsumerStatus};

/// Path prefix of storage documents.
pub(super) const STORAGES: &str = "storage/";

/// Path that identifies the task which unmounts removed storages. No document has this path.
pub(super) const SWEEP: &str = "storage";

/// The table in the helper's allowlist that enables storages.
const TABLE: &str = "storage";

/// The mount.cifs message for rejected credentials (`EACCES`).
const ACCESS_DENIED_MESSAGE: &str = "mount error(13)";

/// Interval between health probes of a storage. It is long because each probe makes systemd start a
/// root process.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(300);

/// Maximum number of storages that a host sets up.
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
        let is_ours = fields.get(TYPE).is_none_or(|of| Storage::TYPES.iter().any(|one| of == one));
        is_ours.then(|| {
            (path.clone(), ConsumerDescription { stamp: document.stamp(), fields, rejection: None })
        })
    })
}

/// Mounts a storage or creates its directory, and checks that it responds. A rejected password is
/// remembered in `auth_error` and not tried again, because retries from all nodes would make the
/// server lock the account.
pub(super) async fn mount_storage(
    path: &Path,
    auth_error: &OnceLock<String>,
    context: &ApplyContext,
) -> Result<ConsumerStatus, String> {
    if let Some(why) = auth_error.get() {
        return Err(why.clone());
    }
    // First check that mounts are enabled, so that a host that mounts nothing never decrypts the
    // password.
    if let off @ Some(_) = context.helper.request_if_enabled(&Request::Mounts, TABLE).await? {
        return Ok(ConsumerStatus::Off(off));
    }
    // Persist that this host has mounted a storage, so that unmounting is still attempted after an
    // agent restart.
    let sweep = unmount_task_path();
    if context.checkpoints.load::<bool>(&sweep).await.is_none() {
        context.checkpoints.save(&sweep, &true).await;
    }
    let request = Request::Mount {
        id: storage_id(path),
        storage: read_decrypted(&context.membership, path).await?,
    };
    let response = timeout(MOUNT_TIMEOUT, context.helper.request(&request)).await;
    match response.map_err(|_| "the storage does not answer")? {
        Err(why) if why.contains(ACCESS_DENIED_MESSAGE) => {
            let why = format!("{why}; it is not tried again until its document changes");
            Err(auth_error.get_or_init(|| why).clone())
        }
        response => response.map(|_| ConsumerStatus::Done(None)),
    }
}

/// Unmounts the storages that no longer apply to this host.
pub(super) async fn unmount_removed_storages(
    context: &ApplyContext,
) -> Result<ConsumerStatus, String> {
    if context.checkpoints.load::<bool>(&unmount_task_path()).await.is_none() {
        return Ok(ConsumerStatus::Off(None));
    }
    let (roster, me) = (context.membership.roster(), context.membership.me);
    let look = move |replica: &Replica| {
        let folder = |one: ConsumerDescription| Some(one.fields.get("path")?.as_str()?.to_owned());
        let storages = storages_for_node(replica, &roster, &me).take(STORAGES_MAX + 1);
        storages.map(|(path, one)| (storage_id(&path), folder(one))).collect::<BTreeMap<_, _>>()
    };
    let but = query_replica(&context.membership, look).await.ok_or("the agent is stopping")?;
    if but.len() > STORAGES_MAX {
        return Err(format!("a node sets up only the first {STORAGES_MAX} storages"));
    }
    context
        .helper
        .request_if_enabled(&Request::Unmount { but }, TABLE)
        .await
        .map(|_| ConsumerStatus::Off(None))
}

pub(super) fn unmount_task_path() -> Path {
    SWEEP.parse().expect("a word is a path")
}

fn storage_id(path: &Path) -> String {
    path.as_str().strip_prefix(STORAGES).unwrap_or_default().to_owned()
}
