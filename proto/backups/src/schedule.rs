//! The schedule of encrypted backups.
//!
//! It is a system record and not a setting, because whoever knows the passphrase and can read the
//! files has every secret. For the same reason it pins the storage's location: a user who may edit
//! storages cannot redirect the backups.

use std::collections::BTreeMap;
use std::time::SystemTime;

use peerage_cluster::roster::Roster;
use peerage_cluster::secrets::Sealer;
use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::{
    TYPE, applies_to_node, deserialize_document, effective_fields, system_record,
};
use peerage_storage::{ResticRepository, Storage, Volume};
use peerage_types::id::NodeId;
use peerage_types::sealing::is_sealed;
use peerage_types::time::{TimeJump, age_without_jump_ms};
use rand::CryptoRng;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::location::{self, PinForm, StoredFields};

/// The path of the record with the schedule and its passphrase.
pub const SCHEDULE_PATH: &str = "@backup/schedule";
const LAST_PATH: &str = "@backup/last";

const SCHEDULE: &str = "schedule";
const PASSPHRASE: &str = "passphrase";
const LAST: &str = "last";

/// A schedule that was set further in the future was set by a wrong clock.
const CLOCK_SKEW_MS: u64 = 60_000;

const INTERVAL_MIN_S: u64 = 60;

/// The length of `2026-01-02T03:04:05`.
const RFC3339_SECONDS_BYTES: usize = 19;

/// The length of `2026-01-02T030405`, the time in a file's name.
const FILE_TIME_BYTES: usize = 17;

/// When and where backups are made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    /// The name of the storage.
    pub storage: String,
    /// The [pin](crate::pin) of the storage.
    pub location: String,
    /// The interval, in seconds.
    pub every_s: u64,
    /// The time of day from which the intervals count, in seconds after midnight UTC.
    pub at_s: u64,
    /// The number of files to keep.
    pub keep: u32,
    /// How long every file is kept, in seconds. 0 stands for `keep` intervals.
    #[serde(default)]
    pub keep_within_s: u64,
    /// When the schedule was set, in milliseconds since 1970.
    pub set_ms: u64,
}

/// The last scheduled backup that succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// The [`BackupSchedule::due_ms`] for which it was made.
    pub due_ms: u64,
    /// When it was made, in milliseconds since 1970.
    pub made_ms: u64,
    /// The node that made it.
    pub node: NodeId,
    /// Its path on that node.
    pub file: String,
    /// The secrets that a restore would not get from it.
    #[serde(default)]
    pub missing: Vec<String>,
}

/// A storage that can take backups.
#[derive(Debug, Clone)]
pub struct BackupStorage {
    path: Path,
    /// Its fields, with their defaults.
    pub fields: BTreeMap<String, Value>,
    /// The digest of its location.
    pub location: String,
    stored_fields: StoredFields,
}

/// A storage for backups, with its secrets decrypted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupTarget {
    /// A directory or a share.
    Directory(Box<Storage>),
    /// A repository of restic.
    Restic(Box<ResticRepository>),
}

impl BackupSchedule {
    /// Reads the schedule.
    pub fn of(replica: &Replica) -> Option<Self> {
        system_record::read(replica.document(&system_record::path(SCHEDULE_PATH))?, SCHEDULE)
    }

    /// Decrypts the passphrase. Returns `None` if there is none, or this node lacks its key.
    pub fn passphrase(replica: &Replica) -> Option<String> {
        let path = system_record::path(SCHEDULE_PATH);
        let sealed = replica.document(&path)?.value(PASSPHRASE)?;
        let opened = replica.open(&path, &system_record::field(PASSPHRASE), sealed).ok()?;
        opened.as_str().map(str::to_owned)
    }

    /// Returns the edits that store the schedule, with the passphrase encrypted.
    pub fn edits(
        &self,
        passphrase: &str,
        mut sealer: Sealer<'_>,
        rng: &mut impl CryptoRng,
    ) -> Vec<(Path, Edit)> {
        let (path, mut edit) = self.edit();
        let field = system_record::field(PASSPHRASE);
        edit.set.insert(field.clone(), sealer.seal(&path, &field, &json!(passphrase), rng));
        sealer.into_new_epoch().into_iter().chain([(path, edit)]).collect()
    }

