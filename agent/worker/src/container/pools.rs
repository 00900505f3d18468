//! The engine's project and storage pools, which are created when they are first needed.
//!
//! A pool has a directory, a subvolume or a dataset of a storage to itself. In a volume group, its
//! volumes are beside those of VMs. No pool is ever deleted, because the engine would take its
//! source with it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use peerage_guest::vm::container::PROJECT;
use peerage_inventory::Kind;
use peerage_vm::container::{ContainerSpec, Location, RootDisk, project_config};
use peerage_vm::host::mounts::Mount;
use peerage_vm::spec::StorageDir;
use peerage_vm::{Result, fail};
use rustix::fs::{fstat, fstatfs};
use rustix::process::geteuid;
use serde::Deserialize;
use serde_json::{Value, json};
use tracing::info;

use super::pool_directory::{check_mount, pool_name, set_leftovers_aside};
use super::record::read_all;
use super::{Containers, pool_image};
use crate::error::AtPath as _;
use crate::state::LockMode;
use crate::storage::files::{self, IfMissing};
use crate::storage::{locations, lvm, space};

const PROJECT_LOCK: &str = "container-project";
/// A rollback holds this lock, shared, while it needs fewer restrictions.
const ROLLBACK_LOCK: &str = "container-rollback";
const LOCK_TIMEOUT: Duration = Duration::from_secs(120);

/// The engine tries once a minute to open a pool that was unavailable when it started.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const LOW_LEVEL: &str = "restricted.containers.lowlevel";

/// The numbers of NFS, CIFS, SMB2, CephFS and FUSE in statfs(2). Their servers decide who can write.
const REMOTE_FILE_SYSTEMS: [u32; 5] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400, 0x6573_5546];

/// The data of LXD's snap, and the file in it from which its daemon reads the snap's options.
const SNAP_DIR: &str = "/var/snap/lxd";
const SNAP_CONFIG: &str = "var/snap/lxd/common/config";

type Table = BTreeMap<String, String>;

#[derive(Deserialize)]
struct Pool {
    name: String,
    config: Table,
}

