//! The commands `peerage task list` and `show`, and the dispatch of the other task commands.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use clap::{Args, Subcommand};
use peerage_api::monitor::tasks::{GetTask, ListTasks, Task, TaskPage, TaskStatus};
use peerage_api::{ApiError, HumanDuration, Since};
use serde_json::{Value, json};

use crate::argument_error::ArgumentError;
use crate::completion::{node_completer, user_completer};
use crate::follow::send_or_retry;
use crate::jobs::{cancel_task, follow_task};
use crate::output::local_time::TimeArg;
use crate::output::table::Table;
use crate::output::text::{or_unknown, to_single_line};
use crate::{CliResult, Client, Console};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// `--follow` looks this far behind the newest task, for nodes whose clocks or answers are late.
const OVERLAP_MS: u64 = 120_000;

/// Maximum number of tasks that `--follow` reads in one round.
const FOLLOWED_MAX: usize = 5_000;

#[derive(Debug, Args)]
pub struct TasksArgs {
    /// Keep printing tasks as they begin and end
    #[arg(long, short, conflicts_with = "until")]
    follow: bool,
    /// Only the tasks of this node
    #[arg(long, value_name = "NODE", add = node_completer())]
    on: Option<String>,
    /// Only those of this user
    #[arg(long, add = user_completer())]
    user: Option<String>,
    /// Only this action; guest and stop both match guest.stop
    #[arg(long)]
    action: Option<String>,
    /// Only this state: running, ok, failed, interrupted or unknown
    #[arg(long, value_parser = parse_status)]
    status: Option<TaskStatus>,
    /// Only those since this time, such as 2h or 2026-01-02T03:04:05Z
    #[arg(long, value_name = "TIME")]
    since: Option<TimeArg>,
    /// Only those before this time
    #[arg(long, value_name = "TIME")]
    until: Option<TimeArg>,
    /// Only those older than this task, to see the next page
    #[arg(long, value_name = "ID", conflicts_with = "follow")]
    before: Option<String>,
    /// The number of tasks
    #[arg(long, value_name = "N", default_value = "50")]
    limit: NonZeroU32,
}

#[derive(Debug, Subcommand)]
pub enum TaskCommand {
    /// List who did what on all nodes, and with which result
    List(TasksArgs),
    /// Show a task with its output
    Show {
        /// Its ID, from `peerage task list`
        id: String,
    },
    /// Print the output of a task as it comes, and wait for its end
    ///
    /// Exits with 0 if the task succeeds, and with 1 if it fails, is cancelled or is interrupted.
    /// Ctrl-C does not cancel the task.
    Follow {
        /// Its ID, from `peerage task list`
        id: String,
    },
    /// Ask a running task to stop
    ///
    /// This needs the privilege that the task's action needs. What has been done is not undone, and
    /// the command says what may still take effect.
    Cancel {
        /// Its ID, from `peerage task list`
        id: String,
    },
}

fn parse_status(text: &str) -> Result<TaskStatus, ArgumentError> {
    let status =
        TaskStatus::ALL.into_iter().find(|status| status.as_str().eq_ignore_ascii_case(text));
    status.ok_or_else(|| ArgumentError::Choice {
        choices: TaskStatus::ALL.map(TaskStatus::as_str).into(),
    })
}

pub(crate) async fn list_tasks(
    args: TasksArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let TasksArgs { follow, on, user, action, status, since, until, before, limit } = args;
    let [since, until] = [since, until].map(|time| time.map(|time| time.resolve(console)));
    // `--node` also works as a filter here, so that an offline node's copy is shown.
    let node = on.or_else(|| client.forwarded_to().map(str::to_owned));
    let client = client.clone().through(None);
    let request =
        ListTasks { node, user, action, status, since, until, before, ..ListTasks::default() };
    let page = fetch(&client, request.clone(), limit.get() as usize).await?;
    if follow {
        return follow_tasks(page, request, &client, console).await;
    }
    page.missing.iter().for_each(|missing| console.warn(&missing.message));
    if console.wants_json() {
        return console.print_json(&Vec::from_iter(page.tasks.iter().map(json_row)));
    }
    let mut table = Table::new(&["ID", "TIME", "NODE", "USER", "ACTION", "TARGET", "STATUS"]);
    page.tasks.iter().for_each(|task| table.add_row(cells(task)));
    console.print_table(&table)?;
    if let Some(next) = page.next {
        console.print_info(format_args!("there are older tasks: add --before {next}"));
    }
    Ok(())
}

