//! Activates storages that are not directories, and reads their usage. No command here creates,
//! formats or deletes a volume. The first activation of a restic storage creates its repository.

use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use peerage_storage::{Usage, Volume};
use peerage_types::address::bracketed;

use super::pool_status::{
    PoolStatus, THIN_COLUMNS, check_zfs_pool, read_zfs_state, thin_pool_status, zfs_pool,
    zfs_status,
};
use super::{StorageError, ceph};
use crate::program::{change, require_installed, run, run_with};

const LVM_REPORT: &str = "--noheadings --units b --nosuffix -o";

const ISCSI_SESSIONS: &str = "/sys/class/iscsi_session";

const ISCSI_PORT: u16 = 3260;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The unit of a block device's `size` in sysfs.
const SECTOR_BYTES: u64 = 512;

/// Finds a storage and returns its status. Unless it `is_active`, its volumes are activated.
pub(crate) fn activate(volume: &Volume, is_active: bool) -> Result<PoolStatus, StorageError> {
    volume.check()?;
    let status = match volume {
        Volume::Lvm { vgname, shared } => {
            let report = volume_group_report(vgname)?;
            // A volume of a shared group must be active only on the node that uses it. Autoactivation
            // respects what the administrator has excluded.
            if !is_active && !shared {
                change(&format!("vgchange --activate ay {vgname}"))?;
            }
            Usage::from_vgs(&report).map(PoolStatus::of)
        }
        Volume::Lvmthin { vgname, thinpool } => activate_thin_pool(vgname, thinpool)?,
        Volume::Zfspool { pool } => import_and_probe_dataset(pool)?,
        Volume::Iscsi { portal, target } => Some(PoolStatus::of(log_in(portal, target)?)),
        Volume::Restic(repository) => {
            super::restic::probe(repository, !is_active)?;
            Some(PoolStatus::of(Usage::default()))
        }
        Volume::Rbd { .. } => Some(ceph::probe(None, volume, None)?),
        Volume::Pbs { server, port, datastore, username, password, fingerprint } => {
            let program = "proxmox-backup-client";
            require_installed(program)?;
            let user = username.as_deref().unwrap_or("root@pam");
            let repository = format!("{user}@{}:{port}:{datastore}", bracketed(server));
            let argv = [program, "status", "--output-format", "json", "--repository", &repository];
            let mut variables = vec![("PBS_PASSWORD", password.as_deref().unwrap_or_default())];
            variables
                .extend(fingerprint.as_deref().map(|fingerprint| ("PBS_FINGERPRINT", fingerprint)));
            let remedy = "check the server, `username`, `password` and `fingerprint`";
            let report = run_with(&argv, "", &variables)
                .map_err(|why| StorageError::Unreachable(format!("{why}; {remedy}")))?;
            Usage::from_pbs_status(&report).map(PoolStatus::of)
        }
    };
    status.ok_or_else(|| {
        StorageError::Unusable(format!(
            "the usage report of this {} storage cannot be read",
            volume.type_name()
        ))
    })
}

fn activate_thin_pool(vgname: &str, thinpool: &str) -> Result<Option<PoolStatus>, StorageError> {
    // A missing volume group gets an error of its own.
    volume_group_report(vgname)?;
    let pool = format!("{vgname}/{thinpool}");
    let remedy = "create it with `lvcreate --type thin-pool`";
    let kind = run(&format!("lvs {LVM_REPORT} segtype {pool}"));
    let kind = kind.map_err(|why| StorageError::Unreachable(format!("{why}; {remedy}")))?;
    if kind.trim() != "thin-pool" {
        return Err(StorageError::Unusable(format!("{pool} is not a thin pool: {remedy}")));
    }
    let report_line = format!("lvs --separator | {LVM_REPORT} {THIN_COLUMNS} {vgname}");
    if let Some(status) = thin_pool_status(&run(&report_line)?, thinpool) {
        return Ok(Some(status));
    }
    // An inactive pool reports no usage.
    change(&format!("lvchange --activate y {pool}"))?;
    Ok(thin_pool_status(&run(&report_line)?, thinpool))
}

