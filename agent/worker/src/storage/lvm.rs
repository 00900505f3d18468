//! Manages the logical volumes of disks through LVM's commands (lvm(8), lvmthin(7)).

use std::ops::Range;

use peerage_guest::vm::ByteSize;
use peerage_helper::storage::pool_status::METADATA_FULL_PERCENT;
use peerage_vm::spec::LogicalVolume;
use peerage_vm::{Result, fail};

use super::group_claim::GroupClaim;
use crate::error::run;

/// The character of `lv_attr` that is `z` if a thin pool zeroes new blocks.
const LV_ATTR_ZEROING: Range<usize> = 7..8;

/// The character of `vg_attr` that is `c` for a clustered group, and `s` for a shared group.
const VG_ATTR_SHARING: Range<usize> = 5..6;

/// What `lvs` reports of a volume or a thin pool.
pub(crate) struct Report {
    pub(crate) size: u64,
    /// The bytes that are allocated.
    pub(crate) used: u64,
    is_zeroing: bool,
    is_metadata_full: bool,
}

/// Returns the report on a volume, if the group has it. A missing group is an error.
pub(crate) fn find(group: &str, name: &str) -> Result<Option<Report>> {
    let fields = "lv_name,lv_size,data_percent,metadata_percent,lv_attr";
    let rows: Vec<[String; 5]> = query_rows("lvs", fields, group)?;
    let row = rows.into_iter().find(|[row_name, ..]| row_name == name);
    let Some([_, size, data_percent, metadata_percent, attributes]) = row else { return Ok(None) };

    let size: u64 = size.parse().unwrap_or_default();
    // A volume without a percentage counts as fully allocated.
    let data_percent: f64 = data_percent.parse().unwrap_or(100.0);
    let used = (size as f64 * data_percent / 100.0) as u64;
    let is_zeroing = attributes.get(LV_ATTR_ZEROING) == Some("z");
    let is_metadata_full =
        metadata_percent.parse().is_ok_and(|percent: f64| percent >= METADATA_FULL_PERCENT);
    Ok(Some(Report { size, used, is_zeroing, is_metadata_full }))
}

/// Returns the logical volume behind the path of a device, if LVM knows the device.
pub(crate) fn identify(device: &str) -> Option<LogicalVolume> {
    let mut rows: Vec<[String; 3]> = query_rows("lvs", "vg_name,lv_name,pool_lv", device).ok()?;
    let [group, name, pool] = rows.pop()?;
    let pool = if pool.is_empty() { None } else { Some(pool) };
    Some(LogicalVolume { storage: None, group, name, pool })
}

/// Returns the free bytes in a volume's thin pool, or in its group if it has no pool. Refuses a
/// group or a pool that is not safe for VMs.
pub(crate) fn free_bytes(LogicalVolume { group, pool, .. }: &LogicalVolume) -> Result<u64> {
    let row = query_rows("vgs", "vg_free,vg_attr,vg_tags", group)?.pop();
    let [free, attributes, tags] = row.unwrap_or_default();
    GroupClaim::of_this_host().check(group, &tags)?;
    if matches!(attributes.get(VG_ATTR_SHARING), Some("c" | "s")) {
        fail!(Refused, "the volume group {group} is shared between hosts: choose another storage");
    }

    let Some(pool) = pool else { return Ok(free.parse().unwrap_or_default()) };
    match find(group, pool)? {
        Some(report) if report.is_metadata_full => fail!(
            Refused,
            "the metadata of the thin pool {pool} is full: as root, extend it with `lvextend \
             --poolmetadatasize`"
        ),
        Some(report) if report.is_zeroing => Ok(report.size.saturating_sub(report.used)),
        Some(_) => fail!(
            Refused,
            "the thin pool {pool} does not zero new blocks, so a VM could read deleted data: as \
             root, run `lvchange --zero y {group}/{pool}`"
        ),
        None => fail!(Refused, "the volume group {group} has no thin pool {pool}"),
    }
}

/// Returns the paths of a group's disks.
pub(crate) fn physical_volumes(group: &str) -> Result<Vec<String>> {
    Ok(query_rows("vgs", "pv_name", group)?.into_iter().map(|[path]| path).collect())
}

/// Returns the size of a group's extents, to which its volumes are rounded up.
pub(crate) fn extent_bytes(group: &str) -> Result<u64> {
    let [size] = query_rows("vgs", "vg_extent_size", group)?.pop().unwrap_or_default();
    Ok(size.parse().unwrap_or(1))
}