impl Containers<'_> {
    /// Creates the project, or sets its restrictions to what the allowlist permits now. What a
    /// container already has stays allowed, or the engine would refuse.
    pub(super) fn restrict_project(&self) -> Result<()> {
        let state = &self.worker.state;
        let _lock = state.lock(PROJECT_LOCK, LockMode::Exclusive, LOCK_TIMEOUT)?;
        // A rollback in progress needs the relaxed restrictions, and tightens them at its end.
        if state.lock(ROLLBACK_LOCK, LockMode::Exclusive, Duration::ZERO).is_err() {
            return Ok(());
        }

        self.set_restrictions(self.restrictions_for(&self.all_specs()?)?)
    }

    /// Returns the restrictions that allow what the allowlist permits, and what `specs` have.
    fn restrictions_for(&self, specs: &[ContainerSpec]) -> Result<Table> {
        let allowed = self.worker.policy.containers.clone().unwrap_or_default();
        let allows_nesting = allowed.nesting || specs.iter().any(|spec| spec.nesting);
        let project: Value =
            self.engine.get(&format!("/1.0/projects/{PROJECT}"))?.unwrap_or_default();
        let current_paths =
            project["config"]["restricted.devices.disk.paths"].as_str().unwrap_or_default();

        let mut directories = BTreeSet::from_iter(allowed.directories);
        for mount in specs.iter().flat_map(|spec| &spec.mounts) {
            // The engine refuses links only below an allowed path. So a directory that root no
            // longer lists stays, and is not narrowed to a path at which a container can put one.
            let source = Path::new(&mount.source);
            let parent =
                current_paths.split(',').find(|path| !path.is_empty() && source.starts_with(path));
            directories.insert(parent.unwrap_or(&mount.source).to_owned());
        }
        let mut restrictions = project_config(allows_nesting, &directories);
        // The engine cannot restrict the paths of devices.
        let has_names = !self.worker.policy.device_names(Kind::Container).is_empty();
        if has_names || specs.iter().any(|spec| !spec.devices.is_empty()) {
            restrictions.insert("restricted.devices.unix-char".to_owned(), "allow".to_owned());
        }
        Ok(restrictions)
    }

    /// Lets the engine restore the configuration of a snapshot, until the returned lock is dropped
    /// and the project is restricted again. Incus otherwise refuses its own `volatile` keys. The
    /// instance is stopped, and gets a checked configuration before it starts.
    pub(super) fn relax_project(&self) -> Result<File> {
        let state = &self.worker.state;
        let _lock = state.lock(PROJECT_LOCK, LockMode::Exclusive, LOCK_TIMEOUT)?;
        let rollback_lock = state.lock(ROLLBACK_LOCK, LockMode::Shared, LOCK_TIMEOUT)?;
        let mut specs = Vec::new();
        for record in read_all(state)? {
            specs.push(record.spec);
            specs.extend(record.snapshots.into_iter().map(|snapshot| snapshot.spec));
        }
        let mut restrictions = self.restrictions_for(&specs)?;
        restrictions.insert(LOW_LEVEL.to_owned(), "allow".to_owned());
        self.set_restrictions(restrictions)?;
        Ok(rollback_lock)
    }

    fn set_restrictions(&self, mut config: Table) -> Result<()> {
        self.engine.server()?;
        config.retain(|_, value| !value.is_empty());
        let description = "The containers of peerage";
        let path = format!("/1.0/projects/{PROJECT}");
        let Some(project) = self.engine.get::<Value>(&path)? else {
            let body = json!({"name": PROJECT, "description": description, "config": config});
            return self.engine.run("POST", "/1.0/projects", &body);
        };

        let current = Table::deserialize(&project["config"]).at(&path)?;
        let others = current.iter().filter(|(key, _)| !key.starts_with("restricted"));
        config.extend(others.map(|(key, value)| (key.clone(), value.clone())));
        if config == current {
            return Ok(());
        }
        self.engine.run("PUT", &path, &json!({"description": description, "config": config}))
    }

    fn pools(&self) -> Result<Vec<Pool>> {
        Ok(self.engine.get("/1.0/storage-pools?recursion=1")?.unwrap_or_default())
    }

    fn find_pool(&self, location: &Location) -> Result<Option<String>> {
        let pools = self.pools()?;
        let source = location.source();
        let mut own_pools = pools.into_iter().filter(|pool| pool.name.starts_with(PROJECT));
        let found = own_pools.find(|pool| pool.config.get("source") == Some(&source));
        let Some(pool) = found else { return Ok(None) };

        if let Location::Lvm { group, pool: thin_pool } = location
            && pool.config.get("lvm.thinpool_name") != thin_pool.as_ref()
        {
            fail!(
                Refused,
                "Incus or LXD already uses the volume group {group} through another storage, and \
                 can use it only once: choose that storage"
            );
        }
        Ok(Some(pool.name))
    }

    /// Returns the name of the pool for a disk, which this creates if it is missing.
    pub(super) fn provide_pool(&self, disk: &RootDisk) -> Result<String> {
        let lock = self.worker.state.lock(PROJECT_LOCK, LockMode::Exclusive, LOCK_TIMEOUT)?;
        if disk.location.image_dir().is_some() {
            // Only the storage knows whether its directory must be a mount point.
            let storage = locations::find_any(self.worker, &disk.storage)?;
            let dir = locations::root_dir(self.worker, storage)?;
            check_only_root_writes(&dir)?;
            pool_image::provide(&dir)?;
        }
        if let Some(dir) = disk.location.dir() {
            check_only_root_writes(dir)?;
        }
        if let Location::Lvm { group, .. } = &disk.location {
            check_shares_lvm_lock(self.worker.system.root(), self.engine.api.socket()?)?;
            lvm::claim_group(group)?;
        }
        let Some(name) = self.find_pool(&disk.location)? else { return self.create_pool(disk) };
        drop(lock);

        // The storage can have a new, empty disk.
        if let Some(dir) = disk.location.dir() {
            files::open_dir(dir, Location::SUBDIRECTORY, IfMissing::Create)?;
        }
        check_mount(&disk.location)?;
        self.wait_until_open(&name, &disk.storage)?;
        Ok(name)
    }

    fn is_open(&self, pool: &str) -> Result<bool> {
        let pool: Option<Value> = self.engine.get(&format!("/1.0/storage-pools/{pool}"))?;
        Ok(pool.is_none_or(|pool| pool["status"] != "Unavailable"))
    }

    fn wait_until_open(&self, pool: &str, storage: &str) -> Result<()> {
        if self.is_open(pool)? {
            return Ok(());
        }

        let channel = &self.worker.channel;
        channel.report(format_args!("waiting up to a minute until Incus or LXD opens {storage}"));
        let deadline = Instant::now() + REOPEN_TIMEOUT;
        while !self.is_open(pool)? {
            channel.check_cancelled()?;
            if Instant::now() > deadline {
                fail!(
                    Failed,
                    "Incus or LXD cannot open the storage {storage}: its journal shows why"
                );
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn create_pool(&self, disk: &RootDisk) -> Result<String> {
        if let Some(dir) = disk.location.dir() {
            let pools = self.pools()?;
            let sources: Vec<&String> =
                pools.iter().filter_map(|pool| pool.config.get("source")).collect();
            set_leftovers_aside(self.worker, dir, &sources)?;
        }

        let source = disk.location.source();
        let mut config = json!({"source": source});
        let driver = match &disk.location {
            Location::Directory(dir) => {
                files::open_dir(dir, Location::SUBDIRECTORY, IfMissing::Create)?;
                "dir"
            }
            Location::Btrfs(_) => "btrfs",
            Location::Zfs(_) => {
                // Otherwise the snapshots would count towards the size of a disk.
                config["volume.zfs.use_refquota"] = json!("true");
                "zfs"
            }
            Location::Lvm { pool, .. } => {
                config["lvm.vg.force_reuse"] = json!("true");
                match pool {
                    Some(pool) => config["lvm.thinpool_name"] = json!(pool),
                    None => config["lvm.use_thinpool"] = json!("false"),
                }
                "lvm"
            }
        };
        let name = pool_name(&disk.location);
        let description = format!("The storage {} of peerage", disk.storage);
        let body =
            json!({"name": name, "driver": driver, "description": description, "config": config});
        info!(pool = name, source, "creating the pool");
        match self.engine.run("POST", "/1.0/storage-pools", &body) {
            Ok(()) => Ok(name),
            Err(why) if driver == "zfs" => fail!(
                Failed,
                "{why}; if {source} is left from a former installation, give it another name with \
                 `zfs rename`"
            ),
            Err(why) => Err(why),
        }
    }

    /// Returns the free bytes for a disk. That is unknown for a volume group or a dataset that has
    /// no pool yet.
    pub(super) fn free_bytes(&self, location: &Location) -> Result<Option<u64>> {
        if let Some(dir) = location.image_dir().as_ref().or(location.dir()) {
            return space::free_bytes(dir).map(Some);
        }
        let Some(pool) = self.find_pool(location)? else { return Ok(None) };
        let path = format!("/1.0/storage-pools/{pool}/resources");
        let resources: Value = self.engine.get(&path)?.unwrap_or_default();
        let total = resources["space"]["total"].as_u64().unwrap_or_default();
        let used = resources["space"]["used"].as_u64().unwrap_or_default();
        Ok(Some(total.saturating_sub(used)))
    }

    /// Checks that a new disk with this much data fits on its storage.
    pub(crate) fn check_space(&self, disk: &RootDisk, used_bytes: u64) -> Result<()> {
        let is_thick = matches!(disk.location, Location::Lvm { pool: None, .. });
        let needed = if is_thick { disk.size.0 } else { used_bytes };
        match self.free_bytes(&disk.location)? {
            Some(free) => space::require(&disk.storage, free, needed),
            None => Ok(()),
        }
    }
}

/// Returns whether a storage keeps a container within the size of its disk.
pub(super) fn enforces_size(location: &Location) -> Result<bool> {
    let Location::Directory(dir) = location else { return Ok(true) };
    let table = files::mount_table()?;
    Ok(Mount::containing(&table, &dir.root).is_some_and(|mount| mount.has("prjquota")))
}

/// Refuses an engine that could rewrite a volume group's metadata while the host's LVM does. LXD's snap has
/// its own LVM and its own /run/lock, unless `lvm.external` is set (`daemon.start` in lxd-pkg-snap).
fn check_shares_lvm_lock(root: &Path, socket: &Path) -> Result<()> {
    let config = fs::read_to_string(root.join(SNAP_CONFIG)).unwrap_or_default();
    if socket.starts_with(SNAP_DIR) && !config.lines().any(|line| line == "lvm_external=true") {
        fail!(
            Refused,
            "LXD's snap does not share the locks of the host's LVM, so it could damage the volume \
             group: as root, run `snap set lxd lvm.external=true; systemctl reload snap.lxd.daemon`"
        );
    }
    Ok(())
}

/// The engine follows links in the path of a pool, so nobody else may be able to plant one.
fn check_only_root_writes(dir: &StorageDir) -> Result<()> {
    let path = &dir.root;
    let opened = files::open_dir(dir, "", IfMissing::Fail)?;
    if REMOTE_FILE_SYSTEMS.contains(&(fstatfs(&opened).at(path)?.f_type as u32)) {
        fail!(
            Refused,
            "{path} is on a network or FUSE file system, so it cannot hold containers: choose a \
             local storage"
        );
    }

    let status = fstat(&opened).at(path)?;
    let is_group_writable = status.st_mode & 0o020 != 0 && status.st_gid != 0;
    let is_world_writable = status.st_mode & 0o002 != 0;
    if status.st_uid != geteuid().as_raw() || is_group_writable || is_world_writable {
        fail!(
            Refused,
            "other users than root can write to {path}, so it cannot hold containers: as root, run \
             `chown root {path}; chmod go-w {path}`"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fakes::sysfs::FakeSysfs;

    /// `daemon.start` in lxd-pkg-snap sources the file, and tests `lvm_external`.
    #[test]
    fn snap_gets_a_volume_group_only_with_the_lvm_of_the_host() {
        let root = tempfile::tempdir().unwrap();
        let host = FakeSysfs::new(root.path());
        let snap = Path::new("/var/snap/lxd/common/lxd/unix.socket");
        assert!(check_shares_lvm_lock(root.path(), snap).is_err());

        host.write(SNAP_CONFIG, "ceph_external=true\nlvm_external=false");
        let error = check_shares_lvm_lock(root.path(), snap).unwrap_err();
        assert!(error.message.contains("snap set lxd lvm.external=true"), "{error}");
        check_shares_lvm_lock(root.path(), Path::new("/var/lib/incus/unix.socket")).unwrap();

        host.write(SNAP_CONFIG, "ceph_external=false\nlvm_external=true");
        check_shares_lvm_lock(root.path(), snap).unwrap();
    }
}
