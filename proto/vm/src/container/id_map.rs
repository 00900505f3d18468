//! Translates between the user and group IDs of a container and those on its storage.
//!
//! The two are the same where the engine can use an ID-mapped mount. Elsewhere it shifts the owners,
//! the ACLs and the capabilities of all files before a start. Archives always have the container's
//! own IDs, so they fit any host.

use serde::Deserialize;

use super::tar::{ACL_ACCESS, ACL_DEFAULT, CAPABILITY, Entry};

/// The tags of the ACL entries that have an ID (`posix_acl.h` of Linux).
const ACL_USER: u16 = 0x02;
const ACL_GROUP: u16 = 0x08;

/// An ACL is a version, and then entries of a tag (2 bytes), permissions (2) and an ID (4).
const ACL_VERSION_BYTES: usize = 4;
const ACL_ENTRY_BYTES: usize = 8;

/// The number of IDs that a container with its own range has.
const OWN_ID_COUNT: u32 = 65536;

/// The length of `vfs_ns_cap_data`, whose last field is the ID of the namespace's root, and that of
/// `vfs_cap_data`, which lacks it (`capability.h` of Linux).
const CAPABILITY_V3_BYTES: usize = 24;
const CAPABILITY_V2_BYTES: usize = 20;

/// The shift of the IDs on a storage. The default is none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct IdMap(Vec<Range>);

/// A range, as the engine writes it into the keys `volatile.*idmap*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
struct Range {
    #[serde(rename = "Isuid", alias = "IsUID")]
    is_of_users: bool,
    #[serde(rename = "Isgid", alias = "IsGID")]
    is_of_groups: bool,
    #[serde(rename = "Hostid", alias = "HostID")]
    host_start: u32,
    #[serde(rename = "Nsid", alias = "NSID")]
    start: u32,
    #[serde(rename = "Maprange", alias = "MapRange")]
    length: u32,
}

impl IdMap {
    /// Returns the host's ID of the container's root.
    pub fn root_user(&self) -> u32 {
        root_of(self.users())
    }

    /// Returns the host's ID of root's group.
    pub fn root_group(&self) -> u32 {
        root_of(self.groups())
    }

    /// Gives an entry that was read from the storage the container's IDs.
    pub fn unshift(&self, entry: &mut Entry) {
        entry.uid = unshift(self.users(), entry.uid);
        entry.gid = unshift(self.groups(), entry.gid);
        for (name, value) in &mut entry.attributes {
            if name == ACL_ACCESS || name == ACL_DEFAULT {
                self.map_acl(value, |ranges, id| unshift(ranges.iter().copied(), id));
            } else if name == CAPABILITY && value.len() == CAPABILITY_V3_BYTES {
                self.unshift_capability(value);
            }
        }
    }

    /// Returns whether the owner or the group of a file on the storage is beyond a container's own range.
    pub fn is_high_owner(&self, uid: u32, gid: u32) -> bool {
        unshift(self.users(), uid).max(unshift(self.groups(), gid)) >= OWN_ID_COUNT
    }

    /// Returns whether an ACL on the storage names an ID beyond a container's own range. It
    /// leaves `acl` unchanged.
    pub fn has_high_id(&self, acl: &mut [u8]) -> bool {
        let mut is_found = false;
        self.map_acl(acl, |ranges, id| {
            is_found |= unshift(ranges.iter().copied(), id) >= OWN_ID_COUNT;
            id
        });
        is_found
    }

    /// Shifts those entries of an ACL that still have the container's own IDs.
    pub fn complete_acl_shift(&self, acl: &mut [u8]) {
        self.map_acl(acl, |ranges, id| {
            let is_shifted = ranges.iter().any(|range| range.offset_on_host(id).is_some());
            if is_shifted { id } else { shift(ranges, id) }
        });
    }

    /// Returns whether an ACL names several users, or several groups.
    pub fn has_several_ids(acl: &[u8]) -> bool {
        let (entries, _) =
            acl.get(ACL_VERSION_BYTES..).unwrap_or_default().as_chunks::<ACL_ENTRY_BYTES>();
        [ACL_USER, ACL_GROUP]
            .iter()
            .any(|tag| entries.iter().filter(|entry| entry[..2] == tag.to_le_bytes()).count() > 1)
    }

    /// Replaces each ID in an ACL with the result of `map`, which gets the ranges for its kind.
    fn map_acl(&self, acl: &mut [u8], mut map: impl FnMut(&[&Range], u32) -> u32) {
        let users = Vec::from_iter(self.users());
        let groups = Vec::from_iter(self.groups());
        let body = acl.get_mut(ACL_VERSION_BYTES..).unwrap_or_default();
        for entry in body.as_chunks_mut::<ACL_ENTRY_BYTES>().0 {
            let id = u32::from_le_bytes([entry[4], entry[5], entry[6], entry[7]]);
            let id = match u16::from_le_bytes([entry[0], entry[1]]) {
                ACL_USER => map(&users, id),
                ACL_GROUP => map(&groups, id),
                _ => id,
            };
            entry[4..].copy_from_slice(&id.to_le_bytes());
        }
    }

    /// Unshifts the root ID of a version 3 capability. If that is the container's root, the
    /// capability becomes version 2, which has no ID.
    fn unshift_capability(&self, value: &mut Vec<u8>) {
        let root = u32::from_le_bytes([value[20], value[21], value[22], value[23]]);
        let root = unshift(self.users(), root);
        value.truncate(CAPABILITY_V2_BYTES);
        if root == 0 {
            // The revision is the highest byte of the first field.
            value[3] = 2;
        } else {
            value.extend(root.to_le_bytes());
        }
    }

    fn users(&self) -> impl Iterator<Item = &Range> {
        self.0.iter().filter(|range| range.is_of_users)
    }

    fn groups(&self) -> impl Iterator<Item = &Range> {
        self.0.iter().filter(|range| range.is_of_groups)
    }
}

impl Range {
    fn offset_on_host(&self, id: u32) -> Option<u32> {
        id.checked_sub(self.host_start).filter(|offset| *offset < self.length)
    }
}

fn shift(ranges: &[&Range], id: u32) -> u32 {
    for range in ranges {
        if let Some(offset) = id.checked_sub(range.start)
            && offset < range.length
        {
            return range.host_start.saturating_add(offset);
        }
    }
    id
}

fn root_of<'r>(mut ranges: impl Iterator<Item = &'r Range>) -> u32 {
    ranges.find(|range| range.start == 0).map(|range| range.host_start).unwrap_or_default()
}

/// Maps a host's ID to the container's. Like the engine, it keeps an ID outside the ranges.
fn unshift<'r>(ranges: impl Iterator<Item = &'r Range>, id: u32) -> u32 {
    for range in ranges {
        if let Some(offset) = range.offset_on_host(id) {
            return range.start.saturating_add(offset);
        }
    }
    id
}
