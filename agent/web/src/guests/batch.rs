//! Runs a job for each guest of a selection, one at a time, and shows their results.
//!
//! Each job is an ordinary task on its guest's node. Only the queue is kept here, in memory, so a
//! restart of this node drops the guests that still wait.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::extract::Path;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::Caller;
use peerage_api::guests::Guest;
use peerage_api::guests::backups::BackUpVm;
use peerage_api::guests::migration::MigrateGuest;
use peerage_api::guests::snapshots::AddSnapshot;
use peerage_api::monitor::jobs::FollowTask;
use peerage_api::monitor::tasks::Task;
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_base::task::spawn;
use peerage_server::api::Agent;
use serde::de::IgnoredAny;
use tokio::time::sleep;

use super::components::TOPIC;
use crate::i18n::MessageCatalog;
use crate::menu::Page;
use crate::page::render_validation_error;
use crate::state::guest_url;
use crate::tasks::{render_status, task_url};
use crate::view::View;

pub(super) const PATH: &str = "/guests/bulk/{id}";

/// Maximum number of batches that are kept. A new one replaces the oldest that has ended.
const BATCHES_MAX: usize = 32;

/// The pause between two requests for the state of a job.
const FOLLOW_DELAY: Duration = Duration::from_millis(200);

/// After this many failed requests in a row, each followed by [`RETRY_DELAY`], the next job starts.
const FOLLOW_FAILURES_MAX: u32 = 15;
const RETRY_DELAY: Duration = Duration::from_secs(2);

static BATCHES: Mutex<VecDeque<Arc<Batch>>> = Mutex::new(VecDeque::new());

pub(super) enum JobRequest {
    Migrate(MigrateGuest),
    Snapshot(AddSnapshot),
    Backup(BackUpVm),
}

/// Returns the name of an action, in the language of whoever looks at its results.
pub(super) type ActionLabel = fn(&MessageCatalog) -> &'static str;

struct Batch {
    id: String,
    /// The user who has started it, and who alone sees it.
    owner: String,
    label: ActionLabel,
    /// The number of selected guests that were no longer listed.
    missing: usize,
    guests: Vec<Guest>,
    /// The progress of each guest.
    steps: Mutex<Vec<Step>>,
}

#[derive(Clone)]
enum Step {
    Waiting,
    /// The request has been sent, and its node checks it.
    Starting,
    Started(Box<Task>),
    /// It was refused.
    Failed(ApiError),
    /// The task with this ID can no longer be followed.
    Unknown(String, ApiError),
    Skipped,
    AlreadyThere,
}

