//! Diagnoses a failure to connect to the agent's socket. The errno of `connect` does not identify
//! the cause well enough to suggest a remedy, so this module also inspects the path.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use peerage_api::{ApiError, ErrorCode, SOCKET_PATH_BYTES_MAX};
use rustix::fs::{Access, access};
use rustix::io::Errno;

/// The hint to print when no agent is running.
const START_HINT: &str = "start it with `systemctl start peerage` or `peerage agent`; if it uses \
                     another socket, name it with --socket or PEERAGE_SOCKET; for a cluster \
                     elsewhere, run `peerage login URL`";

/// The hint to print when the path cannot be an agent's socket.
const WRONG_PATH_HINT: &str = "name the agent's socket with --socket or PEERAGE_SOCKET; `peerage config show` shows the \
     configured path";

/// Bits of a file mode.
const GROUP_EXECUTE: u32 = 0o010;
const GROUP_WRITE: u32 = 0o020;

/// Why a client cannot connect to the agent.
#[derive(Debug, PartialEq, Eq)]
enum ConnectFailure {
    /// The socket path is longer than the kernel allows. Holds its length in bytes.
    TooLong(usize),
    /// A directory on the socket's path does not exist.
    NoDirectory(PathBuf),
    /// A component of the socket's path is not a directory.
    NotADirectory(PathBuf),
    /// The user lacks permission to enter a directory on the socket's path.
    NoAccess(PathBuf),
    /// The directory exists, but the socket does not.
    NoSocket,
    /// A dangling or circular symbolic link.
    BrokenLink,
    /// The path exists but is not a stream socket. Holds a description of what it is, such as "a
    /// directory".
    NotASocket(&'static str),
    /// The user lacks write permission on the socket.
    NotAllowed,
    /// The socket file exists, but no process is listening on it.
    Stale,
    /// The agent's accept queue is full.
    QueueFull,
    /// Any other error from the kernel.
    Other(String),
}

/// Builds the error and hint for a failed connection to `socket`.
pub(super) fn connect_error(socket: &Path, error: &io::Error) -> ApiError {
    let path = socket.display();
    let (message, hint) = match diagnose_connect_failure(socket, error) {
        ConnectFailure::TooLong(found) => (
            format!(
                "the socket path is {found} bytes long, but Linux allows at most \
                 {SOCKET_PATH_BYTES_MAX}: {path}"
            ),
            "configure a shorter path for the agent, and pass it with --socket or PEERAGE_SOCKET"
                .to_owned(),
        ),
        ConnectFailure::NoDirectory(folder) => (
            format!(
                "no agent runs here: there is no directory {} for the socket {path}",
                folder.display()
            ),
            START_HINT.to_owned(),
        ),
        ConnectFailure::NoSocket => {
            (format!("no agent runs here: there is no socket {path}"), START_HINT.to_owned())
        }
        ConnectFailure::Stale => (
            format!(
                "no agent runs here: an earlier one left the socket {path} behind, and nothing \
                 listens on it"
            ),
            START_HINT.to_owned(),
        ),
        ConnectFailure::NoAccess(folder) => (
            format!(
                "you ({}) may not enter the directory {}, which is on the path to the agent's \
                 socket {path}",
                current_user(),
                folder.display()
            ),
            access_hint(&folder, GROUP_EXECUTE),
        ),
        ConnectFailure::NotAllowed => (
            format!(
                "you ({}) may not connect to the agent: no permission for the socket {path}",
                current_user()
            ),
            access_hint(socket, GROUP_WRITE),
        ),
        ConnectFailure::NotADirectory(found) => (
            format!("{path} cannot be a socket: {} is not a directory", found.display()),
            WRONG_PATH_HINT.to_owned(),
        ),
        ConnectFailure::BrokenLink => (
            format!("no agent can be reached on {path}: it is a broken symbolic link"),
            WRONG_PATH_HINT.to_owned(),
        ),
        ConnectFailure::NotASocket(what) => (
            format!("no agent can be reached on {path}: it is {what}, and not an agent's socket"),
            WRONG_PATH_HINT.to_owned(),
        ),
        ConnectFailure::QueueFull => {
            (format!("the agent on {path} is at its connection limit"), "try again".to_owned())
        }
        ConnectFailure::Other(cause) => (
            format!("the agent cannot be reached on the socket {path}: {cause}"),
            START_HINT.to_owned(),
        ),
    };
    ApiError::new(ErrorCode::Unreachable, message).hint(hint)
}

fn diagnose_connect_failure(socket: &Path, error: &io::Error) -> ConnectFailure {
    let length = socket.as_os_str().len();
    if length > SOCKET_PATH_BYTES_MAX {
        return ConnectFailure::TooLong(length);
    }
    let errno = error.raw_os_error().map(Errno::from_raw_os_error);
    if errno == Some(Errno::AGAIN) {
        return ConnectFailure::QueueFull;
    }
    if let Some(obstacle) = find_ancestor_failure(socket) {
        return obstacle;
    }
    match fs::metadata(socket) {
        Ok(found) if found.is_dir() => ConnectFailure::NotASocket("a directory"),
        Ok(found) if !found.file_type().is_socket() => ConnectFailure::NotASocket("a file"),
        // `EPROTOTYPE` means that the path is a datagram socket, such as that of a log daemon.
        Ok(_) if errno == Some(Errno::PROTOTYPE) => {
            ConnectFailure::NotASocket("another kind of socket")
        }
        Ok(_) if errno == Some(Errno::CONNREFUSED) => ConnectFailure::Stale,
        Ok(_) if matches!(errno, Some(Errno::ACCESS | Errno::PERM)) => ConnectFailure::NotAllowed,
        Ok(_) => ConnectFailure::Other(error.to_string()),
        Err(_) if fs::symlink_metadata(socket).is_ok() => ConnectFailure::BrokenLink,
        Err(found) if found.kind() == io::ErrorKind::NotFound => ConnectFailure::NoSocket,
        Err(found) => ConnectFailure::Other(found.to_string()),
    }
}

/// Returns the problem with the first ancestor of `path` that is missing, not a directory or
/// inaccessible.
fn find_ancestor_failure(path: &Path) -> Option<ConnectFailure> {
    let mut folders: Vec<&Path> =
        path.ancestors().skip(1).filter(|folder| !folder.as_os_str().is_empty()).collect();
    folders.reverse();
    folders.into_iter().find_map(|folder| match fs::metadata(folder) {
        Ok(found) if !found.is_dir() => Some(ConnectFailure::NotADirectory(folder.to_owned())),
        Ok(_) => access(folder, Access::EXEC_OK)
            .is_err()
            .then(|| ConnectFailure::NoAccess(folder.to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Some(ConnectFailure::NoDirectory(folder.to_owned()))
        }
        Err(error) => Some(ConnectFailure::Other(error.to_string())),
    })
}

/// Returns a hint on how to gain access to `path`: as root, or by joining its group if the mode has
/// `group_bit`.
fn access_hint(path: &Path, group_bit: u32) -> String {
    let found = fs::metadata(path).ok().filter(|found| found.mode() & group_bit != 0);
    let group = found.and_then(|found| lookup_name("/etc/group", found.gid()));
    match group.filter(|group| group != "root") {
        Some(group) => format!(
            "do this as root (sudo), or have root run `usermod -aG {group} {}`, and log in again",
            current_user()
        ),
        None => "do this as root (sudo), or as the user that the agent runs as".to_owned(),
    }
}

/// Returns the current user's name, or else the uid.
fn current_user() -> String {
    let uid = rustix::process::geteuid().as_raw();
    lookup_name("/etc/passwd", uid).unwrap_or_else(|| format!("uid {uid}"))
}

/// Looks up the name for an id in passwd(5) or group(5).
fn lookup_name(file: &str, id: u32) -> Option<String> {
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let _password = fields.next()?;
        (fields.next()?.parse() == Ok(id)).then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::fs::symlink;
    use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};

    use super::*;

    /// Tries to connect, and returns the diagnosis.
    fn connect_and_diagnose(socket: &Path) -> ConnectFailure {
        diagnose_connect_failure(socket, &UnixStream::connect(socket).expect_err("nobody is there"))
    }

    #[test]
    fn each_connect_failure_is_diagnosed() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        fs::create_dir(at("folder")).unwrap();
        fs::write(at("file"), "").unwrap();
        drop(UnixListener::bind(at("stale")).unwrap());
        let _log = UnixDatagram::bind(at("log")).unwrap();
        symlink(at("gone"), at("dangling")).unwrap();
        symlink(at("circle"), at("circle")).unwrap();
        symlink(at("folder"), at("link")).unwrap();

        assert_eq!(connect_and_diagnose(&at("none/s")), ConnectFailure::NoDirectory(at("none")));
        assert_eq!(
            connect_and_diagnose(&at("none/deep/s")),
            ConnectFailure::NoDirectory(at("none"))
        );
        assert_eq!(connect_and_diagnose(&at("file/s")), ConnectFailure::NotADirectory(at("file")));
        assert_eq!(connect_and_diagnose(&at("folder/s")), ConnectFailure::NoSocket);
        assert_eq!(connect_and_diagnose(&at("link/s")), ConnectFailure::NoSocket);
        assert_eq!(connect_and_diagnose(&at("folder")), ConnectFailure::NotASocket("a directory"));
        assert_eq!(connect_and_diagnose(&at("file")), ConnectFailure::NotASocket("a file"));
        assert_eq!(
            connect_and_diagnose(&at("log")),
            ConnectFailure::NotASocket("another kind of socket")
        );
        assert_eq!(connect_and_diagnose(&at("stale")), ConnectFailure::Stale);
        assert_eq!(connect_and_diagnose(&at("dangling")), ConnectFailure::BrokenLink);
        assert_eq!(connect_and_diagnose(&at("circle")), ConnectFailure::BrokenLink);
        let long = at(&"x".repeat(SOCKET_PATH_BYTES_MAX));
        assert_eq!(connect_and_diagnose(&long), ConnectFailure::TooLong(long.as_os_str().len()));
    }

    #[test]
    fn overlong_path_error_has_length_and_hint() {
        let path = PathBuf::from(format!("/{}", "x".repeat(SOCKET_PATH_BYTES_MAX)));
        let error = UnixStream::connect(&path).unwrap_err();
        let api_error = connect_error(&path, &error);
        assert!(api_error.message.contains("108 bytes"), "{}", api_error.message);
        assert!(api_error.message.contains("at most 107"), "{}", api_error.message);
        assert!(api_error.hint.unwrap().contains("--socket"));
    }

    #[test]
    fn path_at_the_length_limit_is_accepted() {
        let path = PathBuf::from(format!("/{}", "x".repeat(SOCKET_PATH_BYTES_MAX - 1)));
        assert_eq!(connect_and_diagnose(&path), ConnectFailure::NoSocket);
    }

    #[test]
    fn hint_omits_a_group_without_access() {
        let home = tempfile::tempdir().unwrap();
        fs::set_permissions(home.path(), PermissionsExt::from_mode(0o700)).unwrap();
        assert!(
            !access_hint(home.path(), 0o010).contains("usermod"),
            "nobody but its owner may enter"
        );
    }
}
