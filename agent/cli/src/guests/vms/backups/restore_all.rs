//! `peerage guest restore --all`, which shows the plan for all guests of a storage, and follows its
//! job.

use peerage_api::guests::backups::restore_all::{RestoreAllVms, RestorePlan, RestoreStep};
use serde::de::IgnoredAny;

use crate::guests::accepted_job::print_detached;
use crate::guests::vms::job::JobArgs;
use crate::jobs::follow_job;
use crate::output::confirm::Confirmation;
use crate::output::table::Table;
use crate::{CliResult, Client, Console};

pub(super) async fn restore_all(
    storage: &str,
    owner_is_off: bool,
    confirmation: Confirmation,
    job: JobArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    // A forwarded request cannot be passed on to other nodes.
    let client = &client.clone().through(None);
    let storage = storage.trim_end_matches('/');
    let mut request = RestoreAllVms { storage: storage.to_owned(), owner_is_off, dry_run: true };

    let asks = !confirmation.yes && console.can_prompt();
    if job.dry_run || asks {
        let plan = console.with_progress("planning", client.call(&request)).await?;
        if job.dry_run && console.wants_json() {
            return console.print_json(&plan);
        }
        print_plan(&plan, console)?;
        if job.dry_run {
            return Ok(());
        }

        confirmation.ask("Carry out this plan?", console)?;
        if !owner_is_off && depends_on_confirmation(&plan) {
            let question =
                "Are the old hosts off for good, so that guests can start and backups resume?";
            request.owner_is_off = console.confirm(&Table::default(), question)?;
        }
    }

    request.dry_run = false;
    let plan = console.with_progress("planning", client.call(&request)).await?;
    let task = plan.task.clone().unwrap_or_default();
    if job.detach {
        return print_detached(&plan, &task, console);
    }
    if !asks {
        print_plan(&plan, console)?;
    }

    let outcome = follow_job::<IgnoredAny>(&task, client, console).await;
    if !request.owner_is_off && !plan.unconfirmed.is_empty() {
        console.print_info(format_args!(
            "no guest was started, and backups stay paused; once the cluster {} is off for good, run \
             `peerage guest restore --all {storage} --owner-is-off`",
            plan.unconfirmed.join(", ")
        ));
    }
    outcome?;
    if console.wants_json() { console.print_json(&plan) } else { Ok(()) }
}

fn depends_on_confirmation(plan: &RestorePlan) -> bool {
    !plan.unconfirmed.is_empty()
        || plan.guests.iter().any(|guest| guest.starts || guest.step == RestoreStep::RestoreIfOff)
}

fn print_plan(plan: &RestorePlan, console: &mut Console) -> CliResult {
    for warning in &plan.warnings {
        console.warn(warning);
    }
    if console.wants_json() {
        return Ok(());
    }
    if plan.guests.is_empty() {
        console.print_info("no backups were found");
        return Ok(());
    }

    let mut table = Table::new(&["GUEST", "PLAN", "NODE", "BACKUP", "START", "NOTES"]);
    for guest in &plan.guests {
        let step = match guest.step {
            RestoreStep::Restore => "restore",
            RestoreStep::RestoreIfOff => "restore with --owner-is-off",
            RestoreStep::Exists => "exists",
            RestoreStep::Skip => "skip",
            RestoreStep::Blocked => "blocked",
        };
        table.add_row([
            guest.name.as_str(),
            step,
            guest.node.as_deref().unwrap_or("-"),
            guest.backup.as_ref().map_or("-", |id| id.backup.as_str()),
            if guest.starts { "with --owner-is-off" } else { "no" },
            &guest.notes.join("; "),
        ]);
    }
    console.print_table(&table)
}
