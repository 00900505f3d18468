//! What must differ between containers from one image: the host name, the machine ID, the SSH host
//! keys and the DHCP leases.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use data_encoding::{BASE64, HEXLOWER};

use super::{GuestFiles, Lines, PUBLIC};
use crate::{Result, fail};

/// The address that Debian gives a host's own name.
pub(super) const OWN_ADDRESS: &str = "127.0.1.1";

const SSHD_CONFIG: &str = "/etc/ssh/sshd_config";
const HOST_KEY: &str = "/etc/ssh/ssh_host_ed25519_key";
const ALGORITHM: &[u8] = b"ssh-ed25519";

const LEASE_DIRS: [&str; 2] = ["/var/lib/dhcp", "/var/lib/dhcpcd"];

/// Files that their programs make again.
const GENERATED_FILES: [&str; 3] = [
    "/var/lib/dbus/machine-id",
    "/var/lib/systemd/random-seed",
    "/var/lib/systemd/credential.secret",
];

/// The random bytes for a new identity.
pub struct Entropy {
    /// The machine ID.
    pub machine_id: [u8; 16],
    /// The seed of the SSH host key.
    pub host_key: [u8; 32],
}

pub(super) fn set_hostname(files: &mut dyn GuestFiles, hostname: &str) -> Result<()> {
    let former = files.read("/etc/hostname")?.unwrap_or_default();
    let former = String::from_utf8_lossy(&former).trim().to_owned();
    let short = hostname.split('.').next().unwrap_or(hostname);
    files.write("/etc/hostname", format!("{short}\n").as_bytes(), PUBLIC)?;

    let mut hosts = Lines::read(files, "/etc/hosts")?;
    hosts.filter_map(|line| without_host_name(line, &former));
    if !hosts.any(|line| line.starts_with("127.0.0.1")) {
        hosts.push("127.0.0.1 localhost");
        hosts.push("::1 localhost ip6-localhost ip6-loopback");
    }
    if short == hostname {
        hosts.push(&format!("{OWN_ADDRESS} {hostname}"));
    } else {
        hosts.push(&format!("{OWN_ADDRESS} {hostname} {short}"));
    }
    hosts.write(files, "/etc/hosts", PUBLIC)
}

/// Returns a line of hosts(5) without a host's short and qualified names, or `None` to drop it.
/// Proxmox VE lists them with the container's fixed address.
fn without_host_name(line: &str, short_name: &str) -> Option<String> {
    let words = Vec::from_iter(line.split('#').next().unwrap_or_default().split_whitespace());
    let Some((address, names)) = words.split_first() else { return Some(line.to_owned()) };
    if !names.contains(&short_name) || names.contains(&"localhost") {
        // Such a line stays, unless it is for `OWN_ADDRESS`, where an image has a placeholder.
        return (*address != OWN_ADDRESS).then(|| line.to_owned());
    }
    let mut other_names = names.to_vec();
    other_names.retain(|name| name.split('.').next() != Some(short_name));
    (!other_names.is_empty()).then(|| format!("{address} {}", other_names.join(" ")))
}

pub(super) fn renew(files: &mut dyn GuestFiles, entropy: &Entropy) -> Result<()> {
    // Without an ID, systemd would apply its presets, and could enable a second network manager.
    if files.exists("/etc/machine-id") || files.exists("/etc/systemd") {
        let id = HEXLOWER.encode(&entropy.machine_id) + "\n";
        files.write("/etc/machine-id", id.as_bytes(), 0o444)?;
    }
    for path in GENERATED_FILES {
        files.remove(path)?;
    }
    for dir in LEASE_DIRS {
        for name in files.list(dir)? {
            if name.contains(".lease") || name == "duid" {
                files.remove(&format!("{dir}/{name}"))?;
            }
        }
    }

    renew_host_keys(files, &entropy.host_key)
}

