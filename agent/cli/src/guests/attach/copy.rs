//! `peerage guest copy`. The file is the input or the output of a console.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use peerage_api::duplex::Control;
use peerage_api::guests::Guest;
use peerage_api::guests::consoles::{Channel, ConsoleKind, ConsoleRequest};
use peerage_api::guests::guest_agent::{FileTransfer, uses_guest_agent};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_base::atomic_file::{Durability, Replacement};
use peerage_console::{CHUNK_BYTES, Endpoint, MessageSocket};
use serde_json::json;
use tokio::signal::ctrl_c;

use super::session::{self, disconnect_error, io_error};
use super::{agent_of, operation_for};
use crate::guests::selector::{select_guest, usage_error};
use crate::output::text::format_size;
use crate::{CliResult, Client, Console};

/// Maximum size of a file from a guest, which could otherwise send without end, in bytes.
const DOWNLOAD_BYTES_MAX: u64 = 16 << 30;

/// How much of a guest's error message is shown, in bytes.
const MESSAGE_BYTES_MAX: usize = 500;

#[derive(Debug, Args)]
pub struct CopyArgs {
    /// A local file, or GUEST:PATH with an absolute path
    source: String,
    /// The file or directory to write to, in the other form
    target: String,
}

pub(crate) async fn copy_file(args: CopyArgs, client: &Client, console: &mut Console) -> CliResult {
    let (file, bytes) = match (split_location(&args.source), split_location(&args.target)) {
        (Some((guest, path)), None) => {
            let guest = select_guest(guest, client).await?;
            let target = local_target(Path::new(&args.target), path)?;
            let copying = download(&guest, path, &target, client);
            (target.display().to_string(), console.with_progress("copying", copying).await?)
        }
        (None, Some((guest, path))) => {
            let guest = select_guest(guest, client).await?;
            let copying = upload(Path::new(&args.source), &guest, path, client);
            (args.target.clone(), console.with_progress("copying", copying).await?)
        }
        _ => {
            let message = "exactly one of the two must be GUEST:PATH, and the guest's path \
                           must be absolute, as in web:/etc/hosts";
            return Err(usage_error(message).into());
        }
    };
    let message = format!("wrote {file} ({})", format_size(bytes));
    console.print_result(&json!({"file": file, "bytes": bytes}), message)
}

/// Splits `GUEST:PATH` at the first colon that an absolute path of Unix or Windows follows. The
/// guest's name can have colons too.
fn split_location(text: &str) -> Option<(&str, &str)> {
    if text.starts_with(['/', '.']) {
        return None;
    }
    let mut splits = text.match_indices(':').map(|(at, _)| (&text[..at], &text[at + 1..]));
    splits.find(|(_, path)| {
        matches!(path.as_bytes(), [b'/', ..] | [b'A'..=b'Z', b':', b'/', ..] | [_, b':', b'\\', ..])
    })
}

/// Returns the file that a download replaces or creates.
fn local_target(target: &Path, source: &str) -> ApiResult<PathBuf> {
    let name = source.rsplit(['/', '\\']).next().unwrap_or_default();
    let target = if target.is_dir() { target.join(name) } else { target.to_owned() };
    let unusable = |why: &str| usage_error(format!("cannot write {}: {why}", target.display()));
    // Unlike `canonicalize`, `metadata` has the kernel check whether a link may be followed.
    let resolved = target.canonicalize().and_then(|path| Ok((path.symlink_metadata()?, path)));
    match (target.metadata(), resolved) {
        (Ok(file), _) if !file.is_file() => Err(unusable("it is not a regular file")),
        (Ok(file), Ok((real, path))) if (file.dev(), file.ino()) == (real.dev(), real.ino()) => {
            Ok(path)
        }
        _ if target.is_symlink() => Err(unusable("the link cannot be followed")),
        _ if target.to_string_lossy().ends_with('/') => Err(unusable("there is no such directory")),
        _ => Ok(target.clone()),
    }
}

async fn download(guest: &Guest, path: &str, target: &Path, client: &Client) -> ApiResult<u64> {
    let write_error =
        |error: io::Error| io_error(&format!("cannot write {}", target.display()), &error);
    let temp_path = target.with_file_name(format!(".peerage-{}.part", std::process::id()));
    let replacement =
        Replacement::new(target).temp_path(temp_path).durability(Durability::BestEffort);
    let mut file = replacement.create_temp_file().map_err(write_error)?;
    let saving = async {
        let socket = open(guest, FileTransfer::Read { path: path.to_owned() }, client).await?;
        let bytes = transfer(&socket, io::empty(), &mut file).await?;
        if let Ok(replaced) = fs::metadata(target) {
            // Only root may give a file away.
            let _ = fchown(&file, Some(replaced.uid()), Some(replaced.gid()));
            let permissions = fs::Permissions::from_mode(replaced.permissions().mode() & 0o777);
            file.set_permissions(permissions).map_err(write_error)?;
        }
        file.sync_all().and_then(|()| replacement.commit()).map_err(write_error)?;
        ApiResult::Ok(bytes)
    };
    let saved = tokio::select! {
        saved = saving => saved,
        Ok(()) = ctrl_c() => Err(ApiError::new(ErrorCode::Failed, "the copy was interrupted")),
    };
    // The error of the download matters more than that of its cleanup.
    saved.inspect_err(|_| drop(replacement.discard()))
}

