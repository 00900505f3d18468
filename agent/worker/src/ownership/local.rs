//! What the state directory has about ownership. The hook needs it without the agent.

use std::fs::{self, File};

use peerage_base::atomic_file::Replacement;
use peerage_guest::vm::VmId;
use peerage_inventory::machine_id_hash;
use peerage_vm::Result;
use peerage_vm::ownership::HostIdentity;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::error::{AtPath as _, optional};
use crate::state::{LOCK_TIMEOUT, LockMode, OWNER, StateDir, durable};
use crate::worker::Worker;

/// The extension of the file with which root declares this host the owner.
pub(crate) const OVERRIDE: &str = "owner.force";

/// How many former node IDs are remembered.
const FORMER_NODES_MAX: usize = 8;

/// This host's knowledge of one VM. A VM of 0.3 has the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LocalOwnership {
    /// The generation in which this host got the VM.
    pub(crate) generation: u64,
    /// Whether the VM's secrets go to its storages. It is kept here, so that nobody can request the
    /// secrets by writing to a storage.
    pub(crate) stores_secrets: bool,
}

impl LocalOwnership {
    pub(crate) fn read(state: &StateDir, id: &VmId) -> Result<Self> {
        read_or_default(&state.path(id, OWNER))
    }

    /// Stores it. The caller holds the owner lock, or the VM is not committed yet.
    pub(crate) fn write(self, state: &StateDir, id: &VmId) -> Result<()> {
        if Self::read(state, id)? == self {
            return Ok(());
        }
        write_json(state, &state.path(id, OWNER), &self)
    }
}

/// This host's identity, as of the last worker that has needed it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LocalIdentity {
    pub(crate) current: HostIdentity,
    /// The IDs that its node had before, the latest first.
    pub(crate) former_nodes: Vec<String>,
}

impl LocalIdentity {
    pub(crate) fn read(state: &StateDir) -> Result<Self> {
        let mut identity: Self = read_or_default(&identity_path(state))?;
        let machine_id = fs::read_to_string("/etc/machine-id").unwrap_or_default();
        identity.current.host = machine_id_hash(&machine_id);
        Ok(identity)
    }

    /// Reads the identity, and applies what the agent says of its node.
    pub(crate) fn of_worker(worker: &Worker) -> Result<Self> {
        let mut identity = Self::read(&worker.state)?;
        let Self { current, former_nodes } = &mut identity;
        let context = &worker.context;
        current.node.clone_from(&context.node);

        // A node that has left its cluster keeps its last IDs.
        if !context.node_id.is_empty() {
            current.cluster = Some(context.cluster.clone());
            if let Some(former) = current.node_id.replace(context.node_id.clone())
                && former != context.node_id
            {
                former_nodes.insert(0, former);
                former_nodes.truncate(FORMER_NODES_MAX);
            }
        }
        Ok(identity)
    }

    /// Like [`Self::of_worker`], and stores the result if it has changed.
    pub(crate) fn refresh(worker: &Worker) -> Result<Self> {
        let state = &worker.state;
        let identity = Self::of_worker(worker)?;
        if identity.current.installation.is_some() && identity == Self::read(state)? {
            return Ok(identity);
        }

        let _lock = state.lock("host", LockMode::Exclusive, LOCK_TIMEOUT)?;
        let mut identity = Self::of_worker(worker)?;
        if identity.current.installation.is_none() {
            identity.current.installation = Some(format!("{:032x}", rand::random::<u128>()));
        }
        write_json(state, &identity_path(state), &identity)?;
        Ok(identity)
    }
}

/// Takes a VM's owner lock.
pub(crate) fn lock(state: &StateDir, id: &VmId) -> Result<File> {
    state.lock(format!("{id}.{OWNER}"), LockMode::Exclusive, LOCK_TIMEOUT)
}

/// Sets whether a VM's secrets go to its storages, from the next update of its records on.
pub(crate) fn set_stores_secrets(state: &StateDir, id: &VmId, stores_secrets: bool) -> Result<()> {
    let _lock = lock(state, id)?;
    LocalOwnership { stores_secrets, ..LocalOwnership::read(state, id)? }.write(state, id)
}

fn identity_path(state: &StateDir) -> String {
    state.path("host", "identity")
}

/// Reads a file. A damaged one counts as missing, so that it cannot lock the owner out.
fn read_or_default<T: DeserializeOwned + Default>(path: &str) -> Result<T> {
    let Some(bytes) = optional(fs::read(path).at(path))? else { return Ok(T::default()) };
    match serde_json::from_slice(&bytes) {
        Ok(value) => Ok(value),
        Err(error) => {
            warn!(path, %error, "ignoring a damaged file");
            Ok(T::default())
        }
    }
}

/// Replaces a file. It has a temporary file of its own, because the VM's lock may not be held.
fn write_json(state: &StateDir, path: &str, value: &impl Serialize) -> Result<()> {
    let replacement = Replacement::new(path).temp_path(format!("{path}.new"));
    durable::replace(replacement, &serde_json::to_vec_pretty(value).at(path)?, path)?;
    state.sync()
}