fn renew_host_keys(files: &mut dyn GuestFiles, seed: &[u8; 32]) -> Result<()> {
    let Ok(pair) = Ed25519KeyPair::from_seed_unchecked(seed) else {
        fail!(Failed, "the SSH host key cannot be made");
    };
    let public_key = pair.public_key().as_ref();

    for name in files.list("/etc/ssh")?.iter().filter(|name| name.starts_with("ssh_host_")) {
        files.remove(&format!("/etc/ssh/{name}"))?;
    }
    // Debian makes host keys only when its package is installed.
    if files.exists(SSHD_CONFIG) {
        remove_configured_keys(files)?;
        write_host_key(files, seed, public_key)?;
    }

    let mut dropbear_keys = files.list("/etc/dropbear")?;
    dropbear_keys.retain(|name| name.contains("_host_key"));
    for name in &dropbear_keys {
        files.remove(&format!("/etc/dropbear/{name}"))?;
    }
    if !dropbear_keys.is_empty() {
        let key = ssh_strings(&[ALGORITHM, &[seed, public_key].concat()]);
        files.write("/etc/dropbear/dropbear_ed25519_host_key", &key, 0o600)?;
    }
    Ok(())
}

pub(super) fn sshd_configs(files: &dyn GuestFiles) -> Result<Vec<String>> {
    let mut configs = vec![SSHD_CONFIG.to_owned()];
    for name in files.list(&format!("{SSHD_CONFIG}.d"))? {
        configs.push(format!("{SSHD_CONFIG}.d/{name}"));
    }
    Ok(configs)
}

/// Deletes the keys that sshd's configuration names. If it names any, sshd loads no others, so the new
/// key is added there.
fn remove_configured_keys(files: &mut dyn GuestFiles) -> Result<()> {
    for config in sshd_configs(files)? {
        let mut lines = Lines::read(files, &config)?;
        let mut keys = Vec::new();
        for (position, line) in lines.texts().enumerate() {
            if let Some((keyword, value)) = line.trim().split_once([' ', '\t', '='])
                && keyword.eq_ignore_ascii_case("HostKey")
            {
                keys.push((position, value.trim_matches([' ', '\t', '=', '"']).to_owned()));
            }
        }

        for (_, path) in keys.iter().filter(|(_, path)| path.starts_with('/')) {
            files.remove(path)?;
            files.remove(&format!("{path}.pub"))?;
        }
        if let Some((position, _)) = keys.first()
            && keys.iter().all(|(_, path)| path != HOST_KEY)
        {
            lines.0.insert(*position, format!("HostKey {HOST_KEY}").into_bytes());
            lines.write(files, &config, PUBLIC)?;
        }
    }
    Ok(())
}

/// Writes an unencrypted Ed25519 key in the format of OpenSSH's PROTOCOL.key.
fn write_host_key(files: &mut dyn GuestFiles, seed: &[u8], key: &[u8]) -> Result<()> {
    const LINE_CHARS: usize = 70;
    const BLOCK_BYTES: usize = 8;
    let public = ssh_strings(&[ALGORITHM, key]);

    // Two equal check numbers, the key without a comment, and padding that counts up.
    let mut private = vec![0; 8];
    private.extend(ssh_strings(&[ALGORITHM, key, &[seed, key].concat(), b""]));
    let padding_bytes = private.len().next_multiple_of(BLOCK_BYTES) - private.len();
    private.extend((1..).take(padding_bytes));

    // The magic, no cipher, no KDF and no KDF options, the number of keys, and the key.
    let mut file = b"openssh-key-v1\0".to_vec();
    file.extend(ssh_strings(&[b"none", b"none", b""]));
    file.extend(1_u32.to_be_bytes());
    file.extend(ssh_strings(&[&public, &private]));

    let mut lines = Lines(Vec::new());
    lines.push("-----BEGIN OPENSSH PRIVATE KEY-----");
    lines.0.extend(BASE64.encode(&file).as_bytes().chunks(LINE_CHARS).map(<[u8]>::to_vec));
    lines.push("-----END OPENSSH PRIVATE KEY-----");
    lines.write(files, HOST_KEY, 0o600)?;
    let line = format!("ssh-ed25519 {}\n", BASE64.encode(&public));
    files.write(&format!("{HOST_KEY}.pub"), line.as_bytes(), PUBLIC)
}

/// Encodes strings as RFC 4251 does, each after its length.
fn ssh_strings(strings: &[&[u8]]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for string in strings {
        encoded.extend((string.len() as u32).to_be_bytes());
        encoded.extend(*string);
    }
    encoded
}
