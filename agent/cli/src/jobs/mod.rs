//! The commands `peerage task follow` and `cancel`, and waiting for a job in other commands.

mod output;

use std::time::Duration;

use peerage_api::monitor::jobs::{CancelTask, FollowTask, Progress};
use peerage_api::monitor::tasks::{Task, TaskStatus, warnings_in};
use peerage_api::{ApiError, ErrorCode, HumanDuration};
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::{Instant, sleep, sleep_until};

use self::output::OutputCursor;
use super::follow::is_transient;
use super::{CliError, CliResult, Client, Console};
use crate::output::console::EXIT_INTERRUPTED;
use crate::output::text::{format_count, to_single_line};

/// How long `task follow` waits for an agent that does not answer. It covers a reboot.
const FOLLOW_OUTAGE_MAX: Duration = Duration::from_secs(15 * 60);

/// The same for a command that has started the task. It covers a restart of the agent.
const COMMAND_OUTAGE_MAX: Duration = Duration::from_secs(10);

/// Minimum time between requests for a job.
const JOB_INTERVAL: Duration = Duration::from_millis(50);

/// The same during an outage, and for a task that is no job, where the agent may answer at once.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

const BAR_COLUMNS: usize = 20;

pub(super) async fn follow_task(id: &str, client: &Client, console: &mut Console) -> CliResult {
    until_interrupted(id, client, console, print_until_end).await
}

/// Follows a job that this command has started, and returns its result. Its output goes to stderr.
pub(super) async fn follow_job<T: DeserializeOwned>(
    id: &str,
    client: &Client,
    console: &mut Console,
) -> Result<T, CliError> {
    Ok(follow_job_with_warnings(id, client, console).await?.0)
}

/// Like [`follow_job`], and also returns the warnings that it has printed.
pub(super) async fn follow_job_with_warnings<T: DeserializeOwned>(
    id: &str,
    client: &Client,
    console: &mut Console,
) -> Result<(T, Vec<String>), CliError> {
    until_interrupted(id, client, console, report_until_end).await
}

/// Runs `follow`. Ctrl-C ends the process, and leaves the task running.
async fn until_interrupted<T>(
    id: &str,
    client: &Client,
    console: &mut Console,
    follow: impl AsyncFnOnce(&str, &Client, &mut Console) -> T,
) -> T {
    // The ID names the task's node, so `--node` does not apply.
    let client = &client.clone().through(None);
    let ended = tokio::select! {
        biased;
        Ok(()) = tokio::signal::ctrl_c() => None,
        ended = follow(id, client, console) => Some(ended),
    };
    console.set_progress_line("");
    ended.unwrap_or_else(|| {
        console.warn(format_args!("the task continues; to cancel it: peerage task cancel {id}"));
        std::process::exit(EXIT_INTERRUPTED)
    })
}

async fn report_until_end<T: DeserializeOwned>(
    id: &str,
    client: &Client,
    console: &mut Console,
) -> Result<(T, Vec<String>), CliError> {
    let mut warnings = Vec::new();
    let started_at = Instant::now();
    let mut cursor = OutputCursor::default();
    loop {
        let request = FollowTask::after(id, cursor.lines());
        let requested_at = Instant::now();
        let polled = poll_through_outage(&request, COMMAND_OUTAGE_MAX, client).await;
        let task = polled.map_err(|error| {
            error.hint(format!("the result is unknown; see `peerage task follow {id}`"))
        })?;
        console.set_progress_line("");
        let outcome = task.outcome();
        let line_count = task.job.as_ref().map(|job| job.lines);
        // The caller prints the error, with which the output of a failed job ends.
        let error = outcome.as_ref().and_then(|outcome| outcome.as_ref().err());
        let error_start = error.and_then(|error| error.message.lines().next());
        let (_, lines) = cursor.advance(&task.record.output, line_count);
        for line in lines {
            if error_start.is_some_and(|first| line.starts_with(first)) {
                break;
            }
            match warnings_in(line).pop() {
                Some(warning) => {
                    console.warn(line);
                    warnings.push(warning);
                }
                None => console.print_info(line),
            }
        }
        if let Some(outcome) = outcome {
            return Ok((outcome?, warnings));
        }
        show_progress(&task, started_at, console);
        sleep_until(requested_at + JOB_INTERVAL).await;
    }
}

fn show_progress(task: &Task, started_at: Instant, console: &mut Console) {
    let bar = task.job.as_ref().and_then(|job| job.progress).map(format_bar);
    let passed = HumanDuration(Duration::from_secs(started_at.elapsed().as_secs()));
    console.set_progress_line(&format!("{} ... {passed}", bar.as_deref().unwrap_or("running")));
}

