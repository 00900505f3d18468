//! A command on this host as a console, on a pseudo-terminal or on pipes.

use std::future::pending;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::fchown;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Buf as _, Bytes};
use peerage_guest::GuestError;
use peerage_guest::console::{Channel, ConsoleRequest, TerminalSize};
use rustix::buffer::spare_capacity;
use rustix::process::Pid;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{InputModes, OptionalActions, Winsize, tcgetattr, tcsetattr, tcsetwinsize};
use tokio::io::Interest;
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::process::{Child, Command};
use tokio::sync::Mutex;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until, timeout};

use super::attachment::Attachment;
use super::endpoint::CHUNK_BYTES;
use super::hang_up::{HANG_UP_GRACE, children_in_containers, end_processes};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// How long after a command's exit its background processes may keep the output open.
const OUTPUT_GRACE: Duration = Duration::from_secs(2);

/// How much buffered output is still read after that: the largest size of a pipe (pipe(7)).
const DRAIN_BYTES_MAX: usize = 1 << 20;

/// A running command, in a session of its own.
pub struct AttachedProcess {
    input: Mutex<Option<Sender>>,
    /// The master of the pseudo-terminal.
    terminal: Mutex<Option<OwnedFd>>,
    output: Mutex<ProcessOutput>,
}

struct ProcessOutput {
    child: Child,
    exited_at: Option<Instant>,
    streams: [OutputStream; 2],
}

struct OutputStream {
    channel: Channel,
    /// `None` after its end.
    descriptor: Option<Receiver>,
    drained_bytes: usize,
}

impl AttachedProcess {
    /// Starts a command in `directory`. Its environment has only `PATH`, `TERM`, `LANG` and
    /// `variables`. Its streams belong to the user `owner`, so that it can open them again as /dev/stdout.
    ///
    /// # Errors
    /// No process could be created. A missing program is reported by the exit code 127 instead.
    pub fn start(
        argv: &[&str],
        directory: &Path,
        variables: &[(&str, &str)],
        owner: Option<u32>,
        request: &ConsoleRequest,
    ) -> Result<Self, GuestError> {
        // setsid(1) does between fork and exec what would otherwise need unsafe code.
        let mut command = Command::new("setsid");
        command.args(request.terminal.map(|_| "--ctty")).arg("--").args(argv);
        command.current_dir(directory).env_clear().env("TERM", request.term());
        // systemd omits /bin on a host with a merged /usr, but a container may need it.
        let path = std::env::var("PATH").unwrap_or_else(|_| DEFAULT_PATH.to_owned());
        let missing =
            DEFAULT_PATH.split(':').filter(|dir| path.split(':').all(|entry| entry != *dir));
        command.env("PATH", Vec::from_iter([path.as_str()].into_iter().chain(missing)).join(":"));
        command.env("LANG", std::env::var_os("LANG").unwrap_or_else(|| "C.UTF-8".into()));
        command.envs(variables.iter().copied());
        Self::spawn_attached(command, request.terminal, owner).map_err(|error| {
            GuestError::Failed(format!("the command cannot be started with setsid: {error}"))
        })
    }

    fn spawn_attached(
        mut command: Command,
        size: Option<TerminalSize>,
        owner: Option<u32>,
    ) -> io::Result<Self> {
        let (input, stdout, stderr, terminal) = if let Some(size) = size {
            let (master, slave) = open_terminal(size)?;
            hand_over(slave.as_fd(), owner);
            command.stdin(slave.try_clone()?).stdout(slave.try_clone()?).stderr(slave);
            (master.try_clone()?, master.try_clone()?, None, Some(master))
        } else {
            let (child_stdin, stdin) = io::pipe()?;
            let (stdout, child_stdout) = io::pipe()?;
            let (stderr, child_stderr) = io::pipe()?;
            for stream in [child_stdin.as_fd(), child_stdout.as_fd(), child_stderr.as_fd()] {
                hand_over(stream, owner);
            }
            command.stdin(child_stdin).stdout(child_stdout).stderr(child_stderr);
            (stdin.into(), stdout.into(), Some(stderr.into()), None)
        };
        let streams = [
            OutputStream::new(Channel::Main, Some(stdout))?,
            OutputStream::new(Channel::Stderr, stderr)?,
        ];
        Ok(Self {
            input: Mutex::new(Some(Sender::from_owned_fd_unchecked(to_nonblocking(input)?)?)),
            terminal: Mutex::new(terminal),
            output: Mutex::new(ProcessOutput { child: command.spawn()?, exited_at: None, streams }),
        })
    }
}

/// Makes `owner` the owner of a stream. A failure is ignored, since most commands work without it.
fn hand_over(stream: BorrowedFd<'_>, owner: Option<u32>) {
    let _ = fchown(stream, owner, None);
}

