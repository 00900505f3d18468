//! The records of the task log: who did what on a node, and with which result.

mod copy;
mod entry;

pub use copy::{COPY_BYTES_MAX, CopyRequest, SignedCopy, keepers_of};
pub use entry::{Checkpoint, JobState, Progress, TaskEntry};
use peerage_access_proto::{Privilege, Requirement, Resource, split_forwarded_label};
use peerage_types::id::NodeId;
use peerage_types::redact::redact;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum size of a task's output. Its end is kept, since errors come last.
pub const OUTPUT_BYTES_MAX: usize = 8 * 1024;

/// Maximum number of characters in the user and the target of a task.
const NAME_CHARS_MAX: usize = 300;

/// The user of what a node does by itself.
pub const SYSTEM: &str = "system";

/// The state of a task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TaskStatus {
    /// It has not ended.
    #[default]
    Running,
    /// It succeeded.
    Ok,
    /// It failed.
    Failed,
    /// It was cut off, for example by a crash. It may have had an effect.
    Interrupted,
    /// It was running when its node was last heard.
    Unknown,
}

impl TaskStatus {
    /// All states.
    pub const ALL: [Self; 5] =
        [Self::Running, Self::Ok, Self::Failed, Self::Interrupted, Self::Unknown];

    /// Returns the name used in the API.
    pub fn as_str(self) -> &'static str {
        ["running", "ok", "failed", "interrupted", "unknown"][self as usize]
    }
}

/// A task, as its node stores it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TaskRecord {
    /// Its ID. IDs sort by the time at which their tasks began.
    pub id: String,
    /// Who asked for it, or `system`.
    pub user: String,
    /// The node through which the user came, if it is another one.
    pub via: Option<String>,
    /// What was done, such as `guest.stop`.
    pub action: String,
    /// What it was done to.
    pub target: String,
    /// Its state.
    pub status: TaskStatus,
    /// How long it took, in milliseconds. Null if its end is unknown.
    pub duration_ms: Option<u64>,
    /// What it reported.
    pub output: String,
    /// What decides who may see it: `node/ID`, `guest/ENGINE/KEY`, `guest-on/ID/ENGINE/KEY` for a guest
    /// of another node, `settings/PATH`, `certs/NAME`, `access`, `access/own` for self-service, or `cluster`.
    pub subject: String,
}

impl TaskRecord {
    /// Describes a task of the node itself.
    pub fn new(action: &str, target: &str, subject: String) -> Self {
        Self {
            user: SYSTEM.to_owned(),
            action: action.to_owned(),
            target: redact(target).chars().take(NAME_CHARS_MAX).collect(),
            subject,
            ..Self::default()
        }
    }

    /// Sets the user from a label such as `ada` or `ada via pve-3`.
    #[must_use]
    pub fn by(self, label: &str) -> Self {
        let (user, via) = match split_forwarded_label(label) {
            Some((user, node)) => (user, Some(node.to_owned())),
            None => (label, None),
        };
        Self { user: user.chars().take(NAME_CHARS_MAX).collect(), via, ..self }
    }

    /// Returns the ID of a node's task. `serial` distinguishes tasks of the same millisecond.
    pub fn id_for(time_ms: u64, node: &NodeId, serial: u16) -> String {
        format!("{time_ms:011x}-{}-{serial:04x}", node.short())
    }

    /// Returns the time, in Unix milliseconds, and the short node ID that a task's ID contains.
    pub fn parse_id(id: &str) -> Option<(u64, &str)> {
        let [time, node, _] = Vec::from_iter(id.split('-'))[..] else { return None };
        let is_valid = time.len() == 11
            && id.len() < 40
            && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        Some((u64::from_str_radix(time, 16).ok().filter(|_| is_valid)?, node))
    }

    /// Returns when it began, in Unix milliseconds.
    pub fn time_ms(&self) -> u64 {
        Self::parse_id(&self.id).map_or(0, |(time_ms, _)| time_ms)
    }

