//! Reads the logs of guests from the journal or a file.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use peerage_base::blocking::run_isolated;
use peerage_base::process::{Output, RunError, Runner};
use peerage_inventory::Health;
use peerage_monitor_proto::logs::{GuestLogQuery, LogPage, LogQuery};
use rustix::fs::{Mode, OFlags};
use tokio::process::Command;

use super::driver::{EngineError, parse_time_ms};

/// How much of the end of a file is read.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A log file can be on a share that hangs.
const FILE_TIMEOUT: Duration = Duration::from_secs(5);

/// How much of journalctl's output is read.
const JOURNAL_BYTES_MAX: u64 = 16 << 20;

/// A backstop for journalctl. Callers that answer a request give up sooner.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads the output of a domain's QEMU.
pub(super) async fn read_libvirt_log(query: &GuestLogQuery) -> Result<LogPage, EngineError> {
    let path = format!("/var/log/libvirt/qemu/{}.log", query.name);
    let lines = query.lines.clone();
    read_isolated(query, move || read_file(Path::new(&path), &lines, libvirt_time_ms)).await
}

/// Reads the log of a container in the LXC directory `folder`.
pub(super) async fn read_lxc_log(
    folder: &Path,
    query: &GuestLogQuery,
) -> Result<LogPage, EngineError> {
    let folder = folder.to_owned();
    let GuestLogQuery { name, lines, .. } = query.clone();
    read_isolated(query, move || read_file(&lxc_log_file(&folder, &name)?, &lines, |_| None)).await
}

async fn read_isolated(
    query: &GuestLogQuery,
    read: impl FnOnce() -> Result<LogPage, EngineError> + Send + 'static,
) -> Result<LogPage, EngineError> {
    let key = format!("logs of {}", query.source);
    run_isolated(&key, FILE_TIMEOUT, read).await.map_err(EngineError::failed)?
}

/// Reads the journal of systemd units.
///
/// # Errors
/// [`Health::Denied`] unless this is root, since journalctl would silently show nothing.
pub async fn read_journal(units: &[String], query: &LogQuery) -> Result<LogPage, EngineError> {
    if !rustix::process::geteuid().is_root() {
        return Err(EngineError::new(Health::Denied, "only root can run journalctl"));
    }
    let mut command = Command::new("journalctl");
    command.args(["--quiet", "--all", "--output=json", "--output-fields=MESSAGE"]);
    command.arg(format!("--lines={}", query.tail.max(1)));
    command.args(units.iter().map(|unit| format!("--unit={unit}")));
    command.args(query.after.iter().map(|cursor| format!("--after-cursor={cursor}")));
    let runner = Runner::new(command, JOURNAL_TIMEOUT).redirect_stderr(Stdio::null());
    match runner.capture(JOURNAL_BYTES_MAX).await {
        Ok(Output { status, stdout, .. }) if stdout.is_empty() && !status.success() => {
            Err(EngineError::failed(format!("journalctl failed ({status})")))
        }
        Ok(output) => Ok(LogPage::from_journal(&output.stdout, query)),
        Err(RunError::Spawn(error)) => {
            Err(EngineError::failed(format!("journalctl cannot be started: {error}")))
        }
        Err(RunError::OutputTooLarge(_)) => {
            Err(EngineError::failed("the log lines are too long: request fewer lines"))
        }
        Err(error) => Err(EngineError::failed(error)),
    }
}

/// Returns the file to which a container's console, or else LXC itself, logs.
fn lxc_log_file(place: &Path, name: &str) -> Result<PathBuf, EngineError> {
    let path = place.join(name).join("config");
    let config = read_lxc_config(&path).map_err(|error| EngineError::from_io(&path, &error))?;
    let entries = config.lines().filter_map(|line| line.split_once('='));
    let log_file = ["lxc.console.logfile", "lxc.log.file"]
        .into_iter()
        .find_map(|wanted| entries.clone().rfind(|(key, _)| key.trim() == wanted));
    log_file.map(|(_, value)| PathBuf::from(value.trim())).ok_or_else(|| {
        EngineError::failed(format!(
            "it has no log: set lxc.console.logfile in {}, and restart it",
            path.display()
        ))
    })
}

fn read_lxc_config(path: &Path) -> io::Result<String> {
    // The helper reads the file that this one names, so nobody else may be able to write it.
    let (file, metadata) = open_regular(path)?;
    let others_can_write = metadata.mode() & 0o022 != 0;
    let has_trusted_owner = [0, rustix::process::geteuid().as_raw()].contains(&metadata.uid());
    if others_can_write || !has_trusted_owner {
        return Err(io::Error::other("users other than root can write it"));
    }
    io::read_to_string(file.take(FILE_BYTES_MAX))
}

/// A guest's owner may be able to put a link or a pipe in the place of a file.
pub(super) fn open_regular(path: &Path) -> io::Result<(File, fs::Metadata)> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    Ok((file, metadata))
}

fn read_file(
    path: &Path,
    query: &LogQuery,
    time_of: fn(&str) -> Option<u64>,
) -> Result<LogPage, EngineError> {
    let (bytes, offset) = read_tail(path).map_err(|error| EngineError::from_io(path, &error))?;
    Ok(LogPage::from_buffer(&bytes, offset, query, time_of))
}

/// Returns the end of a file, and the offset at which it starts.
fn read_tail(path: &Path) -> io::Result<(Vec<u8>, u64)> {
    let (mut file, metadata) = open_regular(path)?;
    let offset = file.seek(SeekFrom::Start(metadata.len().saturating_sub(FILE_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok((bytes, offset))
}

/// Parses the start of a line such as `2026-01-02 03:04:05.678+0000: starting up`.
fn libvirt_time_ms(line: &str) -> Option<u64> {
    parse_time_ms(&format!("{}Z", line.split_once("+0000: ")?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lxc_log_is_read_from_its_configured_file_but_not_through_a_link() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("console.log");
        let link = folder.path().join("link");
        fs::create_dir(folder.path().join("web")).unwrap();
        fs::write(
            folder.path().join("web/config"),
            format!("# lxc.log.file = /x\nlxc.console.logfile = {}\n", log.display()),
        )
        .unwrap();
        fs::write(
            &log,
            "1970-01-01 00:00:01.000+0000: old\n1970-01-01 00:00:09.000+0000: new\nmore\n",
        )
        .unwrap();
        fs::set_permissions(
            folder.path().join("web/config"),
            std::os::unix::fs::PermissionsExt::from_mode(0o600),
        )
        .unwrap();
        let query = LogQuery { tail: 9, since_ms: 5_000, after: None };
        let page = read_file(&lxc_log_file(folder.path(), "web").unwrap(), &query, libvirt_time_ms)
            .unwrap();
        assert_eq!(Vec::from_iter(page.lines.iter().map(|line| line.time_ms)), [Some(9_000); 2]);
        std::os::unix::fs::symlink(&log, &link).unwrap();
        assert!(read_file(&link, &query, libvirt_time_ms).is_err());
    }
}
