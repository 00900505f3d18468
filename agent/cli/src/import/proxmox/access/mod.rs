//! Maps user.cfg to users, groups, roles and grants, without giving anyone more privileges.
//!
//! Proxmox VE's ACL entries replace inherited ones, while peerage's grants add up, so entries cannot
//! be copied one by one. `acl` computes effective privileges as Proxmox VE does, `scopes` says which
//! of its paths each of our paths covers, and `grants` plans a grant only where its holders had the
//! privileges on all of those. `writer` then adds what the cluster lacks.

mod acl;
mod grants;
mod privileges;
mod scopes;
mod user_cfg;
mod writer;

pub(super) use scopes::{ImportedPool, Inventory};
pub(super) use user_cfg::UserConfig;
pub(super) use writer::{import_access, is_marked, mark_comment};
