//! Validates cloud-init settings. cloud-init itself would report a mistake only inside a guest
//! that nobody can log in to.

use std::net::IpAddr;

use data_encoding::BASE64;
use granit_parser::Parser;
use ipnet::IpNet;
use peerage_guest::vm::CloudInitOptions;
use sha_crypt::{PasswordHasher as _, ShaCrypt};

use crate::{Result, fail, fail_at};

/// Maximum size of a user-data file, and of all SSH keys, in bytes.
const TEXT_BYTES_MAX: usize = 64 * 1024;
const PASSWORD_BYTES_MAX: usize = 256;
const USER_NAME_BYTES_MAX: usize = 32;
const ADDRESSES_MAX: usize = 16;

const BYTE_ORDER_MARK: char = '\u{feff}';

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

pub(super) fn parse_user(user: &str) -> Result<String> {
    let is_valid = user.len() <= USER_NAME_BYTES_MAX
        && user.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && user.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if !is_valid {
        fail_at!(
            "user",
            Invalid,
            "{user:?} is not a valid user name: use up to 32 letters, digits and . _ -, starting \
             with a letter"
        );
    }
    Ok(user.to_owned())
}

pub(super) fn hash_password(password: &str, salt: u128) -> Result<String> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) || password.contains(char::is_control) {
        fail_at!(
            "password",
            Invalid,
            "the password must be one line of 1 to {PASSWORD_BYTES_MAX} bytes"
        );
    }
    // Twelve bytes make the 16 characters of salt that crypt(3) reads.
    let salt_bytes = salt.to_le_bytes();
    let hash = ShaCrypt::SHA512.hash_password_with_salt(password.as_bytes(), &salt_bytes[..12]);
    match hash {
        Ok(hash) => Ok(hash.to_string()),
        Err(error) => fail!(Failed, "the password cannot be hashed: {error}"),
    }
}

/// Returns the keys in authorized_keys files. No error quotes a line, which may be a secret.
pub(super) fn parse_keys(files: &[String]) -> Result<Vec<String>> {
    let mut keys: Vec<String> = Vec::new();
    for file in files {
        for line in file.trim_start_matches(BYTE_ORDER_MARK).lines().map(str::trim) {
            if !line.is_empty() && !line.starts_with('#') {
                keys.push(line.replace(is_special_in_yaml, " "));
            }
        }
    }

    // Files without any key are reported like an invalid first key.
    let first_invalid =
        if keys.is_empty() { Some(0) } else { keys.iter().position(|key| !is_public_key(key)) };
    if let Some(index) = first_invalid {
        fail_at!(
            "ssh_keys",
            Invalid,
            "SSH key {} is not a complete OpenSSH public key: use a file such as \
             ~/.ssh/id_ed25519.pub",
            index + 1
        );
    }
    if keys.iter().map(String::len).sum::<usize>() > TEXT_BYTES_MAX {
        fail_at!("ssh_keys", Invalid, "the SSH keys exceed the limit of {TEXT_BYTES_MAX} bytes");
    }
    Ok(keys)
}

/// Returns whether YAML forbids a character, or takes it for a line break.
fn is_special_in_yaml(c: char) -> bool {
    c.is_control() || "\u{2028}\u{2029}\u{fffe}\u{ffff}".contains(c)
}

/// Returns whether a line has a key type followed by a key. Options may precede the two words, and
/// a comment may follow them.
fn is_public_key(line: &str) -> bool {
    let words: Vec<&str> = line.split_whitespace().collect();
    words.windows(2).any(|pair| is_key_of_type(pair[0], pair[1]))
}

/// Returns whether a key is complete, and its first field is `key_type` (RFC 4253, 6.6).
fn is_key_of_type(key_type: &str, base64: &str) -> bool {
    let Ok(blob) = BASE64.decode(base64.as_bytes()) else { return false };
    let Some(fields) = split_key_fields(&blob) else { return false };
    fields.len() > 1 && fields[0] == key_type.as_bytes()
}