async fn print_until_end(id: &str, client: &Client, console: &mut Console) -> CliResult {
    let started_at = Instant::now();
    let mut cursor = OutputCursor::default();
    let mut is_first = true;
    loop {
        let request = FollowTask::after(id, cursor.lines());
        let requested_at = Instant::now();
        let polled = poll(&request, client).await;
        console.set_progress_line("");
        let task = match polled {
            Err(error) if is_first && error.code == ErrorCode::Unreachable => Err(error),
            Err(error) if is_outage(&error) => {
                let limit = HumanDuration(FOLLOW_OUTAGE_MAX);
                console.warn(format_args!("{error}; waiting for it for up to {limit}"));
                poll_through_outage(&request, FOLLOW_OUTAGE_MAX, client).await
            }
            polled => polled,
        }?;
        is_first = false;
        let line_count = task.job.as_ref().map(|job| job.lines);
        let (missed, lines) = cursor.advance(&task.record.output, line_count);
        if missed > 0 {
            console.print_info(format_args!(
                "skipped {} that the task log no longer has",
                format_count(missed, "line")
            ));
        }
        if !console.wants_json() {
            lines.iter().try_for_each(|line| console.print_line(&to_single_line(line)))?;
        }
        if let Some(outcome) = task.outcome::<IgnoredAny>() {
            if console.wants_json() {
                console.print_json(&task)?;
            }
            // The other exit codes are about this command, such as for a task that does not exist.
            outcome.map_err(|error| ApiError { code: ErrorCode::Failed, ..error })?;
            console.print_info(format_args!("the task {id} has succeeded"));
            return Ok(());
        }
        show_progress(&task, started_at, console);
        let interval = if task.job.is_some() { JOB_INTERVAL } else { RETRY_INTERVAL };
        sleep_until(requested_at + interval).await;
    }
}

pub(super) async fn cancel_task(id: String, client: &Client, console: &mut Console) -> CliResult {
    let accepted = client.clone().through(None).call(&CancelTask { id }).await?;
    console.print_info(format_args!("cancellation requested: {}", accepted.message));
    print_follow_hint(&accepted.task, console);
    if console.wants_json() { console.print_json(&accepted) } else { Ok(()) }
}

pub(super) fn print_follow_hint(id: &str, console: &mut Console) {
    console.print_info(format_args!("to wait for its end: peerage task follow {id}"));
}

/// Waits for a job, and returns its outcome. The outer error means that the outcome is unknown.
pub(super) async fn wait_for_outcome<T: DeserializeOwned>(
    id: &str,
    client: &Client,
) -> Result<Result<T, ApiError>, ApiError> {
    wait_for_end(id, client).await.map(|(outcome, _)| outcome)
}

/// Like [`wait_for_outcome`], and also returns the end of the output. Its last line is the summary.
pub(super) async fn wait_for_end<T: DeserializeOwned>(
    id: &str,
    client: &Client,
) -> Result<(Result<T, ApiError>, String), ApiError> {
    let request = FollowTask::until_end(id);
    loop {
        let task = poll_through_outage(&request, COMMAND_OUTAGE_MAX, client).await?;
        let has_agent_stopped =
            task.record.status == TaskStatus::Interrupted && task.cancelled_by().is_none();
        match task.outcome() {
            Some(Err(error)) if has_agent_stopped => {
                return Err(ApiError { code: ErrorCode::NodeUnreachable, ..error });
            }
            Some(outcome) => return Ok((outcome, task.record.output)),
            None => sleep(JOB_INTERVAL).await,
        }
    }
}

pub(super) fn format_bar(progress: Progress) -> String {
    let percent = usize::from(progress.percent());
    format!("[{:-<BAR_COLUMNS$}] {percent}%", "#".repeat(percent * BAR_COLUMNS / 100))
}

/// Returns the current state of a task.
async fn poll(request: &FollowTask, client: &Client) -> Result<Task, ApiError> {
    let task = client.call(request).await?;
    if task.record.status == TaskStatus::Unknown {
        let message = format!("{} does not answer", task.node);
        return Err(ApiError::new(ErrorCode::NodeUnreachable, message));
    }
    Ok(task)
}

async fn poll_through_outage(
    request: &FollowTask,
    limit: Duration,
    client: &Client,
) -> Result<Task, ApiError> {
    let deadline = Instant::now() + limit;
    loop {
        match poll(request, client).await {
            Err(error) if is_outage(&error) && Instant::now() < deadline => {}
            polled => return polled,
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn is_outage(error: &ApiError) -> bool {
    is_transient(error) || error.code == ErrorCode::NodeUnreachable
}
