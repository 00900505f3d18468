//! The cloud-init options of `peerage guest create` and `clone`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use peerage_api::ApiError;
use peerage_api::vms::{CloudInitOptions, VmName};

use crate::guests::selector::usage_error;
use crate::source::{input_name, is_standard_stream, read_text_file};
use crate::user::read_new_password;
use crate::{CliError, Console};

/// Maximum size of a file with keys or user data, in bytes.
const FILE_BYTES_MAX: u64 = 256 * 1024;

#[derive(Debug, Default, Args)]
#[command(next_help_heading = "cloud-init")]
pub(super) struct CloudInitArgs {
    /// The host name [default: the VM's name]
    #[arg(long, value_name = "NAME")]
    hostname: Option<VmName>,
    /// The user to create, who may use sudo [default: the image's]
    #[arg(long, value_name = "NAME", alias = "ciuser")]
    user: Option<String>,
    /// A file with the user's public SSH keys; can be repeated
    #[arg(long, value_name = "FILE", alias = "sshkeys")]
    ssh_key: Vec<PathBuf>,
    /// Ask for the user's password
    #[arg(long, conflicts_with = "password_stdin")]
    password: bool,
    /// Read the user's password from the first line of stdin
    #[arg(long)]
    password_stdin: bool,
    /// A fixed address of the first network card, such as 10.0.0.5/24; can be repeated [default:
    /// dhcp]
    #[arg(long, value_name = "CIDR|dhcp", value_delimiter = ',')]
    ip: Vec<String>,
    /// The default gateway; can be repeated for IPv6
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    gateway: Vec<IpAddr>,
    /// The DNS servers, separated by commas
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', alias = "nameserver")]
    dns: Vec<IpAddr>,
    /// Your own user-data file, instead of a user, keys and a password
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = ["user", "ssh_key", "password", "password_stdin"]
    )]
    user_data: Option<PathBuf>,
}

impl CloudInitArgs {
    /// Checks the flags, reads the files that they name, and reads the password from the terminal
    /// or from stdin.
    pub(super) fn read(self, console: &mut Console) -> Result<CloudInitOptions, CliError> {
        let piped_keys = self.ssh_key.iter().filter(|path| is_standard_stream(path)).count();
        let stdin_readers = piped_keys + usize::from(self.password_stdin);
        if stdin_readers > 1 {
            let error = usage_error("only one option can read stdin".to_owned());
            return Err(error.hint("give the SSH keys as files").into());
        }

        let addresses = fixed_addresses(self.ip)?;

        let mut ssh_keys = Vec::new();
        for path in &self.ssh_key {
            ssh_keys.push(read_public_keys(path, console)?);
        }
        let user_data = match &self.user_data {
            Some(path) => Some(read_user_data(path, console)?),
            None => None,
        };
        let password = if self.password || self.password_stdin {
            Some(read_new_password(self.password_stdin, console)?)
        } else {
            None
        };
        if password.as_ref().is_some_and(String::is_empty) {
            let error = usage_error("the password is empty".to_owned());
            return Err(error.hint("for a user without a password, leave the option out").into());
        }

        let Self { hostname, user, gateway: gateways, dns, .. } = self;
        Ok(CloudInitOptions {
            hostname,
            user,
            ssh_keys,
            password,
            addresses,
            gateways,
            dns,
            user_data,
        })
    }
}

/// Returns the addresses among the values of `--ip`. An empty list stands for DHCP.
fn fixed_addresses(values: Vec<String>) -> Result<Vec<String>, ApiError> {
    let (dhcp, addresses): (Vec<_>, Vec<_>) =
        values.into_iter().partition(|ip| ip.eq_ignore_ascii_case("dhcp"));
    if !dhcp.is_empty() && !addresses.is_empty() {
        return Err(usage_error("--ip takes either dhcp or fixed addresses".to_owned()));
    }
    Ok(addresses)
}

/// Reads a text file, and converts CRLF to LF. A script with CRLF would not run in the guest.
fn read_unix_text(path: &Path, console: &mut Console) -> Result<String, ApiError> {
    Ok(read_text_file(path, FILE_BYTES_MAX, console)?.replace("\r\n", "\n"))
}

