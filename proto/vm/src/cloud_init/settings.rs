//! Validates cloud-init settings. cloud-init itself would report a mistake only inside a guest
//! that nobody can log in to.

use std::net::IpAddr;

use data_encoding::BASE64;
use granit_parser::Parser;
use ipnet::IpNet;
use peerage_guest::vm::{CloudInitDetails, CloudInitOptions, VmName};
use serde::{Deserialize, Serialize};
use sha_crypt::{PasswordHasher as _, ShaCrypt};

use crate::{Result, fail};

/// Maximum size of a user-data file, and of all SSH keys, in bytes.
const TEXT_BYTES_MAX: usize = 64 * 1024;
const PASSWORD_BYTES_MAX: usize = 256;
const ADDRESSES_MAX: usize = 16;

/// How the formats of user-data begin (cloud-init's `handlers/__init__.py`), in lower case.
const USER_DATA_STARTS: [&str; 7] = [
    "#cloud-",
    "#!",
    "#include",
    "#part-handler",
    "## template:",
    "content-type:",
    "mime-version:",
];

/// What cloud-init sets up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloudInit {
    pub(super) hostname: String,
    pub(super) user: Option<String>,
    pub(super) ssh_keys: Vec<String>,
    pub(super) password_hash: Option<String>,
    pub(super) user_data: Option<String>,
    pub(super) addresses: Vec<String>,
    pub(super) gateways: Vec<IpAddr>,
    pub(super) dns: Vec<IpAddr>,
    /// Whether the guest is already set up, and only its network is configured again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_restored: bool,
}

impl CloudInit {
    /// Returns the settings of the new VM `name`. A clone inherits the login of its source,
    /// unless it is for another user.
    pub(crate) fn new(
        name: &VmName,
        options: &CloudInitOptions,
        source: Option<&Self>,
        salt: u128,
    ) -> Result<Self> {
        let has_login =
            options.user.is_some() || options.password.is_some() || !options.ssh_keys.is_empty();
        if has_login && options.user_data.is_some() {
            fail!(
                Invalid,
                "a user-data file replaces the user, the SSH keys and the password: put them into \
                 the file, or leave it out"
            );
        }
        let source = source.cloned().unwrap_or_default();
        let is_other_user = options.user.is_some() && options.user != source.user;
        let login = if options.user_data.is_some() || is_other_user {
            Self::default()
        } else {
            source.clone()
        };
        if has_login && source.user_data.is_some() {
            fail!(
                Invalid,
                "the source has a user-data file, so a user, SSH keys or a password would have no \
                 effect: give the clone a file of its own"
            );
        }
        let password_hash = options.password.as_deref().map(|it| hash_password(it, salt));
        Ok(Self {
            hostname: options.hostname.as_ref().unwrap_or(name).to_string(),
            user: options.user.as_deref().map(check_user).transpose()?.or(login.user),
            ssh_keys: if options.ssh_keys.is_empty() {
                login.ssh_keys
            } else {
                parse_keys(&options.ssh_keys)?
            },
            password_hash: password_hash.transpose()?.or(login.password_hash),
            user_data: options
                .user_data
                .as_deref()
                .map(check_user_data)
                .transpose()?
                .or(login.user_data),
            addresses: check_addresses(options)?,
            gateways: options.gateways.clone(),
            dns: if options.dns.is_empty() { source.dns } else { options.dns.clone() },
            is_restored: false,
        })
    }

    /// Returns the settings for a restored VM. cloud-init takes it for a new instance, and so applies
    /// the new MAC addresses. It must not repeat the rest, which could overwrite the restored data.
    pub(crate) fn restored(self) -> Self {
        Self { is_restored: true, ..self }
    }

    pub(crate) fn has_fixed_address(&self) -> bool {
        !self.addresses.is_empty()
    }

    pub(crate) fn has_login(&self) -> bool {
        self.password_hash.is_some() || self.user_data.is_some() || !self.ssh_keys.is_empty()
    }

    pub(crate) fn without_secrets(&self) -> Self {
        Self { password_hash: None, user_data: None, ..self.clone() }
    }

    pub(crate) fn to_details(&self) -> CloudInitDetails {
        CloudInitDetails {
            hostname: self.hostname.clone(),
            user: self.user.clone(),
            ssh_keys: self.ssh_keys.len(),
            has_password: self.password_hash.is_some(),
            has_user_data: self.user_data.is_some(),
            addresses: self.addresses.clone(),
        }
    }
}

fn check_user(user: &str) -> Result<String> {
    let is_valid = user.len() <= 32
        && user.starts_with(|it: char| it.is_ascii_alphabetic() || it == '_')
        && user.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    if !is_valid {
        fail!(
            Invalid,
            "{user:?} is not a valid user name: use up to 32 letters, digits and . _ -, starting \
             with a letter"
        );
    }
    Ok(user.to_owned())
}

