//! Jobs: the commands of rollouts, which run in a process of their own.
//!
//! A job that upgrades peerage restarts the helper and the agent. It therefore keeps its status in a
//! file, which any later helper reads, and holds a lock for as long as it runs. A host runs one job
//! at a time.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use peerage_base::atomic_file::{Durability, Replacement};
use peerage_base::process::RunError;
use peerage_base::task::spawn;
use peerage_base::transient_unit::installed_binary;
use peerage_rollout_proto::updates::{JobError, JobStatus};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::exec::{Command, LINE_MAX, command_runner};
use super::unconfined::is_confined;
use super::updates::{DefaultCommand, PackageJob, RunFailure, UpdateError};
use crate::FILE;

/// The first argument that selects the job's process. The second is the state directory.
pub const JOB: &str = "@job";

const STATE_DIR: &str = "/run/peerage-updates";
const SPEC: &str = "job.json";
const STATUS: &str = "status.json";
const LOCK: &str = "lock";

const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The status is saved at most this often.
const SAVE_INTERVAL: Duration = Duration::from_millis(200);

/// The input of the job's process.
#[derive(Serialize, Deserialize)]
struct JobSpec {
    id: String,
    run: Vec<String>,
    timeout_s: u64,
    #[serde(default)]
    packages: Option<PackageJob>,
}

/// Returns the state directory of the helper whose allowlist is at `config`, and creates it.
pub(super) fn state_dir(config: &Path) -> io::Result<PathBuf> {
    let directory = match config == Path::new(FILE) {
        true => STATE_DIR.into(),
        false => std::path::absolute(config)?.with_file_name("updates"),
    };
    DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    Ok(directory)
}

/// Returns the status of the last job.
pub(super) fn last_job(state_dir: &Path) -> Option<JobStatus> {
    // The lock is tested first: a job saves its result before it releases the lock.
    let is_running =
        File::open(state_dir.join(LOCK)).is_ok_and(|lock| lock.try_lock_shared().is_err());
    let mut status: JobStatus =
        serde_json::from_slice(&fs::read(state_dir.join(STATUS)).ok()?).ok()?;
    if !is_running {
        status.result.get_or_insert(Err(JobError("the command was killed".to_owned())));
    }
    Some(status)
}

/// Returns whether a job runs. One that is a child of the helper would end with it.
pub(super) fn is_running(config: &Path) -> bool {
    state_dir(config)
        .ok()
        .and_then(|directory| last_job(&directory))
        .is_some_and(|job| job.result.is_none())
}