    /// Returns whether a passphrase is stored. A restored cluster has one before it has a schedule.
    pub fn has_passphrase(replica: &Replica) -> bool {
        let record = replica.document(&system_record::path(SCHEDULE_PATH));
        record.is_some_and(|record| record.value(PASSPHRASE).is_some())
    }

    /// Returns the edit that stores the schedule, and keeps the passphrase.
    pub(crate) fn edit(&self) -> (Path, Edit) {
        system_record::set(system_record::path(SCHEDULE_PATH), SCHEDULE, self)
    }

    /// Returns the edit that removes the schedule.
    pub fn removal_edit() -> (Path, Edit) {
        system_record::remove(system_record::path(SCHEDULE_PATH))
    }

    /// Returns when the latest backup became due. One is due as soon as the schedule is set.
    pub fn due_ms(&self, now_ms: u64) -> u64 {
        let scheduled_ms = self.next_ms(now_ms).saturating_sub(self.every_ms());
        let is_plausible = self.set_ms <= now_ms.saturating_add(CLOCK_SKEW_MS);
        if is_plausible { scheduled_ms.max(self.set_ms) } else { scheduled_ms }
    }

    /// Returns whether the latest backup that became due has yet to succeed.
    pub fn is_due(&self, last: Option<&LastBackup>, now_ms: u64) -> bool {
        let due_ms = self.due_ms(now_ms);
        // A record from far in the future is from a wrong clock, and must not hold backups up.
        last.is_none_or(|last| last.due_ms < due_ms || last.due_ms > self.next_ms(due_ms))
    }

    /// Returns the age below which no file is deleted, in seconds.
    pub fn age_min_s(&self) -> u64 {
        match self.keep_within_s {
            0 => self.every_s.saturating_mul(self.keep.into()),
            seconds => seconds,
        }
    }

    /// Returns the first scheduled time after `now_ms`.
    pub fn next_ms(&self, now_ms: u64) -> u64 {
        let every_ms = self.every_ms();
        let elapsed = now_ms.saturating_sub(self.at_s.saturating_mul(1000)) % every_ms;
        now_ms.saturating_add(every_ms - elapsed)
    }

    /// Returns the storage, unless it was changed or cannot take backups.
    pub fn pinned_storage(
        &self,
        replica: &Replica,
        roster: &Roster,
    ) -> Result<BackupStorage, StorageError> {
        let storage = BackupStorage::find(&self.storage, replica, roster)?;
        if !storage.matches(&self.location) {
            return Err(StorageError::Changed { id: self.storage.clone() });
        }
        Ok(storage)
    }

    fn every_ms(&self) -> u64 {
        self.every_s.max(INTERVAL_MIN_S).saturating_mul(1000)
    }
}

impl LastBackup {
    /// Reads the record.
    pub fn of(replica: &Replica) -> Option<Self> {
        system_record::read(replica.document(&system_record::path(LAST_PATH))?, LAST)
    }

    /// Returns the edit that stores it.
    pub fn edit(&self) -> (Path, Edit) {
        system_record::set(system_record::path(LAST_PATH), LAST, self)
    }
}

/// Why a storage cannot take backups.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum StorageError {
    #[error("there is no storage/{id:.80}")]
    Missing { id: String },
    #[error("{path} is of type {type_name}, which holds no files")]
    NoFiles { path: Path, type_name: String },
    #[error("{path} does not have the content type backup")]
    NotForBackups { path: Path },
    #[error("{path} is disabled")]
    Disabled { path: Path },
    #[error("none of the nodes of {path} is a member of the cluster")]
    NoMember { path: Path },
    #[error(
        "storage/{} was changed after the backups were scheduled; `peerage backup-schedule set` \
         accepts the change",
        .id
    )]
    Changed { id: String },
}