/// Accepts only lines that look like public keys, so that no other file leaves this host.
fn read_public_keys(path: &Path, console: &mut Console) -> Result<String, ApiError> {
    let text = read_unix_text(path, console)?;
    if text.lines().any(starts_private_key) {
        return Err(private_key_error(path));
    }

    let keys: Vec<&str> = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect();
    if keys.is_empty() || !keys.iter().all(|line| looks_like_public_key(line)) {
        return Err(usage_error(format!("{} is not a list of public SSH keys", input_name(path)))
            .hint("give a file with one key on each line, such as ~/.ssh/id_ed25519.pub"));
    }
    Ok(keys.join("\n"))
}

fn looks_like_public_key(line: &str) -> bool {
    // A key is written `TYPE BASE64`. The encoded data starts with the length of the type as a
    // 32-bit number (RFC 4253, 6.6), whose three leading zero bytes are `AAAA` in Base64.
    line.split_whitespace().skip(1).any(|word| word.starts_with("AAAA"))
}

/// Reads a user-data file, and refuses a file that starts with a private key. Further down, user
/// data may contain private keys, such as the guest's host keys.
fn read_user_data(path: &Path, console: &mut Console) -> Result<String, ApiError> {
    let text = read_unix_text(path, console)?;
    let first_line = text.trim_start().lines().next();
    if first_line.is_some_and(starts_private_key) {
        return Err(private_key_error(path));
    }
    Ok(text)
}

fn starts_private_key(line: &str) -> bool {
    (line.contains("BEGIN ") && line.contains("PRIVATE KEY")) || line.starts_with("PuTTY-User-Key")
}

fn private_key_error(path: &Path) -> ApiError {
    usage_error(format!("{} contains a private key, which was not sent", input_name(path)))
        .hint("give --ssh-key the public key, whose name ends in .pub")
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, sink};

    use super::*;
    use crate::console::Terminal;

    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5 ada@laptop";
    const PRIVATE: &str = "-----BEGIN OPENSSH PRIVATE KEY-----\nsecret\n";

    fn piping(text: &str) -> Console {
        let input = Box::new(Cursor::new(text.to_owned()));
        Console::new(false, Box::new(sink()), Box::new(sink()), input, Terminal::default())
    }

    #[test]
    fn files_from_windows_lose_their_bom_and_carriage_returns() {
        let keys = format!("\u{feff}# mine\r\n{KEY}\r\n\r\n{KEY}\r\n");
        let keys = read_public_keys("-".as_ref(), &mut piping(&keys));
        assert_eq!(keys.unwrap(), format!("{KEY}\n{KEY}"));
        let script = read_user_data("-".as_ref(), &mut piping("\u{feff}#!/bin/sh\r\nid\r\n"));
        assert_eq!(script.unwrap(), "#!/bin/sh\nid\n");
    }

    #[test]
    fn private_keys_and_other_files_are_neither_sent_nor_printed() {
        let joined = format!("{KEY}{PRIVATE}");
        for text in [PRIVATE, &joined, "PuTTY-User-Key-File-3: secret", "secret", ""] {
            let error = read_public_keys("-".as_ref(), &mut piping(text)).unwrap_err();
            assert!(!format!("{error:?}").contains("secret"), "{error}");
        }
        assert!(read_user_data("-".as_ref(), &mut piping(PRIVATE)).is_err());
        let host_key = format!("#cloud-config\nssh_keys:\n  rsa_private: |\n    {PRIVATE}");
        assert!(read_user_data("-".as_ref(), &mut piping(&host_key)).is_ok());
    }

    #[test]
    fn contradictory_or_empty_input_is_refused() {
        let password = || CloudInitArgs { password_stdin: true, ..CloudInitArgs::default() };
        let options = password().read(&mut piping(" a b \r\n")).unwrap();
        assert_eq!(options.password.as_deref(), Some(" a b "));
        assert!(password().read(&mut piping("")).is_err());
        for args in [
            CloudInitArgs { ssh_key: vec!["-".into()], ..password() },
            CloudInitArgs { ip: vec!["dhcp".into(), "10.0.0.5/24".into()], ..password() },
        ] {
            assert!(args.read(&mut piping(KEY)).is_err());
        }
    }
}
