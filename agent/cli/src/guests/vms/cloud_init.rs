//! The cloud-init options of `peerage guest create`, `clone` and `set`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use peerage_api::ApiError;
use peerage_api::guests::vms::ssh_keys::{KeyFileError, starts_private_key, to_authorized_keys};
use peerage_api::guests::vms::{CloudInitOptions, CloudInitSetting, VmName};

use crate::access::user::read_new_password;
use crate::client::source::{input_name, is_standard_stream, read_text_file};
use crate::guests::selector::usage_error;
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
    /// A file with the user's public SSH keys, of OpenSSH or PuTTY; can be repeated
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
    /// The DNS servers, separated by commas [default with --ip: those of the subnet or the node]
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', alias = "nameserver")]
    dns: Vec<IpAddr>,
    /// Your own user-data file, instead of a user, keys and a password
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = ["user", "ssh_key", "password", "password_stdin"]
    )]
    user_data: Option<PathBuf>,
    /// Pass --user-data on unchecked, for another program than cloud-init, such as Ignition
    #[arg(long, requires = "user_data")]
    raw_user_data: bool,
}

#[derive(Debug, Args)]
pub(super) struct CloudInitChangeArgs {
    #[command(flatten)]
    settings: CloudInitArgs,
    /// Remove these settings; any other that is not given stays as it is
    #[arg(long, value_name = "SETTING", value_delimiter = ',', help_heading = "cloud-init")]
    clear: Vec<Setting>,
}

/// A setting, named like its flag.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Setting {
    Hostname,
    User,
    #[value(alias = "ssh-keys")]
    SshKey,
    Password,
    Ip,
    Gateway,
    Dns,
    UserData,
}

impl From<Setting> for CloudInitSetting {
    fn from(setting: Setting) -> Self {
        match setting {
            Setting::Hostname => Self::Hostname,
            Setting::User => Self::User,
            Setting::SshKey => Self::SshKeys,
            Setting::Password => Self::Password,
            Setting::Ip => Self::Addresses,
            Setting::Gateway => Self::Gateways,
            Setting::Dns => Self::Dns,
            Setting::UserData => Self::UserData,
        }
    }
}

impl CloudInitChangeArgs {
    /// Returns the settings to replace, and those to remove.
    pub(super) fn read(
        self,
        console: &mut Console,
    ) -> Result<(CloudInitOptions, Vec<CloudInitSetting>), CliError> {
        let mut cleared: Vec<CloudInitSetting> = self.clear.into_iter().map(Into::into).collect();
        let has_ip_flag = !self.settings.ip.is_empty();
        let options = self.settings.read(console)?;
        let is_dhcp = has_ip_flag && options.addresses.is_empty();
        if is_dhcp {
            cleared.push(CloudInitSetting::Addresses);
        }
        Ok((options, cleared))
    }
}

impl CloudInitArgs {
    /// Checks the flags, reads the files that they name, and reads the password from the terminal
    /// or from stdin.
    pub(super) fn read(self, console: &mut Console) -> Result<CloudInitOptions, CliError> {
        let piped_keys = self.ssh_key.iter().filter(|path| is_standard_stream(path)).count();
        let stdin_readers = piped_keys + usize::from(self.password_stdin);
        if stdin_readers > 1 {
            let error = usage_error("only one option can read stdin");
            return Err(error.hint("give the SSH keys as files").into());
        }

        let addresses = fixed_addresses(self.ip)?;

        let mut ssh_keys = Vec::new();
        for path in &self.ssh_key {
            ssh_keys.push(read_public_keys(path, console)?);
        }
        let user_data = match &self.user_data {
            Some(path) if self.raw_user_data => Some(read_user_data(path, console)?),
            // A script with CRLF would not run in the guest.
            Some(path) => Some(read_user_data(path, console)?.replace("\r\n", "\n")),
            None => None,
        };
        let password = if self.password || self.password_stdin {
            Some(read_new_password(self.password_stdin, console)?)
        } else {
            None
        };
        if password.as_ref().is_some_and(String::is_empty) {
            let error = usage_error("the password is empty");
            return Err(error.hint("for a user without a password, leave the option out").into());
        }

        let Self { hostname, user, gateway: gateways, dns, raw_user_data, .. } = self;
        Ok(CloudInitOptions {
            hostname,
            user,
            ssh_keys,
            password,
            addresses,
            gateways,
            dns,
            user_data,
            raw_user_data,
        })
    }
}

/// Returns the addresses among the values of `--ip`. An empty list stands for DHCP.
fn fixed_addresses(values: Vec<String>) -> Result<Vec<String>, ApiError> {
    let (dhcp, addresses): (Vec<_>, Vec<_>) =
        values.into_iter().partition(|ip| ip.eq_ignore_ascii_case("dhcp"));
    if !dhcp.is_empty() && !addresses.is_empty() {
        return Err(usage_error("--ip takes either dhcp or fixed addresses"));
    }
    Ok(addresses)
}

/// Accepts only lines that look like public keys, so that no other file leaves this host.
fn read_public_keys(path: &Path, console: &mut Console) -> Result<String, ApiError> {
    let text = read_text_file(path, FILE_BYTES_MAX, console)?;
    let keys = match to_authorized_keys(&text) {
        Ok(keys) => keys,
        Err(KeyFileError::PrivateKey) => return Err(private_key_error(path)),
        Err(error) => return Err(usage_error(error)),
    };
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
    let text = read_text_file(path, FILE_BYTES_MAX, console)?;
    let first_line = text.trim_start().lines().next();
    if first_line.is_some_and(starts_private_key) {
        return Err(private_key_error(path));
    }
    Ok(text)
}

fn private_key_error(path: &Path) -> ApiError {
    let error =
        usage_error(format!("{} contains a private key, which was not sent", input_name(path)));
    if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("ppk")) {
        return error
            .hint("load it in PuTTYgen, choose Save public key, and give --ssh-key that file");
    }
    error.hint("give --ssh-key the public key, whose name ends in .pub")
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, sink};

    use super::*;
    use crate::output::console::Terminal;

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
        for (raw_user_data, expected) in [(false, "#!/bin/sh\nid\n"), (true, "#!/bin/sh\r\nid\r\n")]
        {
            let user_data = Some("-".into());
            let args = CloudInitArgs { user_data, raw_user_data, ..CloudInitArgs::default() };
            let options = args.read(&mut piping("\u{feff}#!/bin/sh\r\nid\r\n")).unwrap();
            assert_eq!(options.user_data.as_deref(), Some(expected));
        }
    }

    #[test]
    fn public_key_of_putty_is_sent_as_one_line() {
        let body = "AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
        let file = format!(
            "---- BEGIN SSH2 PUBLIC KEY ----\r\nComment: \"ada\"\r\n{body}\r\nAAAA\r\n\
             ---- END SSH2 PUBLIC KEY ----\r\n"
        );
        let keys = read_public_keys("-".as_ref(), &mut piping(&file));
        assert_eq!(keys.unwrap(), format!("ssh-ed25519 {body}AAAA ada"));
    }

    #[test]
    fn change_to_dhcp_clears_the_fixed_addresses() {
        let settings = CloudInitArgs { ip: vec!["dhcp".into()], ..CloudInitArgs::default() };
        let args = CloudInitChangeArgs { settings, clear: vec![Setting::Dns] };
        let (_, cleared) = args.read(&mut piping("")).unwrap();
        assert_eq!(cleared, [CloudInitSetting::Dns, CloudInitSetting::Addresses]);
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