impl BackupStorage {
    /// Looks a storage up by its name.
    pub fn find(id: &str, replica: &Replica, roster: &Roster) -> Result<Self, StorageError> {
        let Ok(path) = Path::setting(&format!("storage/{id}")) else {
            return Err(StorageError::Missing { id: id.to_owned() });
        };
        let Some(document) = replica.document(&path).filter(|document| document.exists()) else {
            return Err(StorageError::Missing { id: id.to_owned() });
        };
        let fields = effective_fields(&path, document, roster);
        let type_name = fields.get(TYPE).and_then(Value::as_str).unwrap_or_default();
        if Volume::TYPES.contains(&type_name) && type_name != ResticRepository::TYPE {
            return Err(StorageError::NoFiles { path, type_name: type_name.to_owned() });
        }
        let content = fields.get("content").and_then(Value::as_array);
        if !content.is_some_and(|kinds| kinds.iter().any(|kind| kind == "backup")) {
            return Err(StorageError::NotForBackups { path });
        }
        if fields.get("disable").is_some_and(|value| value == true) {
            return Err(StorageError::Disabled { path });
        }
        if !roster.current().any(|member| applies_to_node(&fields, roster, &member.id)) {
            return Err(StorageError::NoMember { path });
        }
        let stored_fields = location::stored_fields(document);
        let location = location::digest(&stored_fields, PinForm::Current);
        Ok(Self { path, fields, location, stored_fields })
    }

    /// Returns whether a [pin](crate::pin) accepts the storage as it is.
    pub fn matches(&self, pinned: &str) -> bool {
        location::accepts(pinned, &self.stored_fields)
    }

    /// Returns the storage as the helper takes it, or `None` if a secret cannot be decrypted.
    pub fn decrypt(mut self, replica: &Replica) -> Option<BackupTarget> {
        for (name, value) in self.fields.iter_mut().filter(|(_, value)| is_sealed(value)) {
            *value = replica.open(&self.path, &name.parse().ok()?, value).ok()?;
        }
        let path = self.path.as_str();
        if self.is_restic() {
            return deserialize_document(path, self.fields).ok().map(BackupTarget::Restic);
        }
        deserialize_document(path, self.fields).ok().map(BackupTarget::Directory)
    }

    /// Returns whether it is a repository of restic.
    pub fn is_restic(&self) -> bool {
        self.fields.get(TYPE).is_some_and(|name| name == ResticRepository::TYPE)
    }
}

/// Returns the name of a backup file of the cluster with this short ID. Names sort by time.
pub fn file_name(cluster: &str, rfc3339: &str) -> String {
    let time = rfc3339.get(..RFC3339_SECONDS_BYTES).unwrap_or_default();
    format!("peerage-{cluster}-{}Z.age", time.replace(':', ""))
}

/// Returns the cluster's short ID, if `name` is that of a scheduled backup.
pub fn cluster_of_file(name: &str) -> Option<&str> {
    let (cluster, time) = name.strip_prefix("peerage-")?.strip_suffix("Z.age")?.split_once('-')?;
    let is_time = time.len() == FILE_TIME_BYTES
        && time.bytes().all(|byte| byte.is_ascii_digit() || b"-T".contains(&byte));
    (is_time && cluster.bytes().all(|byte| byte.is_ascii_alphanumeric())).then_some(cluster)
}

/// Returns which of the files in a directory are to be deleted now that `new` is there: those of its
/// cluster that are neither among the `keep` newest nor younger than `age_min_s`. A file that is dated
/// after `new` shows a wrong clock. It stays, and does not count. A [`TimeJump`] adds to no age.
pub fn expired_files<'n>(
    names: &'n [String],
    new: &str,
    keep: u32,
    age_min_s: u64,
) -> Vec<&'n str> {
    let mut older = Vec::from_iter(names.iter().map(String::as_str));
    older.retain(|name| *name < new && cluster_of_file(name) == cluster_of_file(new));
    older.sort_unstable();
    let Some(new_ms) = time_of_file_ms(new) else { return Vec::new() };

    // A gap after the oldest file is no jump: that file is the outlier. Neither is a single gap,
    // which may be the interval.
    let times_ms: Vec<u64> =
        older.iter().skip(1).filter_map(|name| time_of_file_ms(name)).chain([new_ms]).collect();
    let jump = if times_ms.len() > 2 { TimeJump::find(&times_ms) } else { None };

    // `new` is one of the `keep` newest.
    let surplus = older.into_iter().rev().skip(keep.saturating_sub(1) as usize);
    let mut expired = Vec::new();
    for name in surplus {
        if let Some(time_ms) = time_of_file_ms(name)
            && age_without_jump_ms(time_ms, new_ms, jump) / 1000 >= age_min_s
        {
            expired.push(name);
        }
    }
    expired
}

