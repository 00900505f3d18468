//! Proves a backup: restores it as a temporary copy without a network, boots that, and removes it.
//!
//! The copy's UUID derives from the original's. So its deny rules are written only once, and a copy
//! that a crash has left is recognized.

use std::time::Duration;

use peerage_access_proto::Privilege;
use peerage_api::ApiError;
use peerage_backups::jobs::BackupRecord;
use peerage_guest::vm::{
    BackupRequest, RestoreOptions, VmBackup, VmContext, VmId, VmOutcome, VmRequest,
};
use peerage_guests::PowerRequest;
use peerage_inventory::Action;
use peerage_jobs::{Completion, JobContext, JobSpec};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::records::shorten;
use crate::Vms;
use crate::identity::guest_key;
use crate::job::vm_task;
use crate::worker::failed;

/// How the UUID and the name of each copy begin.
const UUID_MARK: &str = "b0077e57";
const NAME_PREFIX: &str = "boot-test-";
const USER: &str = "boot-test";
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const DAY_MS: u64 = 86_400_000;
/// A daily job does not take the same time each day.
const SLACK_MS: u64 = DAY_MS / 4;

fn copy_id(original: &VmId) -> VmId {
    let digits = format!("{UUID_MARK}{}", &original.as_str().replace('-', "")[UUID_MARK.len()..]);
    VmId::for_kind(original.kind(), u128::from_str_radix(&digits, 16).unwrap_or_default())
}

/// Returns whether a guest is the copy of a boot test.
pub(crate) fn is_test_copy(uuid: &str, name: &str) -> bool {
    uuid.starts_with(UUID_MARK) && name.starts_with(NAME_PREFIX)
}

impl Vms {
    /// Tests a new backup as a task, unless one of its guest has booted in the last `days`. `holder`
    /// is the ID of the other node that has it.
    pub(super) async fn test_boot_if_due(
        &self,
        backup: VmBackup,
        holder: Option<String>,
        days: u16,
    ) {
        let Some(membership) = self.0.node.membership().filter(|_| days > 0) else { return };
        let vm = backup.id.uuid.clone();
        let uuid = vm.to_string();
        let record = membership.replica.read(move |replica| BackupRecord::of(replica, &uuid));
        let booted_ms = record.await.unwrap_or_default().booted_ms.unwrap_or(0);
        if self.0.node.now().wall_ms.abs_diff(booted_ms) + SLACK_MS < u64::from(days) * DAY_MS {
            return;
        }

        let task = vm_task("backup.test", &self.0.node.name(), &vm, &backup.name);
        let spec = JobSpec::cancellable(task, Privilege::GuestBackup, "the copy is removed");
        let vms = self.clone();
        let waiter = self.0.guests.jobs().start(spec, |job| async move {
            let result = vms.boot_copy(&backup, holder, &job).await;
            let removal = vms.remove_test_copies().await;
            let at_ms = vms.0.node.now().wall_ms;
            match &result {
                Ok(false) => {}
                Ok(true) => {
                    vms.update_backup_record(&vm, move |record| {
                        record.booted_ms = Some(at_ms);
                        record.boot_failure = None;
                    })
                    .await;
                }
                Err(_) if job.is_cancelled() => {}
                Err(why) => {
                    let message = shorten(&format!("the boot test has failed: {}", why.message));
                    vms.update_backup_record(&vm, |record| record.boot_failure = Some(message))
                        .await;
                }
            }
            let summary = match result? {
                true => format!("the backup {label} has booted", label = backup.label()),
                false => "a template cannot boot, so it was not tested".to_owned(),
            };
            removal.map(|()| Completion::ok(summary, ()).stored())
        });
        // The task and the record have the result.
        let _ = waiter.wait().await;
    }

    /// Returns whether the copy has booted, which a template cannot.
    async fn boot_copy(
        &self,
        backup: &VmBackup,
        holder: Option<String>,
        job: &JobContext,
    ) -> Result<bool, ApiError> {
        self.remove_test_copies().await?;
        let original = &backup.id.uuid;
        let copy = copy_id(original);
        let context = self.settings().await?.context();
        if self.query_vm(VmRequest::Show(original.clone()), context.clone()).await?.template {
            return Ok(false);
        }
        self.copy_deny_rules(original, &copy).await?;

        let options = RestoreOptions {
            name: Some(
                format!("{NAME_PREFIX}{:.8}", original.as_str())
                    .parse()
                    .map_err(|why| failed(format!("{why}")))?,
            ),
            network: Some("none".to_owned()),
            start: true,
            ..RestoreOptions::default()
        };
        let restore = match holder {
            Some(node) => BackupRequest::RestoreFrom(backup.id.clone(), options, node),
            None => BackupRequest::Restore(backup.id.clone(), options),
        };
        let with_id = VmContext { new_id: Some(copy.clone()), ..context.clone() };
        let restored = self.run(VmRequest::Backup(restore), with_id, job).await;
        // The removal finds the copy in the list, also if only its start has failed.
        self.0.guests.wait_until_listed(&guest_key(&copy)).await;
        restored?;

        let deadline = Instant::now() + copy.capabilities().boot_timeout;
        while Instant::now() < deadline && !job.is_cancelled() {
            sleep(POLL_INTERVAL).await;
            let check = self.query(VmRequest::CheckBoot(copy.clone()), context.clone()).await;
            if matches!(check, Ok(VmOutcome::Booted(true))) {
                return Ok(true);
            }
        }
        Err(failed("the copy has shown no sign of life: a VM needs qemu-guest-agent for this test"))
    }

    /// Removes the copies of this node, of which there is at most one outside of a crash.
    pub(super) async fn remove_test_copies(&self) -> Result<(), ApiError> {
        let guests = &self.0.guests;
        for guest in &guests.inventory().guests {
            let Ok(id) = guest.id.parse::<VmId>() else { continue };
            if !is_test_copy(&guest.id, &guest.name) {
                continue;
            }
            let key = guest_key(&id);
            let kill = PowerRequest::new(key.clone(), Action::Kill, USER.to_owned());
            if let Err(error) = guests.power.perform(kill).await {
                warn!(vm = %id, %error, "cannot stop the copy of a boot test");
            }
            let context = self.settings().await?.context_with_inactive();
            self.run_without_job(VmRequest::Remove(id, guest.name.clone()), context).await?;
            guests.wait_until_unlisted(&key).await;
            self.end_identities(vec![key]).await.map_err(|why| failed(why.to_string()))?;
        }
        Ok(())
    }
}
