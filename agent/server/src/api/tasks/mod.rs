//! Handlers that merge the task logs of all nodes.
//!
//! Each node keeps its own log, and a task's ID names its node. If a node does not answer, the copy
//! of its recent tasks on another node is used. The same goes for a former member.

mod jobs;
mod recording;
mod visibility;

use std::cmp::Reverse;
use std::num::NonZeroU32;
use std::time::Duration;

use futures_util::StreamExt;
use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::monitor::tasks::{GetTask, ListTasks, MissingNode, Task, TaskPage};
use peerage_api::{ApiError, ApiResult, ErrorCode, Output, Since};
use peerage_cluster::roster::MembershipState;
use peerage_host::clock::rfc3339;
use peerage_monitor_proto::tasks::{TaskEntry, TaskFilter, TaskRecord, TaskStatus};
use peerage_types::id::NodeId;
use tokio::time::{Instant, timeout, timeout_at};

use super::calls::RemoteOperation;
use super::fan_out::{FanOut, MemberError};
use super::members::list_members;
use super::{Agent, Serve, Target, VisibilityFilter};
use crate::api::failure::bad_request;

/// The action of a task that carries out a request to the Proxmox API, by other tasks.
pub const PROXMOX_ACTION: &str = "proxmox-api.run";

const DEFAULT_LIMIT: u32 = 50;

/// How long one node is waited for, and all together.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
const TOTAL_TIMEOUT: Duration = Duration::from_secs(8);

/// A node that is asked alone gets more time, since a narrow filter makes it read its whole log.
const SINGLE_NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// How many nodes are asked at once.
const CONCURRENCY: usize = 64;

/// How many former members a list covers, the latest to go first.
const FORMER_MEMBERS_MAX: usize = 16;

/// The maximum length of `before`, in bytes.
const CURSOR_BYTES_MAX: usize = 40;

/// The latest time that fits in the 11 hexadecimal digits at the start of a task's ID.
const ID_TIME_MS_MAX: u64 = (1 << 44) - 1;

struct TaskQuery {
    filter: TaskFilter,
    visibility: VisibilityFilter,
    limit: usize,
    deadline: Instant,
    is_of_one_node: bool,
}

/// One member's part of a page.
#[derive(Default)]
struct MemberTasks {
    tasks: Vec<Task>,
    has_more: bool,
    missing: Option<MissingNode>,
}

impl Serve<ListTasks> for Agent {
    async fn serve(&self, caller: &Caller, request: ListTasks) -> ApiResult<TaskPage> {
        let limit =
            request.limit.map_or(DEFAULT_LIMIT, NonZeroU32::get).min(ListTasks::LIMIT_MAX) as usize;
        let filter = self.task_filter(&request)?;
        let visibility = self.visibility_filter(caller);
        let mut only =
            request.node.as_deref().map(|node| self.resolve_node_id(node)).transpose()?;
        if matches!(caller, Caller::Forwarded(_)) {
            if only.is_some_and(|id| id != self.node.id()) {
                return Err(bad_request(
                    "a request that is forwarded to a node returns only that node's tasks",
                ));
            }
            only = Some(self.node.id());
        }
        // Each node gets absolute times, since its clock may differ.
        let since = (filter.since_ms > 0).then_some(Since::At(filter.since_ms));
        let request =
            ListTasks { node: None, since, until: None, before: filter.before.clone(), ..request };
        let deadline = Instant::now() + TOTAL_TIMEOUT;
        let node_timeout = if only.is_some() { SINGLE_NODE_TIMEOUT } else { NODE_TIMEOUT };
        let limits = FanOut { node_timeout, ..FanOut::new(CONCURRENCY, TOTAL_TIMEOUT) };
        let query =
            TaskQuery { filter, visibility, limit, deadline, is_of_one_node: only.is_some() };
        let mut members = list_members(&self.node);
        members.retain(|member| only.is_none_or(|id| id.to_string() == member.id));
        let mut former = Vec::from_iter(members.extract_if(.., |member| member.state.is_gone()));
        // No task in a copy counts as running.
        if query.filter.status != Some(TaskStatus::Running) {
            former.sort_by_cached_key(|member| Reverse(self.departure_ms(member)));
            members.extend(former.into_iter().take(FORMER_MEMBERS_MAX));
        }
        let responses = self.fan_out(caller, members, limits, |_| request.clone());
        let mut parts = responses
            .map(|(member, response)| self.tasks_of_member(&query, member, response))
            .buffer_unordered(CONCURRENCY);

        // Merge the parts as they arrive, newest task first, so that only one page is kept.
        let mut page = TaskPage::default();
        let mut has_more = false;
        while let Some(part) = parts.next().await {
            page.tasks.extend(part.tasks);
            page.tasks.sort_by(|a, b| b.record.id.cmp(&a.record.id));
            has_more |= part.has_more || page.tasks.len() > limit;
            page.tasks.truncate(limit);
            page.missing.extend(part.missing);
        }
        page.missing.sort_by(|a, b| a.node.cmp(&b.node));
        page.next = page.tasks.last().filter(|_| has_more).map(|task| task.record.id.clone());
        Ok(page)
    }
}

