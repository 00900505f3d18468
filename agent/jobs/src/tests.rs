//! Jobs on a real task log. Opening its directory again stands for a restart.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use peerage_access_proto::{AuthMethod, Caller, Privilege, User};
use peerage_api::{ApiError, ErrorCode};
use peerage_host::clock::Clock;
use peerage_monitor_proto::tasks::{TaskEntry, TaskRecord, TaskStatus};
use peerage_node::feed::{Feed, FeedEvent};
use peerage_node::tasks::{Retention, TaskLog};
use peerage_types::id::{NodeId, SessionId, TokenId, UserId};
use peerage_types::identity::Keypair;
use tempfile::tempdir;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::{CancelError, Completion, JobSpec, Jobs};

const HOUR: Duration = Duration::from_secs(3600);

fn node() -> NodeId {
    Keypair::from_seed([1; 32]).node_id()
}

async fn open(folder: &Path) -> (Jobs, TaskLog) {
    let log = TaskLog::new(node(), Clock::start(), Feed::new(1, FeedEvent::bytes));
    log.open(folder, Retention { days: 90, bytes: 1 << 20 }).await;
    (Jobs::new(log.clone()), log)
}

fn spec() -> JobSpec {
    let task = TaskRecord::new("guest.stop", "web", "guest/lxc/web".to_owned());
    JobSpec::cancellable(task, Privilege::GuestPower, "it stops")
}

async fn wait_for_end(jobs: &Jobs, id: &str) -> TaskEntry {
    jobs.wait_for_output(id, u64::MAX, HOUR).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn cancelled_job_runs_until_its_cleanup_has_ended() {
    let folder = tempdir().unwrap();
    let (jobs, _) = open(folder.path()).await;
    let waiter = jobs.start::<(), _>(spec(), |job| async move {
        job.cancelled().await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        job.report("cleaned\nup");
        Err(ApiError::new(ErrorCode::Failed, "stopped"))
    });
    let job = jobs.running(&waiter.saved_id().await).unwrap();
    assert_eq!([job.cancel("ada"), job.cancel("bob")], [Ok("it stops"); 2]);
    assert!(!waiter.has_ended());

    let task = wait_for_end(&jobs, job.id()).await;
    assert_eq!(task.output, "ada asked to cancel this task\ncleaned\nup\nstopped");
    assert_eq!((task.status, task.job.unwrap().lines), (TaskStatus::Interrupted, 4));
    assert_eq!((job.cancel("ada"), waiter.has_ended()), (Err(CancelError::Ended), true));
}

#[tokio::test(start_paused = true)]
async fn success_despite_a_cancellation_is_ok_and_survives_a_restart() {
    let folder = tempdir().unwrap();
    let (jobs, _) = open(folder.path()).await;
    let job = jobs.begin(spec());
    let id = job.id().to_owned();
    job.cancel("ada").unwrap();
    assert_eq!(job.complete(Ok(Completion::ok("done", 7).stored())), Ok(7));
    wait_for_end(&jobs, &id).await;

    let task = wait_for_end(&open(folder.path()).await.0, &id).await;
    assert_eq!((task.status, task.job.unwrap().result), (TaskStatus::Ok, Some(7.into())));
}

#[tokio::test(start_paused = true)]
async fn dropped_job_is_interrupted_unless_it_is_resumed_in_time() {
    let folder = tempdir().unwrap();
    let (jobs, log) = open(folder.path()).await;
    let resumable = |key: &str| spec().resumable(key.to_owned());
    let [plain, resumed, abandoned] = [spec(), resumable("a"), resumable("b")].map(|spec| {
        let job = jobs.begin(spec);
        job.report_up_to("line", 3);
        job.clone()
    });
    assert_eq!(log.find(plain.id()).await.unwrap().status, TaskStatus::Interrupted);
    assert!(jobs.running(plain.id()).is_none());
    log.flush().await;

    let (jobs, log) = open(folder.path()).await;
    let job = jobs.begin(resumable("a"));
    assert_eq!((job.id(), job.position()), (resumed.id(), 3));
    assert_eq!(wait_for_end(&jobs, abandoned.id()).await.status, TaskStatus::Interrupted);
    assert_eq!(log.find(job.id()).await.unwrap().status, TaskStatus::Running);
}

#[test]
fn owner_is_any_session_of_the_user_but_no_other_token() {
    let user = |id, by| Caller::User(User { id: UserId([id; _]), name: "ada".to_owned(), by });
    let token = |id| AuthMethod::Token(TokenId([id; _]));
    let session = || AuthMethod::Session { id: SessionId([1; _]), signer: node() };
    let rules = spec().owned_by(&user(1, token(1))).rules;
    let callers = [user(1, token(1)), user(1, session()), user(1, token(2)), user(2, session())];
    assert_eq!(callers.map(|caller| rules.is_owner(&caller)), [true, true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn steps_are_logged_with_their_task_and_relayed_output_is_not() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("log");
    let writer = Arc::new(File::create(&path).unwrap());
    let _subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).set_default();
    let (jobs, _) = open(folder.path()).await;
    let job = jobs.begin(spec());
    let id = job.id().to_owned();
    job.report("a step");
    job.print("a secret");
    job.end(TaskStatus::Ok, "done");

    let log = fs::read_to_string(path).unwrap();
    let context = format!("task={id} action=guest.stop target=web");
    assert_eq!(log.lines().filter(|line| line.contains(&context)).count(), 3, "{log}");
    assert!(log.contains("a step") && !log.contains("a secret"), "{log}");
    assert!(wait_for_end(&jobs, &id).await.output.contains("a secret"));
}
