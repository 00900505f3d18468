//! The connections, which are the files `ID.ceph` among the records of the storages.

use std::collections::BTreeMap;

use std::path::{Path, PathBuf};
use std::{fs, io};

use peerage_base::atomic_file::Replacement;
use peerage_guest::vm::is_ceph_fsid;
use tracing::info;

use super::client::CephClient;
use crate::files::error_at;
use crate::storage::records::{STATE_DIR, recorded_ids, write_or_remove};

const EXTENSION: &str = ".ceph";

/// How a storage reaches its cluster. It has no `Debug`, because of the key.
#[derive(Clone, PartialEq, Eq)]
pub struct CephConnection {
    /// The ID of the storage.
    pub storage: String,
    /// The ID of the cluster.
    pub fsid: String,
    /// The user, without `client.`.
    pub user: String,
    pub(super) monitors: String,
    pub(super) key: String,
}

impl CephConnection {
    /// Returns the connection of a storage, if its probe has succeeded with a key.
    pub fn of_storage(id: &str) -> Option<Self> {
        Self::parse(id, &fs::read_to_string(record_path(id)).ok()?)
    }

    /// Returns a connection to a cluster: that of `storage`, or else any other. So a volume stays with
    /// its cluster, whatever becomes of its storage's settings.
    pub fn of_cluster(fsid: &str, storage: &str) -> Option<Self> {
        let preferred = Self::of_storage(storage).filter(|connection| connection.fsid == fsid);
        preferred.or_else(|| Self::all().into_iter().find(|connection| connection.fsid == fsid))
    }

    pub(super) fn all() -> Vec<Self> {
        sorted_ids().iter().filter_map(|id| Self::of_storage(id)).collect()
    }

    /// Returns the path of its configuration.
    pub fn path(&self) -> PathBuf {
        record_path(&self.storage)
    }

    /// Returns its client.
    pub fn client(&self) -> CephClient {
        let config = format!("--conf={}", self.path().display());
        CephClient { options: vec![config, "--id".to_owned(), self.user.clone()] }
    }

    /// Stores it, unless it is unchanged.
    pub(super) fn store(&self) -> io::Result<()> {
        if Self::of_storage(&self.storage).as_ref() == Some(self) {
            return Ok(());
        }
        let path = self.path();
        fs::create_dir_all(STATE_DIR)
            .and_then(|()| Replacement::new(&path).mode(0o600).write(self.to_config().as_bytes()))
            .map_err(|error| error_at(&path, error))?;
        info!("stored the Ceph connection of storage/{}", self.storage);
        Ok(())
    }

    /// Removes the connection of a storage that no longer has a key.
    pub(super) fn remove(id: &str) {
        // It exists only if the storage had a key before.
        if fs::remove_file(record_path(id)).is_ok() {
            info!("removed the Ceph connection of storage/{id}");
        }
    }

    /// The timeouts are for qemu-img. Ceph ignores the option with the user.
    fn to_config(&self) -> String {
        let Self { fsid, user, monitors, key, .. } = self;
        format!(
            "[global]\nfsid = {fsid}\nmon_host = {monitors}\npeerage_user = {user}\nkey = {key}\n\
             keyring = /dev/null\nclient_mount_timeout = 30\nrados_mon_op_timeout = 120\n\
             rados_osd_op_timeout = 120\n"
        )
    }

    fn parse(id: &str, config: &str) -> Option<Self> {
        let options: BTreeMap<&str, &str> =
            config.lines().filter_map(|line| line.split_once(" = ")).collect();

        Some(Self {
            storage: id.to_owned(),
            fsid: options.get("fsid").filter(|fsid| is_ceph_fsid(fsid))?.to_string(),
            user: options.get("peerage_user")?.to_string(),
            monitors: options.get("mon_host")?.to_string(),
            key: options.get("key")?.to_string(),
        })
    }
}

/// Removes the connections of all storages except `retained`.
pub(crate) async fn forget_except<T>(retained: &BTreeMap<String, T>) -> io::Result<()> {
    for id in sorted_ids().iter().filter(|id| !retained.contains_key(*id)) {
        write_or_remove(record_path(id), None, 0o600).await?;
    }
    Ok(())
}

fn sorted_ids() -> Vec<String> {
    let mut ids = recorded_ids(EXTENSION);
    ids.sort();
    ids
}

/// The ID of a storage can come from another host's record, and must not lead out of the directory.
fn record_path(id: &str) -> PathBuf {
    Path::new(STATE_DIR).join(format!("{}{EXTENSION}", id.replace('/', "+")))
}
