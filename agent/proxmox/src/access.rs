//! Users and permissions, which clients read to check that they will be able to work.

use std::collections::BTreeMap;

use peerage_access_proto::{Privilege, Resource, decide};
use peerage_api::access::{ListUsers, proxmox_user_id};
use serde_json::json;

use crate::call::{Call, Data, reply, without_nulls};
use crate::error::{Error, Result, unless_forbidden};

/// The privileges of Proxmox VE that each of ours stands for.
const PRIVILEGES: &[(Privilege, &str)] = &[
    (Privilege::GuestAudit, "VM.Audit VM.GuestAgent.Audit Pool.Audit"),
    (Privilege::GuestCreate, "VM.Allocate"),
    (Privilege::GuestClone, "VM.Clone"),
    (
        Privilege::GuestModify,
        "VM.Config.CDROM VM.Config.CPU VM.Config.Cloudinit VM.Config.Disk VM.Config.HWType \
         VM.Config.Memory VM.Config.Network VM.Config.Options",
    ),
    (Privilege::GuestPower, "VM.PowerMgmt"),
    // Telmate's provider demands Sys.Console, which allows nothing here: no route opens a shell.
    (Privilege::GuestConsole, "VM.Console VM.Monitor Sys.Console"),
    (Privilege::GuestMigrate, "VM.Migrate"),
    (Privilege::GuestSnapshot, "VM.Snapshot VM.Snapshot.Rollback"),
    (Privilege::GuestBackup, "VM.Backup"),
    (Privilege::SettingsUse, "Datastore.AllocateSpace SDN.Use"),
    (Privilege::SettingsAudit, "Datastore.Audit SDN.Audit"),
    (Privilege::SettingsImages, "Datastore.AllocateTemplate Datastore.Allocate"),
    (Privilege::PoolModify, "Pool.Allocate"),
    (Privilege::NodeAudit, "Sys.Audit"),
    (Privilege::NodeModify, "Sys.Modify"),
];

fn own_id(call: &Call) -> String {
    proxmox_user_id(call.caller.user().map_or("", |user| &user.name))
}

pub(crate) async fn list_users(call: Call) -> Result<Data> {
    let own = own_id(&call);
    let mut users = BTreeMap::from([(own.clone(), json!({"userid": own, "enable": 1}))]);
    for details in unless_forbidden(call.list(ListUsers {}).await)? {
        let user = details.user;
        let id = proxmox_user_id(&user.name);
        let entry = json!({
            "userid": id,
            "enable": u8::from(user.enabled),
            "comment": user.comment,
            "email": user.mail,
            "groups": user.groups.join(","),
        });
        users.insert(id, without_nulls(entry));
    }
    reply(Vec::from_iter(users.into_values()))
}

/// Returns the caller's privileges on the whole cluster, which hold on every path without a deny rule.
pub(crate) async fn list_permissions(mut call: Call) -> Result<Data> {
    if let Some(user) = call.params.text("userid")
        && user.split('@').next() != own_id(&call).split('@').next()
    {
        return Err(Error::at("userid", "peerage shows only your own permissions here"));
    }
    let path = call.params.text("path").unwrap_or_else(|| "/".to_owned());
    let policy = call.agent.sign_in().rights().policy();
    let mut held = BTreeMap::new();
    for (privilege, names) in PRIVILEGES {
        if decide(&policy, &call.caller, privilege.on(Resource::Root)).allows() {
            held.extend(names.split_whitespace().map(|name| (name, 1)));
        }
    }
    reply(json!({ path: held }))
}
