//! Handlers that hand out the recovery kit, and record that it is saved.

use data_encoding::BASE32_NOPAD;
use peerage_access_proto::{Caller, Privilege};
use peerage_api::ApiResult;
use peerage_api::cluster_backups::kit::{ConfirmRecoveryKit, MakeRecoveryKit, RecoveryKitFile};
use peerage_api::cluster_backups::schedule::SetBackupSchedule;
use peerage_backups::kit::{KitStorage, RecoveryKit, SavedKit};
use peerage_backups::schedule::{BackupSchedule, BackupStorage};
use peerage_cluster::roster::Roster;
use peerage_cluster::secrets::Sealer;
use peerage_crdt::Replica;
use peerage_guest::vm::VmStorage;
use peerage_settings::TYPE;

use crate::api::failure::{bad_request, read_replica, refused_error, require_membership};
use crate::api::{Agent, Serve};

impl Serve<MakeRecoveryKit> for Agent {
    async fn serve(&self, caller: &Caller, request: MakeRecoveryKit) -> ApiResult<RecoveryKitFile> {
        self.require_everywhere(caller, Privilege::BASE)?;
        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        let missing = move |replica: &Replica| missing_schedule(request.storage, replica, &roster);

        let mut notes = Vec::new();
        if let Some(schedule) = read_replica(&membership, missing).await?? {
            let storage = self.serve(caller, schedule).await?.storage;
            notes.push(format!("the configuration is now backed up to {storage} every day"));
        }

        let kit = self.recovery_kit().await?;
        let storage = &kit.cluster.storage;
        let settings = self.vms.settings().await?;
        if matches!(kit.cluster_storage(), Ok(KitStorage::Files(_)))
            && settings.defined_storage(storage).is_ok_and(|storage| !storage.is_shared)
        {
            notes.push(format!(
                "{storage} is not shared, so the backups of the configuration can be lost with their host"
            ));
        }
        let text = kit.to_text().map_err(refused_error)?;
        Ok(RecoveryKitFile { text, fingerprint: SavedKit::of(&kit).fingerprint(), notes })
    }
}

impl Serve<ConfirmRecoveryKit> for Agent {
    async fn serve(&self, caller: &Caller, request: ConfirmRecoveryKit) -> ApiResult<Vec<String>> {
        self.require_everywhere(caller, Privilege::BASE)?;
        let kit = self.recovery_kit().await?;
        let saved = SavedKit::of(&kit);
        if saved.fingerprint() != request.fingerprint {
            return Err(refused_error("the recovery kit has changed since then: save it again"));
        }

        self.commit_locally(caller, move |replica, views, _| {
            Ok(saved.edits(Sealer::new(replica, &views.roster), &mut rand::rng()))
        })
        .await?;
        Ok(kit.storages.into_keys().collect())
    }
}

impl Agent {
    async fn recovery_kit(&self) -> ApiResult<RecoveryKit> {
        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        let kit = read_replica(&membership, move |replica| RecoveryKit::of(replica, &roster));
        kit.await?.map_err(refused_error)
    }
}

/// Returns the request that schedules backups, unless they are scheduled.
fn missing_schedule(
    storage: Option<String>,
    replica: &Replica,
    roster: &Roster,
) -> ApiResult<Option<SetBackupSchedule>> {
    if let Some(BackupSchedule { storage: current, .. }) = BackupSchedule::of(replica) {
        if storage.is_some_and(|storage| storage != current) {
            return Err(refused_error(format!(
                "the configuration is backed up to {current}: `peerage backup-schedule set --storage` \
                 changes that"
            )));
        }
        return Ok(None);
    }

    let Some(storage) = storage.or_else(|| default_storage(replica, roster)) else {
        let message =
            "the kit needs scheduled backups of the configuration: choose a storage for them";
        return Err(bad_request(message).hint("name one with --storage").at("storage"));
    };
    // A restored cluster keeps its passphrase.
    let passphrase = BackupSchedule::passphrase(replica).unwrap_or_else(random_passphrase);
    let storage = Some(storage);
    Ok(Some(SetBackupSchedule { storage, passphrase: Some(passphrase), ..Default::default() }))
}

/// Returns the only storage of the type restic, or else the only shared one for backups.
fn default_storage(replica: &Replica, roster: &Roster) -> Option<String> {
    let mut restic = Vec::new();
    let mut shared = Vec::new();
    for (path, _) in replica.documents("storage/") {
        let Some(id) = path.as_str().strip_prefix("storage/") else { continue };
        let Ok(storage) = BackupStorage::find(id, replica, roster) else { continue };
        if storage.fields.get(TYPE).is_some_and(|name| name == "restic") {
            restic.push(id);
        } else if VmStorage::from_fields(id, &storage.fields.into_iter().collect()).is_shared {
            shared.push(id);
        }
    }
    match (&restic[..], &shared[..]) {
        ([only], _) | (_, [only]) => Some((*only).to_owned()),
        _ => None,
    }
}

/// Returns 120 random bits, in a form that can be typed from paper.
fn random_passphrase() -> String {
    let groups = rand::random::<[[u8; 5]; 3]>().map(|group| BASE32_NOPAD.encode(&group));
    groups.join("-").to_lowercase()
}
