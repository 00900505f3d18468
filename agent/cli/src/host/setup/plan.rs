//! The plan of `peerage setup`, as the user sees it.

use peerage_api::host::setup::{RegisteredPart, RegistrationAction};
use serde::Serialize;
use serde_json::json;

use super::SetupArgs;
use crate::output::text::escape_controls;
use crate::{CliResult, Console};

/// One part of the plan.
#[derive(Debug, Serialize)]
pub(super) struct Step {
    /// `packages`, `capabilities`, `storage` or `network`.
    pub(super) part: &'static str,
    /// Whether it changes anything.
    pub(super) changed: bool,
    /// What it does, or has found.
    pub(super) details: Vec<String>,
}

impl Step {
    pub(super) fn for_storage(storage: &RegisteredPart) -> Self {
        let name = &storage.name;
        let directory = storage.location.as_deref().unwrap_or("no directory");
        let detail = match storage.action {
            RegistrationAction::Create => format!(
                "create the storage {name} in {directory}, for this host's disks, images and backups"
            ),
            RegistrationAction::AddNode => {
                format!("add this node to the storage {name}, with its own files in {directory}")
            }
            RegistrationAction::Keep => format!("this node has the storage {name}"),
            RegistrationAction::UseExisting => {
                format!(
                    "the cluster has its own storage {name} for this node, which stays as it is"
                )
            }
            RegistrationAction::Defer => format!(
                "once this node is a member, register the storage {name} for its disks, images and \
                 backups"
            ),
            RegistrationAction::Deferred => {
                format!("the storage {name} will be registered once this node is a member")
            }
        };
        Self { part: "storage", changed: storage.action.is_change(), details: vec![detail] }
    }
}

/// The steps, in the order in which they are shown.
#[derive(Debug, Default)]
pub(super) struct Plan(Vec<Step>);

impl Plan {
    /// Adds the step of a part, unless the part is left out.
    pub(super) fn extend(&mut self, step: Option<Step>) {
        self.0.extend(step);
    }

    pub(super) fn has_changes(&self) -> bool {
        self.0.iter().any(|step| step.changed)
    }

    /// Prints the plan, unless it is to be part of the JSON output.
    pub(super) fn print(&self, console: &mut Console) -> CliResult {
        if console.wants_json() || self.0.is_empty() {
            return Ok(());
        }
        let mut lines = Vec::new();
        for step in &self.0 {
            let state = if step.changed { "" } else { " nothing to change" };
            lines.push(format!("{}:{state}", step.part));
            lines.extend(step.details.iter().map(|detail| format!("  {detail}")));
        }
        console.print_line(&escape_controls(&lines.join("\n")))
    }

    /// Ends the output. `is_ready` is whether the host was seen to be ready, if that was checked.
    pub(super) fn print_outcome(
        &self,
        args: &SetupArgs,
        is_ready: Option<bool>,
        console: &mut Console,
    ) -> CliResult {
        if console.wants_json() {
            return console.print_json(&json!({
                "changed": self.has_changes(),
                "dry_run": args.dry_run,
                "parts": self.0,
                "ready": is_ready,
            }));
        }
        if args.dry_run {
            console.print_info("this was a dry run: nothing was changed");
        }
        Ok(())
    }
}
