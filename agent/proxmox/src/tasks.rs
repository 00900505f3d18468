//! Tasks, and their UPIDs.
//!
//! A request can take several operations. One job on the node that got it runs them in turn, and ends only
//! once the other nodes show the result. Its UPID is its task's ID in another form, so any node can answer.

use std::num::NonZeroU32;
use std::time::Duration;

use peerage_access_proto::Privilege;
use peerage_api::access::proxmox_user_id;
use peerage_api::guests::Kind;
use peerage_api::monitor::jobs::FollowTask;
use peerage_api::monitor::tasks::{ListTasks, Task};
use peerage_api::{ApiError, ErrorCode};
use peerage_jobs::{Completion, JobContext, JobSpec, JobWaiter};
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus, warning_line};
use peerage_server::api::{NumberedGuest, PROXMOX_ACTION};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::call::{Call, Data, reply, without_nulls};
use crate::error::{Error, Result};

/// How long the node of a step may be unreachable, as when its agent restarts.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

const CANCEL_REMEDY: &str = "cancel the task that its output names";
const DEFAULT_LIMIT: usize = 50;

/// What a task is about.
pub(crate) struct Subject {
    /// The type in Proxmox VE, such as `qmstart`.
    pub(crate) kind: String,
    /// The VMID, or nothing.
    pub(crate) id: String,
    /// The names of the nodes whose guests it changes. The UPID has the first.
    pub(crate) nodes: Vec<String>,
    /// The task's subject in peerage, which decides who sees it.
    pub(crate) path: String,
}

impl Subject {
    pub(crate) fn of_guest(verb: &str, NumberedGuest { vmid, guest, .. }: &NumberedGuest) -> Self {
        let prefix = if guest.kind == Kind::Vm { "qm" } else { "vz" };
        Self {
            kind: format!("{prefix}{verb}"),
            id: vmid.to_string(),
            nodes: vec![guest.node.clone()],
            path: format!("guest-on/{}/{}/{}", guest.node_id, guest.engine, guest.key),
        }
    }

    pub(crate) fn of_storage(kind: &str, node: &str, storage: &str) -> Self {
        let path = format!("settings/storage/{storage}");
        Self { kind: kind.to_owned(), id: String::new(), nodes: vec![node.to_owned()], path }
    }
}

/// The work of a task.
pub(crate) struct Steps {
    pub(crate) call: Call,
    job: JobContext,
}

/// A task that has begun.
pub(crate) struct Started {
    record: TaskRecord,
    waiter: JobWaiter<()>,
}

impl Call {
    /// Starts a task. A handler starts its first operation before, so that a refusal is the response.
    pub(crate) fn start<F>(self, subject: Subject, work: impl FnOnce(Steps) -> F) -> Started
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let Subject { kind, id, nodes, path } = subject;
        let target = format!("{}/{kind}:{id}", nodes[0]);
        let record = TaskRecord::new(PROXMOX_ACTION, &target, path).by(&self.caller.to_string());
        let spec = JobSpec::uncancellable(record.clone(), Privilege::GuestModify, CANCEL_REMEDY);
        let agent = self.agent.clone();
        let waiter = agent.clone().jobs().start(spec, |job| {
            // A task with a line is reported at once, and not after a wait for output.
            job.print("the request is accepted");
            let work = work(Steps { call: self, job });
            async move {
                let result = work.await;
                agent.catch_up(&nodes).await;
                result.map_err(|error| ApiError::new(ErrorCode::Failed, error.message))?;
                Ok(Completion::ok("TASK OK", ()))
            }
        });
        Started { record, waiter }
    }

    /// Responds with a task that follows one operation.
    pub(crate) async fn follow_in_task(self, subject: Subject, task: String) -> Result<Data> {
        self.start(subject, |steps| async move { steps.follow(&task).await }).upid().await
    }
}

impl Started {
    pub(crate) async fn upid(self) -> Result<Data> {
        let record = TaskRecord { id: self.waiter.saved_id().await, ..self.record };
        reply(Upid::of(&record).ok_or_else(|| Error::failed("the task has no ID"))?.to_string())
    }

    /// Responds once the task has ended.
    pub(crate) async fn wait(self) -> Result<Data> {
        reply(self.waiter.wait().await?)
    }
}

