//! Manages the volumes of disks through the commands of ZFS (zfs(8), zfsprops(7)).

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use peerage_base::atomic_file::Replacement;
use peerage_guest::vm::{ByteSize, VmError, VmErrorKind};
use peerage_helper::storage::pool_status::check_zfs_pool;
use peerage_vm::spec::ZfsVolume;
use peerage_vm::{Result, fail};

use crate::error::{AtPath as _, run};

/// How long udev may take to link a device, or to close one that it probes.
const UDEV_TIMEOUT: Duration = Duration::from_secs(45);
const UDEV_INTERVAL: Duration = Duration::from_millis(100);

/// udev's helper that prints the name of the volume behind a device.
const ZVOL_ID: &str = "/lib/udev/zvol_id";

/// The properties of every new volume. The host must not see the guest's partitions, or it could
/// activate the guest's volume groups.
const PROPERTIES: [&str; 4] = ["-o", "volmode=dev", "-o", "snapdev=hidden"];

/// A rule for udev, between those that identify a device (60) and those of mdadm (64) and LVM (69).
/// Those would activate an array or a volume group that a guest has made on its whole disk.
const UDEV_RULE_FILE: &str = "/etc/udev/rules.d/61-peerage-volumes.rules";
const UDEV_RULE: &str = "# Written by peerage. The host must not activate what is on a guest's disk.\n\
    KERNEL==\"zd*\", SYMLINK==\"zvol/*/vm-????????-????-????-????-????????????-disk*\", \
    ENV{ID_FS_TYPE}=\"\", ENV{DM_UDEV_DISABLE_OTHER_RULES_FLAG}=\"1\"\n";

/// A snapshot of a volume.
pub(crate) struct ZfsSnapshot {
    /// The part after the `@`.
    pub(crate) name: String,
    /// The full name of a clone, if it has any.
    pub(crate) clone: Option<String>,
    pub(crate) has_hold: bool,
}

/// Runs `zfs` for a volume. It would hang, beyond the reach of any signal, on a suspended pool.
fn zfs(volume: &ZfsVolume, arguments: &[&str]) -> Result<String> {
    check_pool(volume)?;
    run(&[&["zfs"], arguments].concat()).map_err(|error| {
        // zfs(8) has the same exit code for every failure.
        if !error.message.contains("out of space") {
            return error;
        }
        VmErrorKind::Refused.error(format_args!(
            "the ZFS dataset {dataset} is too full: free some space; unless a volume is sparse, a \
             snapshot needs as much as the volume has data",
            dataset = volume.dataset
        ))
    })
}

/// Like [`zfs`], for a command that fails while udev has the device open.
fn zfs_when_idle(volume: &ZfsVolume, arguments: &[&str]) -> Result<()> {
    let deadline = Instant::now() + UDEV_TIMEOUT;
    loop {
        match zfs(volume, arguments) {
            Err(error) if is_busy(&error) && Instant::now() < deadline => {
                thread::sleep(UDEV_INTERVAL)
            }
            result => return result.map(drop),
        }
    }
}

pub(crate) fn check_pool(volume: &ZfsVolume) -> Result<()> {
    check_zfs_pool(&volume.dataset).map_err(|why| VmErrorKind::Refused.error(why))
}

/// Returns the names of all volumes in the same dataset as `volume`. A missing dataset is an error.
pub(crate) fn neighbors(volume: &ZfsVolume) -> Result<Vec<String>> {
    let arguments = ["list", "-H", "-o", "name", "-s", "name", "-t", "volume", "-d", "1"];
    let output = zfs(volume, &[&arguments[..], &[&volume.dataset]].concat())?;
    let prefix = format!("{}/", volume.dataset);
    Ok(output.lines().filter_map(|line| line.strip_prefix(&prefix)).map(str::to_owned).collect())
}

pub(crate) fn exists(volume: &ZfsVolume) -> Result<bool> {
    Ok(neighbors(volume)?.contains(&volume.name))
}

/// Reads a numeric property of `subject`, which is the volume or its dataset.
pub(crate) fn read_number(volume: &ZfsVolume, property: &str, subject: &str) -> Result<u64> {
    let output = zfs(volume, &["get", "-Hp", "-o", "value", property, subject])?;
    match output.trim().parse() {
        Ok(number) => Ok(number),
        Err(_) => fail!(Failed, "ZFS reports no {property} for {subject}"),
    }
}

/// Creates a volume, with its size rounded up to its blocks.
pub(crate) fn create(volume: &ZfsVolume, size: ByteSize) -> Result<()> {
    let size = size.0.next_multiple_of(volume.block_size.0.max(1)).to_string();
    let block_size = volume.block_size.0.to_string();
    let name = volume.full_name();
    let mut arguments = vec!["create", "-V", &size, "-b", &block_size];
    if volume.is_sparse {
        arguments.push("-s");
    }
    zfs(volume, &[&arguments[..], &PROPERTIES, &[&name]].concat()).map(drop)
}

