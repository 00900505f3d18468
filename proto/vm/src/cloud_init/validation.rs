//! Validates cloud-init settings. cloud-init itself would report a mistake only inside a guest
//! that nobody can log in to.

use std::net::IpAddr;

use ipnet::IpNet;
use peerage_guest::vm::CloudInitOptions;
use peerage_guest::vm::ssh_keys::{is_accepted_by_sshd, to_authorized_keys};
use sha_crypt::{PasswordHasher as _, ShaCrypt};

use crate::{Result, fail, fail_at};

/// Maximum size of a user-data file, and of all SSH keys, in bytes.
pub(super) const TEXT_BYTES_MAX: usize = 64 * 1024;
const PASSWORD_BYTES_MAX: usize = 256;
const USER_NAME_BYTES_MAX: usize = 32;
const ADDRESSES_MAX: usize = 16;

/// Refuses a user, SSH keys or a password together with a user-data file, which overrides them.
pub(super) fn check_one_kind_of_login(options: &CloudInitOptions) -> Result<()> {
    if options.has_account() && options.user_data.is_some() {
        fail_at!(
            "user_data",
            Invalid,
            "a user-data file replaces the user, the SSH keys and the password: put them into \
             the file, or leave it out"
        );
    }
    Ok(())
}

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

/// Returns the keys in these files. No error quotes a line, which may be a secret.
pub(super) fn parse_keys(files: &[String]) -> Result<Vec<String>> {
    let mut keys: Vec<String> = Vec::new();
    for file in files {
        match to_authorized_keys(file) {
            Ok(lines) => {
                keys.extend(lines.iter().map(|line| line.replace(is_special_in_yaml, " ")))
            }
            Err(error) => fail_at!("ssh_keys", Invalid, "{error}"),
        }
    }

    // Files without any key are reported like an invalid first key.
    let first_invalid = if keys.is_empty() {
        Some(0)
    } else {
        keys.iter().position(|key| !is_accepted_by_sshd(key))
    };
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

/// Checks the fixed addresses and the number of DNS servers, and returns the normalized addresses.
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

    Ok(nets.iter().map(IpNet::to_string).collect())
}

/// Checks that each gateway is the only one of its IP version, and has a fixed address to serve.
pub(super) fn check_gateways(gateways: &[IpAddr], nets: &[IpNet]) -> Result<()> {
    for gateway in gateways {
        if !serves_an_address(gateway, nets) {
            fail_at!(
                "gateways",
                Invalid,
                "the gateway {gateway} needs a fixed address of the same IP version, other than \
                 its own"
            );
        }
        let gateways_of_version =
            gateways.iter().filter(|other| other.is_ipv4() == gateway.is_ipv4()).count();
        if gateways_of_version > 1 {
            fail_at!("gateways", Invalid, "a VM can have one gateway for IPv4, and one for IPv6");
        }
    }
    Ok(())
}

pub(super) fn serves_an_address(gateway: &IpAddr, nets: &[IpNet]) -> bool {
    let mut addresses = nets.iter().map(IpNet::addr);
    addresses.any(|address| address.is_ipv4() == gateway.is_ipv4() && address != *gateway)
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