impl Steps {
    pub(crate) fn warn(&self, warning: &str) {
        self.job.print(&warning_line(warning));
    }

    /// Waits for the task of an operation, and copies its output.
    pub(crate) async fn follow(&self, id: &str) -> Result<()> {
        self.job.print(&format!("waiting for the task {id}"));
        let mut last_seen = Instant::now();
        loop {
            match self
                .call
                .agent
                .serve_authorized(&self.call.caller, FollowTask::until_end(id))
                .await
            {
                Ok(task) if task.record.status == TaskStatus::Running => last_seen = Instant::now(),
                Ok(task) if task.record.status != TaskStatus::Unknown => {
                    self.job.print(&task.record.output);
                    return failure_of(&task).map_or(Ok(()), Err);
                }
                Err(error)
                    if !matches!(error.code, ErrorCode::NodeUnreachable | ErrorCode::Busy) =>
                {
                    return Err(error.into());
                }
                _ if last_seen.elapsed() < SILENCE_MAX => sleep(RETRY_INTERVAL).await,
                _ => {
                    return Err(Error::failed(format!(
                        "the node of the task {id} does not answer, so its result is unknown"
                    )));
                }
            }
        }
    }
}

fn failure_of(task: &Task) -> Option<Error> {
    match (task.record.status, task.outcome::<Value>()) {
        (TaskStatus::Ok | TaskStatus::Running, _) => None,
        (_, Some(Err(error))) => Some(error.into()),
        (TaskStatus::Failed, _) => {
            Some(Error::failed(task.record.output.lines().last().unwrap_or("failed")))
        }
        _ => Some(Error::failed("the task was interrupted")),
    }
}

/// `UPID:NODE:PID:PSTART:START:TYPE:ID:USER:`. START is the task's time in seconds. Its milliseconds, its
/// serial number and its node are in the other two numbers, whose highest bits stay clear for the clients
/// that read them as signed.
#[derive(Debug, PartialEq, Eq)]
struct Upid {
    node: String,
    pid: u32,
    pstart: u32,
    start: u32,
    kind: String,
    id: String,
    user: String,
}

impl Upid {
    fn of(task: &TaskRecord) -> Option<Self> {
        let (time_ms, runner) = TaskRecord::parse_id(&task.id)?;
        let runner = u32::from_str_radix(runner, 16).ok()?;
        let serial = u16::from_str_radix(task.id.rsplit('-').next()?, 16).ok()?;
        let (node, rest) = task.target.split_once('/')?;
        let (kind, id) = rest.split_once(':')?;
        Some(Self {
            node: node.to_owned(),
            pid: runner & 0x0fff_ffff,
            pstart: (runner >> 28) << 26 | ((time_ms % 1000) as u32) << 16 | u32::from(serial),
            start: (time_ms / 1000).try_into().ok()?,
            kind: kind.to_owned(),
            id: id.to_owned(),
            user: proxmox_user_id(task.user.split(" (").next()?),
        })
    }

    fn task_id(text: &str) -> Option<String> {
        let mut numbers = text
            .strip_prefix("UPID:")?
            .split(':')
            .skip(1)
            .map(|part| u32::from_str_radix(part, 16).ok());
        let [pid, pstart, start] = [numbers.next()??, numbers.next()??, numbers.next()??];
        let time_ms = u64::from(start) * 1000 + u64::from(pstart >> 16 & 0x3ff);
        Some(format!("{time_ms:011x}-{:08x}-{:04x}", (pstart >> 26) << 28 | pid, pstart & 0xffff))
    }

    fn to_json(&self) -> Value {
        let Self { node, pid, pstart, start, kind, id, user } = self;
        json!({
            "upid": self.to_string(), "node": node, "pid": pid, "pstart": pstart, "starttime": start,
            "type": kind, "id": id, "user": user,
        })
    }
}

impl std::fmt::Display for Upid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { node, pid, pstart, start, kind, id, user } = self;
        write!(f, "UPID:{node}:{pid:08X}:{pstart:08X}:{start:08X}:{kind}:{id}:{user}:")
    }
}

fn exit_status(task: &Task) -> Option<String> {
    let has_ended = task.record.status != TaskStatus::Running;
    has_ended.then(|| failure_of(task).map_or_else(|| "OK".to_owned(), |error| error.message))
}