impl Serve<GetTask> for Agent {
    async fn serve(&self, caller: &Caller, request: GetTask) -> ApiResult<Task> {
        let id = &request.id;
        let visibility = self.visibility_filter(caller);
        let member = self.node_of_task(id)?;
        let task = if member.is_self {
            self.node.tasks().find(id).await.map(|task| self.with_live_state(task, &visibility))
        } else {
            let response = self.ask_for_task(caller, &member, &request).await;
            self.reported_or_copied(&member, id, response).await?
        };
        task.filter(|task| visibility.can_see_task(task, &member.id))
            .and_then(|task| to_task(task, &member, &visibility))
            .ok_or_else(|| no_task_error(id))
    }
}

impl Agent {
    /// Returns a member's matching tasks: from the local log, from its response, or from a copy.
    async fn tasks_of_member(
        &self,
        query: &TaskQuery,
        member: Member,
        response: Result<TaskPage, MemberError>,
    ) -> MemberTasks {
        let TaskQuery { filter, visibility, limit, deadline, is_of_one_node } = query;
        let mut part = MemberTasks::default();
        let entries = if member.is_self {
            // One task beyond the limit shows that there is another page.
            self.search_own(filter.clone(), limit + 1, visibility).await
        } else if let Ok(page) = response {
            part.has_more = page.next.is_some();
            page.tasks.into_iter().map(to_entry).collect()
        } else {
            let copy = timeout_at(*deadline, self.copied_tasks(&member)).await.ok().flatten();
            // A former member never answers again, so only a list of its own tasks warns of that.
            if may_see_node(visibility, &member) && (*is_of_one_node || !member.state.is_gone()) {
                part.missing = Some(missing_node(&member, copy.is_some()));
            }
            copy.unwrap_or_default()
        };
        part.tasks = entries
            .into_iter()
            .filter(|task| filter.matches(task) && visibility.can_see_task(task, &member.id))
            .filter_map(|task| to_task(task, &member, visibility))
            .map(without_output)
            .take(limit + 1 + ListTasks::LIMIT_MAX as usize)
            .collect();
        part
    }

    /// Returns the member that a task's ID names.
    pub(super) fn node_of_task(&self, id: &str) -> ApiResult<Member> {
        let (_, node) = TaskRecord::parse_id(id).ok_or_else(|| no_task_error(id))?;
        let is_named =
            |member: &Member| member.id.parse::<NodeId>().is_ok_and(|id| id.short() == node);
        list_members(&self.node).into_iter().find(is_named).ok_or_else(|| no_task_error(id))
    }

    /// Returns the task in a member's response, or its copy if the member has not answered.
    pub(super) async fn reported_or_copied(
        &self,
        member: &Member,
        id: &str,
        response: Option<ApiResult<Task>>,
    ) -> ApiResult<Option<TaskEntry>> {
        match response {
            Some(Ok(task)) => Ok(Some(to_entry(task)).filter(|task| task.id == id)),
            Some(Err(error)) if error.code == ErrorCode::NotFound => Ok(None),
            _ => {
                let copy = self.copied_tasks(member).await;
                let task = copy.into_iter().flatten().find(|task| task.id == id);
                task.map(Some).ok_or_else(|| {
                    let message = format!(
                        "{} does not answer, and no other node has a copy of this task",
                        member.name
                    );
                    ApiError::new(ErrorCode::NodeUnreachable, message)
                })
            }
        }
    }

    /// Adds to one of this node's tasks what only its running job knows.
    pub(super) fn with_live_state(
        &self,
        mut task: TaskEntry,
        visibility: &VisibilityFilter,
    ) -> TaskEntry {
        if let Some(job) = self.jobs().running(&task.id) {
            let may_cancel = job.is_owned_by(&visibility.caller)
                || visibility.can_control_task(&task, &self.id());
            let state = task.job.get_or_insert_default();
            state.progress = job.progress();
            state.can_cancel = may_cancel && job.is_cancellable();
        }
        task
    }