fn time_of_file_ms(name: &str) -> Option<u64> {
    let (date, time) = name.strip_suffix("Z.age")?.splitn(3, '-').nth(2)?.split_once('T')?;
    let hours = time.get(..2)?;
    let minutes = time.get(2..4)?;
    let seconds = time.get(4..)?;
    let time = humantime::parse_rfc3339(&format!("{date}T{hours}:{minutes}:{seconds}Z")).ok()?;
    Some(time.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn backup_is_due_when_set_and_then_at_the_time_of_day() {
        let set_ms = 240 * HOUR_MS + 5;
        let schedule = BackupSchedule { every_s: 86_400, at_s: 7200, set_ms, ..Default::default() };
        assert_eq!(schedule.due_ms(241 * HOUR_MS), set_ms);
        assert_eq!(schedule.next_ms(241 * HOUR_MS), 242 * HOUR_MS);
        assert_eq!(schedule.due_ms(242 * HOUR_MS), 242 * HOUR_MS);
        assert_eq!(schedule.due_ms(265 * HOUR_MS), 242 * HOUR_MS);
        assert_eq!(schedule.next_ms(242 * HOUR_MS), 266 * HOUR_MS);
        assert_eq!(schedule.due_ms(27 * HOUR_MS), 26 * HOUR_MS, "it was set by a wrong clock");
    }

    #[test]
    fn only_scheduled_backups_are_recognized() {
        let name = file_name("1a2b", "2026-01-02T03:04:05.678Z");
        assert_eq!(name, "peerage-1a2b-2026-01-02T030405Z.age");
        assert_eq!(cluster_of_file(&name), Some("1a2b"));
        for other in ["peerage-1a2b-mineZ.age", "peerage-../x-2026-01-02T030405Z.age", "vzdump.tar"]
        {
            assert_eq!(cluster_of_file(other), None, "{other}");
        }
    }

    /// <https://github.com/restic/restic/issues/21956> and <https://github.com/k3s-io/k3s/pull/8191>.
    #[test]
    fn file_is_deleted_only_if_it_is_both_surplus_and_old() {
        let name = |time: &str| file_name("1a2b", &format!("2026-{time}:00:00Z"));
        let times =
            ["03-01T02", "03-02T02", "03-03T02", "03-04T02", "03-04T09", "03-04T10", "12-31T23"];
        let mut names = Vec::from(times.map(name));
        names.extend([file_name("ffff", "2001-01-01T00:00:00Z"), "notes.txt".to_owned()]);
        let expired = |keep, days: u64| expired_files(&names, &names[5], keep, days * 86_400);
        assert_eq!(expired(2, 2), [&names[1], &names[0]]);
        assert_eq!(expired(5, 2), [&names[0]]);
        assert_eq!(expired(1, 4), [""; 0]);
    }

    #[test]
    fn clock_that_jumps_ahead_expires_files_at_the_usual_pace() {
        let name = |year, day| file_name("1a2b", &format!("{year}-03-0{day}T02:00:00Z"));
        let mut names = Vec::from([1, 2, 3, 4, 5].map(|day| name(2026, day)));
        for (day, count) in [(5, 0), (6, 1), (7, 2)] {
            names.push(name(2027, day));
            assert_eq!(expired_files(&names, &name(2027, day), 1, 5 * 86_400).len(), count);
        }
    }
}
