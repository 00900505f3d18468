//! Re-executes this program. The process stays the same, so its supervisor sees no restart, and the
//! kernel releases all its locks, ports and files.
//!
//! Every user of a host can read the arguments of a running process. So Join Information given with
//! `--join` is passed on through stdin, from an anonymous memory file, and the argument becomes
//! `--join -`. It is visible only until the re-exec.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use rustix::fs::{MemfdFlags, memfd_create};

/// The command-line option that takes Join Information.
const JOIN: &str = "--join";

/// The option value that means "read it from stdin".
pub const ON_STDIN: &str = "-";

/// Maximum size of Join Information on stdin, in bytes.
const TOKEN_BYTES_MAX: u64 = 64 * 1024;

/// Returns a command that runs this program with the same arguments.
pub fn reexec_command() -> Command {
    command_for_own_executable(std::env::args_os())
}

/// Returns a command that runs this program again with `file` as its stdin. The argument
/// `path_argument` is replaced by `-`, and `--yes` is added.
pub fn reexec_command_with_file(path_argument: &Path, file: File) -> Command {
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    if let Some(at) = arguments.iter().rposition(|argument| argument == path_argument.as_os_str()) {
        arguments[at] = ON_STDIN.into();
    }
    if !arguments.iter().any(|argument| argument == "--yes" || argument == "-y") {
        arguments.push("--yes".into());
    }
    let mut command = command_for_own_executable(arguments.into_iter());
    command.stdin(file);
    command
}

/// Re-executes this program so that the join token no longer appears in its arguments: `token` is
/// passed on stdin instead. Returns only on failure, in which case nothing has changed.
pub fn reexec_with_token(token: &str) -> io::Error {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let mut command = command_for_own_executable(arguments_without_token(&arguments).into_iter());
    // Pass the token on stdin only if it came from `--join`. A token from an environment variable
    // is inherited as it is.
    if arguments.iter().any(|argument| is_join_option(argument)) {
        match create_memory_file(token) {
            Ok(memory) => command.stdin(memory),
            Err(error) => return error,
        };
    }
    command.exec()
}

/// Reads the token from stdin, then redirects stdin to `/dev/null` so that no child process
/// inherits it.
///
/// # Errors
/// If stdin cannot be read or redirected.
pub fn read_token_from_stdin() -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::stdin().lock().take(TOKEN_BYTES_MAX).read_to_end(&mut bytes)?;
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
    Ok(bytes)
}

fn command_for_own_executable(mut arguments: impl Iterator<Item = OsString>) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(arguments.next().unwrap_or_else(|| "peerage".into())).args(arguments);
    command
}

/// Returns an in-memory file that contains `text`.
fn create_memory_file(text: &str) -> io::Result<File> {
    let mut memory = File::from(memfd_create("peerage", MemfdFlags::CLOEXEC)?);
    memory.write_all(text.as_bytes())?;
    memory.rewind()?;
    Ok(memory)
}

/// Returns the arguments with the token replaced by [`ON_STDIN`].
fn arguments_without_token(arguments: &[OsString]) -> Vec<OsString> {
    let mut masked = arguments.to_vec();
    for (index, argument) in arguments.iter().enumerate() {
        if index > 0 && arguments[index - 1] == JOIN {
            masked[index] = ON_STDIN.into();
        } else if inline_join_token(argument).is_some() {
            masked[index] = format!("{JOIN}={ON_STDIN}").into();
        }
    }
    masked
}

fn is_join_option(argument: &OsStr) -> bool {
    argument == JOIN || inline_join_token(argument).is_some()
}

/// Returns the token in `--join=TOKEN`.
fn inline_join_token(argument: &OsStr) -> Option<&[u8]> {
    argument.as_bytes().strip_prefix(JOIN.as_bytes())?.strip_prefix(b"=")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_token_is_removed_from_the_arguments() {
        for (given, left) in [
            ("agent --join T --name n", "agent --join - --name n"),
            ("agent --name n --join T", "agent --name n --join -"),
            ("agent --join=T", "agent --join=-"),
            ("agent --join-file T", "agent --join-file T"),
            ("agent --join - --name n", "agent --join - --name n"),
            ("agent", "agent"),
        ] {
            let words: Vec<OsString> = given.split(' ').map(Into::into).collect();
            assert_eq!(arguments_without_token(&words).join(OsStr::new(" ")), left, "{given}");
        }
    }

    #[test]
    fn memory_file_is_read_from_the_start() {
        let mut text = String::new();
        create_memory_file("peerage1-x").unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "peerage1-x");
    }
}