async fn upload(source: &Path, guest: &Guest, path: &str, client: &Client) -> ApiResult<u64> {
    let read_error =
        |error: io::Error| io_error(&format!("cannot read {}", source.display()), &error);
    let metadata = fs::metadata(source).map_err(read_error)?;
    if !metadata.is_file() {
        let error = usage_error(format!("{} is not a regular file", source.display()));
        return Err(error.hint("pipe a stream or a tar archive into `peerage guest exec`"));
    }
    let file = File::open(source).map_err(read_error)?;
    let write = FileTransfer::Write {
        path: path.to_owned(),
        name: source.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        size: metadata.len(),
        mode: metadata.permissions().mode(),
    };
    transfer(&open(guest, write, client).await?, file, io::sink()).await?;
    Ok(metadata.len())
}

async fn open(guest: &Guest, file: FileTransfer, client: &Client) -> ApiResult<MessageSocket> {
    let client = client.clone().through(None);
    let mut request = ConsoleRequest::default();
    let socket = if uses_guest_agent(guest.engine) {
        request.file = Some(file);
        client.open_duplex(&agent_of(guest)).await?
    } else {
        request.command = file.command();
        client.open_duplex(&operation_for(guest, ConsoleKind::Shell)?).await?
    };
    session::open(&socket, request).await?;
    Ok(socket)
}

/// Sends `input`, saves the output, and returns its size if the guest has succeeded.
async fn transfer(
    socket: &MessageSocket,
    mut input: impl io::Read,
    mut output: impl io::Write,
) -> ApiResult<u64> {
    let endpoint = Endpoint::new(socket);
    let sending = async {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let length @ 1.. =
            input.read(&mut buffer).map_err(|error| io_error("cannot read the file", &error))?
        {
            endpoint.write(Channel::Main, Bytes::copy_from_slice(&buffer[..length])).await;
        }
        socket.send(Control::Eof).await;
        ApiResult::Ok(())
    };
    let waiting = async {
        loop {
            match endpoint.next_control().await.map_err(disconnect_error)? {
                Control::Exit { code } => {
                    endpoint.end_data();
                    return ApiResult::Ok(code);
                }
                Control::Error(error) => return Err(error),
                _ => {}
            }
        }
    };
    let mut stderr = Vec::new();
    let saving = async {
        let mut bytes = 0;
        while let Some((channel, data)) = endpoint.read().await {
            if channel == Channel::Stderr {
                stderr.extend(data.into_iter().take(MESSAGE_BYTES_MAX - stderr.len()));
                continue;
            }
            bytes += data.len() as u64;
            if bytes > DOWNLOAD_BYTES_MAX {
                let message =
                    format!("the file is larger than {}", format_size(DOWNLOAD_BYTES_MAX));
                let hint = "redirect the output of `peerage guest exec NAME -- cat PATH`";
                return Err(ApiError::new(ErrorCode::Refused, message).hint(hint));
            }
            output.write_all(&data).map_err(|error| io_error("cannot write the file", &error))?;
        }
        Ok(bytes)
    };
    let (code, bytes) = tokio::select! {
        Err(error) = sending => return Err(error),
        end = async { tokio::try_join!(waiting, saving) } => end?,
    };
    if code != Some(0) {
        let why = String::from_utf8_lossy(&stderr).trim().replace(char::is_control, " ");
        return Err(ApiError::new(
            ErrorCode::Failed,
            format!("the copy failed in the guest: {why}"),
        ));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_split_before_its_absolute_path() {
        for (guest, path) in [
            ("web", "/etc/a:/b"),
            ("pve-1/libvirt:a", "/etc/hosts"),
            ("libvirt:win", r"c:\Users\a.txt"),
            ("win", "C:/a.txt"),
        ] {
            assert_eq!(split_location(&format!("{guest}:{path}")), Some((guest, path)));
        }
        for local in ["notes.txt", "12:30.log", "./web:/etc", "/srv/web:/etc", "web:etc"] {
            assert_eq!(split_location(local), None);
        }
    }
}
