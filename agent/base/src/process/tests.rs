use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};

use tempfile::TempDir;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::time::{self, sleep};

use super::{Output, RunError, Runner};

/// No test waits for this in real time. Those that need it to expire advance the clock.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// Much more than a pipe holds.
const LARGE: usize = 4 << 20;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

fn shell<'a>(script: &str) -> Runner<'a> {
    let mut command = Command::new("sh");
    command.args(["-c", script]);
    Runner::new(command, TIMEOUT)
}

/// A directory in whose file `pid` a script reports a process.
struct Scratch(TempDir);

impl Scratch {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn shell<'a>(&self, script: &str) -> Runner<'a> {
        let mut runner = shell(script);
        runner.command.current_dir(self.0.path());
        runner
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    async fn wait_for_pid(&self) -> String {
        loop {
            let text = fs::read_to_string(self.path("pid")).unwrap_or_default();
            if let Some(pid) = text.strip_suffix('\n') {
                return pid.to_owned();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Lets the timeout expire once the script has reported a process, and waits until that is dead.
    async fn time_out<T: std::fmt::Debug>(&self, run: impl Future<Output = Result<T, RunError>>) {
        let mut run = pin!(run);
        let pid = tokio::select! {
            outcome = &mut run => panic!("it ended early: {outcome:?}"),
            pid = self.wait_for_pid() => pid,
        };
        time::pause();
        time::advance(TIMEOUT).await;
        time::resume();
        let outcome = run.await;
        assert!(matches!(outcome, Err(RunError::TimedOut(TIMEOUT))), "{outcome:?}");
        wait_until_dead(&pid).await;
    }
}

/// Waits until a process is gone or a zombie. The init of a container may never reap an orphan.
async fn wait_until_dead(pid: &str) {
    let stat = Path::new("/proc").join(pid).join("stat");
    while fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z ")) {
        sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test]
async fn capture_returns_the_status_and_both_streams() {
    let script = "cat; echo out; echo err >&2; exit 3";
    let Output { status, stdout, stderr, .. } = shell(script).capture(4).await.unwrap();
    assert_eq!((status.code(), stdout, stderr), (Some(3), b"out\n".into(), b"err\n".into()));
    let output = shell(script).redirect_stderr(Stdio::null()).capture(4).await.unwrap();
    assert!(output.stderr.is_empty());
}

#[test]
fn blocking_capture_needs_no_runtime() {
    assert_eq!(shell("cat").input(b"text").capture_blocking(4).unwrap().stdout, b"text");
}

#[tokio::test]
async fn missing_program_is_a_spawn_error() {
    let outcome =
        Runner::new(Command::new(Scratch::new().path("missing")), TIMEOUT).capture(0).await;
    assert!(
        matches!(outcome, Err(RunError::Spawn(error)) if error.kind() == io::ErrorKind::NotFound)
    );
}

#[tokio::test]
async fn output_above_the_limit_is_an_error() {
    for script in ["printf 12345", "printf 12345 >&2", "exec yes"] {
        let outcome = shell(script).capture(4).await;
        assert!(matches!(outcome, Err(RunError::OutputTooLarge(4))), "{script}: {outcome:?}");
    }
}

#[tokio::test]
async fn output_above_the_limit_kills_the_group() {
    let scratch = Scratch::new();
    let runner = scratch.shell("sleep infinity & echo $! >pid; printf 12345; wait");
    let outcome = runner.own_process_group().capture(4).await;
    assert!(matches!(outcome, Err(RunError::OutputTooLarge(4))), "{outcome:?}");
    wait_until_dead(&scratch.wait_for_pid().await).await;
}

#[tokio::test]
async fn large_input_and_output_do_not_deadlock() {
    let input = vec![b'x'; LARGE];
    let script = format!("head -c {LARGE} /dev/zero >&2; cat");
    let output = shell(&script).input(&input).capture(LARGE as u64).await.unwrap();
    assert!(output.stdout == input && output.stderr.len() == LARGE && !output.is_input_cut);
}

#[tokio::test]
async fn unread_input_is_reported_and_is_no_error() {
    let output = shell("true").input(&vec![b'x'; LARGE]).capture(0).await.unwrap();
    assert!(output.status.success() && output.is_input_cut);
}

#[tokio::test]
async fn process_stays_in_the_callers_group_by_default() {
    let script = r#"group() { cut -d' ' -f5 /proc/$1/stat; }; [ $(group $$) = $(group $PPID) ]"#;
    assert_eq!(shell(script).capture(0).await.unwrap().status.code(), Some(0));
    assert_eq!(shell(script).own_process_group().capture(0).await.unwrap().status.code(), Some(1));
}

#[tokio::test]
async fn timeout_kills_the_process() {
    let scratch = Scratch::new();
    scratch.time_out(scratch.shell("echo $$ >pid; exec sleep infinity").capture(0)).await;
}

#[tokio::test]
async fn timeout_kills_the_whole_group_even_if_it_ignores_sigterm() {
    let script = r#"sh -c 'trap "" TERM; echo $$ >pid; exec sleep infinity' & wait"#;
    let scratch = Scratch::new();
    scratch.time_out(scratch.shell(script).own_process_group().capture(0)).await;
    let scratch = Scratch::new();
    scratch.time_out(scratch.shell(script).own_process_group().stream_lines(9, |_| {})).await;
}

#[tokio::test]
async fn dropping_the_future_kills_the_process() {
    let scratch = Scratch::new();
    let pid = tokio::select! {
        outcome = scratch.shell("echo $$ >pid; exec sleep infinity").capture(0) => {
            panic!("it ended early: {outcome:?}")
        }
        pid = scratch.wait_for_pid() => pid,
    };
    wait_until_dead(&pid).await;
}

#[tokio::test]
async fn capture_times_out_if_a_grandchild_holds_the_pipe() {
    let scratch = Scratch::new();
    scratch
        .time_out(scratch.shell("sleep infinity & echo $! >pid").own_process_group().capture(0))
        .await;
}

#[tokio::test]
async fn streaming_returns_while_a_grandchild_holds_the_pipe() {
    let scratch = Scratch::new();
    let (sender, mut lines) = mpsc::channel(1);
    fs::write(scratch.path("hold"), "").unwrap();
    let runner = scratch.shell("(while [ -e hold ]; do sleep 0.01; done; echo late) &");
    let on_line = move |line: &[u8]| sender.try_send(line.to_vec()).unwrap();
    assert!(runner.own_process_group().stream_lines(9, on_line).await.unwrap().success());
    fs::remove_file(scratch.path("hold")).unwrap();
    assert_eq!(lines.recv().await.unwrap(), b"late\n");
    assert_eq!(lines.recv().await, None);
}

#[tokio::test]
async fn streaming_merges_both_streams_and_splits_long_lines() {
    let (sender, mut lines) = mpsc::channel(9);
    let on_line = move |line: &[u8]| sender.try_send(line.to_vec()).unwrap();
    let runner = shell("cat; echo 123456 >&2; printf end; exit 3").input(b"in\n");
    assert_eq!(runner.stream_lines(4, on_line).await.unwrap().code(), Some(3));
    for expected in ["in\n", "1234", "56\n", "end"] {
        assert_eq!(lines.recv().await.unwrap(), expected.as_bytes());
    }
    assert_eq!(lines.recv().await, None);
}
