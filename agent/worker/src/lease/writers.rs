//! Finds the processes that may write to a VM's disks. It reads only `/proc` and `/run`, so a storage that
//! hangs cannot block it (proc_pid_stat(5), proc_pid_fd(5)).

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use peerage_guest::vm::VmId;
use peerage_vm::Result;
use rustix::process::Pid;

use crate::error::AtPath as _;
use crate::system::{is_qemu_of_another, read_qemu_uuid};

/// The kernel's `PF_EXITING`, in the flags of a thread.
const EXITING: u64 = 4;

/// The mode of a link in `/proc/PID/fd` has this bit if the file is open for writing.
const OPEN_FOR_WRITING: u32 = 0o200;

/// What identifies the writers of one VM.
pub(crate) struct WriterPattern<'a> {
    pub(crate) id: &'a VmId,
    /// The directory of the VM's storage. The VM's files are in a subdirectory named after it.
    pub(crate) storage_root: &'a str,
    /// The VM's lock file, whose holder may be about to open a disk.
    pub(crate) lock_path: Option<PathBuf>,
}

/// The processes of this host at one time, except for this one.
pub(crate) struct Processes(Vec<Process>);

struct Process {
    pid: Pid,
    /// The value of QEMU's `-uuid`.
    uuid: Option<String>,
    /// Whether it is a QEMU or one of its tools, and has begun to exit without finishing. `/proc`
    /// then no longer shows its arguments or its files.
    is_exiting_qemu: bool,
    written_files: Vec<PathBuf>,
}

impl Processes {
    pub(crate) fn scan() -> Result<Self> {
        let mut processes = Vec::new();
        for entry in fs::read_dir("/proc").at("/proc")? {
            let entry = entry.at("/proc")?;
            let number = entry.file_name().to_string_lossy().parse::<i32>();
            if let Some(pid) = number.ok().and_then(Pid::from_raw)
                && pid != rustix::process::getpid()
            {
                processes.extend(Process::read(pid, &entry.path()));
            }
        }
        Ok(Self(processes))
    }

    /// Returns the writers of a VM. A QEMU that is exiting counts, unless libvirt knows it as another's.
    pub(crate) fn writers(&self, pattern: &WriterPattern<'_>) -> Vec<Pid> {
        self.0
            .iter()
            .filter(|process| pattern.is_writer(process))
            .map(|process| process.pid)
            .collect()
    }
}

impl Process {
    /// Returns `None` if the process has ended. Its state is read last, because an exit that begins
    /// meanwhile hides the rest.
    fn read(pid: Pid, dir: &Path) -> Option<Self> {
        let written_files = read_written_files(dir);
        let is_qemu = fs::read_to_string(dir.join("comm")).ok()?.starts_with("qemu");
        let uuid = if is_qemu { read_qemu_uuid(dir) } else { None };
        Some(Self { pid, uuid, is_exiting_qemu: is_qemu && is_exiting(dir)?, written_files })
    }
}

fn read_written_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for link in fs::read_dir(dir.join("fd")).into_iter().flatten().flatten() {
        // This is the mode of the link itself. Following it would ask the file's server.
        let mode = link.metadata().map(|metadata| metadata.permissions().mode());
        if mode.is_ok_and(|mode| mode & OPEN_FOR_WRITING != 0) {
            files.extend(fs::read_link(link.path()));
        }
    }
    files
}

/// Returns whether the main thread has begun to exit, and some thread has not ended.
fn is_exiting(dir: &Path) -> Option<bool> {
    let stat = fs::read_to_string(dir.join("stat")).ok()?;
    // The fields from the third on follow the name, which can contain anything.
    let (_, rest) = stat.rsplit_once(") ")?;
    let fields: Vec<&str> = rest.split(' ').collect();
    let is_zombie = matches!(*fields.first()?, "Z" | "X");
    let flags: u64 = fields.get(6)?.parse().ok()?;
    let threads: u64 = fields.get(17)?.parse().ok()?;
    let has_live_thread = !is_zombie || threads > 1;
    Some(flags & EXITING != 0 && has_live_thread)
}

impl WriterPattern<'_> {
    fn is_writer(&self, process: &Process) -> bool {
        (process.is_exiting_qemu && !is_qemu_of_another(process.pid, self.id))
            || process.uuid.as_deref() == Some(self.id.as_str())
            || process.written_files.iter().any(|path| self.is_vm_file(path))
    }

    fn is_vm_file(&self, path: &Path) -> bool {
        let is_in_vm_dir = path.parent().is_some_and(|dir| dir.ends_with(self.id.as_str()));
        (is_in_vm_dir && path.starts_with(self.storage_root))
            || self.lock_path.as_deref() == Some(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zombie_is_exiting_only_while_another_thread_remains() {
        let dir = tempfile::tempdir().unwrap();
        let is_exiting_with = |state: &str, flags: u64, threads: u64| {
            let stat =
                format!("7 (qemu) Z) {state} 1 7 7 0 -1 {flags} 0 0 0 0 0 0 0 0 20 0 {threads} 0");
            fs::write(dir.path().join("stat"), stat).unwrap();
            is_exiting(dir.path()).unwrap()
        };
        assert!(!is_exiting_with("S", 0x40_0100, 5));
        assert!(is_exiting_with("D", 0x40_0104, 1));
        assert!(is_exiting_with("Z", 0x40_0104, 2));
        assert!(!is_exiting_with("Z", 0x40_0104, 1));
    }

    #[test]
    fn only_files_that_are_open_for_writing_count() {
        let dir = tempfile::tempdir().unwrap();
        let written = dir.path().join("written");
        let read = dir.path().join("read");
        fs::write(&read, "").unwrap();
        let _files = [fs::File::create(&written).unwrap(), fs::File::open(&read).unwrap()];

        let files = read_written_files(Path::new("/proc/self"));
        assert!(files.contains(&written) && !files.contains(&read), "{files:?}");
    }
}
