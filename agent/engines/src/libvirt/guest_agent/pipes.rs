//! Streams the input and the output of a command in a VM that has a POSIX shell.
//!
//! `guest-exec` takes all input in advance, and returns the output only at the end. A large output
//! also makes libvirt give up on the guest agent until that restarts. So the command gets FIFOs
//! instead, and short processes move one chunk each. The guest agent holds the FIFOs open between
//! them, and a full FIFO blocks its writer as a pipe does.

use bytes::Bytes;
use peerage_guest::console::Channel;
use peerage_guest::guest_agent::{GuestAgentError, shell_command};
use tokio::sync::mpsc::{Receiver, Sender};

use super::client::{DATA_BYTES_MAX, GuestAgent, Result};

/// Makes the FIFOs, and prints their directory. It is in memory, so a full disk is no obstacle.
const CREATE_SCRIPT: &str = r#"dir=$(mktemp -d "${TMPDIR:-/var/run}/.peerage.XXXXXX") || exit
mkfifo "$dir/in" "$dir/out" "$dir/err" || { rm -r "$dir"; exit 1; }; printf %s "$dir""#;

/// Opens the FIFOs in `$1`, says so with one byte, and becomes the command, in a process group of
/// its own if possible.
const START_SCRIPT: &str = r#"exec <"$1/in" >"$1/out" 2>"$1/err"; shift; echo
export HOME="${HOME:-/root}"; command -v setsid >/dev/null && exec setsid "$@"; exec "$@""#;

/// Prints what the FIFO `$1` holds, up to `$2` bytes, and waits if it is empty.
const READ_SCRIPT: &str = r#"exec dd if="$1" bs="$2" count=1"#;

/// Writes the input to the FIFO `$1`.
const WRITE_SCRIPT: &str = r#"exec cat >"$1""#;

/// The largest size of a pipe (pipe(7)). One read empties it, and so never splits a marker.
const PIPE_BYTES_MAX: usize = 1 << 20;

/// How many chunks of input are queued, and are sent together.
pub(super) const QUEUED_CHUNKS_MAX: usize = 8;

/// The FIFOs of one command.
pub(super) struct Pipes<'a> {
    agent: &'a GuestAgent,
    pub(super) directory: String,
    /// Follows the output. An end of file would not come while a background process lives.
    marker: String,
}

impl<'a> Pipes<'a> {
    pub(super) async fn create(agent: &'a GuestAgent) -> Result<Self> {
        let directory = agent.run(&shell_command(CREATE_SCRIPT, []), &[]).await?;
        let directory = String::from_utf8_lossy(&directory).into_owned();
        Ok(Self { agent, directory, marker: format!("{:032x}", rand::random::<u128>()) })
    }

    /// Runs a command, and returns its exit code once its output is sent.
    pub(super) async fn run(
        &self,
        command: &[String],
        input: &mut Receiver<Bytes>,
        output: &Sender<(Channel, Bytes)>,
    ) -> Result<u8> {
        let stdin = self.agent.open_file(&self.path("in"), "r+").await?;
        for name in ["out", "err"] {
            self.agent.open_file(&self.path(name), "r+").await?;
        }
        let arguments = [self.directory.clone()].into_iter().chain(command.iter().cloned());
        let captures = false;
        let pid = self.agent.start(&shell_command(START_SCRIPT, arguments), &[], captures).await?;
        // Closing the input before the command has opened it would discard it.
        self.read("out", 1).await?;

        let sending = async {
            let mut chunks = Vec::new();
            while input.recv_many(&mut chunks, QUEUED_CHUNKS_MAX).await > 0 {
                for data in std::mem::take(&mut chunks).concat().chunks(DATA_BYTES_MAX) {
                    self.write("in", data).await?;
                }
            }
            self.agent.close_file(stdin).await
        };
        let waiting = async {
            let code = self.agent.wait(pid).await?.code;
            for name in ["out", "err"] {
                self.write(name, self.marker.as_bytes()).await?;
            }
            Result::Ok(code)
        };
        let receiving = async {
            let stdout = self.forward("out", Channel::Main, output);
            let stderr = self.forward("err", Channel::Stderr, output);
            tokio::try_join!(waiting, stdout, stderr).map(|(code, (), ())| code)
        };
        tokio::select! {
            Err(error) = sending => Err(error),
            end = receiving => end,
        }
    }

    /// Sends what arrives in a FIFO before the marker.
    async fn forward(
        &self,
        name: &str,
        channel: Channel,
        output: &Sender<(Channel, Bytes)>,
    ) -> Result<()> {
        let marker = self.marker.as_bytes();
        loop {
            let mut data = self.read(name, PIPE_BYTES_MAX).await?;
            let end = data.windows(marker.len()).position(|window| window == marker);
            data.truncate(end.unwrap_or(data.len()));
            // Without a receiver, the session is being cancelled.
            let _ = output.send((channel, data.into())).await;
            if end.is_some() {
                return Ok(());
            }
        }
    }

    async fn read(&self, name: &str, bytes_max: usize) -> Result<Vec<u8>> {
        let command = shell_command(READ_SCRIPT, [self.path(name), bytes_max.to_string()]);
        let data = self.agent.run(&command, &[]).await?;
        if data.is_empty() {
            return Err(GuestAgentError::InvalidResponse.into());
        }
        Ok(data)
    }

    async fn write(&self, name: &str, data: &[u8]) -> Result<()> {
        self.agent.run(&shell_command(WRITE_SCRIPT, [self.path(name)]), data).await.map(drop)
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }
}