fn hash_password(password: &str, salt: u128) -> Result<String> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) || password.contains(char::is_control) {
        fail!(Invalid, "the password must be one line of 1 to {PASSWORD_BYTES_MAX} bytes");
    }
    // Twelve bytes make the 16 characters of salt that crypt(3) reads.
    let hash =
        ShaCrypt::SHA512.hash_password_with_salt(password.as_bytes(), &salt.to_le_bytes()[..12]);
    hash.map(|it| it.to_string())
        .or_else(|error| fail!(Failed, "the password cannot be hashed: {error}"))
}

/// Returns the keys in authorized_keys files. No error quotes a line, which may be a secret.
fn parse_keys(files: &[String]) -> Result<Vec<String>> {
    let lines =
        files.iter().flat_map(|it| it.trim_start_matches('\u{feff}').lines()).map(str::trim);
    let lines = lines.filter(|it| !it.is_empty() && !it.starts_with('#'));
    // YAML does not allow these characters, or takes them for line breaks.
    let is_special = |it: char| it.is_control() || "\u{2028}\u{2029}\u{fffe}\u{ffff}".contains(it);
    let keys = Vec::from_iter(lines.map(|line| line.replace(is_special, " ")));
    if let Some(number) =
        keys.iter().position(|it| !is_public_key(it)).or(keys.is_empty().then_some(0))
    {
        fail!(
            Invalid,
            "SSH key {} is not a complete OpenSSH public key: use a file such as \
             ~/.ssh/id_ed25519.pub",
            number + 1
        );
    }
    if keys.iter().map(String::len).sum::<usize>() > TEXT_BYTES_MAX {
        fail!(Invalid, "the SSH keys exceed the limit of {TEXT_BYTES_MAX} bytes");
    }
    Ok(keys)
}

/// A key is a sequence of strings, each after its length, and the first is its type (RFC 4253, 6.6).
fn is_public_key(line: &str) -> bool {
    let words = Vec::from_iter(line.split_whitespace());
    let check = |pair: &[&str]| {
        let blob = BASE64.decode(pair[1].as_bytes()).ok()?;
        let mut rest = &blob[..];
        let mut fields = Vec::new();
        while !rest.is_empty() {
            let (length, tail) = rest.split_first_chunk()?;
            let (field, tail) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            fields.push(field);
            rest = tail;
        }
        Some(fields.len() > 1 && fields[0] == pair[0].as_bytes())
    };
    words.windows(2).any(|pair| check(pair) == Some(true))
}

fn check_user_data(text: &str) -> Result<String> {
    if text.len() > TEXT_BYTES_MAX {
        fail!(Invalid, "the user-data exceeds the limit of {TEXT_BYTES_MAX} bytes");
    }
    // cloud-init ignores a file with a BOM, and a script with CRLF finds no interpreter.
    let text = text.trim_start_matches('\u{feff}').trim_start().replace("\r\n", "\n");
    let first = text.lines().next().unwrap_or_default().to_ascii_lowercase();
    if !USER_DATA_STARTS.iter().any(|start| first.starts_with(start)) {
        fail!(
            Invalid,
            "cloud-init would ignore this user-data: start it with the line #cloud-config, or \
             with #! for a script"
        );
    }
    if first.trim_end() == "#cloud-config"
        && let Some(error) = Parser::new_from_str(&text).find_map(std::result::Result::err)
    {
        fail!(Invalid, "the user-data is not valid YAML: {error}");
    }
    Ok(text)
}

fn check_addresses(options: &CloudInitOptions) -> Result<Vec<String>> {
    if options.addresses.len().max(options.dns.len()) > ADDRESSES_MAX {
        fail!(
            Invalid,
            "a VM can have at most {ADDRESSES_MAX} fixed addresses, and as many DNS servers"
        );
    }
    let is_host = |net: &IpNet| {
        let is_reserved = net.addr().is_ipv4()
            && net.prefix_len() < 31
            && [net.network(), net.broadcast()].contains(&net.addr());
        !(is_reserved
            || net.addr().is_multicast()
            || net.addr().is_unspecified()
            || net.addr().is_loopback())
    };
    let mut nets = Vec::new();
    for text in &options.addresses {
        let Some(net) = text.trim().parse().ok().filter(is_host) else {
            fail!(
                Invalid,
                "{text:?} is not a host's address with a prefix length, such as 10.0.0.5/24"
            );
        };
        nets.push(net);
    }
    for gateway in &options.gateways {
        let is_of_family = |other: &IpAddr| other.is_ipv4() == gateway.is_ipv4();
        if !nets.iter().any(|net| is_of_family(&net.addr()) && net.addr() != *gateway) {
            fail!(
                Invalid,
                "the gateway {gateway} needs a fixed address of the same IP version, other than \
                 its own"
            );
        }
        if options.gateways.iter().filter(|it| is_of_family(it)).count() > 1 {
            fail!(Invalid, "a VM can have one gateway for IPv4, and one for IPv6");
        }
    }
    Ok(nets.iter().map(IpNet::to_string).collect())
}
