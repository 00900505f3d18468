//! The description of a job before it begins.

use peerage_access_proto::{AuthMethod, Caller, Privilege};
use peerage_monitor_proto::tasks::{Checkpoint, JobState, TaskEntry, TaskRecord};

/// What a job is, and who can cancel it.
#[must_use]
pub struct JobSpec {
    pub(crate) task: TaskEntry,
    pub(crate) rules: CancelRules,
}

/// Whether a job can be cancelled, and by whom besides the holders of its privilege.
pub(crate) struct CancelRules {
    pub(crate) is_cancellable: bool,
    /// What a cancellation does, or else what to do instead.
    pub(crate) explanation: &'static str,
    owner: Option<Caller>,
}

impl JobSpec {
    /// Describes a job that a holder of `privilege` on the task's subject can cancel. `effect` says
    /// what that does, and what it cannot undo.
    pub fn cancellable(task: TaskRecord, privilege: Privilege, effect: &'static str) -> Self {
        let job = JobState { privilege: privilege.to_string(), ..JobState::default() };
        let rules = CancelRules { is_cancellable: true, explanation: effect, owner: None };
        Self { task: TaskEntry { job: Some(job), ..task.into() }, rules }
    }

    /// Describes a job that cannot be cancelled. `remedy` says what to do instead.
    pub fn uncancellable(task: TaskRecord, privilege: Privilege, remedy: &'static str) -> Self {
        let mut spec = Self::cancellable(task, privilege, remedy);
        spec.rules.is_cancellable = false;
        spec
    }

    /// Lets this user cancel the job even without its privilege.
    pub fn owned_by(mut self, caller: &Caller) -> Self {
        self.rules.owner = Some(caller.clone());
        self
    }

    /// Marks work that goes on without the agent. If its job is dropped or the agent stops, the task
    /// stays running for a while, and the next job with the same `key` continues it.
    pub fn resumable(mut self, key: String) -> Self {
        self.task.checkpoint = Some(Checkpoint { key, position: 0 });
        self
    }
}

impl CancelRules {
    pub(crate) fn is_owner(&self, caller: &Caller) -> bool {
        let Some(owner) = &self.owner else { return false };
        if let (Some(owner), Some(user)) = (owner.user(), caller.user()) {
            // A token may be read-only, so it owns only what it has started.
            let is_session = matches!(user.by, AuthMethod::Session { .. });
            return owner.id == user.id && (is_session || owner.by == user.by);
        }
        match (owner, caller) {
            (Caller::Process(owner), Caller::Process(process)) => owner.uid == process.uid,
            _ => owner == caller,
        }
    }
}
