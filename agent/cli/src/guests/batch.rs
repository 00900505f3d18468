//! Runs one job for each guest of a selection, a few at a time. A failure does not stop the others.
//!
//! [`Reports`] prints the outcomes, so that every command for several guests has the same output.

use clap::Args;
use futures_util::{StreamExt as _, stream};
use peerage_api::guests::Guest;
use peerage_api::monitor::tasks::warnings_in;
use peerage_api::settings::GetDocument;
use peerage_api::{ApiError, ErrorCode};
use serde::Serialize;
use serde_json::{Value, json};

use super::selector::{GuestSelection, only_name, select_guests, select_preferred, usage_error};
use super::unique_name::{Preference, Risk, join_some};
use crate::jobs::wait_for_end;
use crate::output::confirm::Confirmation;
use crate::output::text::{format_count, to_single_line};
use crate::{CliError, CliResult, Client, Console};

/// Maximum number of requests or jobs in flight at once. `max_workers` in the `options` setting can
/// lower it.
const CONCURRENCY: u8 = 8;

#[derive(Debug, Clone, Copy, Default, Args)]
pub(super) struct BatchArgs {
    /// How many guests to work on at once, up to 8 and to max_workers in options [default: 1 for
    /// migrations and backups, otherwise 4]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=i64::from(CONCURRENCY)))]
    parallel: Option<u8>,
    #[command(flatten)]
    pub(super) confirmation: Confirmation,
}

/// What a job costs, which decides how many run at once by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobCost {
    Light,
    /// It copies disks or memory.
    Heavy,
}

/// What a request has led to.
pub(super) enum Submission {
    /// A job runs under this task ID.
    Task(String),
    /// What is known so far. If it has a task, that is followed.
    Report(Box<GuestReport>),
}

/// The guests of a command, and how their jobs are run.
pub(super) struct Batch {
    selection: GuestSelection,
    skipped: Vec<GuestReport>,
    args: BatchArgs,
}

