//! Decides what a caller sees of a task. Some tasks concern more than their subject.

use peerage_model::access::{Privilege, Resource, decide, is_allowed_everywhere};
use peerage_model::tasks::{TaskEntry, TaskRecord, TaskStatus};

use super::VisibilityFilter;

const OUTPUT_HIDDEN: &str =
    "the output is hidden, because it can mention settings that you may not read";

impl VisibilityFilter {
    /// Returns whether the caller may see a task of the node with this ID.
    pub(super) fn can_see_task(&self, task: &TaskRecord, node: &str) -> bool {
        decide(&self.policy, &self.caller, task.requirement(node)).allows()
            && match (task.action.as_str(), task.subject.as_str()) {
                ("cluster.backup", _) if task.target.starts_with("storage/") => {
                    self.can_read(&task.target)
                }
                ("backup-schedule.set", _) if !task.target.is_empty() => self
                    .can_read(&format!("storage/{}", task.target.trim_start_matches("storage/"))),
                // Version 0.2 does not record which guest of another node it was.
                ("guest.tag", "cluster") => {
                    is_allowed_everywhere(&self.policy, &self.caller, Privilege::GuestAudit)
                }
                _ => true,
            }
    }

    /// Returns whether the caller has the privilege that a job's action needs.
    pub(super) fn can_control_task(&self, task: &TaskEntry, node: &str) -> bool {
        task.control_requirement(node)
            .is_some_and(|requirement| decide(&self.policy, &self.caller, requirement).allows())
    }

    /// Returns whether the caller may follow a task. Whoever may start a job may also learn its
    /// result, even without access to the task log, unless a deny rule hides it.
    pub(super) fn can_follow_task(&self, task: &TaskEntry, node: &str) -> bool {
        let list = Privilege::EventsAudit.on(Resource::Anywhere);
        decide(&self.policy, &self.caller, list).allows() && self.can_see_task(task, node)
            || self.can_control_task(task, node) && !self.is_denied(task.requirement(node))
    }

    /// Hides the output of a task that covers many documents, unless the caller may read them all.
    pub(super) fn redact_task(&self, mut task: TaskEntry) -> TaskEntry {
        let can_read_all = match task.subject.as_str() {
            _ if task.output.is_empty() && task.job.is_none() => true,
            "settings" => {
                is_allowed_everywhere(&self.policy, &self.caller, Privilege::SettingsAudit)
            }
            "settings/network" => self.can_read_below("network"),
            // An error can name the document that another conflicts with.
            subject
                if subject.starts_with("settings/network/")
                    && task.status == TaskStatus::Failed =>
            {
                self.can_read_below("network")
            }
            "settings/storage" => self.can_read_below("storage"),
            _ if task.action.starts_with("backup-schedule.")
                || task.action.starts_with("backup-job.") =>
            {
                self.can_read_below("storage")
            }
            _ => true,
        };
        if !can_read_all {
            OUTPUT_HIDDEN.clone_into(&mut task.output);
            if let Some(job) = &mut task.job {
                (job.result, job.error) = (None, None);
            }
        }
        task
    }
}