#[async_trait]
impl Attachment for AttachedProcess {
    async fn write(&self, mut data: Bytes) -> io::Result<()> {
        let input = self.input.lock().await;
        let input = input.as_ref().ok_or(io::ErrorKind::BrokenPipe)?;
        while !data.is_empty() {
            // A full terminal without a slave stays ready, but takes nothing.
            if input.ready(Interest::WRITABLE).await?.is_write_closed() {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            match input.try_write(&data) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => data.advance(written?),
            }
        }
        Ok(())
    }

    async fn read(&self) -> Result<Option<(Channel, Bytes)>, GuestError> {
        let ProcessOutput { child, exited_at, streams: [stdout, stderr] } =
            &mut *self.output.lock().await;
        while stdout.descriptor.is_some() || stderr.descriptor.is_some() {
            let deadline = exited_at.map(|at| at + OUTPUT_GRACE);
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return Ok(stdout.drain().or_else(|| stderr.drain()));
            }
            let output = tokio::select! {
                output = stdout.read() => output,
                output = stderr.read() => output,
                _ = child.wait(), if deadline.is_none() => {
                    *exited_at = Some(Instant::now());
                    None
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => None,
            };
            if output.is_some() {
                return Ok(output);
            }
        }
        Ok(None)
    }

    async fn close_input(&self) {
        self.input.lock().await.take();
    }

    async fn resize(&self, size: TerminalSize) {
        if let Some(master) = &*self.terminal.lock().await {
            let _ = set_size(master, size);
        }
    }

    async fn wait(&self) -> Result<Option<u8>, GuestError> {
        let status = self.output.lock().await.child.wait().await.map_err(GuestError::failed)?;
        // As in a shell, the exit code after a signal is 128 plus its number.
        Ok(status.code().or(status.signal().map(|signal| 128 + signal)).map(|code| code as u8))
    }

    async fn hang_up(&self) {
        let ProcessOutput { child, streams: [stdout, _], .. } = &mut *self.output.lock().await;
        let Some(pid) = child.id().and_then(|id| Pid::from_raw(id as i32)) else { return };
        let pids = [children_in_containers(pid), vec![pid]].concat();
        // Closing a terminal hangs up on its other process groups. A pipe stays open, or the
        // command would take a part of its input for the whole.
        if self.terminal.lock().await.take().is_some() {
            stdout.descriptor = None;
            self.close_input().await;
        }
        let _ = tokio::join!(end_processes(pids, None), timeout(HANG_UP_GRACE, child.wait()));
    }
}

impl OutputStream {
    fn new(channel: Channel, descriptor: Option<OwnedFd>) -> io::Result<Self> {
        let receiver = descriptor.map(|fd| Receiver::from_owned_fd_unchecked(to_nonblocking(fd)?));
        Ok(Self { channel, descriptor: receiver.transpose()?, drained_bytes: 0 })
    }

    /// Waits for output. Returns `None` once at the end, and never returns after that.
    async fn read(&mut self) -> Option<(Channel, Bytes)> {
        let Some(descriptor) = &self.descriptor else { return pending().await };
        let result = loop {
            let ready = descriptor.readable().await;
            match ready.and_then(|()| descriptor.try_io(|| read_available(descriptor))) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => yield_now().await,
                result => break result,
            }
        };
        self.handle_read(result)
    }

    /// Returns output that is buffered, without waiting for more.
    fn drain(&mut self) -> Option<(Channel, Bytes)> {
        if self.drained_bytes >= DRAIN_BYTES_MAX {
            return None;
        }
        let descriptor = self.descriptor.as_ref()?;
        let result = read_available(descriptor);
        self.handle_read(result).inspect(|(_, data)| self.drained_bytes += data.len())
    }

    /// An error is the end too: a terminal reports `EIO` once its slave is closed.
    fn handle_read(&mut self, result: io::Result<Vec<u8>>) -> Option<(Channel, Bytes)> {
        match result {
            Ok(data) if !data.is_empty() => Some((self.channel, data.into())),
            _ => {
                self.descriptor = None;
                None
            }
        }
    }
}

fn read_available(descriptor: &Receiver) -> io::Result<Vec<u8>> {
    let mut data = Vec::with_capacity(CHUNK_BYTES);
    rustix::io::read(descriptor, spare_capacity(&mut data))?;
    Ok(data)
}

fn to_nonblocking(descriptor: OwnedFd) -> io::Result<OwnedFd> {
    rustix::io::ioctl_fionbio(&descriptor, true)?;
    Ok(descriptor)
}

/// Returns the master and the slave of a new pseudo-terminal.
fn open_terminal(size: TerminalSize) -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let master = openpt(flags)?;
    unlockpt(&master)?;
    set_size(&master, size)?;
    let slave = ioctl_tiocgptpeer(&master, flags)?;
    // Backspace then erases a whole character.
    let mut modes = tcgetattr(&slave)?;
    modes.input_modes |= InputModes::IUTF8;
    tcsetattr(&slave, OptionalActions::Now, &modes)?;
    Ok((master, slave))
}

fn set_size(master: &OwnedFd, size: TerminalSize) -> rustix::io::Result<()> {
    let size = Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
    tcsetwinsize(master, size)
}
