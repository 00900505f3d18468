//! The client's end of an upload.

use std::cell::Cell;
use std::fs::File;
use std::future::pending;
use std::io::{self, Read as _, Seek as _};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use bytes::Bytes;
use peerage_api::consoles::Channel;
use peerage_api::duplex::{Control, Message};
use peerage_api::images::{ImageName, UPLOAD_CHUNK_BYTES, UPLOAD_WINDOW_BYTES, UploadImage};
use peerage_api::jobs::Progress;
use peerage_api::{ApiError, ByteSize, ErrorCode};
use peerage_console::MessageSocket;
use tokio::sync::{Semaphore, mpsc};

use crate::jobs::format_bar;
use crate::{Client, Console};

/// Maximum number of chunks that are read ahead.
const READ_AHEAD_CHUNKS: usize = 4;

/// A file, a device or a pipe to upload.
pub(super) struct SourceFile {
    path: PathBuf,
    file: File,
    /// The size of a regular file.
    pub(super) size: Option<u64>,
}

impl SourceFile {
    /// Opens a file, or stdin for `-`.
    pub(super) fn open(path: PathBuf) -> Result<Self, ApiError> {
        let open = || {
            let mut file = match path.as_os_str() == "-" {
                true => io::stdin().as_fd().try_clone_to_owned()?.into(),
                false => File::open(&path)?,
            };
            match file.metadata()? {
                it if it.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
                it if it.is_file() => {
                    Ok((Some(it.len().saturating_sub(file.stream_position()?)), file))
                }
                _ => Ok((None, file)),
            }
        };
        let (size, file) = open().map_err(|error| read_error(&path, &error))?;
        Ok(Self { path, file, size })
    }

    pub(super) fn image_name(&self) -> Result<ImageName, ApiError> {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        name.parse::<ImageName>().map_err(|error| {
            let message = if name == "-" {
                "an image from stdin has no name".to_owned()
            } else {
                error.to_string()
            };
            ApiError::new(ErrorCode::BadRequest, message).hint("choose a name with --name")
        })
    }

    /// Reads on a thread of its own, since the runtime would wait at its end for a silent pipe.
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

/// Uploads a file, and returns the ID of the task that has stored it.
pub(super) async fn upload_file(
    file: SourceFile,
    request: &UploadImage,
    client: &Client,
    console: &mut Console,
) -> Result<String, ApiError> {
    let socket = client.open_duplex(request).await?;
    let task = loop {
        if let Control::Opened { task, .. } = next_control(&socket).await? {
            break task;
        }
    };
    let credit = Semaphore::new(UPLOAD_WINDOW_BYTES);
    let stored = Cell::new(0);
    let begun = Instant::now();
    let sending = async {
        let mut chunks = file.into_chunks();
        while let Some(chunk) = chunks.recv().await.transpose()? {
            credit.acquire_many(chunk.len() as u32).await.expect("it is never closed").forget();
            socket.send(Message::Data(Channel::Main, chunk)).await;
        }
        socket.send(Control::Eof).await;
        pending::<Result<(), ApiError>>().await
    };
    let receiving = async {
        loop {
            match next_control(&socket).await? {
                Control::Ack { bytes } => {
                    credit.add_permits(bytes as usize);
                    stored.set(stored.get() + u64::from(bytes));
                }
                Control::Exit { .. } => return Ok(task),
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
    let progress = async || {
        let done = stored.get();
        let format = |bytes| ByteSize(bytes).to_binary_units();
        let amount = request
            .size
            .map_or_else(|| format(done), |total| format_bar(Progress::new(done, total)));
        Some(format!(
            "{amount}, {}/s",
            format((done as f64 / begun.elapsed().as_secs_f64()) as u64)
        ))
    };
    console.with_progress_detail("uploading", progress, transfer).await
}

async fn next_control(socket: &MessageSocket) -> Result<Control, ApiError> {
    match socket.receive().await {
        Ok(Message::Control(Control::Error(error))) => Err(error),
        Ok(Message::Control(control)) => Ok(control),
        Ok(Message::Data(..)) => Ok(Control::Unknown),
        Err(error) => {
            let message = format!("the upload was cut off from this host's agent: {error}");
            Err(ApiError::new(ErrorCode::Unreachable, message)
                .hint("check the agent with `peerage status`, and upload the file again"))
        }
    }
}

fn read_error(path: &Path, error: &io::Error) -> ApiError {
    let code = if error.kind() == io::ErrorKind::NotFound {
        ErrorCode::NotFound
    } else {
        ErrorCode::Failed
    };
    ApiError::new(code, format!("cannot read {}: {error}", path.display()))
}
