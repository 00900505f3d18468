//! A temporary directory that is removed even if this process is killed.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};

use tempfile::TempDir;

/// A shell script that removes the directory once this process has exited. It reads from a pipe
/// that only this process holds open, so it sees EOF however the process ends. The agents die at
/// the same time and may still write briefly, so the script retries a bounded number of times.
const SWEEP: &str = r#"cat; n=0; while [ -e "$0" ] && [ $n -lt 100 ]; do rm -rf "$0"; n=$((n+1)); \
[ -e "$0" ] && sleep 0.1; done"#;

/// The directory. It is removed on drop.
#[derive(Debug)]
pub(super) struct DemoTempDir {
    path: TempDir,
    sweeper: Child,
    pipe: Option<ChildStdin>,
}

impl DemoTempDir {
    pub(super) fn new() -> io::Result<Self> {
        let path = tempfile::Builder::new().prefix("peerage-demo-").tempdir()?;
        let mut sweeper = Command::new("sh")
            .args(["-c", SWEEP])
            .arg(path.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C on the terminal must stop the demo, but not the cleanup process.
            .process_group(0)
            .spawn()?;
        let pipe = sweeper.stdin.take();
        Ok(Self { path, sweeper, pipe })
    }

    pub(super) fn path(&self) -> &Path {
        self.path.path()
    }
}

impl Drop for DemoTempDir {
    fn drop(&mut self) {
        drop(self.pipe.take());
        // Wait until the sweeper has removed the directory.
        let _ = self.sweeper.wait();
    }
}