    /// Appends a line to the output, and drops the oldest text beyond `bytes_max`.
    pub fn add_output(&mut self, line: &str, bytes_max: usize) {
        if !self.output.is_empty() && !line.is_empty() {
            self.output.push('\n');
        }
        self.output.push_str(&redact(line));
        if self.output.len() > bytes_max {
            let start = (self.output.len() - bytes_max + '…'.len_utf8()..)
                .find(|at| self.output.is_char_boundary(*at));
            self.output.replace_range(..start.unwrap_or_default(), "…");
        }
    }

    /// Returns the privilege that is needed to see this task of `node`.
    pub fn requirement<'t>(&'t self, node: &'t str) -> Requirement<'t> {
        let (kind, name) = self.subject.split_once('/').unwrap_or((&self.subject, ""));
        match (kind, name.split_once('/')) {
            ("guest", Some((engine, key))) => {
                Privilege::GuestAudit.on(Resource::Guest { node, engine, key })
            }
            ("guest-on", Some((node, guest))) => {
                let (engine, key) = guest.split_once('/').unwrap_or((guest, ""));
                Privilege::GuestAudit.on(Resource::Guest { node, engine, key })
            }
            ("node", _) => Privilege::EventsAudit.on(Resource::Node(name)),
            ("settings", _) if name.is_empty() => Privilege::SettingsAudit.on(Resource::Root),
            ("settings", _) => Privilege::SettingsAudit.on(Resource::Setting(name)),
            ("certs", _) => Privilege::CertAudit.on(Resource::Cert(name)),
            ("access", _) => Privilege::AccessAudit.on(Resource::Access),
            _ => Privilege::DataCenterAudit.on(Resource::Root),
        }
    }
}

/// Selects tasks. A field that is `None` matches all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskFilter {
    /// The exact user.
    pub user: Option<String>,
    /// The action, or one of its parts: `guest.stop` matches `guest` and `stop`.
    pub action: Option<String>,
    /// The subject, or one above it.
    pub subject: Option<String>,
    /// The state.
    pub status: Option<TaskStatus>,
    /// The earliest start, in Unix milliseconds.
    pub since_ms: u64,
    /// Only IDs below this one match.
    pub before: Option<String>,
}

impl TaskFilter {
    /// Returns whether a task is selected.
    pub fn matches(&self, task: &TaskRecord) -> bool {
        self.user.as_ref().is_none_or(|user| *user == task.user)
            && self.action.as_ref().is_none_or(|action| {
                *action == task.action || task.action.split('.').any(|part| part == action)
            })
            && self.subject.as_ref().is_none_or(|subject| {
                task.subject
                    .strip_prefix(subject)
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            })
            && self.status.is_none_or(|status| status == task.status)
            && self.before.as_ref().is_none_or(|before| task.id < *before)
            && task.time_ms() >= self.since_ms
    }
}

/// Formats a warning as a line of a task's output, which is stored as text.
pub fn warning_line(warning: &str) -> String {
    format!("warning: {warning}")
}

/// Returns the warnings in a task's output, without their prefix.
pub fn warnings_in(output: &str) -> Vec<String> {
    let prefix = warning_line("");
    let warnings = output.lines().filter_map(|line| line.strip_prefix(&prefix));
    warnings.map(|warning| warning.trim().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_output_keeps_its_end_on_a_character_boundary() {
        let mut task = TaskRecord::default();
        task.add_output(&"磁".repeat(100), 20);
        task.add_output("failed", 20);
        assert_eq!(task.output, "…磁磁磁\nfailed");
    }

    #[test]
    fn unknown_subject_needs_the_privilege_for_the_whole_cluster() {
        let requirement = |subject: &str| {
            TaskRecord::new("x", "x", subject.to_owned()).requirement("n").to_string()
        };
        assert_eq!(requirement("guest/lxc/web"), "guest.audit on /nodes/n/guests/lxc/web");
        assert_eq!(requirement("settings/storage/nas"), "settings.audit on /settings/storage/nas");
        assert_eq!(requirement("newer/thing"), "dc.audit on /");
    }
}