fn volume_group_report(vgname: &str) -> Result<String, StorageError> {
    require_installed("vgs")?;
    run(&format!("vgs {LVM_REPORT} vg_size,vg_free {vgname}")).map_err(|why| {
        StorageError::Unreachable(format!(
            "{why}; attach its disks or create it with `vgcreate`, or leave this node out of `nodes`"
        ))
    })
}

fn import_and_probe_dataset(dataset: &str) -> Result<Option<PoolStatus>, StorageError> {
    require_installed("zfs")?;
    let pool = zfs_pool(dataset);
    if read_zfs_state(dataset).is_none() {
        // Without `-f`, a pool that another host uses is refused. Without `-N`, the pool would
        // choose where root mounts it.
        let line = format!("zpool import -N -d /dev/disk/by-id -o cachefile=none {pool}");
        change(&line).map_err(|why| {
            StorageError::Unreachable(format!(
                "{why}; attach its disks, or leave this node out of `nodes`"
            ))
        })?;
    }
    check_zfs_pool(dataset)?;

    let report = run(&format!("zfs list -Hp -o used,available {dataset}"))
        .map_err(|why| StorageError::Unreachable(format!("{why}; create it with `zfs create`")))?;
    let volume_sizes = run(&format!("zfs list -Hp -o volsize -t volume -r {dataset}"))?;
    let state = read_zfs_state(dataset).unwrap_or_default();
    Ok(Usage::from_zfs(&report).map(|usage| zfs_status(usage, &state, &volume_sizes)))
}

/// Logs in to an iSCSI target unless there is a session. The total is the size of its LUNs.
fn log_in(portal: &str, target: &str) -> Result<Usage, StorageError> {
    if sessions_of(target).is_empty() {
        require_installed("iscsiadm")?;
        // iscsiadm would keep trying for two minutes.
        connect_to_portal(portal).map_err(|error| {
            StorageError::Unreachable(format!(
                "its portal cannot be reached: {error}; check that {portal} is up"
            ))
        })?;
        let node = format!("iscsiadm --mode node --targetname {target} --portal {portal}");
        // An existing record is kept, because it may hold CHAP credentials.
        if run(&node).is_err() {
            change(&format!("{node} --op new"))?;
        }
        change(&format!("{node} --login")).map_err(|why| {
            StorageError::Unreachable(format!(
                "{why}; check that {portal} is up, exports this target and accepts this initiator"
            ))
        })?;
        // The LUNs appear after the login. If this fails, the next check counts them.
        let _ = run("udevadm settle --timeout=10");
    }

    let mut sessions = sessions_of(target).into_iter();
    let session = sessions.find(|session| read_line(&session.join("state")) == "LOGGED_IN");
    let session = session.ok_or_else(|| {
        StorageError::Unreachable(format!("its session is down: check that {portal} is up"))
    })?;
    let luns = children(&session.join("device")).into_iter().flat_map(|target| children(&target));
    let disks = luns.flat_map(|lun| children(&lun.join("block")));
    let sectors: u64 =
        disks.filter_map(|disk| read_line(&disk.join("size")).parse::<u64>().ok()).sum();
    Ok(Usage { total: Some(sectors * SECTOR_BYTES), ..Usage::default() })
}

fn connect_to_portal(portal: &str) -> io::Result<()> {
    let host = portal.trim_matches(['[', ']']);
    let mut outcome = Err(io::ErrorKind::NotFound.into());
    for address in portal.to_socket_addrs().or_else(|_| (host, ISCSI_PORT).to_socket_addrs())? {
        outcome = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).map(drop);
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

fn sessions_of(target: &str) -> Vec<PathBuf> {
    let mut sessions = children(Path::new(ISCSI_SESSIONS));
    sessions.retain(|session| read_line(&session.join("targetname")) == target);
    sessions
}

fn children(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn read_line(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_default().trim().to_owned()
}
