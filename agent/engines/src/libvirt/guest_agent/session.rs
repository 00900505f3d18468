//! A command or a file transfer in a VM, as a console. A task does the work, and then removes what
//! it has left in the guest, also after a hang-up.

use std::io;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use data_encoding::BASE64;
use peerage_base::task::spawn;
use peerage_console::Attachment;
use peerage_guest::GuestError;
use peerage_guest::console::{Channel, ConsoleRequest};
use peerage_guest::guest_agent::{FileTransfer, GuestAgentError, shell_command};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::client::{DATA_BYTES_MAX, GuestAgent, Result, decode};
use super::pipes::{Pipes, QUEUED_CHUNKS_MAX};
use crate::discovery::EngineSite;
use crate::engine::ConsoleResult;

/// Ends the processes after `$1` and their groups, as a hang-up does in a container. Then removes
/// the path `$1`, if there is one.
const CLEANUP_SCRIPT: &str = r#"dir=$1; shift
for pid; do kill -HUP "-$pid" || kill -HUP "$pid"; done; [ $# = 0 ] || sleep 2
for pid; do kill -KILL "-$pid" || kill -KILL "$pid"; done; [ -z "$dir" ] || rm -rf "$dir""#;

/// Runs a command with the file `$1` as its input.
const REDIRECT_SCRIPT: &str = r#"exec <"$1"; shift; exec "$@""#;

const CLEANUP_TIMEOUT: Duration = Duration::from_secs(9);

/// How much of a file is read in one call, in bytes.
const READ_BYTES: usize = 256 * 1024;

/// How long a command that needs all of its input in advance waits for it without a word.
const INPUT_NOTICE_DELAY: Duration = Duration::from_secs(3);
const INPUT_NOTICE: &str =
    "peerage: this VM starts a command only once its input has ended; --no-stdin passes none\n";

/// Starts the command or the transfer of `request`.
pub(in crate::libvirt) async fn open(
    site: &EngineSite,
    id: &str,
    request: &ConsoleRequest,
) -> ConsoleResult {
    if request.terminal.is_some() {
        return Err(GuestAgentError::NoTerminal.into());
    }
    if request.command.is_empty() == request.file.is_none() {
        return Err(GuestError::failed("a guest agent needs either a command or a file"));
    }
    let agent = GuestAgent::connect(site, id).await?;
    let (input, input_receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let (output_sender, output) = mpsc::channel(1);
    let hang_up = CancellationToken::new();
    let session = Session { agent, input: input_receiver, output: output_sender, temp_path: None };
    let task = spawn(session.run(request.clone(), hang_up.clone()));
    Ok(Box::new(SessionHandle {
        input: Mutex::new(Some(input)),
        output: Mutex::new(output),
        task: Mutex::new(task),
        hang_up,
    }))
}

struct Session {
    agent: GuestAgent,
    input: Receiver<Bytes>,
    output: Sender<(Channel, Bytes)>,
    /// The directory of the FIFOs in the guest, or the file that takes their place.
    temp_path: Option<String>,
}

impl Session {
    async fn run(mut self, request: ConsoleRequest, hang_up: CancellationToken) -> Result<u8> {
        let end = hang_up.run_until_cancelled(self.serve(&request)).await;
        // The cleanup fails if the guest agent does, which `end` then reports.
        let _ = timeout(CLEANUP_TIMEOUT, self.clean_up()).await;
        self.agent.disconnect().await;
        end.unwrap_or(Ok(u8::MAX))
    }

    async fn serve(&mut self, request: &ConsoleRequest) -> Result<u8> {
        let command = match &request.file {
            None => request.command.clone(),
            Some(FileTransfer::Read { path }) => return self.read_file(path).await.map(|()| 0),
            // On Unix, the guest agent would create a file that everybody may write.
            Some(transfer @ FileTransfer::Write { path, .. }) if path.starts_with('/') => {
                transfer.command()
            }
            Some(FileTransfer::Write { path, name, size, .. }) => {
                let name = if path.ends_with(['/', '\\']) { name.as_str() } else { "" };
                return self.write_file(&format!("{path}{name}"), *size).await.map(|()| 0);
            }
        };
        let created = Pipes::create(&self.agent).await;
        match created {
            Ok(pipes) => {
                self.temp_path = Some(pipes.directory.clone());
                pipes.run(&command, &mut self.input, &self.output).await
            }
            // It is Windows, or SELinux confines the guest agent.
            Err(GuestError::Agent(GuestAgentError::Failed(_))) => match request.file {
                Some(FileTransfer::Write { size, .. }) => self.run_on_file(command, size).await,
                _ => self.run_buffered(&command, request.keyboard).await,
            },
            Err(error) => Err(error),
        }
    }

    /// Stores `size` bytes of input in a temporary file, and then runs a command that reads them.
    async fn run_on_file(&mut self, command: Vec<String>, size: u64) -> Result<u8> {
        let printed = self.agent.run(&shell_command("mktemp", []), &[]).await?;
        let path = String::from_utf8_lossy(&printed).trim_end().to_owned();
        self.temp_path = Some(path.clone());
        self.write_file(&path, size).await?;
        let command = shell_command(REDIRECT_SCRIPT, [path].into_iter().chain(command));
        self.agent.run(&command, &[]).await.map(|_| 0)
    }

    /// Runs a command with all of its input in advance. A keyboard's input would never end.
    async fn run_buffered(&mut self, command: &[String], has_keyboard: bool) -> Result<u8> {
        let input = if has_keyboard { Vec::new() } else { self.collect_input().await? };
        let captures = true;
        let exit = self.agent.wait(self.agent.start(command, &input, captures).await?).await?;
        self.send(Channel::Main, exit.stdout.into()).await;
        self.send(Channel::Stderr, exit.stderr.into()).await;
        Ok(exit.code)
    }

    async fn collect_input(&mut self) -> Result<Vec<u8>> {
        let mut chunk = match timeout(INPUT_NOTICE_DELAY, self.input.recv()).await {
            Ok(first) => first,
            Err(_) => {
                self.send(Channel::Stderr, INPUT_NOTICE.into()).await;
                self.input.recv().await
            }
        };
        let mut input = Vec::new();
        while let Some(data) = chunk {
            input.extend_from_slice(&data);
            if input.len() > DATA_BYTES_MAX {
                return Err(GuestAgentError::InputTooLarge(DATA_BYTES_MAX).into());
            }
            chunk = self.input.recv().await;
        }
        Ok(input)
    }

    async fn read_file(&self, path: &str) -> Result<()> {
        let handle = self.agent.open_file(path, "rb").await?;
        loop {
            let arguments = json!({"handle": handle, "count": READ_BYTES});
            let read: Value = self.agent.call("guest-file-read", arguments).await?;
            let data = decode(read["buf-b64"].as_str().unwrap_or_default())?;
            let is_end = read["eof"] == true;
            if read["count"] != data.len() || (data.is_empty() && !is_end) {
                return Err(GuestAgentError::InvalidResponse.into());
            }
            self.send(Channel::Main, data.into()).await;
            if is_end {
                return Ok(());
            }
        }
    }

    async fn write_file(&mut self, path: &str, size: u64) -> Result<()> {
        let handle = self.agent.open_file(path, "wb").await?;
        let mut written = 0;
        while let Some(chunk) = self.input.recv().await {
            for data in chunk.chunks(DATA_BYTES_MAX) {
                let arguments = json!({"handle": handle, "buf-b64": BASE64.encode(data)});
                let response: Value = self.agent.call("guest-file-write", arguments).await?;
                written += response["count"].as_u64().unwrap_or(0).min(data.len() as u64);
            }
        }
        self.agent.close_file(handle).await?;
        if written != size {
            return Err(GuestError::Failed(format!("{written} of {size} bytes were written")));
        }
        Ok(())
    }

    async fn send(&self, channel: Channel, data: Bytes) {
        // Without a receiver, the session is being cancelled.
        let _ = self.output.send((channel, data)).await;
    }

    /// Ends the processes before it closes the files, or the command would take a part of its input
    /// for the whole.
    async fn clean_up(&self) -> Result<()> {
        let agent = &self.agent;
        let uncollected = agent.processes.lock().await.clone();
        let mut running = Vec::new();
        for pid in uncollected {
            // The ID of a process that has exited may already belong to another.
            if let Ok(None) = agent.poll(pid).await {
                running.push(pid);
            }
        }
        if !running.is_empty() || self.temp_path.is_some() {
            let path = self.temp_path.clone().unwrap_or_default();
            let arguments = [path].into_iter().chain(running.iter().map(i64::to_string));
            let ended = agent.run(&shell_command(CLEANUP_SCRIPT, arguments), &[]).await;
            if ended.is_err() && self.temp_path.is_none() {
                for pid in &running {
                    let words =
                        ["taskkill", "/F", "/T", "/PID", &pid.to_string()].map(str::to_owned);
                    agent.run(&words, &[]).await?;
                }
            }
        }
        let files = agent.files.lock().await.clone();
        for handle in files {
            // A close that was cancelled can have succeeded.
            let _ = agent.close_file(handle).await;
        }
        for pid in running {
            agent.wait(pid).await?;
        }
        Ok(())
    }
}

struct SessionHandle {
    input: Mutex<Option<Sender<Bytes>>>,
    output: Mutex<Receiver<(Channel, Bytes)>>,
    task: Mutex<JoinHandle<Result<u8>>>,
    hang_up: CancellationToken,
}

#[async_trait]
impl Attachment for SessionHandle {
    async fn write(&self, data: Bytes) -> io::Result<()> {
        let input = self.input.lock().await;
        let input = input.as_ref().ok_or(io::ErrorKind::BrokenPipe)?;
        input.send(data).await.map_err(io::Error::other)
    }

    async fn read(&self) -> Result<Option<(Channel, Bytes)>> {
        Ok(self.output.lock().await.recv().await)
    }

    async fn close_input(&self) {
        self.input.lock().await.take();
    }

    async fn wait(&self) -> Result<Option<u8>> {
        let mut task = self.task.lock().await;
        (&mut *task).await.map_err(GuestError::failed)?.map(Some)
    }

    async fn hang_up(&self) {
        self.hang_up.cancel();
        // The output ends with the task.
        while let Ok(Some(_)) = self.read().await {}
    }
}
