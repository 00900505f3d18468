//! Sets up storages on this host. The agent never accesses their directories, where a dead server
//! would block it. It sends requests to the helper, with a timeout.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Path, Replica};
use peerage_model::hands::{MOUNT_SECONDS, Request, Storage};
use peerage_model::settings::{TYPE, for_node};
use peerage_types::id::NodeId;
use tokio::time::timeout;

use super::due::{opened, read};
use super::ground::Ground;
use super::standing::{Description, Standing};

/// Path prefix of storage documents.
pub(super) const STORAGES: &str = "storage/";

/// Path of the consumer that unmounts removed storages. No document has this path.
pub(super) const SWEEP: &str = "storage";

/// The table in the helper's allowlist that enables storages.
const TABLE: &str = "storage";

/// The mount.cifs message for rejected credentials (`EACCES`).
const DENIED: &str = "mount error(13)";

/// Interval between health probes of a storage. Each probe makes systemd start a root process.
pub(super) const PROBE_EVERY: Duration = Duration::from_secs(300);

/// Maximum number of storages that a host sets up.
pub(super) const STORAGES_MAX: usize = 256;

/// Timeout for the helper to set up one storage.
const PATIENCE: Duration = Duration::from_secs(4 * MOUNT_SECONDS);

/// Returns the storages that this host should set up. A storage with an invalid document has no
/// fields.
pub(super) fn described(
    replica: &Replica,
    roster: &Roster,
    me: &NodeId,
) -> impl Iterator<Item = (Path, Description)> {
    replica.documents(STORAGES).filter_map(move |(path, document)| {
        let fields = for_node(path, document, roster, me)?;
        let is_ours = fields.get(TYPE).is_none_or(|of| Storage::TYPES.iter().any(|one| of == one));
        is_ours
            .then(|| (path.clone(), Description { stamp: document.stamp(), fields, refused: None }))
    })
}

/// Mounts a storage or creates its directory, and checks that it responds. `denied` remembers a
/// rejected password, because retries from all nodes would make the server lock the account.
pub(super) async fn mount(
    path: &Path,
    denied: &OnceLock<String>,
    ground: &Ground,
) -> Result<Standing, String> {
    if let Some(why) = denied.get() {
        return Err(why.clone());
    }
    // Do not decrypt a password on a host that mounts nothing.
    if let off @ Some(_) = ground.hands.follow(&Request::Mounts, TABLE).await? {
        return Ok(Standing::Off(off));
    }
    // Record that there may be something to unmount, for the next agent run.
    let sweep = sweep_path();
    if ground.records.of::<bool>(&sweep).await.is_none() {
        ground.records.keep(&sweep, &true).await;
    }
    let request =
        Request::Mount { id: id_of(path), storage: opened(&ground.membership, path).await? };
    let asked = timeout(PATIENCE, ground.hands.ask(&request)).await;
    match asked.map_err(|_| "the storage does not answer")? {
        Err(why) if why.contains(DENIED) => {
            let why = format!("{why}; it is not tried again until its document changes");
            Err(denied.get_or_init(|| why).clone())
        }
        asked => asked.map(|_| Standing::Done(None)),
    }
}

/// Unmounts the storages that no longer apply to this host.
pub(super) async fn sweep(ground: &Ground) -> Result<Standing, String> {
    if ground.records.of::<bool>(&sweep_path()).await.is_none() {
        return Ok(Standing::Off(None));
    }
    let (roster, me) = (ground.membership.roster(), ground.membership.me);
    let look = move |replica: &Replica| {
        let folder = |one: Description| Some(one.fields.get("path")?.as_str()?.to_owned());
        let storages = described(replica, &roster, &me).take(STORAGES_MAX + 1);
        storages.map(|(path, one)| (id_of(&path), folder(one))).collect::<BTreeMap<_, _>>()
    };
    let but = read(&ground.membership, look).await.ok_or("the agent is stopping")?;
    if but.len() > STORAGES_MAX {
        return Err(format!("a node sets up only the first {STORAGES_MAX} storages"));
    }
    ground.hands.follow(&Request::Unmount { but }, TABLE).await.map(|_| Standing::Off(None))
}

pub(super) fn sweep_path() -> Path {
    SWEEP.parse().expect("a word is a path")
}

fn id_of(path: &Path) -> String {
    path.as_str().strip_prefix(STORAGES).unwrap_or_default().to_owned()
}