/// Creates a volume as a clone of `snapshot`, which is a full name.
pub(crate) fn clone(volume: &ZfsVolume, snapshot: &str) -> Result<()> {
    zfs(volume, &[&["clone"][..], &PROPERTIES, &[snapshot, &volume.full_name()]].concat()).map(drop)
}

/// Grows a volume to at least `size`. ZFS would also shrink it.
pub(crate) fn extend(volume: &ZfsVolume, size: ByteSize) -> Result<()> {
    let name = volume.full_name();
    let size = size.0.next_multiple_of(read_number(volume, "volblocksize", &name)?.max(1));
    if size > read_number(volume, "volsize", &name)? {
        zfs(volume, &["set", &format!("volsize={size}"), &name])?;
    }
    Ok(())
}

pub(crate) fn set_name(volume: &ZfsVolume, new_name: &str) -> Result<()> {
    let renamed = format!("{}/{new_name}", volume.dataset);
    zfs_when_idle(volume, &["rename", &volume.full_name(), &renamed])
}

/// Destroys a volume with its snapshots, if it exists. ZFS refuses while it is open or has a clone.
pub(crate) fn destroy(volume: &ZfsVolume) -> Result<()> {
    if exists(volume)? {
        zfs_when_idle(volume, &["destroy", "-r", &volume.full_name()])?;
    }
    Ok(())
}

/// Installs [`UDEV_RULE`]. udev notices a new file by itself.
pub(crate) fn hide_contents_from_host() -> Result<()> {
    let path = Path::new(UDEV_RULE_FILE);
    let has_udev = path.parent().is_some_and(Path::is_dir);
    if !has_udev || fs::read_to_string(path).is_ok_and(|rule| rule == UDEV_RULE) {
        return Ok(());
    }
    Replacement::new(path).mode(0o644).write(UDEV_RULE.as_bytes()).at(UDEV_RULE_FILE)
}

/// Waits until the volume's path leads to its device. udev makes and removes the links some time
/// after ZFS has changed a volume, so a link can be missing, or lead to another volume.
pub(crate) fn wait_for_device(volume: &ZfsVolume) -> Result<()> {
    check_pool(volume)?;
    if is_linked(volume) {
        return Ok(());
    }
    let path = volume.path();
    if !exists(volume)? {
        fail!(NotFound, "{path} does not exist");
    }

    let deadline = Instant::now() + UDEV_TIMEOUT;
    while !is_linked(volume) {
        if Instant::now() > deadline {
            fail!(
                Failed,
                "udev has not created {path}: check that udev runs, and that `volmode` of the \
                 volume is not none"
            );
        }
        thread::sleep(UDEV_INTERVAL);
    }
    Ok(())
}

/// Returns whether the volume's path leads to its device. Without [`ZVOL_ID`], any device counts.
fn is_linked(volume: &ZfsVolume) -> bool {
    let Ok(device) = fs::canonicalize(volume.path()) else { return false };
    if !Path::new(ZVOL_ID).exists() {
        return true;
    }
    run(&[ZVOL_ID, &device.to_string_lossy()]).is_ok_and(|name| name.trim() == volume.full_name())
}

/// Returns the snapshots of a volume, oldest first.
pub(crate) fn snapshots(volume: &ZfsVolume) -> Result<Vec<ZfsSnapshot>> {
    if !exists(volume)? {
        return Ok(Vec::new());
    }
    let arguments =
        ["list", "-Hp", "-o", "name,userrefs,clones", "-s", "createtxg", "-t", "snapshot"];
    let output = zfs(volume, &[&arguments[..], &["-d", "1", &volume.full_name()]].concat())?;
    Ok(output.lines().filter_map(parse_snapshot).collect())
}

fn parse_snapshot(line: &str) -> Option<ZfsSnapshot> {
    let mut columns = line.split('\t');
    let (_volume, name) = columns.next()?.split_once('@')?;
    let has_hold = columns.next()? != "0";
    // Without clones, the column is empty or `-`.
    let first_clone = columns.next().and_then(|clones| clones.split(',').next());
    let clone = first_clone.filter(|clone| !matches!(*clone, "" | "-")).map(str::to_owned);
    Some(ZfsSnapshot { name: name.to_owned(), clone, has_hold })
}

pub(crate) fn take_snapshot(volume: &ZfsVolume, name: &str) -> Result<()> {
    zfs(volume, &["snapshot", &volume.snapshot_name(name)]).map(drop)
}

/// Rolls a volume back, and destroys its later snapshots. ZFS refuses if one of them has a clone.
pub(crate) fn roll_back(volume: &ZfsVolume, name: &str) -> Result<()> {
    zfs_when_idle(volume, &["rollback", "-r", &volume.snapshot_name(name)])
}

/// Destroys a snapshot, at once or together with its last clone.
pub(crate) fn destroy_snapshot(volume: &ZfsVolume, name: &str) -> Result<()> {
    zfs_when_idle(volume, &["destroy", "-d", &volume.snapshot_name(name)])
}

fn is_busy(error: &VmError) -> bool {
    error.message.contains("dataset is busy")
}
