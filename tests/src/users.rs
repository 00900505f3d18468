//! Helpers that connect to an agent's Unix socket as different local users, including users who
//! abuse the socket.

use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{fs, thread};

use peerage_access::HostUser;
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::client::{AgentResponse, Connection};
use crate::wait::SOON;
use crate::{Agent, ProcessOutput, binary, command, report_skip};

/// The first UID of the test users, in a range that real users do not have.
const FIRST_UID: u32 = 61_000;

/// An unprivileged local user, or root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct User(u32);

impl User {
    /// Root, which these tests run as.
    pub const ROOT: Self = Self(0);

    /// Returns the `number`th unprivileged user, or `None` if this process is not root.
    pub fn nth(number: u32) -> Option<Self> {
        rustix::process::geteuid().is_root().then_some(Self(FIRST_UID + number))
    }

    /// Makes the agent's socket accessible to all local users. Also places a copy of the binary
    /// next to it, for [`User::cli`] to run.
    ///
    /// # Panics
    /// If the test's directory cannot be written.
    pub fn allow_all_users(agent: &Agent) {
        let binary = agent.temp_file_path("peerage");
        fs::copy(binary::peerage_binary(), &binary).expect("the binary can be copied");
        let home = binary.parent().expect("a file lies in a folder");
        fs::set_permissions(home, fs::Permissions::from_mode(0o755)).expect("it is the test's own");
    }

    /// Connects as this user.
    ///
    /// # Errors
    /// If switching the user or connecting fails.
    pub fn connect(self, socket: &Path) -> io::Result<UnixStream> {
        if self == Self::ROOT {
            return UnixStream::connect(socket);
        }
        // Use a separate thread, so that only that thread changes its credentials.
        thread::scope(|scope| {
            let connecting = scope.spawn(|| {
                let (uid, gid) = (Uid::from_raw(self.0), Gid::from_raw(self.0));
                set_thread_groups(&[])?;
                set_thread_res_gid(gid, gid, gid)?;
                set_thread_res_uid(uid, uid, uid)?;
                UnixStream::connect(socket)
            });
            connecting.join().expect("a thread that connects does not panic")
        })
    }

    /// Opens idle connections. Those that are refused immediately are omitted.
    pub fn open_idle_connections(self, agent: &Agent, connections: usize) -> Vec<UnixStream> {
        let socket = agent.socket();
        (0..connections).filter_map(|_| self.connect(&socket).ok()).collect()
    }

    /// Sends a GET for `path` on `times` connections, without reading the responses.
    pub fn request_without_reading(
        self,
        agent: &Agent,
        path: &str,
        times: usize,
    ) -> Vec<UnixStream> {
        let request = format!("GET /api/v1/{path} HTTP/1.1\r\nHost: peerage\r\n\r\n");
        let mut open = self.open_idle_connections(agent, times);
        open.retain_mut(|stream| stream.write_all(request.as_bytes()).is_ok());
        open
    }

    /// Sends a GET request on a new connection.
    ///
    /// # Errors
    /// If the connection fails.
    pub fn get(self, agent: &Agent, path: &str) -> io::Result<AgentResponse> {
        Connection::from_stream(self.connect(&agent.socket())?)?.request("GET", path, None, &[])
    }

    /// Runs the CLI as this user. Call [`User::allow_all_users`] first.
    pub fn cli(self, agent: &Agent, args: &[&str]) -> ProcessOutput {
        let mut command = Command::new(agent.temp_file_path("peerage"));
        command::remove_inherited_env(&mut command);
        command.uid(self.0).gid(self.0);
        ProcessOutput::run(command.arg("--socket").arg(agent.socket()).args(args), "")
    }
}

/// Returns the user name that an agent reports for the user who runs the tests.
pub fn current_user_name() -> String {
    let uid = rustix::process::geteuid().as_raw();
    HostUser::of(uid).map_or_else(|| format!("uid {uid}"), |user| user.name)
}

/// Returns whether the stream has unread data.
///
/// # Panics
/// If its blocking mode cannot be changed.
pub fn has_unread_data(stream: &UnixStream) -> bool {
    stream.set_nonblocking(true).expect("a socket is as it was");
    let mut byte = [std::mem::MaybeUninit::uninit()];
    let peeked = rustix::net::recv(stream, &mut byte, rustix::net::RecvFlags::PEEK);
    stream.set_nonblocking(false).expect("a socket is as it was");
    // EOF does not count as a response.
    matches!(peeked, Ok((_, 1..)))
}

/// Reads the first line, or returns an empty string if none arrives.
///
/// # Panics
/// If the read timeout cannot be set.
pub fn read_first_line(mut stream: &UnixStream) -> String {
    stream.set_read_timeout(Some(SOON)).expect("a socket is as it was");
    let mut line = Vec::new();
    let mut byte = [0];
    while line.last() != Some(&b'\n') && stream.read(&mut byte).is_ok_and(|length| length == 1) {
        line.push(byte[0]);
    }
    String::from_utf8(line).expect("a socket is as it was")
}

/// Starts an agent that other local users can reach. Prints a skip notice and returns `None` if
/// this process is not root.
pub fn start_multi_user_agent() -> Option<Agent> {
    if User::nth(0).is_none() {
        report_skip("only root can be other users of the host");
        return None;
    }
    let agent = Agent::start("pve-1");
    User::allow_all_users(&agent);
    Some(agent)
}
