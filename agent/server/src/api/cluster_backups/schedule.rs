//! Handlers for the schedule of backups.

use std::sync::Arc;

use peerage_access_proto::{Caller, Privilege};
use peerage_api::ApiResult;
use peerage_api::cluster_backups::schedule::{
    GetBackupSchedule, RemoveBackupSchedule, ScheduledBackups, SetBackupSchedule, StoredBackup,
};
use peerage_backups::location::PinForm;
use peerage_backups::pin;
use peerage_backups::schedule::{BackupSchedule, BackupStorage, LastBackup};
use peerage_base::age;
use peerage_cluster::roster::Roster;
use peerage_cluster::secrets::Sealer;
use peerage_crdt::Replica;
use peerage_host::clock::rfc3339;
use peerage_node::replica::Edits;
use peerage_types::notice::NoticeTopic;

use crate::api::failure::{bad_request, failed_error, read_replica, require_membership};
use crate::api::redaction::HIDDEN;
use crate::api::{Agent, Serve};

const DEFAULT_EVERY_S: u64 = 86_400;
const DEFAULT_AT_S: u64 = 2 * 3600;
const DEFAULT_KEEP: u32 = 14;

const EVERY_S: std::ops::RangeInclusive<u64> = 60..=366 * 86_400;
const KEEP_MAX: u32 = 1000;

/// The latest Unix time that is shown, in the year 2527.
const SHOWN_TIME_MS_MAX: u64 = 1 << 44;

impl Serve<GetBackupSchedule> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        _: GetBackupSchedule,
    ) -> ApiResult<Option<ScheduledBackups>> {
        self.scheduled_backups(caller).await
    }
}

impl Serve<SetBackupSchedule> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: SetBackupSchedule,
    ) -> ApiResult<ScheduledBackups> {
        self.require_everywhere(caller, Privilege::BASE)?;
        let now_ms = self.now_ms();
        let pin_form = require_membership(&self.node)?.pin_form();
        self.commit_locally(caller, move |replica, views, _| {
            schedule_edits(request, replica, &views.roster, pin_form, now_ms)
        })
        .await?;
        let scheduled = self.scheduled_backups(caller).await?;
        let scheduled =
            scheduled.ok_or_else(|| failed_error("the backup schedule has just been removed"))?;
        // A member's notice would still be about the previous schedule.
        Ok(ScheduledBackups { problem: None, ..scheduled })
    }
}

impl Serve<RemoveBackupSchedule> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        _: RemoveBackupSchedule,
    ) -> ApiResult<Option<ScheduledBackups>> {
        self.require_everywhere(caller, Privilege::BASE)?;
        let before = self.scheduled_backups(caller).await?;
        if before.is_some() {
            self.commit_locally(caller, |_, _, _| Ok(vec![BackupSchedule::removal_edit()])).await?;
        }
        Ok(before)
    }
}

impl Agent {
    async fn scheduled_backups(&self, caller: &Caller) -> ApiResult<Option<ScheduledBackups>> {
        let membership = require_membership(&self.node)?;
        let now_ms = self.now_ms();
        let roster = membership.roster();
        let scheduled =
            read_replica(&membership, move |replica| describe_schedule(replica, &roster, now_ms))
                .await?;
        let Some(mut scheduled) = scheduled else { return Ok(None) };

        let members = self.members_for(&Arc::new(caller.clone())).unwrap_or_default();
        let reported = members.into_iter().find_map(|details| {
            let notice = details.notice(NoticeTopic::Backups)?;
            Some(format!("{}: {}", details.name, notice.message))
        });
        if scheduled.problem.is_none() && scheduled.due {
            scheduled.problem = reported;
        }

        if !self.visibility_filter(caller).can_read(&format!("storage/{}", scheduled.storage)) {
            let file = scheduled.last.iter_mut().map(|backup| &mut backup.file);
            for text in file.chain([&mut scheduled.storage]).chain(&mut scheduled.problem) {
                HIDDEN.clone_into(text);
            }
        }
        // The list names documents, certificates and users.
        let privileges = [Privilege::SettingsAudit, Privilege::CertAudit, Privilege::AccessAudit];
        if !scheduled.missing.is_empty() && self.require_everywhere(caller, &privileges).is_err() {
            scheduled.missing = vec!["some secrets, which an administrator can list".to_owned()];
        }
        Ok(Some(scheduled))
    }
}