impl Step {
    fn has_ended(&self) -> bool {
        match self {
            Self::Waiting | Self::Starting => false,
            Self::Started(details) => details.outcome::<IgnoredAny>().is_some(),
            Self::Failed(_) | Self::Unknown(..) | Self::Skipped | Self::AlreadyThere => true,
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn url(id: &str) -> String {
    PATH.replace("{id}", &url_encoded(id, false))
}

fn find(view: &View, id: &str) -> Option<Arc<Batch>> {
    let user = view.request_context.who.as_ref().ok()?.to_string();
    lock(&BATCHES).iter().find(|batch| batch.id == id && batch.owner == user).cloned()
}

pub(super) fn exists(view: &View, id: &str) -> bool {
    find(view, id).is_some()
}

/// Starts the jobs in the background. A guest without a request needs no job.
pub(super) fn start(
    view: &View,
    id: &str,
    label: ActionLabel,
    missing: usize,
    jobs: Vec<(Guest, Option<JobRequest>)>,
) -> ApiResult<()> {
    let read_only = false;
    let caller = view.authorized_caller(read_only)?;
    let (guests, requests): (Vec<_>, Vec<_>) = jobs.into_iter().unzip();
    let steps = requests.iter().map(|request| match request {
        Some(_) => Step::Waiting,
        None => Step::AlreadyThere,
    });
    let steps = Mutex::new(steps.collect());
    let owner = caller.to_string();
    let batch = Arc::new(Batch { id: id.to_owned(), owner, label, missing, guests, steps });

    let mut batches = lock(&BATCHES);
    if batches.iter().any(|other| other.id == batch.id && other.owner == batch.owner) {
        // The form was sent twice, and its batch has already started.
        return Ok(());
    }
    if batches.len() >= BATCHES_MAX {
        let Some(oldest) = batches.iter().position(|other| other.has_ended()) else {
            let why = view.messages().guest_pages.too_many_batches;
            return Err(ApiError::new(ErrorCode::Refused, why));
        };
        batches.remove(oldest);
    }
    batches.push_back(batch.clone());
    spawn(batch.run(view.agent.clone(), caller, requests));
    Ok(())
}

impl Batch {
    fn has_ended(&self) -> bool {
        lock(&self.steps).iter().all(Step::has_ended)
    }

    async fn run(
        self: Arc<Self>,
        agent: Agent,
        caller: Arc<Caller>,
        requests: Vec<Option<JobRequest>>,
    ) {
        for (index, request) in requests.into_iter().enumerate() {
            if let Some(request) = request
                && self.claim(index)
                && let Err(error) = self.run_job(index, &agent, &caller, request).await
            {
                lock(&self.steps)[index] = Step::Failed(error);
            }
        }
    }

    /// Marks a guest as starting. Returns `false` if the user has skipped it.
    fn claim(&self, index: usize) -> bool {
        let mut steps = lock(&self.steps);
        let is_waiting = matches!(steps[index], Step::Waiting);
        if is_waiting {
            steps[index] = Step::Starting;
        }
        is_waiting
    }

    /// Starts one job, and records its state until it ends.
    async fn run_job(
        &self,
        index: usize,
        agent: &Agent,
        caller: &Caller,
        request: JobRequest,
    ) -> ApiResult<()> {
        let task = match request {
            // Only a dry run has no task ID, so the empty default is never used.
            JobRequest::Migrate(request) => {
                agent.serve_form(caller, request).await?.task.unwrap_or_default()
            }
            JobRequest::Snapshot(request) => agent.serve_form(caller, request).await?.task,
            JobRequest::Backup(request) => agent.serve_form(caller, request).await?.task,
        };

        let mut failures = 0;
        loop {
            match agent.serve_form(caller, FollowTask::until_end(&task)).await {
                Ok(details) => {
                    let step = Step::Started(Box::new(details));
                    let has_ended = step.has_ended();
                    lock(&self.steps)[index] = step;
                    if has_ended {
                        return Ok(());
                    }
                    failures = 0;
                    sleep(FOLLOW_DELAY).await;
                }
                Err(error) if failures >= FOLLOW_FAILURES_MAX => {
                    lock(&self.steps)[index] = Step::Unknown(task, error);
                    return Ok(());
                }
                Err(_) => {
                    failures += 1;
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Takes the guests that still wait out of the queue.
pub(super) async fn skip_waiting(view: View, Path(id): Path<String>) -> Response {
    let read_only = false;
    if let Err(error) = view.authorized_caller(read_only) {
        return view.render_error_page(&error);
    }
    if let Some(batch) = find(&view, &id) {
        for step in lock(&batch.steps).iter_mut().filter(|step| matches!(step, Step::Waiting)) {
            *step = Step::Skipped;
        }
    }
    Redirect::to(&url(&id)).into_response()
}

pub(super) async fn show_results(view: View, Path(id): Path<String>) -> Response {
    let labels = &view.messages().guests;
    let page_labels = &view.messages().guest_pages;
    let Some(batch) = find(&view, &id) else {
        return view.render_error_page(&ApiError::new(ErrorCode::NotFound, page_labels.batch_gone));
    };
    let steps = lock(&batch.steps).clone();
    let title = (labels.do_to)((batch.label)(view.messages()), batch.guests.len());
    let content = html! {
        header.head {
            div { h1 { (title) } }
            div.acts { a.btn href=(Page::Guests.path()) { (labels.back) } }
        }
        div.stack {
            @if batch.missing > 0 { (render_validation_error(&(labels.missing)(batch.missing))) }
            section.panel #outcomes data-live[!steps.iter().all(Step::has_ended)] {
                table.list.cards {
                    thead { tr { th { (labels.guest) } th colspan="2" { (labels.outcome) } } }
                    tbody {
                        @for (guest, step) in batch.guests.iter().zip(&steps) {
                            tr {
                                td.lead-c { a href=(guest_url(guest)) { b { (guest.name) } } }
                                (render_step(&view, step))
                            }
                        }
                    }
                }
                @if steps.iter().any(|step| matches!(step, Step::Waiting)) {
                    form.foot method="post" action=(url(&id)) {
                        button.btn { (page_labels.skip_waiting) }
                        span.why { ((page_labels.one_at_a_time)(&view.agent.names().0)) }
                    }
                }
            }
        }
    };
    view.page_with_sidebar(&title, TOPIC, None, &content)
}

/// Renders the two cells with the state of a guest's job and what it has said.
fn render_step(view: &View, step: &Step) -> Markup {
    let messages = view.messages();
    html! {
        @match step {
            Step::Waiting => td colspan="2" { span.s.left { (messages.guest_pages.waiting) } },
            Step::Starting => td colspan="2" { span.s.turning { (messages.tasks.running) } },
            Step::Skipped => td colspan="2" { span.s.skipped { (messages.guests.left_out) } },
            Step::AlreadyThere => {
                td { span.s.skipped { (messages.guests.left_out) } }
                td { (messages.guest_pages.already_there) }
            }
            Step::Failed(error) => {
                td { span.s.fail { (messages.tasks.failed) } }
                td.break { p { (view.render_message(&error.message)) } }
            }
            Step::Unknown(task, error) => {
                td { span.s.left { (messages.guests.unknown) } }
                td.break { p {
                    (view.render_message(&error.message))
                    " " a href=(task_url(task)) { (messages.tasks.show_task) }
                } }
            }
            Step::Started(details) => {
                @let record = &details.record;
                td { (render_status(view, details)) }
                td.break { p {
                    @match details.outcome::<IgnoredAny>() {
                        Some(Err(error)) => (view.render_message(&error.message)),
                        _ => (view.render_message(record.output.lines().next_back().unwrap_or_default())),
                    }
                    @if view.can_open(Page::Tasks) {
                        " " a href=(task_url(&record.id)) { (messages.tasks.show_task) }
                    }
                } }
            }
        }
    }
}