/// The outcome for one guest, and an item of `--json`.
#[derive(Serialize)]
pub(super) struct GuestReport {
    guest: String,
    pub(super) status: Status,
    message: String,
    task: Option<String>,
    /// What `--json` prints if the command names only this guest.
    pub(super) result: Value,
    error: Option<ApiError>,
    warnings: Vec<String>,
    /// What the node has chosen, and why.
    pub(super) notes: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Status {
    Ok,
    Failed,
    /// The job was started, and its end could not be observed.
    Unknown,
    Running,
    Skipped,
}

impl GuestReport {
    fn new(guest: String, status: Status, message: String) -> Self {
        Self {
            guest,
            status,
            message,
            task: None,
            result: Value::Null,
            error: None,
            warnings: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// `guest` is the [full name](Guest::full_name).
    pub(super) fn success(guest: String, message: String, result: &impl Serialize) -> Self {
        Self { result: json!(result), ..Self::new(guest, Status::Ok, message) }
    }

    pub(super) fn failure(guest: String, error: ApiError) -> Self {
        let mut report = Self::new(guest, Status::Failed, String::new());
        report.fail(error);
        report
    }

    pub(super) fn fail(&mut self, error: ApiError) {
        self.status = Status::Failed;
        self.message = error.message.trim_start_matches(&format!("{}: ", self.guest)).to_owned();
        self.error = Some(error);
    }

    pub(super) fn of_task(self, task: String, status: Status) -> Self {
        Self { task: Some(task), status, ..self }
    }

    pub(super) fn with_warnings(mut self, warnings: &[String]) -> Self {
        for warning in warnings {
            if !self.warnings.contains(warning) {
                self.warnings.push(warning.clone());
            }
        }
        self
    }

    pub(super) fn print(&self, console: &mut Console) -> CliResult {
        for warning in &self.warnings {
            console.warn(to_single_line(&format!("{}: warning: {warning}", self.guest)));
        }
        for note in &self.notes {
            console.print_info(format_args!("{}: {note}", self.guest));
        }
        let label = match self.status {
            Status::Ok | Status::Running => "",
            Status::Failed => "FAILED: ",
            Status::Unknown => "UNKNOWN: ",
            Status::Skipped => "skipped: ",
        };
        let hint = self.error.as_ref().and_then(|error| error.hint.as_ref());
        let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
        console.print_info(format_args!("{}: {label}{}{hint}", self.guest, self.message));
        match &self.task {
            Some(task) if self.status == Status::Running && !console.wants_json() => {
                console.print_line(&to_single_line(task))
            }
            _ => Ok(()),
        }
    }
}

/// The outcomes of a command. `--json` prints them as a list, or only the result if the command
/// names one guest.
#[derive(Default)]
pub(super) struct Reports {
    pub(super) items: Vec<GuestReport>,
    pub(super) is_single: bool,
    /// Whether each item also has the fields of its result, where scripts for 0.4 read them.
    repeats_results: bool,
}

impl Reports {
    /// For a command that sends its requests itself, without a [`Batch`].
    pub(super) fn of(selectors: &[String]) -> Self {
        Self { items: Vec::new(), is_single: only_name(selectors).is_some(), repeats_results: true }
    }

    /// Prints an outcome. The failure of the only guest is the command's own error.
    pub(super) fn add(&mut self, report: GuestReport, console: &mut Console) -> CliResult {
        if self.is_single
            && let Some(error) = &report.error
        {
            return Err(error.clone().into());
        }
        // A closed stdout must not leave the remaining guests out.
        match report.print(console) {
            Ok(()) | Err(CliError::PipeClosed) => self.items.push(report),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Prints `--json`, and fails if any guest has.
    pub(super) fn finish(self, console: &mut Console) -> CliResult {
        if let [report] = &self.items[..]
            && self.is_single
        {
            if console.wants_json() {
                console.print_json(&report.result)?;
            }
            return report.error.clone().map_or(Ok(()), |error| Err(error.into()));
        }

        let attempts = self.items.iter().filter(|report| report.status != Status::Skipped).count();
        if console.wants_json() {
            console
                .print_json(&Vec::from_iter(self.items.iter().map(|item| self.item_json(item))))?;
        } else if attempts == 0 {
            console.print_info("nothing to do");
        }
        Ok(check_reports(&self.items, attempts)?)
    }

    fn item_json(&self, report: &GuestReport) -> Value {
        let mut item = json!(report);
        for (field, value) in report.result.as_object().into_iter().flatten() {
            if self.repeats_results && item.get(field).is_none() {
                item[field] = value.clone();
            }
        }
        item
    }
}

impl Batch {
    /// Resolves names or a filter. If one name is wrong, nothing is done.
    pub(super) async fn select(
        selectors: &[String],
        risk: Risk,
        args: BatchArgs,
        client: &Client,
        console: &mut Console,
    ) -> Result<Self, ApiError> {
        let selection = select_guests(selectors, risk, client, console).await?;
        Ok(Self { selection, skipped: Vec::new(), args })
    }

    /// Like [`select`](Self::select), for a command that is only for the guests that peerage manages.
    pub(super) async fn select_vms(
        selectors: &[String],
        risk: Risk,
        args: BatchArgs,
        client: &Client,
        console: &mut Console,
    ) -> Result<Self, ApiError> {
        let selection =
            select_preferred(selectors, Preference::Manageable, risk, client, console).await?;
        let mut batch = Self { selection, skipped: Vec::new(), args };
        let reason = "it is neither a VM of libvirt nor a container of peerage";
        batch.skip_in_filter(reason, |guest| !guest.is_manageable());
        Ok(batch)
    }

    pub(super) fn guests(&self) -> &[Guest] {
        &self.selection.guests
    }

    /// Leaves out the guests that match, and reports them as skipped.
    pub(super) fn skip(&mut self, reason: &str, matches: impl Fn(&Guest) -> bool) {
        for guest in self.selection.guests.extract_if(.., |guest| matches(guest)) {
            self.skipped.push(GuestReport::new(
                guest.full_name(),
                Status::Skipped,
                reason.to_owned(),
            ));
        }
    }

    /// Like [`skip`](Self::skip), but only for a filter. A guest that the user has named must fail.
    pub(super) fn skip_in_filter(&mut self, reason: &str, matches: impl Fn(&Guest) -> bool) {
        if self.selection.is_filter {
            self.skip(reason, matches);
        }
    }

    /// Prints the guests that the command would act on.
    pub(super) async fn print_selection(
        &self,
        client: &Client,
        console: &mut Console,
    ) -> CliResult {
        for report in &self.skipped {
            report.print(console)?;
        }
        console.print_info(format_args!("dry run: this selects {}", self.format_count()));
        self.selection.print(client, console).await
    }

    /// On a terminal, shows what a filter has selected and asks whether to `verb` those guests.
    pub(super) fn confirm_filter(&self, verb: &str, console: &mut Console) -> CliResult {
        if self.args.confirmation.yes {
            return Ok(());
        }
        self.selection.confirm_filter(&format!("{verb} {}?", self.format_count()), console)
    }

    /// Returns the number and the names of all guests, for a confirmation.
    pub(super) fn describe(&self) -> String {
        let names: Vec<String> = self.selection.guests.iter().map(Guest::full_name).collect();
        format!("{} ({})", self.format_count(), names.join(", "))
    }

    pub(super) fn format_count(&self) -> String {
        format_count(self.selection.guests.len() as u64, "guest")
    }

    /// Calls `submit` for each guest, waits for its job unless `detach` is set, and prints each
    /// outcome. Fails if any job does.
    pub(super) async fn run(
        self,
        cost: JobCost,
        detach: bool,
        submit: impl AsyncFn(&Guest, &Client) -> Result<Submission, ApiError>,
        client: &Client,
        console: &mut Console,
    ) -> CliResult {
        let guests = &self.selection.guests;
        if detach && cost == JobCost::Heavy && guests.len() > 1 {
            let message = "with --detach, the jobs of all these guests would run at once";
            let hint = "leave it out, or run the command once for each guest";
            return Err(usage_error(message).hint(hint).into());
        }
        for report in &self.skipped {
            report.print(console)?;
        }

        // Each request and each task ID names its node, so `--node` has nothing to add.
        let client = &client.clone().through(None);
        let default_parallel = if cost == JobCost::Heavy { 1 } else { 4 };
        let parallel = self.args.parallel.unwrap_or(default_parallel);
        let concurrency = fetch_concurrency(client).await.min(parallel.into());
        let mut outcomes = stream::iter(guests)
            .map(async |guest| follow(guest, submit(guest, client).await, detach, client).await)
            .buffer_unordered(concurrency);
        let mut reports = Reports::default();
        loop {
            let activity = format!(
                "{} of {} done (Ctrl-C starts no more, and does not cancel those that run)",
                reports.items.len(),
                guests.len()
            );
            let Some(report) = console.with_progress(&activity, outcomes.next()).await else {
                break;
            };
            reports.add(report, console)?;
        }

        reports.items.extend(self.skipped);
        reports.finish(console)?;
        self.selection.check_complete()
    }
}

/// Waits for the job that a request has started.
async fn follow(
    guest: &Guest,
    submission: Result<Submission, ApiError>,
    detach: bool,
    client: &Client,
) -> GuestReport {
    let name = guest.full_name();
    let mut report = match submission {
        Ok(Submission::Task(task)) => {
            GuestReport::new(name, Status::Running, String::new()).of_task(task, Status::Running)
        }
        Ok(Submission::Report(report)) => *report,
        Err(error) => GuestReport::failure(name, error),
    };
    let Some(task) = report.task.clone() else { return report };
    if detach {
        let message = "its task has started; `peerage task follow` waits for its end".to_owned();
        return GuestReport { message, ..report };
    }

    let (outcome, output) = match wait_for_end::<Value>(&task, client).await {
        Ok(end) => end,
        Err(error) => {
            report.fail(
                error.hint(format!("the result is unknown; see `peerage task follow {task}`")),
            );
            return GuestReport { status: Status::Unknown, ..report };
        }
    };
    match outcome {
        Ok(result) => {
            let mut message = output.lines().next_back().unwrap_or_default().to_owned();
            if result["pending"].as_array().is_some_and(|items| !items.is_empty()) {
                message += "; some changes are pending until it is stopped and started";
            }
            report = GuestReport { status: Status::Ok, message, result, ..report };
        }
        Err(error) => report.fail(error),
    }
    report.with_warnings(&warnings_in(&output))
}

fn check_reports(reports: &[GuestReport], attempts: usize) -> Result<(), ApiError> {
    let failures = reports.iter().filter(|report| report.error.is_some());
    let names: Vec<String> = failures.map(|report| report.guest.clone()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let total = format_count(attempts as u64, "guest");
    let message = format!(
        "this has not succeeded for {} of {total}: {}",
        names.len(),
        join_some(&names, ", ")
    );
    Err(ApiError::new(ErrorCode::Failed, message))
}

/// Returns how many requests may be in flight at once.
pub(super) async fn fetch_concurrency(client: &Client) -> usize {
    let request = GetDocument { path: "options".to_owned(), ..GetDocument::default() };
    match client.call(&request).await {
        Ok(options) => {
            let limit = options.fields.get("max_workers").and_then(Value::as_u64);
            limit.unwrap_or(u64::MAX).clamp(1, CONCURRENCY.into()) as usize
        }
        Err(error) if error.code == ErrorCode::NotFound => CONCURRENCY.into(),
        // The caller may not read the limit, and one at a time is within any limit.
        Err(_) => 1,
    }
}