fn describe_schedule(replica: &Replica, roster: &Roster, now_ms: u64) -> Option<ScheduledBackups> {
    let schedule = BackupSchedule::of(replica)?;
    let last = LastBackup::of(replica);
    Some(ScheduledBackups {
        keep_within_s: schedule.age_min_s(),
        missing: last.iter().flat_map(|backup| backup.missing.clone()).collect(),
        every_s: schedule.every_s,
        at: format!("{:02}:{:02}", schedule.at_s / 3600, schedule.at_s / 60 % 60),
        keep: schedule.keep,
        next: replicated_time(schedule.next_ms(now_ms)),
        due: schedule.is_due(last.as_ref(), now_ms),
        last: last.map(|backup| StoredBackup {
            time: replicated_time(backup.made_ms),
            node: roster.name_of(&backup.node),
            file: backup.file,
        }),
        problem: schedule.pinned_storage(replica, roster).err().map(|why| why.to_string()),
        storage: schedule.storage,
    })
}

/// Formats a time that another member wrote. A year beyond 9999 cannot be formatted.
fn replicated_time(ms: u64) -> String {
    rfc3339(ms.min(SHOWN_TIME_MS_MAX))
}

fn schedule_edits(
    request: SetBackupSchedule,
    replica: &Replica,
    roster: &Roster,
    pin_form: PinForm,
    now_ms: u64,
) -> ApiResult<Edits> {
    let before = BackupSchedule::of(replica);
    let is_empty_request = request == SetBackupSchedule::default();
    let mut schedule = before.clone().unwrap_or(BackupSchedule {
        every_s: DEFAULT_EVERY_S,
        at_s: DEFAULT_AT_S,
        keep: DEFAULT_KEEP,
        ..BackupSchedule::default()
    });

    if let Some(storage) = request.storage {
        schedule.storage = storage.strip_prefix("storage/").unwrap_or(&storage).to_owned();
    }
    let storage_hint = "specify a storage that holds files and has the content type backup; \
         `peerage storage list` lists the storages";
    if schedule.storage.is_empty() {
        return Err(bad_request("a new schedule needs a storage").hint(storage_hint));
    }
    let storage = BackupStorage::find(&schedule.storage, replica, roster);
    schedule.location = storage.map_err(|why| bad_request(why).hint(storage_hint))?.location;
    pin::convert(&mut schedule.location, &schedule.storage, replica, pin_form);

    schedule.every_s = request.every.map_or(schedule.every_s, |every| every.duration().as_secs());
    if !EVERY_S.contains(&schedule.every_s) {
        return Err(bad_request("the interval must be from 1m to 366d"));
    }
    if let Some(at) = request.at {
        schedule.at_s = parse_time_of_day(&at)
            .ok_or_else(|| bad_request("the time must be HH:MM in UTC, such as 02:30"))?;
    }

    schedule.keep = request.keep.unwrap_or(schedule.keep);
    if !(1..=KEEP_MAX).contains(&schedule.keep) {
        let message = format!("the number of backups to keep must be from 1 to {KEEP_MAX}");
        return Err(bad_request(message));
    }
    schedule.keep_within_s =
        request.keep_within.map_or(schedule.keep_within_s, |span| span.duration().as_secs());
    // A number without a unit is in seconds, and would have older files deleted at once.
    if request.keep_within.is_some() && (1..schedule.every_s).contains(&schedule.keep_within_s) {
        return Err(bad_request("the time to keep backups is shorter than their interval")
            .hint("add a unit, such as 30d"));
    }

    let old_passphrase = BackupSchedule::passphrase(replica);
    let passphrase = request.passphrase.or_else(|| old_passphrase.clone());
    let passphrase = passphrase.ok_or_else(|| {
        bad_request("a new schedule needs a passphrase").hint("pass one with --passphrase-stdin")
    })?;
    age::check_passphrase(&passphrase).map_err(bad_request)?;

    // A backup that is due is retried at once, as the notice of its failure promises. A request
    // without options always asks for a backup.
    let is_unchanged =
        before.as_ref() == Some(&schedule) && old_passphrase.as_ref() == Some(&passphrase);
    if is_unchanged
        && !is_empty_request
        && !schedule.is_due(LastBackup::of(replica).as_ref(), now_ms)
    {
        return Ok(Vec::new());
    }
    schedule.set_ms = now_ms;
    Ok(schedule.edits(&passphrase, Sealer::new(replica, roster), &mut rand::rng()))
}

/// Parses `HH:MM` into seconds after midnight.
fn parse_time_of_day(text: &str) -> Option<u64> {
    let (hours, minutes) = text.split_once(':').filter(|(_, minutes)| minutes.len() == 2)?;
    let hours: u64 = hours.parse().ok()?;
    let minutes: u64 = minutes.parse().ok()?;
    (hours < 24 && minutes < 60).then(|| hours * 3600 + minutes * 60)
}