/// Claims a group for this host. Fails if another host has claimed it, also at the same time.
pub(crate) fn claim_group(group: &str) -> Result<()> {
    let claim = GroupClaim::of_this_host();
    let mut tags = group_tags(group)?;
    claim.check(group, &tags)?;
    let own_tag = claim.to_tag();
    if !tags.split(',').any(|tag| tag == own_tag) {
        run(&["vgchange", "--addtag", &own_tag, group])?;
        tags = group_tags(group)?;
    }
    claim.check(group, &tags)
}

fn group_tags(group: &str) -> Result<String> {
    let [tags] = query_rows("vgs", "vg_tags", group)?.pop().unwrap_or_default();
    Ok(tags)
}

/// Creates a volume, which is thin if it has a pool.
pub(crate) fn create(volume: &LogicalVolume, size: ByteSize) -> Result<()> {
    let LogicalVolume { group, pool, name, .. } = volume;
    claim_group(group)?;

    let size = format!("{}b", size.0);
    let mut command = vec!["lvcreate", "--yes", "--name", name];
    match pool {
        Some(pool) => command.extend_from_slice(&["--virtualsize", &size, "--thinpool", pool]),
        None => command.extend_from_slice(&["--size", &size]),
    }
    command.push(group);
    run(&command).map(drop)
}

/// Creates a thin snapshot, which does not depend on its origin.
pub(crate) fn snapshot(volume: &LogicalVolume, origin_name: &str) -> Result<()> {
    let origin = format!("{}/{origin_name}", volume.group);
    run(&["lvcreate", "--snapshot", "--setactivationskip=n", "--name", &volume.name, &origin])
        .map(drop)
}

/// Like [`snapshot`], for one that is never activated.
pub(crate) fn inactive_snapshot(volume: &LogicalVolume, origin_name: &str) -> Result<()> {
    let origin = format!("{}/{origin_name}", volume.group);
    run(&["lvcreate", "--snapshot", "--setactivationskip=y", "--name", &volume.name, &origin])
        .map(drop)
}

pub(crate) fn rename(volume: &LogicalVolume, new_name: &str) -> Result<()> {
    run(&["lvrename", &volume.group, &volume.name, new_name]).map(drop)
}

/// Returns the names of the volumes in the same thin pool as `volume`, or in no pool like it.
pub(crate) fn neighbors(volume: &LogicalVolume) -> Result<Vec<String>> {
    let own_pool = volume.pool.as_deref().unwrap_or_default();
    let rows: Vec<[String; 2]> = query_rows("lvs", "lv_name,pool_lv", &volume.group)?;
    Ok(rows.into_iter().filter(|[_, pool]| pool == own_pool).map(|[name, _]| name).collect())
}

pub(crate) fn extend(volume: &LogicalVolume, size: ByteSize) -> Result<()> {
    run(&["lvextend", "--size", &format!("{}b", size.0), &full_name(volume)]).map(drop)
}

pub(crate) fn activate(volume: &LogicalVolume) -> Result<()> {
    run(&["lvchange", "--activate=y", &full_name(volume)]).map(drop)
}

/// Removes a volume, if it exists. LVM refuses while it is open.
pub(crate) fn remove(volume: &LogicalVolume) -> Result<()> {
    if find(&volume.group, &volume.name)?.is_some() {
        run(&["lvremove", "--yes", &full_name(volume)])?;
    }
    Ok(())
}

fn full_name(volume: &LogicalVolume) -> String {
    format!("{}/{}", volume.group, volume.name)
}

/// Runs `lvs` or `vgs` on a group or a device, and returns its rows. `fields` names the `N`
/// columns, separated by commas. Sizes are in bytes.
fn query_rows<const N: usize>(
    program: &str,
    fields: &str,
    subject: &str,
) -> Result<Vec<[String; N]>> {
    let output = run(&[
        program,
        "--noheadings",
        "--units=b",
        "--nosuffix",
        "--separator=|",
        "-o",
        fields,
        subject,
    ])?;
    Ok(output.lines().filter_map(parse_row::<N>).collect())
}

/// Splits a line of a report into its columns. Returns `None` unless there are exactly `N`.
fn parse_row<const N: usize>(line: &str) -> Option<[String; N]> {
    let columns: Vec<String> = line.trim().split('|').map(str::to_owned).collect();
    columns.try_into().ok()
}
