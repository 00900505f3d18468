//! Finds out where a VM is after its migration was interrupted, for the job on the source.
//!
//! An error does not mean that the VM has stayed: the source may have released it just before. So
//! the job first tries to settle the migration, which means to finish or undo it with the target.

use std::time::Duration;

use peerage_api::ErrorCode;
use peerage_api::guests::migration::{CheckKind, MigrationChecks};
use peerage_guest::vm::{MigrationCheck, MigrationPhase, VmId, VmRequest};
use peerage_inventory::Guest;
use peerage_jobs::JobContext;
use peerage_monitor_proto::tasks::warning_line;
use tokio::time::{Instant, sleep};

use crate::Vms;

/// How long a job tries to settle its interrupted migration before it reports, and how often.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
const SETTLE_INTERVAL: Duration = Duration::from_millis(500);

/// Where a VM is after an interrupted migration.
enum Outcome {
    Moved,
    Stayed {
        is_running: bool,
    },
    /// The nodes have not agreed in time, or this node cannot read its own state.
    Unknown,
}

impl Vms {
    /// Returns the result of a migration from `node` that was interrupted for the reason `why`.
    /// The migration succeeds if the VM has moved nevertheless.
    pub(super) async fn conclude_interrupted(
        &self,
        guest: &Guest,
        vm: &VmId,
        node: &str,
        why: &str,
        job: Option<&JobContext>,
    ) -> Result<MigrationChecks, MigrationCheck> {
        let name = &guest.name;
        let was_running = !guest.state.is_off();
        let message = match self.settle_and_locate_vm(vm).await {
            Outcome::Moved => {
                if let Some(job) = job {
                    let warning =
                        format!("the VM has moved, but the migration did not end cleanly: {why}");
                    job.report(&warning_line(&warning));
                }
                return Ok(MigrationChecks::default());
            }
            Outcome::Stayed { is_running: false } if was_running => {
                format!("{name} stays on {node}, but is no longer running: {why}")
            }
            Outcome::Stayed { .. } => format!("{name} stays on {node}: {why}"),
            Outcome::Unknown => format!(
                "the migration of {name} is in doubt, and the nodes finish or undo it when they \
                 can: {why}; see `peerage guest migration list`"
            ),
        };
        Err(CheckKind::State.failed(message))
    }

    /// Tries to settle an interrupted migration for up to [`SETTLE_TIMEOUT`], and returns where the
    /// VM is then.
    async fn settle_and_locate_vm(&self, vm: &VmId) -> Outcome {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            if self.reload_migrations().await.is_err() {
                return Outcome::Unknown;
            }
            let entries = self.0.migrations.interrupted();
            let locking =
                entries.iter().find(|entry| entry.state.vm == *vm && entry.state.phase.locks_vm());
            let Some(entry) = locking else { return self.locate_unlocked_vm(vm).await };
            if Instant::now() >= deadline {
                return match entry.state.phase {
                    // The target owns the VM, and only the cleanup on this node is left.
                    MigrationPhase::Deleting => Outcome::Moved,
                    _ => Outcome::Unknown,
                };
            }
            self.settle(&entry.state).await;
            sleep(SETTLE_INTERVAL).await;
        }
    }

    /// Finds a VM that no migration locks any more. It has moved if this node no longer has it.
    async fn locate_unlocked_vm(&self, vm: &VmId) -> Outcome {
        let Ok(settings) = self.settings().await else { return Outcome::Unknown };
        let context = settings.context();
        match self.query_vm(VmRequest::Show(vm.clone()), context).await {
            Ok(details) => Outcome::Stayed { is_running: details.running },
            Err(error) if error.code == ErrorCode::NotFound => Outcome::Moved,
            Err(_) => Outcome::Unknown,
        }
    }
}
