//! A temporary directory that is removed even if this process is killed.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};

use tempfile::TempDir;

/// A shell script that removes the demo's directory once this process has exited. It waits for EOF
/// on a pipe that only this process holds open, so it also runs after a crash. It retries a bounded
/// number of times, because the dying agents might still be writing.
const SWEEP: &str = r#"cat; n=0; while [ -e "$0" ] && [ $n -lt 100 ]; do rm -rf "$0"; n=$((n+1)); \
[ -e "$0" ] && sleep 0.1; done"#;

/// The demo's temporary directory, which is removed on drop.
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
            // Use a separate process group, so that Ctrl-C on the terminal stops the demo but not
            // the cleanup process.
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
        // Wait until the cleanup process has removed the directory.
        let _ = self.sweeper.wait();
    }
}
