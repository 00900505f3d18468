//! Applies an operator's decision to keep or discard this node's copy of a VM.
//!
//! The API calls this for an interrupted migration that the two nodes cannot settle (finish or
//! undo) themselves, for example because one of them is gone.

use peerage_api::{ApiError, ErrorCode};
use peerage_guest::vm::{HandoverInput, MigrationState, Resolution, VmId};
use peerage_monitor_proto::tasks::TaskStatus;

use super::entry::Entry;
use crate::Vms;
use crate::job::vm_task;
use crate::worker::failed;

impl Vms {
    /// Applies the decision of the operator `by`, unless the two nodes can still settle the VM's
    /// migration themselves. Returns the lines that say what was done, and records them as a task.
    ///
    /// # Errors
    /// The migration is not in doubt, or the worker refuses.
    pub async fn resolve_migration(
        &self,
        vm: &VmId,
        resolution: Resolution,
        by: &str,
    ) -> Result<Vec<String>, ApiError> {
        let state = self.settle_and_find_unresolved(vm).await?;
        let step =
            self.advance(&state.id, &state.peer, HandoverInput::Operator(resolution)).await?;
        // Even if the decision was accepted, carrying it out may have failed. The migration then
        // remains listed, with the reason.
        let entry = self.0.migrations.entries.borrow().get(&state.id).cloned();
        let problem = entry.and_then(|entry| entry.state.problem);

        let node = self.0.node.name();
        let name = &state.name;
        let summary = match (&problem, resolution) {
            (Some(why), _) => why.clone(),
            (None, Resolution::Keep) => format!("{node} now owns {name}"),
            (None, Resolution::Discard) => format!("{node} has given {name} up"),
        };
        let mut lines = step.output;
        lines.push(summary);

        let task = vm_task("guest.resolve-migration", &node, vm, name).by(by);
        let status = if problem.is_some() { TaskStatus::Failed } else { TaskStatus::Ok };
        self.0.node.tasks().record(task, status, &lines.join("\n"));

        self.request_settlement();
        match problem {
            Some(why) => Err(failed(why)),
            None => Ok(lines),
        }
    }

    /// Tries to settle a VM's migrations, and returns the one that still needs an operator.
    async fn settle_and_find_unresolved(&self, vm: &VmId) -> Result<MigrationState, ApiError> {
        self.reload_migrations().await?;
        for entry in self.interrupted_migrations_of(vm) {
            self.settle(&entry.state).await;
        }
        let remaining = self.interrupted_migrations_of(vm);
        let Some(Entry { state, .. }) = remaining.into_iter().find(Entry::is_resolvable) else {
            let message = "the VM has no migration that needs an operator's decision";
            return Err(ApiError::new(ErrorCode::Refused, message)
                .hint("`peerage guest migration list` shows what each node waits for"));
        };
        Ok(state)
    }

    fn interrupted_migrations_of(&self, vm: &VmId) -> Vec<Entry> {
        self.0.migrations.interrupted().into_iter().filter(|entry| entry.state.vm == *vm).collect()
    }
}
