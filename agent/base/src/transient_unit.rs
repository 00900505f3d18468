//! Runs a program in a transient systemd unit, with the caller's standard streams.
//!
//! `systemd-run --pipe` does the same, but passes the descriptors through D-Bus and PID 1. Fedora's
//! SELinux policy lets neither of them use a service's pipes, and does not log the denial
//! (fedora-selinux/selinux-policy 3286, coreos/bootupd 902). Two subprocesses avoid that path:
//!
//! 1. The *launcher* listens on a Unix socket, runs `systemd-run --wait`, and exits with its status.
//! 2. The unit starts with the *attacher*. It connects to that socket, receives the launcher's
//!    standard streams (unix(7), `SCM_RIGHTS`), and replaces itself with the program.
//!
//! From then on, the program does not depend on the launcher, and survives the caller.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::{env, thread};

use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use data_encoding::HEXLOWER;
use rustix::net::sockopt::socket_peercred;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout};

/// The first argument that selects the launcher. The options of systemd-run follow, then `--` and
/// the program's command line.
pub const LAUNCHER: &str = "@unit";

/// The first argument that selects the attacher. The socket and the program's command line follow.
pub const ATTACHER: &str = "@attach";

/// The sockets are files, because a container on the host's network can reach abstract ones.
const SOCKET_DIR: &str = "/run/peerage-units";

/// A unit of another user can reach its own socket, and cannot list the others.
const SOCKET_DIR_MODE: u32 = 0o711;

/// systemd starts a service with SIGPIPE ignored, so that it outlives the reader of its output.
/// Rust's `exec` restores the default, which this script undoes.
const EXEC_SCRIPT: &str = r#"trap '' PIPE; exec "$@""#;

/// Returns a command that runs the program, which the caller appends, in a transient unit.
/// `options` are those of systemd-run. With `--uid=NUMBER`, the unit runs as that user.
///
/// systemd expands `$` in the program's arguments, and logs them.
pub fn command(options: impl IntoIterator<Item = impl AsRef<OsStr>>) -> tokio::process::Command {
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg(LAUNCHER).args(options).arg("--");
    command
}

/// Returns the path of this program's binary. An upgrade that has not restarted the process, as
/// when another package fails, has put a newer one there.
///
/// # Errors
/// `/proc` is not mounted.
pub fn installed_binary() -> io::Result<PathBuf> {
    let path = env::current_exe()?;
    let replaced = path.to_str().and_then(|path| path.strip_suffix(" (deleted)"));
    Ok(replaced.map_or(path.clone(), PathBuf::from))
}

/// Runs the launcher, and returns the exit code of the unit's program.
pub fn launcher_main(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let options = Vec::from_iter(arguments.by_ref().take_while(|argument| argument != "--"));
    match launch(&options, arguments) {
        Ok(status) => status.code().map_or(ExitCode::FAILURE, |code| ExitCode::from(code as u8)),
        Err(error) => {
            eprintln!("cannot start a transient unit with systemd-run: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the attacher. It returns only if it cannot start the program.
pub fn attacher_main(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let socket = arguments.next().unwrap_or_default();
    let Err(error) = attach_and_exec(Path::new(&socket), arguments);
    eprintln!("cannot connect the unit to its caller: {error}");
    ExitCode::FAILURE
}

fn launch(
    options: &[OsString],
    mut argv: impl Iterator<Item = OsString>,
) -> io::Result<ExitStatus> {
    let program = find_program(argv.next().unwrap_or_default());
    let user = options.iter().find_map(|option| option.to_str()?.strip_prefix("--uid="));
    let uid: u32 = user.unwrap_or("0").parse().map_err(io::Error::other)?;

    let socket = SocketFile(socket_dir()?.join(random_name()?));
    let listener = UnixListener::bind(&socket.0)?;
    fs::set_permissions(&socket.0, Permissions::from_mode(0o600))?;
    if uid != 0 {
        chown(&socket.0, Some(uid), None)?;
    }

    let mut systemd_run = Command::new("systemd-run");
    systemd_run.args(["--wait", "--collect", "--quiet"]).args(options).arg("--");
    systemd_run.arg(installed_binary()?).arg(ATTACHER).arg(&socket.0).arg(program).args(argv);
    systemd_run.stdin(Stdio::null()).stdout(Stdio::null());

    // The thread removes the file early, because the launcher may be killed while the unit runs.
    let used_socket = SocketFile(socket.0.clone());
    thread::Builder::new().spawn(move || {
        if let Err(error) = send_streams(&listener, uid) {
            eprintln!("cannot connect the unit to its caller: {error}");
        }
        drop(used_socket);
    })?;
    systemd_run.status()
}

/// Looks a program up in the caller's `PATH`, as systemd-run would. The unit has another `PATH`.
fn find_program(name: OsString) -> PathBuf {
    let directories = env::var_os("PATH").unwrap_or_default();
    let mut candidates = env::split_paths(&directories).map(|directory| directory.join(&name));
    candidates.find(|path| path.is_absolute() && path.is_file()).unwrap_or_else(|| name.into())
}

/// The path of a socket, which is removed when this is dropped.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // It may be gone already, and `/run` is empty after a boot.
        let _ = fs::remove_file(&self.0);
    }
}

/// Returns the directory for the sockets, and creates it.
fn socket_dir() -> io::Result<PathBuf> {
    let created = DirBuilder::new().recursive(true).mode(SOCKET_DIR_MODE).create(SOCKET_DIR);
    // The umask may have removed bits.
    let mode = Permissions::from_mode(SOCKET_DIR_MODE);
    match created.and_then(|()| fs::set_permissions(SOCKET_DIR, mode)) {
        Ok(()) => Ok(SOCKET_DIR.into()),
        // An agent that runs as root in its sandbox can write only to its own directory.
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {
            env::var_os("RUNTIME_DIRECTORY").map(PathBuf::from).ok_or(error)
        }
        Err(error) => Err(error),
    }
}

fn random_name() -> io::Result<String> {
    let mut bytes = [0; 12];
    SystemRandom::new().fill(&mut bytes).map_err(|_| io::ErrorKind::Other)?;
    Ok(HEXLOWER.encode(&bytes))
}

/// Sends the standard streams to the first client that runs as `uid`.
fn send_streams(listener: &UnixListener, uid: u32) -> io::Result<()> {
    let client = loop {
        let (client, _address) = listener.accept()?;
        if socket_peercred(&client)?.uid.as_raw() == uid {
            break client;
        }
    };

    let stdin = io::stdin();
    let stdout = io::stdout();
    let stderr = io::stderr();
    let streams = [stdin.as_fd(), stdout.as_fd(), stderr.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&streams));
    // A stream socket carries descriptors only together with at least one byte of data.
    sendmsg(&client, &[IoSlice::new(b" ")], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

fn attach_and_exec(socket: &Path, argv: impl Iterator<Item = OsString>) -> io::Result<Infallible> {
    let [stdin, stdout, stderr] = receive_streams(&UnixStream::connect(socket)?)?;
    dup2_stdin(stdin)?;
    dup2_stdout(stdout)?;
    dup2_stderr(stderr)?;
    Err(Command::new("/bin/sh").args(["-c", EXEC_SCRIPT, "sh"]).args(argv).exec())
}

fn receive_streams(launcher: &UnixStream) -> io::Result<[OwnedFd; 3]> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(launcher, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;

    let mut streams = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = message {
            streams.extend(descriptors);
        }
    }
    // The kernel drops a descriptor that a security module refuses.
    streams.try_into().map_err(|_| io::Error::other("the standard streams did not arrive"))
}