/// Starts a job, and returns once it runs. Does nothing if the last job had this ID.
pub(super) async fn start(
    state_dir: &Path,
    id: &str,
    name: &str,
    command: Command,
    is_unconfined: bool,
    packages: Option<PackageJob>,
) -> io::Result<()> {
    match last_job(state_dir) {
        Some(last) if last.id == id => return Ok(()),
        Some(last) if last.result.is_none() => {
            return Err(io::Error::other("the command of an earlier rollout is still running"));
        }
        _ => {}
    }
    let spec = JobSpec {
        id: id.to_owned(),
        timeout_s: command.timeout().as_secs(),
        run: command.run,
        packages,
    };
    fs::write(state_dir.join(SPEC), serde_json::to_vec(&spec)?)?;

    let mut process = tokio::process::Command::new("/proc/self/exe");
    if is_unconfined && is_confined()? {
        process = tokio::process::Command::new("systemd-run");
        process.args(["--collect", "--quiet", "--description=peerage rollout"]);
        // needrestart restarts units whose libraries were replaced, which would kill the upgrade.
        process.arg("--property=RefuseManualStop=yes");
        process.arg("--property=SyslogIdentifier=peerage-rollout").arg(installed_binary()?);
    }
    process.arg(JOB).arg(state_dir).stdin(Stdio::null()).process_group(0);
    let mut child = process.spawn()?;
    info!(command = name, "starting the job {id:?} of a rollout");

    // The job runs once it has saved its first status.
    let started = async {
        while last_job(state_dir).is_none_or(|last| last.id != id) {
            if let Some(status) = child.try_wait()?.filter(|status| !status.success()) {
                return Err(io::Error::other(format!("its process ended ({status})")));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    let started = timeout(START_TIMEOUT, started).await;
    spawn(async move { child.wait().await });
    started?
}

/// Runs the job that is described in `state_dir`, and saves its status there.
///
/// # Errors
/// If the description cannot be read or the status cannot be saved.
pub fn job_main(state_dir: &Path) -> io::Result<()> {
    let lock = File::create(state_dir.join(LOCK))?;
    lock.lock()?;
    let spec: JobSpec = serde_json::from_slice(&fs::read(state_dir.join(SPEC))?)?;
    if last_job(state_dir).is_some_and(|last| last.id == spec.id) {
        return Err(io::Error::other("this rollout step has already run on this host"));
    }
    let (status, mut changes) = watch::channel(JobStatus::new(spec.id.clone()));
    let file =
        Replacement::new(state_dir.join(STATUS)).mode(0o666).durability(Durability::Volatile);

    save_status(&file, &status)?;
    let saving = async {
        while changes.changed().await.is_ok() {
            // The command is not interrupted for the sake of its progress.
            let _ = save_status(&file, &status);
            sleep(SAVE_INTERVAL).await;
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        tokio::select! {
            result = run(&spec, state_dir, &status) => result,
            () = saving => unreachable!("the sender outlives the command"),
        }
    });
    let result = result.map_err(|error| JobError(error.to_string()));
    info!(has_succeeded = result.is_ok(), "the job {:?} has ended", spec.id);
    status.send_modify(|status| status.result = Some(result));
    save_status(&file, &status)
}

fn save_status(file: &Replacement<'_>, status: &watch::Sender<JobStatus>) -> io::Result<()> {
    file.write(&serde_json::to_vec(&*status.borrow())?)
}

/// Runs a default package command in its steps, and any other command as it is.
async fn run(
    spec: &JobSpec,
    state_dir: &Path,
    status: &watch::Sender<JobStatus>,
) -> Result<(), UpdateError> {
    let started = Instant::now();
    let (Some(packages), Some(command)) = (&spec.packages, DefaultCommand::of(&spec.run)) else {
        let apt_config = match &spec.packages {
            Some(packages) => packages.apt_config(state_dir)?,
            None => None,
        };
        let result = run_program(&spec.run, apt_config.as_deref(), spec, started, status).await;
        return result.map_err(|failure| UpdateError::Command(failure.why));
    };
    let run = async |argv: Vec<String>| run_program(&argv, None, spec, started, status).await;
    let result = match packages.prepare(command, &run).await {
        Ok(Some(install)) => PackageJob::run_when_unlocked(&install, &run).await,
        // There is nothing to install, or the preparation has failed.
        prepared => {
            status.send_modify(|status| status.is_host_unchanged = prepared.is_err());
            prepared.map(drop)
        }
    };
    result.inspect_err(|why| record_line(why.to_string().as_bytes(), status))
}

/// Runs a program of a job that began at `started`.
async fn run_program(
    argv: &[String],
    apt_config: Option<&str>,
    spec: &JobSpec,
    started: Instant,
    status: &watch::Sender<JobStatus>,
) -> Result<(), RunFailure> {
    let mut environment = vec![("DEBIAN_FRONTEND", "noninteractive")];
    environment.extend(apt_config.map(|file| ("APT_CONFIG", file)));
    let output_sink = status.clone();
    // Skip the output of the job's earlier programs.
    let mut output_cursor = 0;
    status.borrow().output_after(&mut output_cursor);
    let limit = Duration::from_secs(spec.timeout_s).saturating_sub(started.elapsed());
    let runner = command_runner(argv, &environment, limit).input(b"");
    let why = match runner.stream_lines(LINE_MAX, move |line| record_line(line, &output_sink)).await
    {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => format!("the command failed ({status})"),
        Err(RunError::Spawn(error)) => format!("{} cannot be run: {error}", argv[0]),
        Err(RunError::TimedOut(_)) => {
            format!("the command took longer than {} s, and was ended", spec.timeout_s)
        }
        Err(error) => error.to_string(),
    };
    Err(RunFailure { why, output: status.borrow().output_after(&mut output_cursor) })
}

/// Adds a line of output to the status, and prints it for the journal.
fn record_line(line: &[u8], status: &watch::Sender<JobStatus>) {
    let text = String::from_utf8_lossy(line);
    // A progress bar redraws its line after a carriage return.
    let text = text.trim_end().rsplit('\r').next().unwrap_or_default();
    if !text.is_empty() {
        let _ = writeln!(io::stderr(), "{text}");
        status.send_modify(|status| status.push_line(text.to_owned()));
    }
}