/// Splits a key into its length-prefixed fields. Returns `None` if the last field is cut off.
fn split_key_fields(blob: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = blob;
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let (length, tail) = rest.split_first_chunk()?;
        let (field, tail) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        fields.push(field);
        rest = tail;
    }
    Some(fields)
}

/// Checks that cloud-init can use a user-data file, and returns its normalized text.
pub(super) fn parse_user_data(text: &str) -> Result<String> {
    if text.len() > TEXT_BYTES_MAX {
        fail_at!("user_data", Invalid, "the user-data exceeds the limit of {TEXT_BYTES_MAX} bytes");
    }
    // cloud-init ignores a file with a BOM, and a script with CRLF finds no interpreter.
    let text = text.trim_start_matches(BYTE_ORDER_MARK).trim_start().replace("\r\n", "\n");
    let first_line = text.lines().next().unwrap_or_default().to_ascii_lowercase();
    if !USER_DATA_STARTS.iter().any(|start| first_line.starts_with(start)) {
        fail_at!(
            "user_data",
            Invalid,
            "cloud-init would ignore this user-data: start it with the line #cloud-config, or \
             with #! for a script"
        );
    }
    if first_line.trim_end() == "#cloud-config"
        && let Some(error) = Parser::new_from_str(&text).find_map(std::result::Result::err)
    {
        fail_at!("user_data", Invalid, "the user-data is not valid YAML: {error}");
    }
    Ok(text)
}

/// Checks the fixed addresses and their gateways, and returns the normalized addresses.
pub(super) fn parse_addresses(options: &CloudInitOptions) -> Result<Vec<String>> {
    if options.addresses.len().max(options.dns.len()) > ADDRESSES_MAX {
        let field = if options.addresses.len() > ADDRESSES_MAX { "addresses" } else { "dns" };
        fail_at!(
            field,
            Invalid,
            "a VM can have at most {ADDRESSES_MAX} fixed addresses, and as many DNS servers"
        );
    }

    let mut nets = Vec::new();
    for text in &options.addresses {
        match text.trim().parse::<IpNet>() {
            Ok(net) if is_host_address(&net) => nets.push(net),
            _ => fail_at!(
                "addresses",
                Invalid,
                "{text:?} is not a host's address with a prefix length, such as 10.0.0.5/24"
            ),
        }
    }

    check_gateways(&options.gateways, &nets)?;
    Ok(nets.iter().map(IpNet::to_string).collect())
}

/// Checks that each gateway is the only one of its IP version, and has a fixed address to serve.
fn check_gateways(gateways: &[IpAddr], nets: &[IpNet]) -> Result<()> {
    for gateway in gateways {
        let has_same_version = |other: &IpAddr| other.is_ipv4() == gateway.is_ipv4();
        let serves_an_address = nets
            .iter()
            .map(IpNet::addr)
            .any(|address| has_same_version(&address) && address != *gateway);
        if !serves_an_address {
            fail_at!(
                "gateways",
                Invalid,
                "the gateway {gateway} needs a fixed address of the same IP version, other than \
                 its own"
            );
        }
        let gateways_of_version = gateways.iter().filter(|other| has_same_version(other)).count();
        if gateways_of_version > 1 {
            fail_at!("gateways", Invalid, "a VM can have one gateway for IPv4, and one for IPv6");
        }
    }
    Ok(())
}

/// Returns whether a network card can have this address.
fn is_host_address(net: &IpNet) -> bool {
    let address = net.addr();
    // A /31 and a /32 have neither a network address nor a broadcast address.
    let is_reserved = address.is_ipv4()
        && net.prefix_len() < 31
        && [net.network(), net.broadcast()].contains(&address);
    !(is_reserved || address.is_multicast() || address.is_unspecified() || address.is_loopback())
}
