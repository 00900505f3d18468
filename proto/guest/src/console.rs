//! The kinds of console, which engines have them, and the request that opens one.

use peerage_inventory::{Engine, Kind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::guest_agent::FileTransfer;

/// Maximum size of a command with its arguments, in bytes.
pub const COMMAND_BYTES_MAX: usize = 32 * 1024;

/// The terminal type of a client that names none.
pub const DEFAULT_TERM: &str = "xterm-256color";
const TERM_BYTES_MAX: usize = 64;

/// Starts bash in a container that has it, and otherwise the POSIX shell. Most images set no locale,
/// and their programs would then escape all text that is not ASCII.
const SHELL_SCRIPT: &str =
    r#"export LANG="${LANG:-C.UTF-8}"; command -v bash >/dev/null 2>&1 && exec bash; exec /bin/sh"#;

/// A kind of console.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ConsoleKind {
    /// The screen, keyboard and mouse of a VM, over VNC (RFC 6143).
    Screen,
    /// The first serial port of a VM.
    Serial,
    /// A shell or another command.
    #[default]
    Shell,
}

/// Why a guest has no console of some kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum UnsupportedError {
    /// The engine has no consoles for this kind of guest.
    #[error("consoles are not available for VMs of {0}")]
    Engine(Engine),
    /// The engine cannot run commands in a VM.
    #[error("{0} cannot run commands in a VM: use its serial console, or SSH")]
    Shell(Engine),
    /// The engine's serial ports are not supported.
    #[error("a serial console is available only for VMs of libvirt and Proxmox VE")]
    Serial,
    /// The engine's screens are not supported.
    #[error("a graphical console is available only for VMs of libvirt")]
    Screen,
    /// A libvirt domain has no serial port that can be opened.
    #[error(
        "this VM has no serial port of the type pty: add `<serial type='pty'/>` with `virsh \
         edit`, then stop and start the VM"
    )]
    NoPty,
    /// A libvirt domain's serial ports have other types. The guest would not use an added one.
    #[error(
        "this VM's serial port does not have the type pty: change it and its `<console>` to \
         `type='pty'` with `virsh edit`, then stop and start the VM"
    )]
    OtherSerialType,
    /// A container has no shell, like a distroless image.
    #[error("this container has no /bin/sh: run one of its programs with `peerage guest exec`")]
    NoShell,
    /// A Proxmox VE VM has no serial port that can be opened.
    #[error(
        "this VM has no serial port: add one with `qm set VMID --serial0 socket`, then stop and \
         start the VM"
    )]
    NoSerialSocket,
    /// A libvirt domain has no VNC display, for example because it uses SPICE.
    #[error(
        "this VM has no VNC display: add `<graphics type='vnc'><listen type='none'/></graphics>` \
         with `virsh edit`, then stop and start the VM"
    )]
    NoVnc,
}

/// A console that an engine offers, and whether one guest has the device for it.
pub type ConsoleAvailability = (ConsoleKind, Result<(), UnsupportedError>);

impl ConsoleKind {
    /// Returns the name used in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Screen => "screen",
            Self::Serial => "serial",
            Self::Shell => "shell",
        }
    }

    /// Returns the consoles that an engine offers for a kind of guest, in order of preference.
    pub const fn offered_by(engine: Engine, kind: Kind) -> &'static [Self] {
        match (engine, kind) {
            (Engine::Libvirt, _) => &[Self::Screen, Self::Serial],
            (Engine::Pve, Kind::Vm) => &[Self::Serial],
            (Engine::Qemu | Engine::Other, _) | (Engine::Machined, Kind::Vm) => &[],
            _ => &[Self::Shell],
        }
    }

    /// Checks that an engine offers this console for a kind of guest.
    pub fn check_offered(self, engine: Engine, kind: Kind) -> Result<(), UnsupportedError> {
        match (Self::offered_by(engine, kind), self) {
            (offered, _) if offered.contains(&self) => Ok(()),
            ([], _) => Err(UnsupportedError::Engine(engine)),
            (_, Self::Screen) => Err(UnsupportedError::Screen),
            (_, Self::Serial) => Err(UnsupportedError::Serial),
            (_, Self::Shell) => Err(UnsupportedError::Shell(engine)),
        }
    }
}

/// The size of a terminal, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    /// The width.
    pub columns: u16,
    /// The height.
    pub rows: u16,
}

