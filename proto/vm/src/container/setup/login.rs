//! Root's SSH keys and password.

use peerage_guest::vm::ssh_keys::key_in_line;

use super::{GuestFiles, Lines};
use crate::cloud_init::CloudInit;
use crate::{Result, fail};

const AUTHORIZED_KEYS: &str = "/root/.ssh/authorized_keys";
const SHADOW: &str = "/etc/shadow";

/// Matches no password. Unlike `!`, it does not make sshd refuse keys too.
const NO_PASSWORD: &str = "*";

const SSH_SERVERS: [&str; 3] = ["/usr/sbin/sshd", "/usr/bin/sshd", "/usr/sbin/dropbear"];

/// Writes the keys and the password that changed since `old`, or both if `old` is `None`.
pub(super) fn apply(
    files: &mut dyn GuestFiles,
    old: Option<&CloudInit>,
    settings: &CloudInit,
    warnings: &mut Vec<String>,
) -> Result<()> {
    let keys = settings.to_details().public_keys;
    let old_keys = old.map(|old| old.to_details().public_keys).unwrap_or_default();
    // The current keys are removed too, so that adding them creates no duplicates.
    let mut removed = old.map(|old| settings.keys_revoked_since(old)).unwrap_or_default();
    removed.extend(old_keys.iter().chain(&keys).filter_map(|line| key_in_line(line)));
    if old.is_none_or(|old| settings.renews_keys(old)) && !removed.is_empty() {
        replace_keys(files, &removed, &keys)?;
        if !keys.is_empty() && !SSH_SERVERS.iter().any(|path| files.exists(path)) {
            warnings.push(
                "the image has no SSH server, so the keys take effect once you install one from \
                 `peerage guest console`"
                    .to_owned(),
            );
        }
    }

    // The password of an image would be the same in all of its containers, so it is never kept.
    if old.is_none_or(|old| settings.renews_password(old)) {
        let hash = settings.password_hash();
        let has_root = set_password(files, hash.unwrap_or(NO_PASSWORD))?;
        if !has_root && hash.is_some() {
            fail!(Refused, "the container has no root in {SHADOW}, so it cannot get a password");
        }
    }
    Ok(())
}

/// Keeps the keys that were added inside the container. `removed` has the Base64 of each key, so it also
/// finds one whose options or comment were edited.
fn replace_keys(files: &mut dyn GuestFiles, removed: &[&str], new: &[String]) -> Result<()> {
    let mut lines = Lines::read(files, AUTHORIZED_KEYS)?;
    lines.retain(|line| key_in_line(line).is_none_or(|key| !removed.contains(&key)));
    for key in new {
        lines.push(key);
    }
    lines.write(files, AUTHORIZED_KEYS, 0o600)
}

/// Returns whether the container has the account.
fn set_password(files: &mut dyn GuestFiles, hash: &str) -> Result<bool> {
    let mut lines = Lines::read(files, SHADOW)?;
    let Some(line) = lines.0.iter_mut().find(|line| line.starts_with(b"root:")) else {
        return Ok(false);
    };
    let text = String::from_utf8_lossy(line).into_owned();
    let mut fields: Vec<&str> = text.split(':').collect();
    // These are the fields of shadow(5): the name, the hash, and the date of the last change.
    fields[1] = hash;
    // The date 0 would demand a new password at the next login.
    if fields.get(2) == Some(&"0") {
        fields[2] = "";
    }
    *line = fields.join(":").into_bytes();
    lines.write(files, SHADOW, 0o640)?;
    Ok(true)
}
