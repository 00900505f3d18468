//! Runs a third-party server as a process in the network namespace of a test host.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;

use crate::agent::wait_with_timeout;
use crate::netlab::Namespace;
use crate::wait::LATER;
use crate::{eventually, process, report_skip};

/// A running server. It is stopped on drop, or when the thread that started it exits.
#[derive(Debug)]
pub struct Daemon(Child);

impl Daemon {
    /// Returns a command that runs `program` and sends it SIGTERM when the spawning thread exits.
    /// SIGKILL is not used, because nginx would leave its workers behind.
    pub fn command_with_death_signal(program: &str) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "TERM", program]);
        command
    }

    /// Starts the server in a directory, and waits until it listens on this TCP port.
    pub fn start(mut command: Command, host: &Arc<Namespace>, folder: &Path, port: u16) -> Self {
        let path = folder.join("log");
        let log = File::create(&path).expect("a folder of the test can be written");
        command.current_dir(folder).stdin(Stdio::null());
        command.stdout(log.try_clone().expect("a file clones")).stderr(log);
        host.enter_on_spawn(&mut command);
        let daemon = Self(command.spawn().expect("the server starts"));
        eventually(&format!("{command:?} listens"), LATER, || {
            let stream = host.run_inside(|| TcpStream::connect((Ipv4Addr::LOCALHOST, port)));
            stream.map_err(|_| fs::read_to_string(&path))
        });
        daemon
    }
}

/// How long a daemon has to exit after SIGTERM, before it is killed.
const KILL_AFTER: Duration = Duration::from_secs(10);

impl Drop for Daemon {
    fn drop(&mut self) {
        process::send_signal(self.0.id(), Signal::TERM);
        if wait_with_timeout(&mut self.0, KILL_AFTER).is_none() {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

/// Returns a new network namespace whose loopback interface is up, or `None` after reporting a
/// skip.
pub fn private_host() -> Option<Arc<Namespace>> {
    let host = Namespace::new().map_err(|error| report_skip(&error.to_string())).ok()?;
    host.run_ip("link set lo up").expect("the namespace is the test's");
    Some(host)
}

/// Creates a temporary directory with these files.
pub fn temp_dir_with(files: &[(&str, &str)]) -> tempfile::TempDir {
    let folder = tempfile::Builder::new().prefix("peerage-test-").tempdir();
    let folder = folder.expect("a temporary folder can be made");
    for (name, text) in files {
        fs::write(folder.path().join(name), text).expect("a folder of the test can be written");
    }
    folder
}
