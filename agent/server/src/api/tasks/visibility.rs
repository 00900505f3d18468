//! Decides what a caller sees of a task. Some tasks concern more than their subject.

use peerage_access_proto::{Caller, Privilege, Requirement, Resource};
use peerage_monitor_proto::tasks::{TaskEntry, TaskRecord, TaskStatus};

use crate::api::VisibilityFilter;

const OUTPUT_HIDDEN: &str =
    "the output is hidden, because it can mention settings that you may not read";

impl VisibilityFilter {
    /// Returns whether the caller may see a task of the node with this ID.
    pub(super) fn can_see_task(&self, task: &TaskRecord, node: &str) -> bool {
        if !self.is_allowed(task.requirement(node)) {
            return false;
        }
        let target = &task.target;
        match (task.action.as_str(), task.subject.as_str()) {
            ("cluster.backup", _) if target.starts_with("storage/") => self.can_read(target),
            ("backup-schedule.set", _) if !target.is_empty() => {
                self.can_read(&format!("storage/{}", target.trim_start_matches("storage/")))
            }
            // Version 0.2 does not record which guest of another node it was.
            ("guest.tag", "cluster") => self.is_allowed_everywhere(Privilege::GuestAudit),
            _ => true,
        }
    }

    /// Returns whether the caller has the privilege that a job's action needs.
    pub(super) fn can_control_task(&self, task: &TaskEntry, node: &str) -> bool {
        let Some(requirement) = task.control_requirement(node) else { return false };
        self.is_allowed(requirement) || self.is_own_job_in_pool(task, requirement)
    }

    fn is_own(&self, task: &TaskEntry) -> bool {
        match &*self.caller {
            Caller::Forwarded(forwarded) => forwarded.asker.to_string() == task.user,
            caller => caller.to_string() == task.user,
        }
    }

    /// Returns whether the caller has started this job, which creates or removes a VM, and has its
    /// privilege on a pool. The VM is not in that pool for the whole time of the job.
    fn is_own_job_in_pool(&self, task: &TaskEntry, requirement: Requirement<'_>) -> bool {
        let privilege = requirement.privilege;
        let mut pools = self.policy.access.pools().all();
        self.is_own(task)
            && (privilege == Privilege::GuestCreate || task.action == "guest.remove")
            && !self.is_denied(requirement)
            && pools.any(|pool| self.is_allowed(privilege.on(Resource::Path(&pool.path()))))
    }

    /// Returns whether the caller may follow a task. Whoever may start a job may also learn its
    /// result, even without access to the task log, unless a deny rule hides it.
    pub(super) fn can_follow_task(&self, task: &TaskEntry, node: &str) -> bool {
        let can_list = self.is_allowed(Privilege::EventsAudit.on(Resource::Anywhere));
        // Its guest may not exist yet, or no longer.
        let is_own_request = task.action == super::PROXMOX_ACTION && self.is_own(task);
        (can_list && self.can_see_task(task, node))
            || (is_own_request && !self.is_denied(task.requirement(node)))
            || (self.can_control_task(task, node) && !self.is_denied(task.requirement(node)))
    }

    /// Hides the output of a task that covers many documents, unless the caller may read them all.
    /// `node` is the ID of the task's node.
    pub(super) fn redact_task(&self, mut task: TaskEntry, node: &str) -> TaskEntry {
        let has_failed = task.status == TaskStatus::Failed;
        if task.action == "image.remove" && has_failed {
            task.output = self.redact_vms(&task.output, node);
            if let Some(error) = task.job.as_mut().and_then(|job| job.error.as_mut()) {
                self.redact_vms_in_json(error, node);
            }
        }

        let can_name_storages = [
            "backup-schedule.",
            "backup-job.",
            "replication-job.",
            "guest.replicate",
            "guest.discard-replica",
        ]
        .into_iter()
        .any(|prefix| task.action.starts_with(prefix));
        let can_read_all = match task.subject.as_str() {
            _ if task.output.is_empty() && task.job.is_none() => true,
            "settings" => self.is_allowed_everywhere(Privilege::SettingsAudit),
            "settings/network" => self.can_read_below("network"),
            // An error can name the document that another conflicts with.
            subject if subject.starts_with("settings/network/") && has_failed => {
                self.can_read_below("network")
            }
            "settings/storage" => self.can_read_below("storage"),
            _ if task.action == "guest.restore-all" => {
                self.is_allowed_everywhere(Privilege::GuestAudit) && self.can_read_below("storage")
            }
            // It has the output of other tasks, as its own user saw that.
            _ if task.action == super::PROXMOX_ACTION => {
                self.is_own(&task) || self.is_allowed_everywhere(Privilege::GuestAudit)
            }
            _ if can_name_storages => self.can_read_below("storage"),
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
