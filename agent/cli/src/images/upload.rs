//! The client's end of an upload.
//!
//! Flow control is credit-based: at most `UPLOAD_WINDOW_BYTES` are sent and not yet acknowledged.

use std::cell::Cell;
use std::fs::File;
use std::future::pending;
use std::io::{self, Cursor, Read, Seek as _};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use bytes::Bytes;
use peerage_api::duplex::{Control, Duplex, Message};
use peerage_api::guests::consoles::Channel;
use peerage_api::guests::images::{UPLOAD_CHUNK_BYTES, UPLOAD_WINDOW_BYTES};
use peerage_api::monitor::jobs::Progress;
use peerage_api::{ApiError, ByteSize, ErrorCode, Operation};
use peerage_console::MessageSocket;
use tokio::sync::{Semaphore, mpsc};

use crate::jobs::format_bar;
use crate::{Client, Console};

/// Maximum number of chunks that are read ahead.
const READ_AHEAD_CHUNKS: usize = 4;

/// A file, a device or a pipe to upload.
pub(crate) struct SourceFile {
    path: PathBuf,
    file: Box<dyn Read + Send>,
    /// The size of a regular file.
    pub(crate) size: Option<u64>,
}

impl SourceFile {
    /// Opens a file, or stdin for `-`.
    pub(crate) fn open(path: PathBuf) -> Result<Self, ApiError> {
        let mut file = open_file_or_stdin(&path).map_err(|error| read_error(&path, &error))?;
        let size = remaining_size(&mut file).map_err(|error| read_error(&path, &error))?;
        Ok(Self { path, file: Box::new(file), size })
    }

    /// Returns up to `length` bytes from the start as a file of their own, and keeps them too.
    pub(crate) fn peek(&mut self, length: usize) -> Result<Self, ApiError> {
        let mut head = Vec::new();
        let read = (&mut self.file).take(length as u64).read_to_end(&mut head);
        read.map_err(|error| read_error(&self.path, &error))?;
        let rest = std::mem::replace(&mut self.file, Box::new(io::empty()));
        self.file = Box::new(Cursor::new(head.clone()).chain(rest));
        Ok(Self { path: self.path.clone(), file: Box::new(Cursor::new(head)), size: None })
    }

    /// Returns the name of the file, or `None` for stdin.
    pub(crate) fn name(&self) -> Option<String> {
        let name = self.path.file_name().filter(|name| *name != "-")?;
        Some(name.to_string_lossy().into_owned())
    }

    /// Reads the file in chunks, on a dedicated thread. With a blocking task instead, the runtime's
    /// shutdown would wait for a pipe that delivers no data.
    fn into_chunks(mut self) -> mpsc::Receiver<Result<Bytes, ApiError>> {
        let (sender, chunks) = mpsc::channel(READ_AHEAD_CHUNKS);
        std::thread::spawn(move || {
            loop {
                let mut buffer = vec![0; UPLOAD_CHUNK_BYTES];
                let chunk = match self.file.read(&mut buffer) {
                    Ok(0) => return,
                    Ok(length) => Ok(Bytes::from(buffer).slice(..length)),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    Err(error) => Err(read_error(&self.path, &error)),
                };
                if sender.blocking_send(chunk).is_err() {
                    return;
                }
            }
        });
        chunks
    }
}

fn open_file_or_stdin(path: &Path) -> io::Result<File> {
    if path.as_os_str() == "-" {
        let stdin = io::stdin().as_fd().try_clone_to_owned()?;
        return Ok(File::from(stdin));
    }
    File::open(path)
}

/// Returns the bytes left to read in a regular file, or `None` for a pipe or a device.
fn remaining_size(file: &mut File) -> io::Result<Option<u64>> {
    let metadata = file.metadata()?;
    if metadata.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    if !metadata.is_file() {
        return Ok(None);
    }
    let position = file.stream_position()?;
    Ok(Some(metadata.len().saturating_sub(position)))
}

/// What the node has sent during an upload.
#[derive(Default)]
pub(crate) struct UploadReply {
    /// The ID of the task that has taken the file. It is empty after a dry run.
    pub(crate) task: String,
    pub(crate) data: Vec<u8>,
}

/// Uploads a file, and waits until its task has ended.
pub(crate) async fn upload_file(
    file: SourceFile,
    request: &impl Operation<Answer = Duplex>,
    client: &Client,
    console: &mut Console,
) -> Result<UploadReply, ApiError> {
    let socket = client.open_duplex(request).await?;
    let size = file.size;

    // One permit stands for one byte. Sending uses permits up, and acknowledgements return them.
    let credit = Semaphore::new(UPLOAD_WINDOW_BYTES);
    let acked_bytes = Cell::new(0);
    let started_at = Instant::now();
    let sending = async {
        let mut chunks = file.into_chunks();
        while let Some(chunk) = chunks.recv().await {
            let chunk = chunk?;
            credit.acquire_many(chunk.len() as u32).await.expect("it is never closed").forget();
            socket.send(Message::Data(Channel::Main, chunk)).await;
        }
        socket.send(Control::Eof).await;
        // From here on, only the agent's response ends the transfer.
        pending::<Result<(), ApiError>>().await
    };
    let receiving = async {
        let mut reply = UploadReply::default();
        loop {
            match next_message(&socket).await? {
                Message::Data(_, data) => reply.data.extend(data),
                Message::Control(Control::Opened { task, .. }) => reply.task = task,
                Message::Control(Control::Ack { bytes }) => {
                    credit.add_permits(bytes as usize);
                    acked_bytes.set(acked_bytes.get() + u64::from(bytes));
                }
                Message::Control(Control::Exit { .. }) => return Ok(reply),
                _ => {}
            }
        }
    };
    let transfer = async {
        tokio::select! {
            Err(error) = sending => Err(error),
            end = receiving => end,
        }
    };

    let progress = async || Some(format_progress(acked_bytes.get(), size, started_at));
    console.with_progress_detail("uploading", progress, transfer).await
}

/// Formats how much is uploaded, as a bar if the total is known, and the average rate.
fn format_progress(done_bytes: u64, total_bytes: Option<u64>, started_at: Instant) -> String {
    let amount = match total_bytes {
        Some(total_bytes) => format_bar(Progress::new(done_bytes, total_bytes)),
        None => ByteSize(done_bytes).to_binary_units(),
    };
    let bytes_per_second = done_bytes as f64 / started_at.elapsed().as_secs_f64();
    format!("{amount}, {}/s", ByteSize(bytes_per_second as u64).to_binary_units())
}

/// Receives a message. An error from the agent becomes `Err`.
async fn next_message(socket: &MessageSocket) -> Result<Message, ApiError> {
    match socket.receive().await {
        Ok(Message::Control(Control::Error(error))) => Err(error),
        Ok(message) => Ok(message),
        Err(error) => {
            let message = format!("the upload was cut off from the agent: {error}");
            Err(ApiError::new(ErrorCode::Unreachable, message)
                .hint("check the agent with `peerage status`, and upload the file again"))
        }
    }
}

pub(crate) fn read_error(path: &Path, error: &io::Error) -> ApiError {
    let code = if error.kind() == io::ErrorKind::NotFound {
        ErrorCode::NotFound
    } else {
        ErrorCode::Failed
    };
    ApiError::new(code, format!("cannot read {}: {error}", path.display()))
}
