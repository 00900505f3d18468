//! Reads the files that commands take as input. `-` is stdin, and any file may be a pipe.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};

use peerage_api::{ApiError, ErrorCode, text};
use peerage_base::age;
use rustix::fs::{MemfdFlags, memfd_create};

use super::passphrase;
use crate::{CliError, Console};

/// Maximum size of a backup that is read from a pipe, in bytes.
const PIPED_BACKUP_BYTES_MAX: u64 = 1 << 30;

/// Returns whether a file argument stands for stdin or stdout.
pub(crate) fn is_standard_stream(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Returns the name of an input for messages.
pub(crate) fn input_name(path: &Path) -> String {
    if is_standard_stream(path) { "stdin".to_owned() } else { path.display().to_string() }
}

fn read_error(path: &Path, why: &dyn Display) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, format!("cannot read {}: {why}", input_name(path)))
}

fn shared_stdin_error() -> ApiError {
    ApiError::new(ErrorCode::BadRequest, "stdin cannot carry both the backup and its passphrase")
        .hint("give the backup as a file or a named pipe, such as <(COMMAND)")
}

fn decrypt_to_memory(path: &Path, passphrase: &str) -> Result<(File, PathBuf), age::DecryptError> {
    let (file, copy_path) = memory_file()?;
    age::decrypt(passphrase, File::open(path)?, &file)?;
    Ok((file, copy_path))
}

/// Copies an input to `to`. Returns false, without reading all of it, if it exceeds `bytes_max`.
fn copy_input(
    path: &Path,
    bytes_max: u64,
    to: &mut impl Write,
    console: &mut Console,
) -> io::Result<bool> {
    let copied = if is_standard_stream(path) {
        io::copy(&mut console.stdin().take(bytes_max + 1), to)?
    } else {
        let file = File::open(path)?;
        if file.metadata()?.len() > bytes_max {
            return Ok(false);
        }
        io::copy(&mut file.take(bytes_max + 1), to)?
    };
    Ok(copied <= bytes_max)
}

/// Reads an input, or returns `None` if it has more than `bytes_max` bytes.
pub(crate) fn read_within(
    path: &Path,
    bytes_max: u64,
    console: &mut Console,
) -> Result<Option<Vec<u8>>, ApiError> {
    let mut bytes = Vec::new();
    let fits =
        copy_input(path, bytes_max, &mut bytes, console).map_err(|e| read_error(path, &e))?;
    Ok(fits.then_some(bytes))
}

/// Reads an input of at most `bytes_max` bytes.
pub(crate) fn read_bytes(
    path: &Path,
    bytes_max: u64,
    console: &mut Console,
) -> Result<Vec<u8>, ApiError> {
    let bytes = read_within(path, bytes_max, console)?;
    bytes.ok_or_else(|| read_error(path, &format_args!("it has more than {bytes_max} bytes")))
}

/// Decodes the contents of an input from UTF-8 or UTF-16, and removes a byte order mark.
pub(crate) fn decode(path: &Path, bytes: &[u8]) -> Result<String, ApiError> {
    text::decode_text(bytes).map_err(|error| read_error(path, &error))
}

/// Reads and [decodes](decode) a text of at most `bytes_max` bytes.
pub(crate) fn read_text_file(
    path: &Path,
    bytes_max: u64,
    console: &mut Console,
) -> Result<String, ApiError> {
    decode(path, &read_bytes(path, bytes_max, console)?)
}

/// Creates a file in memory, so that keys in a backup never reach the disk. Returns it with a path
/// that opens it in this process.
pub(crate) fn memory_file() -> io::Result<(File, PathBuf)> {
    let file = File::from(memfd_create("backup", MemfdFlags::CLOEXEC)?);
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok((file, path.into()))
}

/// A backup that can be read more than once, even if it came through a pipe.
#[derive(Debug)]
pub struct BackupInput {
    path: PathBuf,
    /// The copy of piped or decrypted input, with the name that the user knows it by.
    copy: Option<(File, String)>,
}

impl BackupInput {
    /// Opens a backup argument, and copies it to memory if it is `-` or a pipe.
    ///
    /// # Errors
    /// The pipe cannot be read, or has too much data.
    pub fn open(path: &Path, console: &mut Console) -> Result<Self, ApiError> {
        let kind = fs::metadata(path).map(|metadata| metadata.file_type());
        if !is_standard_stream(path) && !kind.is_ok_and(|kind| kind.is_fifo()) {
            return Ok(Self { path: path.to_owned(), copy: None });
        }

        let (mut file, copy_path) = memory_file().map_err(|error| read_error(path, &error))?;
        let fits = copy_input(path, PIPED_BACKUP_BYTES_MAX, &mut file, console);
        if !fits.map_err(|error| read_error(path, &error))? {
            return Err(
                read_error(path, &"it is too large for a pipe").hint("save it to a file first")
            );
        }
        Ok(Self { path: copy_path, copy: Some((file, input_name(path))) })
    }

    /// Like [`open`](Self::open), but decrypts an encrypted backup. The passphrase is read from
    /// stdin if `passphrase_stdin` is set, and otherwise asked for on a terminal.
    pub(crate) fn open_decrypted(
        path: &Path,
        passphrase_stdin: bool,
        console: &mut Console,
    ) -> Result<Self, CliError> {
        if passphrase_stdin && is_standard_stream(path) {
            return Err(shared_stdin_error().into());
        }
        let input = Self::open(path, console)?;
        let name = input_name(path);
        // Whatever keeps the file from being read is reported by the reader of backups.
        let mut start = [0; 64];
        let is_readable = input.path.is_file()
            && File::open(&input.path).and_then(|file| file.read_at(&mut start, 0)).is_ok();
        if !is_readable {
            return Ok(input);
        }
        if !age::is_encrypted(&start) {
            if passphrase_stdin {
                console.warn(format_args!("{name} is not encrypted"));
            }
            return Ok(input);
        }
        if is_standard_stream(path) {
            return Err(shared_stdin_error().into());
        }
        let passphrase = passphrase::read(&name, passphrase_stdin, console)?;
        Ok(Self::decrypt(&input.path, name, &passphrase)?)
    }

    /// Decrypts the backup at `path` into memory. `name` is used in errors.
    pub(crate) fn decrypt(path: &Path, name: String, passphrase: &str) -> Result<Self, ApiError> {
        let (file, path) = decrypt_to_memory(path, passphrase)
            .map_err(|error| passphrase::decrypt_error(&name, &error))?;
        Ok(Self { path, copy: Some((file, name)) })
    }

    /// Returns the path to read the backup from.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the path of the copy in an error with the user's name for the input.
    pub fn rename_in(&self, mut error: ApiError) -> ApiError {
        if let Some((_, name)) = &self.copy {
            error.message = error.message.replace(&*self.path.to_string_lossy(), name);
        }
        error
    }
}
