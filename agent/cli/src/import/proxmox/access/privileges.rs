//! The privileges of Proxmox VE that have an equivalent, and the roles that they map to.

/// A set of Proxmox VE's privileges, as a bit mask.
pub(super) type Privileges = u16;

const VM_AUDIT: Privileges = 1;
const VM_POWER: Privileges = 1 << 1;
const SYS_AUDIT: Privileges = 1 << 2;
const STORAGE_AUDIT: Privileges = 1 << 3;
const STORAGE_ALLOCATE: Privileges = 1 << 4;
const SDN_AUDIT: Privileges = 1 << 5;
/// It allows reading the notification targets.
const MAPPING_AUDIT: Privileges = 1 << 7;
const VM_CONSOLE: Privileges = 1 << 8;
const STORAGE_SPACE: Privileges = 1 << 9;
/// Stands for all privileges on VMs, which only built-in roles are known to have.
const VM_ADMIN: Privileges = 1 << 10;
/// Stands for any privilege without an equivalent.
pub(super) const UNMAPPED: Privileges = 1 << 6;
/// Only the role Administrator has the highest bit.
pub(super) const ALL: Privileges = Privileges::MAX;

const AUDIT: Privileges = VM_AUDIT | SYS_AUDIT | STORAGE_AUDIT | SDN_AUDIT | MAPPING_AUDIT;
const VM_USER: Privileges = VM_AUDIT | VM_POWER | VM_CONSOLE;

pub(super) fn parse_privilege(name: &str) -> Privileges {
    match name {
        "VM.Audit" => VM_AUDIT,
        "VM.PowerMgmt" => VM_POWER,
        // These two have an equivalent only in a pool.
        "VM.Console" => VM_CONSOLE | UNMAPPED,
        "Datastore.AllocateSpace" => STORAGE_SPACE | UNMAPPED,
        "Sys.Audit" => SYS_AUDIT,
        "Datastore.Audit" => STORAGE_AUDIT,
        "Datastore.Allocate" => STORAGE_ALLOCATE,
        "SDN.Audit" => SDN_AUDIT,
        "Mapping.Audit" => MAPPING_AUDIT,
        _ => UNMAPPED,
    }
}

/// Returns the privileges of a role that Proxmox VE has built in.
pub(super) fn built_in_role(name: &str) -> Option<Privileges> {
    Some(match name {
        "Administrator" => ALL,
        "NoAccess" => 0,
        "PVEAuditor" => AUDIT,
        "PVEAdmin" => AUDIT | VM_USER | VM_ADMIN | STORAGE_ALLOCATE | STORAGE_SPACE | UNMAPPED,
        "PVEVMAdmin" => VM_USER | VM_ADMIN | UNMAPPED,
        "PVEVMUser" => VM_USER | UNMAPPED,
        "PVETemplateUser" => VM_AUDIT | UNMAPPED,
        "PVESysAdmin" => SYS_AUDIT | UNMAPPED,
        "PVEDatastoreAdmin" => STORAGE_AUDIT | STORAGE_ALLOCATE | STORAGE_SPACE | UNMAPPED,
        "PVEDatastoreUser" => STORAGE_AUDIT | STORAGE_SPACE | UNMAPPED,
        "PVESDNAdmin" | "PVESDNUser" => SDN_AUDIT | UNMAPPED,
        "PVEMappingAdmin" | "PVEMappingUser" => MAPPING_AUDIT | UNMAPPED,
        "PVEUserAdmin" | "PVEPoolAdmin" | "PVEPoolUser" => UNMAPPED,
        _ => return None,
    })
}

/// A role of peerage, with the privileges of Proxmox VE that justify it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TargetRole {
    pub(super) name: &'static str,
    pub(super) requires: Privileges,
    /// The privileges to create the role with. Empty for a built-in role.
    pub(super) rights: &'static [&'static str],
}

const fn role(
    name: &'static str,
    requires: Privileges,
    rights: &'static [&'static str],
) -> TargetRole {
    TargetRole { name, requires, rights }
}

// The roles for each kind of scope, the strongest first.
pub(super) const ROOT_ROLES: &[TargetRole] =
    &[role("Administrator", ALL, &[]), role("Auditor", AUDIT, &[])];

pub(super) const CLUSTER_ROLES: &[TargetRole] =
    &[role("PVEClusterAuditor", SYS_AUDIT, &["dc.audit"])];

pub(super) const NODE_ROLES: &[TargetRole] =
    &[role("PVENodeAuditor", SYS_AUDIT, &["member.audit", "node.audit"])];

pub(super) const GUEST_ROLES: &[TargetRole] = &[GUEST_OPERATOR, GUEST_AUDITOR, GUEST_POWER];

pub(super) const VM_POOL_ROLES: &[TargetRole] =
    &[VM_ADMINISTRATOR, role("VmUser", VM_USER, &[]), GUEST_OPERATOR, GUEST_AUDITOR, GUEST_POWER];

/// The console of a container is a root shell here, which VM.Console does not give.
pub(super) const MIXED_POOL_ROLES: &[TargetRole] =
    &[VM_ADMINISTRATOR, GUEST_OPERATOR, GUEST_AUDITOR, GUEST_POWER];

pub(super) const POOL_STORAGE_ROLES: &[TargetRole] = &[role("ResourceUser", STORAGE_SPACE, &[])];

pub(super) const ALL_STORAGE_ROLES: &[TargetRole] =
    &[role("SettingsEditor", STORAGE_ALLOCATE | STORAGE_AUDIT, &[]), STORAGE_AUDITOR];

/// Proxmox VE lets a user edit a storage's configuration only with Datastore.Allocate on /storage.
pub(super) const STORAGE_ROLES: &[TargetRole] = &[STORAGE_AUDITOR];

/// Whoever may edit a zone's document could replace it with a host interface, which SDN.Allocate
/// does not allow.
pub(super) const ZONE_ROLES: &[TargetRole] =
    &[role("PVESettingsAuditor", SDN_AUDIT, &["settings.audit"])];

const VM_ADMINISTRATOR: TargetRole = role("VmAdministrator", VM_USER | VM_ADMIN, &[]);
const GUEST_OPERATOR: TargetRole = role("GuestOperator", VM_AUDIT | VM_POWER, &[]);
const GUEST_AUDITOR: TargetRole = role("PVEGuestAuditor", VM_AUDIT, &["guest.audit"]);
const GUEST_POWER: TargetRole = role("PVEGuestPower", VM_POWER, &["guest.power"]);
const STORAGE_AUDITOR: TargetRole = role("PVESettingsAuditor", STORAGE_AUDIT, &["settings.audit"]);
