//! Decides what a caller sees of a task. Some tasks concern more than their subject.

use peerage_model::access::{Area, Verb, decide, is_allowed_everywhere};
use peerage_model::tasks::{TaskRecord, TaskStatus};

use super::VisibilityFilter;

const OUTPUT_HIDDEN: &str =
    "the output is hidden, because it can mention settings that you may not read";

impl VisibilityFilter {
    /// Returns whether the caller may see a task of the node with this ID.
    pub(super) fn can_see_task(&self, task: &TaskRecord, node: &str) -> bool {
        decide(&self.policy, &self.caller, task.right(node)).allows()
            && match (task.action.as_str(), task.subject.as_str()) {
                ("cluster.backup", _) if task.target.starts_with("storage/") => {
                    self.can_read(&task.target)
                }
                ("backup-schedule.set", _) if !task.target.is_empty() => self
                    .can_read(&format!("storage/{}", task.target.trim_start_matches("storage/"))),
                // Version 0.2 does not record which guest of another node it was.
                ("guest.tag", "cluster") => {
                    is_allowed_everywhere(&self.policy, &self.caller, Verb::audit(Area::Guest))
                }
                _ => true,
            }
    }

    /// Hides the output of a task that covers many documents, unless the caller may read them all.
    pub(super) fn redact_task(&self, mut task: TaskRecord) -> TaskRecord {
        let can_read_all = match task.subject.as_str() {
            _ if task.output.is_empty() => true,
            "settings" => {
                is_allowed_everywhere(&self.policy, &self.caller, Verb::audit(Area::Settings))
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
            _ if task.action.starts_with("backup-schedule.") => self.can_read_below("storage"),
            _ => true,
        };
        if !can_read_all {
            OUTPUT_HIDDEN.clone_into(&mut task.output);
        }
        task
    }
}
