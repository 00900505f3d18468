//! The Unix socket file: creation, detection of a second agent, and cleanup.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use peerage_api::SOCKET_PATH_BYTES_MAX;
use rustix::io::Errno;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

/// File mode of the API socket. Every local user can connect, because each request is authorized
/// separately.
const SOCKET_MODE: u32 = 0o666;

/// Mode of the socket's directory, if the agent has to create it.
const DIRECTORY_MODE: u32 = 0o755;

/// Why the socket cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another agent is already listening on the socket.
    #[error("an agent{} already answers on {}", process_suffix(.pid), .path.display())]
    InUse {
        /// The socket's path.
        path: PathBuf,
        /// The listening process, if the kernel reports it.
        pid: Option<i32>,
    },
    /// The path exists and is not a socket, so it is left untouched.
    #[error("{} already exists, and is not a socket", .0.display())]
    NotASocket(PathBuf),
    /// The path exceeds the kernel's limit for socket paths.
    #[error(
        "the socket path is {} bytes long, but Linux allows at most {SOCKET_PATH_BYTES_MAX}: {}; \
         use a shorter one with --socket",
        .0.as_os_str().len(), .0.display()
    )]
    TooLong(PathBuf),
    /// A file system operation failed.
    #[error("the socket {} cannot be created", .path.display())]
    Io {
        /// The socket's path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

fn process_suffix(pid: &Option<i32>) -> String {
    pid.map(|pid| format!(" (process {pid})")).unwrap_or_default()
}

/// A listening Unix socket. Dropping it removes its file, unless the file has been replaced since.
#[derive(Debug)]
pub struct Socket {
    listener: UnixListener,
    path: PathBuf,
    /// Device and inode of the file at creation.
    file: (u64, u64),
    /// Whether the last `accept` failed for lack of file descriptors.
    fds_exhausted: watch::Sender<bool>,
}

impl Socket {
    /// Listens on `path`. Creates a missing directory and replaces a stale socket file.
    ///
    /// # Errors
    /// [`BindError`]. An existing file is left untouched.
    pub async fn bind(path: &Path) -> Result<Self, BindError> {
        if path.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
            return Err(BindError::TooLong(path.to_owned()));
        }
        let io_error = |source| BindError::Io { path: path.to_owned(), source };
        if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(DIRECTORY_MODE)
                .create(folder)
                .map_err(io_error)?;
        }
        remove_stale_socket(path).await?;
        let listener = UnixListener::bind(path).map_err(io_error)?;
        fs::set_permissions(path, fs::Permissions::from_mode(SOCKET_MODE)).map_err(io_error)?;
        let file = file_identity(path).map_err(io_error)?;
        Ok(Self { listener, path: path.to_owned(), file, fds_exhausted: watch::Sender::new(false) })
    }

    /// Returns the path of the socket.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Subscribes to whether the last `accept` failed for lack of file descriptors.
    pub fn watch_fd_exhaustion(&self) -> watch::Receiver<bool> {
        self.fds_exhausted.subscribe()
    }

    /// Accepts the next connection.
    pub(super) async fn accept(&self) -> io::Result<UnixStream> {
        let accepted = self.listener.accept().await.map(|(stream, _)| stream);
        let errno = accepted.as_ref().err().and_then(Errno::from_io_error);
        let is_exhausted = matches!(errno, Some(Errno::MFILE | Errno::NFILE));
        self.fds_exhausted
            .send_if_modified(|current| std::mem::replace(current, is_exhausted) != is_exhausted);
        accepted
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if file_identity(&self.path).is_ok_and(|file| file == self.file) {
            // If this fails, the next agent detects the stale socket and replaces it.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Removes a stale socket at `path`. Fails if the socket is in use or the file is not a socket.
async fn remove_stale_socket(path: &Path) -> Result<(), BindError> {
    let io_error = |source| BindError::Io { path: path.to_owned(), source };
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io_error(error)),
        Ok(found) if !found.file_type().is_socket() => {
            return Err(BindError::NotASocket(path.to_owned()));
        }
        Ok(_) => {}
    }
    match UnixStream::connect(path).await {
        Ok(stream) => {
            let pid = stream.peer_cred().ok().and_then(|credentials| credentials.pid());
            Err(BindError::InUse { path: path.to_owned(), pid })
        }
        // Another agent is listening, and its backlog is full.
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(BindError::InUse { path: path.to_owned(), pid: None })
        }
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            fs::remove_file(path).map_err(io_error)
        }
        Err(error) => Err(io_error(error)),
    }
}

fn file_identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|found| (found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn socket_is_world_writable_and_removed_on_drop() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("run/peerage/s");
        let socket = Socket::bind(&path).await.unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, SOCKET_MODE);
        assert_eq!(fs::metadata(path.parent().unwrap()).unwrap().mode() & 0o777, DIRECTORY_MODE);
        drop(socket);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn bind_fails_and_names_the_running_agent() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("s");
        let first = Socket::bind(&path).await.unwrap();
        let error = Socket::bind(&path).await.unwrap_err();
        let process = format!("(process {})", std::process::id());
        assert!(error.to_string().contains(&process), "{error}");
        assert!(UnixStream::connect(first.path()).await.is_ok());
    }

    #[tokio::test]
    async fn stale_socket_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("s");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists());
        assert!(Socket::bind(&path).await.is_ok());
    }

    #[tokio::test]
    async fn regular_file_at_socket_path_is_untouched() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notes");
        fs::write(&path, "dear diary").unwrap();
        assert!(matches!(Socket::bind(&path).await, Err(BindError::NotASocket(_))));
        assert_eq!(fs::read_to_string(&path).unwrap(), "dear diary");
    }

    /// The path is rejected before anything is created, including its directory.
    #[tokio::test]
    async fn overlong_path_is_rejected_with_its_length() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join("x".repeat(SOCKET_PATH_BYTES_MAX));
        let path = folder.join("s");
        let error = Socket::bind(&path).await.unwrap_err().to_string();
        let length = path.as_os_str().len();
        assert!(error.contains(&format!("{length} bytes long")), "{error}");
        assert!(error.contains("at most 107") && error.contains("--socket"), "{error}");
        assert!(!folder.exists());
    }

    #[tokio::test]
    async fn drop_keeps_the_socket_of_a_successor() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("s");
        let old = Socket::bind(&path).await.unwrap();
        fs::rename(&path, folder.path().join("aside")).unwrap();
        let _new = Socket::bind(&path).await.unwrap();
        drop(old);
        assert!(path.exists());
    }
}