impl Default for TerminalSize {
    fn default() -> Self {
        Self { columns: 80, rows: 24 }
    }
}

/// What a client wants to open.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ConsoleRequest {
    /// The kind of console.
    pub console: ConsoleKind,
    /// The program and its arguments. Empty for a shell.
    pub command: Vec<String>,
    /// The size of the command's pseudo-terminal. Without one, it gets pipes.
    pub terminal: Option<TerminalSize>,
    /// The value of `TERM`.
    pub term: Option<String>,
    /// Whether to disconnect another client of a serial port.
    pub force: bool,
    /// The file that a guest agent copies, in place of a command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<FileTransfer>,
    /// Tells a guest agent that a person types the input, so that its end is not waited for.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keyboard: bool,
}

/// Why a [`ConsoleRequest`] is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ConsoleRequestError {
    /// The command is too long.
    #[error(
        "the command is longer than {COMMAND_BYTES_MAX} bytes: pass a long script on standard input"
    )]
    TooLong,
    /// No program could be started with these words.
    #[error("the command must start with the name of a program, and contain no NUL character")]
    InvalidCommand,
    /// A serial port or a screen was given a command.
    #[error("only a console of the kind shell can run a command")]
    UnexpectedCommand,
    /// The terminal type is not the name of a terminfo entry.
    #[error("TERM must be the name of a terminal type, such as xterm-256color")]
    InvalidTerm,
}

impl ConsoleRequest {
    /// Checks the values that are passed to a program.
    ///
    /// # Errors
    /// The first invalid value.
    pub fn validate(&self) -> Result<(), ConsoleRequestError> {
        let of_file = self.file.iter().flat_map(FileTransfer::command);
        let words = Vec::from_iter(self.command.iter().cloned().chain(of_file));
        let command_bytes: usize = words.iter().map(|word| word.len() + 1).sum();
        let lacks_program =
            self.command.first().is_some_and(|word| word.is_empty() || word.starts_with('-'));
        if command_bytes > COMMAND_BYTES_MAX {
            Err(ConsoleRequestError::TooLong)
        } else if lacks_program || words.iter().any(|word| word.contains('\0')) {
            Err(ConsoleRequestError::InvalidCommand)
        } else if self.console != ConsoleKind::Shell && !self.command.is_empty() {
            Err(ConsoleRequestError::UnexpectedCommand)
        } else if self.term().len() > TERM_BYTES_MAX || !self.term().bytes().all(is_term_byte) {
            Err(ConsoleRequestError::InvalidTerm)
        } else {
            Ok(())
        }
    }

    /// Returns the value of `TERM`.
    pub fn term(&self) -> &str {
        let default = if self.terminal.is_some() { DEFAULT_TERM } else { "dumb" };
        self.term.as_deref().filter(|term| !term.is_empty()).unwrap_or(default)
    }

    /// Returns the command to run in a container.
    pub fn command_or_shell(&self) -> Vec<&str> {
        match self.command.is_empty() {
            true => vec!["/bin/sh", "-c", SHELL_SCRIPT],
            false => self.command.iter().map(String::as_str).collect(),
        }
    }
}

fn is_term_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.+".contains(&byte)
}

/// The stream that a console's data belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channel {
    /// Input, or any output but standard error.
    Main = 0,
    /// The standard error of a command without a terminal.
    Stderr = 1,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_rejects_what_no_program_could_take() {
        let run = |words: &[&str]| ConsoleRequest {
            command: words.iter().map(|word| (*word).to_owned()).collect(),
            ..ConsoleRequest::default()
        };
        assert_eq!(run(&["sh", "-c", "", "$HOME %i"]).validate(), Ok(()));
        for words in [&[""][..], &["--help"], &["echo", "a\0"]] {
            assert_eq!(run(words).validate(), Err(ConsoleRequestError::InvalidCommand));
        }
        assert_eq!(
            run(&[&"x".repeat(COMMAND_BYTES_MAX)]).validate(),
            Err(ConsoleRequestError::TooLong)
        );
        let serial = ConsoleRequest { console: ConsoleKind::Serial, ..run(&["ls"]) };
        assert_eq!(serial.validate(), Err(ConsoleRequestError::UnexpectedCommand));
        let path = ConsoleRequest { term: Some("../../tmp/x".into()), ..run(&[]) };
        assert_eq!(path.validate(), Err(ConsoleRequestError::InvalidTerm));
    }
}
