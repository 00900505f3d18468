//! Runs the host's administration programs and returns their output. For use in the subprocess of
//! `unconfined`, whose parent enforces the timeout, and in the workers for VMs.

use std::path::Path;
use std::time::Duration;

use peerage_base::process::{Output, RunError, Runner};
use tokio::process::Command;
use tracing::info;

use super::exec::PATH;

/// A backstop for one program. The timeout of the whole subprocess expires first.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(300);

/// Maximum output of a program, in bytes. `ip -json -details` prints a few kilobytes for each device.
const OUTPUT_BYTES_MAX: u64 = 256 << 20;

/// Maximum length of a program's error output in a message, in characters.
const MESSAGE_CHARS_MAX: usize = 400;

/// Space-separated programs, and their Debian package. For some, the name for dnf follows in parentheses.
const PACKAGES: [(&str, &str); 15] = [
    ("bridge ip", "iproute2"),
    ("ceph mount.ceph rados rbd", "ceph-common"),
    ("dnsmasq", "dnsmasq-base (dnsmasq)"),
    ("guestfish", "guestfish with libguestfs-xfs (libguestfs)"),
    ("iscsiadm", "open-iscsi (iscsi-initiator-utils)"),
    ("lvchange lvcreate lvextend lvremove lvs vgchange vgs", "lvm2"),
    ("mount.cifs", "cifs-utils"),
    ("mount.nfs", "nfs-common (nfs-utils)"),
    ("nft", "nftables"),
    ("qemu-img", "qemu-utils (qemu-img)"),
    ("sanlock wdmd", "sanlock"),
    ("smartctl", "smartmontools"),
    ("virsh", "libvirt-clients"),
    ("wg", "wireguard-tools"),
    ("zfs zpool", "zfsutils-linux"),
];

/// Why a program has not succeeded.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// The host lacks the program.
    #[error("{program} is missing on this host: install the package {package}")]
    NotInstalled {
        /// Its name.
        program: String,
        /// The package that has it.
        package: String,
    },
    /// Another program has the port or the address (`EADDRINUSE`).
    #[error("{0}")]
    AddressInUse(String),
    /// It cannot be started, has timed out, or has exited with an error.
    #[error("{0}")]
    Failed(String),
}

pub(super) fn is_installed(program: &str) -> bool {
    PATH.split(':').any(|folder| Path::new(folder).join(program).exists())
}

/// Fails with the name of the package if a program is not installed.
pub fn require_installed(program: &str) -> Result<(), ProgramError> {
    if is_installed(program) {
        return Ok(());
    }
    let package =
        PACKAGES.iter().find(|(programs, _)| programs.split(' ').any(|name| name == program));
    let package = package.map_or(program, |(_, package)| package);
    Err(ProgramError::NotInstalled { program: program.to_owned(), package: package.to_owned() })
}

/// Runs a command in this process group, so that the parent's timeout also kills it.
pub(super) fn capture(command: Command, input: &str) -> Result<Output, RunError> {
    Runner::new(command, PROGRAM_TIMEOUT).input(input.as_bytes()).capture_blocking(OUTPUT_BYTES_MAX)
}

/// Runs a command line whose words are separated by spaces. Every value in it must have been
/// validated to be one word.
pub(super) fn run(line: &str) -> Result<String, ProgramError> {
    run_with(&Vec::from_iter(line.split_whitespace()), "", &[])
}

/// Like [`run`], for a command that changes the host. See [`change_with`].
pub(super) fn change(line: &str) -> Result<(), ProgramError> {
    change_with(&Vec::from_iter(line.split_whitespace()), "")
}

/// Runs a program that changes the host, and logs it if it succeeds. A failure is the caller's to
/// report, since it may repeat. Only `input` may hold a secret.
pub(super) fn change_with(argv: &[&str], input: &str) -> Result<(), ProgramError> {
    run_with(argv, input, &[])?;
    info!("ran `{}`", argv.join(" "));
    Ok(())
}

/// Runs a program with standard input and environment variables. Returns its standard output.
pub fn run_with(
    argv: &[&str],
    input: &str,
    variables: &[(&str, &str)],
) -> Result<String, ProgramError> {
    let mut command = installed_command(argv)?;
    command.envs(variables.iter().copied());
    into_stdout(argv[0], capture(command, input))
}

/// Runs a program that forks a daemon. In a systemd unit, that needs a scope to outlive this process.
pub(super) fn run_daemon(description: &str, argv: &[&str]) -> Result<(), ProgramError> {
    let description = format!("--description={description}");
    let scope = ["systemd-run", "--scope", "--collect", "--quiet", &description];
    let scope = if std::env::var_os("INVOCATION_ID").is_some() { &scope[..] } else { &[] };
    run_with(&[scope, argv].concat(), "", &[]).map(drop)
}

/// Runs a program with a timeout of its own. Returns its standard output.
pub(super) async fn run_within(argv: &[&str], timeout: Duration) -> Result<String, ProgramError> {
    let runner = Runner::new(installed_command(argv)?, timeout);
    into_stdout(argv[0], runner.capture(OUTPUT_BYTES_MAX).await)
}

/// Returns the command for `argv`, unless its program is missing.
fn installed_command(argv: &[&str]) -> Result<Command, ProgramError> {
    let [program, args @ ..] = argv else {
        return Err(ProgramError::Failed("no program is configured".to_owned()));
    };
    require_installed(program)?;
    let mut command = clean_command(program);
    command.args(args);
    Ok(command)
}

/// Returns a command that inherits no environment, and prints in English.
pub fn clean_command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs([("PATH", PATH), ("LC_ALL", "C")]).current_dir("/");
    command
}

fn into_stdout(program: &str, output: Result<Output, RunError>) -> Result<String, ProgramError> {
    let output = output.map_err(|error| match error {
        RunError::Spawn(error) => ProgramError::Failed(format!("{program} cannot be run: {error}")),
        error => ProgramError::Failed(format!("{program}: {error}")),
    })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let printed = String::from_utf8_lossy(&output.stderr);
    let printed = Vec::from_iter(printed.split_whitespace()).join(" ");
    if printed.is_empty() {
        return Err(ProgramError::Failed(format!("{program} failed ({})", output.status)));
    }
    let message = format!("{program}: {printed:.MESSAGE_CHARS_MAX$}");
    // Programs report an errno only as its text, which the C locale keeps in English.
    if printed.contains("Address already in use") {
        return Err(ProgramError::AddressInUse(message));
    }
    Err(ProgramError::Failed(message))
}