/// Reads pages until there are `limit` tasks.
async fn fetch(
    client: &Client,
    mut request: ListTasks,
    limit: usize,
) -> Result<TaskPage, ApiError> {
    let mut total = TaskPage::default();
    loop {
        request.limit =
            NonZeroU32::new((limit - total.tasks.len()).min(ListTasks::LIMIT_MAX as usize) as u32);
        let page = client.call(&request).await?;
        total.tasks.extend(page.tasks);
        total.missing.retain(|known| page.missing.iter().all(|missing| missing.node != known.node));
        total.missing.extend(page.missing);
        request.before = page.next.clone();
        total.next = page.next;
        if total.next.is_none() || total.tasks.len() >= limit {
            return Ok(total);
        }
    }
}

async fn follow_tasks(
    mut page: TaskPage,
    mut request: ListTasks,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    // Running tasks keep the window open until they end, so the status is filtered here.
    let status = request.status.take();
    // Tasks that were too old for the first page are not printed later either.
    let oldest_id = page.next.clone().unwrap_or_default();
    // The time in Unix milliseconds and the last status of each task, by its ID.
    let mut seen = BTreeMap::<String, (u64, TaskStatus)>::new();
    let mut warned = BTreeSet::new();
    loop {
        for missing in page.missing.iter().filter(|missing| !warned.contains(&missing.node)) {
            console.warn(&missing.message);
        }
        warned = page.missing.into_iter().map(|missing| missing.node).collect();
        for task in page.tasks.iter().rev().filter(|task| task.record.id >= oldest_id) {
            let state = (task.record.time_ms(), task.record.status);
            let previous_state = seen.insert(task.record.id.clone(), state);
            let is_selected = status.is_none_or(|status| status == task.record.status);
            if previous_state == Some(state) || !is_selected {
                continue;
            }
            if console.wants_json() {
                console.print_json_line(&json_row(task))?;
            } else {
                console.print_line(&to_single_line(&cells(task).join("  ")))?;
            }
        }

        // The next round reaches back to the oldest task that is still running.
        let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let running_times_ms = page
            .tasks
            .iter()
            .filter(|task| task.record.status == TaskStatus::Running)
            .map(|task| task.record.time_ms());
        let wanted_since_ms = running_times_ms.fold(now_ms.saturating_sub(OVERLAP_MS), u64::min);
        let previous_since_ms = request.since.map_or(0, |since| since.ms(now_ms));
        let since_ms = wanted_since_ms.max(previous_since_ms);
        seen.retain(|_, (time_ms, _)| *time_ms >= since_ms);
        request.since = Some(Since::At(since_ms));
        tokio::time::sleep(POLL_INTERVAL).await;
        page = send_or_retry(async || fetch(client, request.clone(), FOLLOWED_MAX).await, console)
            .await?;
    }
}

fn json_row(Task { time, node, record, .. }: &Task) -> Value {
    json!({"id": record.id, "time": time, "node": node, "user": record.user, "action": record.action, "target": record.target, "status": record.status})
}

fn cells(Task { time, node, record, .. }: &Task) -> [String; 7] {
    let user =
        record.via.as_ref().map_or(record.user.clone(), |via| format!("{} via {via}", record.user));
    [&record.id, time, node, &user, &record.action, &record.target, record.status.as_str()]
        .map(str::to_owned)
}

pub(crate) async fn run_task_command(
    command: TaskCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        TaskCommand::List(args) => list_tasks(args, client, console).await,
        TaskCommand::Show { id } => show_task(id, client, console).await,
        TaskCommand::Follow { id } => follow_task(&id, client, console).await,
        TaskCommand::Cancel { id } => cancel_task(id, client, console).await,
    }
}

async fn show_task(id: String, client: &Client, console: &mut Console) -> CliResult {
    let mut task = client.call(&GetTask { id }).await?;
    if console.wants_json() {
        return console.print_json(&task);
    }
    let job = task.job.take().unwrap_or_default();
    let mut table = Table::new(&[]);
    let duration = task.record.duration_ms.map(|ms| HumanDuration::ms(ms).to_string());
    for (name, value) in
        ["id", "time", "node", "user", "action", "target", "status"].into_iter().zip(cells(&task))
    {
        table.add_row([name, &value]);
    }
    table.add_row(["duration", or_unknown(duration.as_deref())]);
    if let Some(progress) = job.progress {
        table.add_row(["progress", &format!("{}%", progress.percent())]);
    }
    if let Some(user) = &job.cancelled_by {
        table.add_row(["cancelled by", user]);
    }
    console.print_table(&table)?;
    console.print_line("")?;
    task.record.output.lines().try_for_each(|line| console.print_line(&to_single_line(line)))
}
