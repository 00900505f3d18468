//! Completes the engine's shift of the IDs in ACLs.
//!
//! Where it has no ID-mapped mount, LXD 5.0 shifts only the first user and the first group of each
//! ACL. The others would then name nobody in the container.

use std::ops::ControlFlow;
use std::os::fd::OwnedFd;

use peerage_vm::Result;
use peerage_vm::container::IdMap;
use peerage_vm::container::tar::{ACL_ACCESS, ACL_DEFAULT};
use rustix::fs::{FileType, XattrFlags, fgetxattr, fsetxattr};
use rustix::io::Errno;

use super::walk::{ATTRIBUTE_BYTES_MAX, break_if, shown};
use crate::container::Root;
use crate::error::AtPath as _;

impl Root {
    /// Returns whether any ACL has entries that the engine can skip.
    pub(in crate::container) fn has_long_acl(&self) -> Result<bool> {
        let mut is_found = false;
        self.visit_acls(|_, _, acl| {
            is_found = IdMap::has_several_ids(acl);
            Ok(break_if(is_found))
        })?;
        Ok(is_found)
    }

    /// Returns whether the engine has shifted these files, and would damage an ACL if it did so again.
    pub(in crate::container) fn is_shifted_with_long_acl(&self) -> Result<bool> {
        Ok(self.id_map != IdMap::default() && self.has_long_acl()?)
    }

    /// Returns whether an owner, a group or an ACL has an ID beyond the range that a container has to itself.
    pub(in crate::container) fn has_high_ids(&self) -> Result<bool> {
        let mut is_found = false;
        self.walk(|node| {
            is_found = self.id_map.is_high_owner(node.status.st_uid, node.status.st_gid);
            Ok(break_if(is_found))
        })?;
        self.visit_acls(|_, _, acl| {
            is_found |= self.id_map.has_high_id(&mut acl.to_vec());
            Ok(break_if(is_found))
        })?;
        Ok(is_found)
    }

    /// Shifts the entries that the engine has skipped. This can be repeated.
    pub(in crate::container) fn complete_acl_shift(&self) -> Result<()> {
        self.visit_acls(|file, name, acl| {
            let mut shifted = acl.to_vec();
            self.id_map.complete_acl_shift(&mut shifted);
            if shifted != acl {
                fsetxattr(file, name, &shifted, XattrFlags::REPLACE)?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        self.sync()
    }

    /// `visit` gets the file, the name of the attribute, and its value.
    fn visit_acls(
        &self,
        mut visit: impl FnMut(&OwnedFd, &[u8], &[u8]) -> rustix::io::Result<ControlFlow<()>>,
    ) -> Result<()> {
        let mut buffer = vec![0; ATTRIBUTE_BYTES_MAX];
        self.walk(|node| {
            let names: &[&[u8]] = match node.file_type() {
                FileType::RegularFile => &[ACL_ACCESS],
                FileType::Directory => &[ACL_ACCESS, ACL_DEFAULT],
                _ => return Ok(ControlFlow::Continue(())),
            };
            let Some(file) = node.open()? else { return Ok(ControlFlow::Continue(())) };
            for name in names {
                let length = match fgetxattr(&file, *name, &mut *buffer) {
                    Err(Errno::NODATA | Errno::NOTSUP) => continue,
                    length => length.at(shown(node.path))?,
                };
                if visit(&file, name, &buffer[..length]).at(shown(node.path))?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }
}
