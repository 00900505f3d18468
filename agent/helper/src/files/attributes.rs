//! The owner, mode and extended attributes of a file.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

use nix::unistd::{Group, User};
use peerage_helper_proto::NewFile;
use rustix::fs::{XattrFlags, fgetxattr, flistxattr, fsetxattr};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};
use tracing::warn;

/// Maximum size of an extended attribute, and of the list of their names (xattr(7)).
const XATTR_BYTES_MAX: usize = 64 * 1024;

/// The extended attribute that holds a POSIX ACL.
const ACL: &[u8] = b"system.posix_acl_access";

/// Extended attributes that grant privileges to a file's old contents, or that sign them.
const BOUND_TO_CONTENTS: [&[u8]; 3] = [b"security.capability", b"security.evm", b"security.ima"];

/// The attributes to give to a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Attributes {
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) mode: u32,
    /// The extended attributes, such as an ACL or an SELinux label, as names and values.
    pub(super) extended: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Attributes {
    /// Returns the attributes that a request names. Fails if this host has no such user or group.
    pub(super) fn requested_for(file: &NewFile) -> io::Result<Self> {
        let uid = match &file.owner {
            None => geteuid().as_raw(),
            Some(name) => {
                let user = User::from_name(name).ok().flatten();
                resolve_id("user", name, user.map(|user| user.uid.as_raw()))?
            }
        };
        let gid = match &file.group {
            None => getegid().as_raw(),
            Some(name) => {
                let group = Group::from_name(name).ok().flatten();
                resolve_id("group", name, group.map(|group| group.gid.as_raw()))?
            }
        };
        Ok(Self { uid, gid, mode: file.mode, extended: Vec::new() })
    }

    /// Reads the attributes of an open file.
    pub(super) fn of(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let mut names = vec![0; XATTR_BYTES_MAX];
        let mut buffer = vec![0; XATTR_BYTES_MAX];
        let length = match flistxattr(file, &mut names[..]) {
            Err(Errno::NOTSUP) => 0,
            listed => listed?,
        };
        let mut extended = Vec::new();
        for name in names[..length].split(|byte| *byte == 0) {
            if !name.is_empty() && !BOUND_TO_CONTENTS.contains(&name) {
                let length = fgetxattr(file, name, &mut buffer[..])?;
                extended.push((name.to_vec(), buffer[..length].to_vec()));
            }
        }
        Ok(Self {
            uid: metadata.uid(),
            gid: metadata.gid(),
            mode: metadata.mode() & 0o7777,
            extended,
        })
    }

    /// Returns whether an open file has this owner and mode.
    pub(super) fn are_on(&self, file: &File) -> io::Result<bool> {
        let metadata = file.metadata()?;
        Ok((metadata.uid(), metadata.gid(), metadata.mode() & 0o7777)
            == (self.uid, self.gid, self.mode))
    }

    /// Removes the ACL, so that the mode alone decides who has access.
    pub(super) fn drop_acl(&mut self) {
        self.extended.retain(|(name, _)| name != ACL);
    }

    /// Sets the attributes on an open file.
    pub(super) fn apply_to(&self, file: &File) -> io::Result<()> {
        let metadata = file.metadata()?;
        // Some file systems reject every `chown`, even one that changes nothing.
        if (metadata.uid(), metadata.gid()) != (self.uid, self.gid) {
            fchown(file, Some(self.uid), Some(self.gid))?;
        }
        for (name, value) in &self.extended {
            match fsetxattr(file, &name[..], value, XattrFlags::empty()) {
                // Without its ACL, the group would get the permissions of the ACL's mask.
                Err(error) if name == ACL => return Err(error.into()),
                Err(error) => warn!("cannot keep the attribute {}: {error}", name.escape_ascii()),
                Ok(()) => {}
            }
        }
        // The mode comes last, because setting an ACL changes it.
        file.set_permissions(Permissions::from_mode(self.mode))
    }
}

/// Returns the ID that was `found` for the name of a user or group, or else the name as a number.
fn resolve_id(what: &str, name: &str, found: Option<u32>) -> io::Result<u32> {
    // The largest id means "do not change" to `chown`.
    let id = found.or_else(|| name.parse().ok().filter(|id| *id != u32::MAX));
    id.ok_or_else(|| io::Error::other(format!("this node has no {what} {name}")))
}
