//! Storages on this host. The agent never touches their folders, where a dead server would hold it: it asks its
//! hands, and waits for them with a bound.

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

/// Below this path stand the storages.
pub(super) const STORAGES: &str = "storage/";

/// The path of the consumer that unmounts storages which are gone. No document has it.
pub(super) const SWEEP: &str = "storage";

/// The table of `hands.toml` that turns storages on.
const TABLE: &str = "storage";

/// What mount.cifs says where the server refuses the user (`EACCES`).
const DENIED: &str = "mount error(13)";

/// How often a storage is asked whether it answers. Each time systemd starts a process of root.
pub(super) const PROBE_EVERY: Duration = Duration::from_secs(300);

/// How many storages a host sets up.
pub(super) const STORAGES_MAX: usize = 256;

/// How long the hands may take for one storage.
const PATIENCE: Duration = Duration::from_secs(4 * MOUNT_SECONDS);

/// The storages that this host is to set up. One whose document does not fit has no fields.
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

/// Mounts a storage or makes its folder, and finds out whether it answers. `denied` keeps that the server refused the
/// password: if all nodes tried it again and again, the server would lock the account.
pub(super) async fn mount(
    path: &Path,
    denied: &OnceLock<String>,
    ground: &Ground,
) -> Result<Standing, String> {
    if let Some(why) = denied.get() {
        return Err(why.clone());
    }
    // No password is opened for a host that mounts nothing.
    if let off @ Some(_) = ground.hands.follow(&Request::Mounts, TABLE).await? {
        return Ok(Standing::Off(off));
    }
    // So the next agent knows that there may be something to unmount.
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

/// Unmounts the storages that are not for this host any more.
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
    let but = read(&ground.membership, look).await.ok_or("the agent stops")?;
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
