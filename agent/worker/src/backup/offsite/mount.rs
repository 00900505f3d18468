//! Runs `restic mount`, which fetches only the parts of a file that are read.

use std::fs::{self, DirBuilder};
use std::io::Read as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use peerage_base::process::RunError;
use peerage_base::restic::{Restic, ResticError};
use rustix::process::{Pid, Signal, kill_process};

use crate::error::run;

/// Has a mount point for each run, named `PID.RANDOM` after its worker. Only root can enter it.
const MOUNTS: &str = "/run/peerage-restic";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long restic may take to remove its lock.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The lock that restic takes in the repository.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Locking {
    None,
    Shared,
}

/// A running restic, which is interrupted when this is dropped.
pub(super) struct Process(pub(super) Child);

impl Drop for Process {
    fn drop(&mut self) {
        if !matches!(self.0.try_wait(), Ok(None)) {
            return;
        }
        // Only this signal makes restic 0.14 remove its lock. It may have ended meanwhile.
        let _ = kill_process(Pid::from_child(&self.0), Signal::INT);
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while matches!(self.0.try_wait(), Ok(None)) && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
        }
        // If it cannot be killed, it ends with the worker's unit.
        let _ = self.0.kill();
    }
}

pub(super) struct Mount {
    pub(super) locking: Locking,
    dir: String,
    process: Process,
}

impl Mount {
    pub(super) fn start(
        restic: &Restic,
        locking: Locking,
        timeout: Duration,
    ) -> Result<Self, ResticError> {
        detach_dead_mounts();
        let dir = format!("{MOUNTS}/{}.{:x}", std::process::id(), rand::random::<u32>());
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;

        // qemu-img reads the files as another user, through descriptors that root has opened.
        let mut command = restic.command(&["mount", "--allow-other", &dir]);
        if locking == Locking::None {
            command.arg("--no-lock");
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut mount = Self { locking, process: Process(command.spawn()?), dir };
        let stderr = mount.process.0.stderr.take();
        let errors = thread::spawn(move || stderr.map(read_start));

        let deadline = Instant::now() + timeout;
        while !Path::new(&mount.dir).join("ids").exists() {
            if mount.process.0.try_wait()?.is_some() {
                let stderr = errors.join().ok().flatten().unwrap_or_default();
                return Err(ResticError::from_stderr(&stderr));
            }
            if Instant::now() > deadline {
                return Err(ResticError::Run(RunError::TimedOut(timeout)));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(mount)
    }

    pub(super) fn snapshot_dir(&self, id: &str) -> String {
        format!("{}/ids/{id:.8}", self.dir)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        detach(Path::new(&self.dir));
    }
}

/// Returns the start of a program's messages, and discards the rest so that it never blocks.
pub(super) fn read_start(mut output: impl std::io::Read) -> Vec<u8> {
    let mut start = Vec::new();
    // A failed read only shortens a message.
    let _ = output.by_ref().take(64 << 10).read_to_end(&mut start);
    let _ = std::io::copy(&mut output, &mut std::io::sink());
    start
}

/// Removes the mounts of workers that were killed.
pub(super) fn detach_dead_mounts() {
    for entry in fs::read_dir(MOUNTS).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if let Some((pid, _)) = name.split_once('.')
            && !Path::new("/proc").join(pid).exists()
        {
            detach(&entry.path());
        }
    }
}

fn detach(dir: &Path) {
    // It may never have been mounted. What stays is removed by the next worker.
    let _ = run(&["umount", "--lazy", "--no-canonicalize", &dir.to_string_lossy()]);
    let _ = fs::remove_dir(dir);
}