async fn find_task(call: &mut Call) -> Result<(Task, Upid)> {
    let text: String = call.params.require("upid")?;
    let unknown = || Error::at("upid", "no such task");
    let task = call.run(FollowTask::after(&Upid::task_id(&text).ok_or_else(unknown)?, 0)).await?;
    if task.record.status == TaskStatus::Unknown {
        let message = format!("{} does not answer, so the state of the task is unknown", task.node);
        return Err(ApiError::new(ErrorCode::NodeUnreachable, message).into());
    }
    let upid = Upid::of(&task.record)
        .filter(|_| task.record.action == PROXMOX_ACTION)
        .ok_or_else(unknown)?;
    Ok((task, upid))
}

pub(crate) async fn task_status(mut call: Call) -> Result<Data> {
    let (task, upid) = find_task(&mut call).await?;
    let mut status = upid.to_json();
    status["status"] =
        json!(if task.record.status == TaskStatus::Running { "running" } else { "stopped" });
    status["exitstatus"] = json!(exit_status(&task));
    reply(without_nulls(status))
}

pub(crate) async fn task_log(mut call: Call) -> Result<Data> {
    let (task, _) = find_task(&mut call).await?;
    let lines =
        (1..).zip(task.record.output.lines()).map(|(number, text)| json!({"n": number, "t": text}));
    reply(page(&mut call, lines)?)
}

pub(crate) async fn list_tasks(mut call: Call) -> Result<Data> {
    let node = call.node()?;
    let params = &mut call.params;
    let wanted =
        [("id", "vmid"), ("type", "typefilter")].map(|(field, name)| (field, params.text(name)));
    let user = params.text("userfilter").unwrap_or_default();
    let times = params.parse("since")?.unwrap_or(0)..=params.parse("until")?.unwrap_or(u32::MAX);
    let only_errors = params.flag("errors")?;
    let source = params.text("source").unwrap_or_default();

    let request = ListTasks {
        action: Some(PROXMOX_ACTION.to_owned()),
        limit: NonZeroU32::new(ListTasks::LIMIT_MAX),
        ..ListTasks::default()
    };
    let mut entries = Vec::new();
    for task in call.run(request).await?.tasks {
        let Some(upid) = Upid::of(&task.record) else { continue };
        let mut entry = upid.to_json();
        let status = task.record.status;
        let is_wanted = upid.node == node.name
            && upid.user.contains(&user)
            && times.contains(&upid.start)
            && wanted
                .iter()
                .all(|(field, value)| value.as_ref().is_none_or(|value| entry[field] == *value))
            && !(only_errors && matches!(status, TaskStatus::Ok | TaskStatus::Running))
            && (source == "all" || (source == "active") == (status == TaskStatus::Running));
        if is_wanted {
            entry["status"] = json!(exit_status(&task));
            entry["endtime"] =
                json!(task.record.duration_ms.map(|ms| (task.record.time_ms() + ms) / 1000));
            entries.push(without_nulls(entry));
        }
    }
    reply(page(&mut call, entries.into_iter())?)
}

/// Applies `start` and `limit`. The limit 0 is none.
fn page(call: &mut Call, items: impl Iterator<Item = Value>) -> Result<Vec<Value>> {
    let start = call.params.parse("start")?.unwrap_or(0);
    let limit = call.params.parse("limit")?.unwrap_or(DEFAULT_LIMIT);
    Ok(items.skip(start).take(if limit == 0 { usize::MAX } else { limit }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upid_leads_back_to_its_task_and_has_no_negative_number() {
        for id in
            ["1a2fb6e6ff6-ef76caf7-0013", "1a2fb6e7187-ffffffff-ffff", "1a2fb6e6da0-00000000-0000"]
        {
            let task = TaskRecord::new(PROXMOX_ACTION, "pve-1/qmstart:100", String::new())
                .by("ada (token a:b)");
            let upid = Upid::of(&TaskRecord { id: id.to_owned(), ..task }).unwrap();
            assert!(i32::try_from(upid.pid | upid.pstart).is_ok(), "{upid}");
            assert!(upid.to_string().ends_with(":qmstart:100:ada@pve:"), "{upid}");
            assert_eq!(Upid::task_id(&upid.to_string()).as_deref(), Some(id));
        }
    }
}