    fn task_filter(&self, request: &ListTasks) -> ApiResult<TaskFilter> {
        let ListTasks { user, action, subject, status, since, until, before, .. } = request.clone();
        if before.as_ref().is_some_and(|cursor| {
            cursor.is_empty()
                || cursor.len() > CURSOR_BYTES_MAX
                || !cursor.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
        }) {
            return Err(bad_request("`before` must be the ID of a task"));
        }
        // An ID starts with its time in hexadecimal, so `until` becomes another bound on the ID.
        let until = until
            .filter(|until| *until != Since::Ever)
            .map(|until| format!("{:011x}", until.ms(self.now_ms()).min(ID_TIME_MS_MAX)));
        let since_ms = since.map_or(0, |since| since.ms(self.now_ms()));
        Ok(TaskFilter {
            user,
            action,
            subject,
            status,
            since_ms,
            before: before.into_iter().chain(until).min(),
        })
    }

    async fn search_own(
        &self,
        filter: TaskFilter,
        limit: usize,
        visibility: &VisibilityFilter,
    ) -> Vec<TaskEntry> {
        let reader = visibility.clone();
        let id = self.id();
        let tasks =
            self.node.tasks().search(filter, limit, move |task| reader.can_see_task(task, &id));
        tasks.await.into_iter().map(|task| self.with_live_state(task, visibility)).collect()
    }

    /// Asks the node of a task. Returns `None` if it is offline, or does not answer in time.
    pub(super) async fn ask_for_task<O: RemoteOperation>(
        &self,
        caller: &Caller,
        member: &Member,
        request: &O,
    ) -> Option<ApiResult<Output<O>>> {
        let (MemberState::Alive | MemberState::Suspect, Ok(Target::There(other))) =
            (&member.state, self.resolve_target(&member.id))
        else {
            return None;
        };
        timeout(SINGLE_NODE_TIMEOUT, self.ask(caller, other, request)).await.ok()
    }

    /// Returns when a former member has left or was removed.
    fn departure_ms(&self, member: &Member) -> Option<u64> {
        let roster = self.node.membership()?.roster();
        let id: NodeId = member.id.parse().ok()?;
        let entry = roster.all().find(|entry| entry.id == id)?;
        match &entry.standing {
            MembershipState::Left(stamp) | MembershipState::Removed(stamp) => Some(stamp.at_ms),
            MembershipState::Member => None,
        }
    }

    async fn copied_tasks(&self, member: &Member) -> Option<Vec<TaskEntry>> {
        let copies = self.task_copies.as_ref()?;
        let node = member.id.parse().ok()?;
        let mut tasks = if member.state.is_gone() {
            copies.recall_former(node).await?
        } else {
            copies.recall(node).await?
        };
        for task in tasks.iter_mut().filter(|task| task.status == TaskStatus::Running) {
            task.status = TaskStatus::Unknown;
        }
        Some(tasks)
    }
}

/// Converts a task that the caller may see. Drops it if its ID is not one of `member`.
pub(super) fn to_task(
    entry: TaskEntry,
    member: &Member,
    visibility: &VisibilityFilter,
) -> Option<Task> {
    let (time_ms, _) = TaskRecord::parse_id(&entry.id)
        .filter(|(_, node)| !node.is_empty() && member.id.starts_with(node))?;
    let TaskEntry { record, job, .. } = visibility.redact_task(entry, &member.id);
    let node = member.name.clone();
    let node_id = member.id.clone();
    Some(Task { time: rfc3339(time_ms), node, node_id, record, job })
}

fn to_entry(task: Task) -> TaskEntry {
    TaskEntry { job: task.job, ..task.record.into() }
}

fn without_output(mut task: Task) -> Task {
    task.record.output = String::new();
    if let Some(job) = &mut task.job {
        (job.result, job.error) = (None, None);
    }
    task
}

pub(super) fn no_task_error(id: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("there is no task {id:.60?}"))
        .hint("`peerage task list` lists the tasks")
}

fn may_see_node(visibility: &VisibilityFilter, member: &Member) -> bool {
    let node = Resource::Node(&member.id);
    visibility.is_allowed(Privilege::MemberAudit.on(node))
        || visibility.is_allowed(Privilege::EventsAudit.on(node))
}

fn missing_node(member: &Member, has_copy: bool) -> MissingNode {
    let name = &member.name;
    let message = match has_copy {
        true => format!(
            "{name} does not answer: only its recent tasks are shown, from a copy on another node"
        ),
        false => format!("{name} does not answer, and no other node has a copy of its tasks"),
    };
    MissingNode { node: name.clone(), message }
}
