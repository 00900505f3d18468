//! The periodic probe of an `rbd` storage. It also keeps the storage's connection current.

use std::io::{self, Write as _};

use data_encoding::BASE64;
use peerage_guest::vm::is_ceph_fsid;
use peerage_storage::{Volume, WriteObstacle, ceph_key};
use serde_json::Value;
use tempfile::NamedTempFile;

use super::client::CephClient;
use super::error::{CephError, CephErrorKind};
use super::{CephConnection, CephPool, Urgency};
use crate::storage::StorageError;
use crate::storage::pool_status::PoolStatus;

/// Returns the status of a storage. With its `id`, also stores its connection.
pub(crate) fn probe(
    id: Option<&str>,
    volume: &Volume,
    data_pool: Option<&str>,
) -> Result<PoolStatus, StorageError> {
    volume.check()?;
    Urgency::Check.apply();
    let Volume::Rbd { pool, monhost, username, keyring } = volume else {
        return Err(StorageError::Invalid("the helper does not support this storage type".into()));
    };
    let key = keyring.as_deref().map(ceph_key);
    let key_file = key.map(write_key).transpose()?;
    let mut options = vec!["--id".to_owned(), username.clone()];
    if !monhost.is_empty() {
        options
            .extend(["--conf=/dev/null".to_owned(), format!("--mon-host={}", monhost.join(","))]);
    }
    options.extend(key_file.as_ref().map(|file| format!("--keyfile={}", file.path().display())));
    let client = CephClient { options };

    let monitor_map: Value = match client.query(&["ceph", "mon", "dump"]) {
        Ok(monitor_map) => monitor_map,
        Err(error) => return Err(explain_login_failure(error, username, key)),
    };
    if let Some(id) = id {
        match key {
            Some(key) => store_connection(id, monhost, username, key, &monitor_map)?,
            None => CephConnection::remove(id),
        }
    }

    let CephPool { mut usage, is_full, mut problems } =
        CephPool::read(&client, pool, data_pool).map_err(to_storage_error)?;
    usage.obstacle = is_full.then_some(WriteObstacle::Full);
    // Only a request to the pool shows that its OSDs answer.
    let mut provisioned = None;
    match client.query::<Value>(&["rbd", "pool", "stats", &format!("--pool={pool}")]) {
        Ok(stats) => provisioned = stats["images"]["provisioned_bytes"].as_u64(),
        Err(error) if error.kind == CephErrorKind::TimedOut => return Err(to_storage_error(error)),
        Err(error) if error.kind == CephErrorKind::Denied => problems.push(format!(
            "it cannot hold disks, because the Ceph user lacks the capability `osd \
             'profile rbd pool={pool}'`"
        )),
        Err(error) => problems.push(format!("its images cannot be read: {error}")),
    }
    Ok(PoolStatus { usage, problems, provisioned })
}

fn explain_login_failure(error: CephError, username: &str, key: Option<&str>) -> StorageError {
    if let Some(name) = username.strip_prefix("client.") {
        StorageError::Invalid(format!("`username` must be without `client.`: set it to {name}"))
    } else if key.is_some_and(is_aes256k) && error.kind == CephErrorKind::NoMonitors {
        // An older client only logs that it cannot parse the key, and then fails as without monitors.
        StorageError::Unreachable(format!(
            "{why}; a key of the type aes256k also needs Ceph 19.2.6, 20.2.4 or later on this host",
            why = to_storage_error(error)
        ))
    } else if key.is_none() && error.kind == CephErrorKind::NoMonitors {
        let why = "Ceph is unreachable, or needs a key: check `monhost`, and set `keyring=@FILE`";
        StorageError::Unreachable(why.into())
    } else {
        to_storage_error(error)
    }
}

/// Returns whether a key has the type `CEPH_CRYPTO_AES256KRB5` of `ceph_fs.h`, in its first two bytes.
pub(crate) fn is_aes256k(key: &str) -> bool {
    BASE64.decode(key.as_bytes()).is_ok_and(|bytes| bytes.starts_with(&[2, 0]))
}

fn to_storage_error(error: CephError) -> StorageError {
    let message = match error.kind {
        CephErrorKind::NoMonitors => {
            "Ceph is unreachable, or rejects the key: check `monhost`, `username` and `keyring`"
        }
        CephErrorKind::TimedOut => {
            "the pool is unreachable, although its monitors answer: see `ceph health detail`"
        }
        _ => return StorageError::Unusable(error.message),
    };
    StorageError::Unreachable(message.to_owned())
}

fn write_key(key: &str) -> Result<NamedTempFile, StorageError> {
    // The key also goes into a configuration, where any other text could set options.
    if key.is_empty() || BASE64.decode(key.as_bytes()).is_err() {
        return Err(StorageError::Invalid(
            "`keyring` has no Ceph key: set `keyring=@FILE` to a file from `ceph auth get USER`"
                .into(),
        ));
    }
    let written = NamedTempFile::new_in("/run")
        .and_then(|mut file| file.write_all(key.as_bytes()).map(|()| file));
    written.map_err(|error| {
        io::Error::other(format!("the storage's key cannot be written to /run: {error}")).into()
    })
}

fn store_connection(
    id: &str,
    monhost: &[String],
    user: &str,
    key: &str,
    monitor_map: &Value,
) -> Result<(), StorageError> {
    let monitors = if monhost.is_empty() { list_monitors(monitor_map) } else { monhost.join(",") };
    let fsid = match monitor_map["fsid"].as_str() {
        Some(fsid) if is_ceph_fsid(fsid) && !monitors.is_empty() => fsid,
        _ => {
            return Err(StorageError::Unusable(
                "the output of `ceph mon dump` cannot be read".into(),
            ));
        }
    };
    let connection = CephConnection {
        storage: id.to_owned(),
        fsid: fsid.to_owned(),
        user: user.to_owned(),
        monitors,
        key: key.to_owned(),
    };
    connection.store()?;
    connection.update_libvirt()
}

/// Returns the addresses of all monitors, as a value of `mon_host`.
fn list_monitors(monitor_map: &Value) -> String {
    let mut monitors = Vec::new();
    for monitor in monitor_map["mons"].as_array().into_iter().flatten() {
        let mut addresses = Vec::new();
        for entry in monitor["public_addrs"]["addrvec"].as_array().into_iter().flatten() {
            if let Some(protocol) = entry["type"].as_str().filter(|text| is_plain(text))
                && let Some(address) = entry["addr"].as_str().filter(|text| is_plain(text))
            {
                addresses.push(format!("{protocol}:{address}"));
            }
        }
        monitors.push(format!("[{}]", addresses.join(",")));
    }
    monitors.join(",")
}

fn is_plain(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || ".:[]".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// ceph-csi 6493 has the output of an older client with such a key.
    #[test]
    fn failed_login_with_a_new_type_of_key_names_the_client_that_it_needs() {
        for (key_type, secret_bytes, is_named) in [(1, 16, false), (2, 32, true)] {
            let header = [key_type, 0, 0, 0, 0, 0, 0, 0, 0, 0, secret_bytes, 0];
            let key = BASE64.encode(&[&header[..], &vec![7; secret_bytes.into()]].concat());
            let error = CephError::from_output("ceph", Some(1), "failed to fetch mon config");
            let message = explain_login_failure(error, "vms", Some(&key)).to_string();
            assert_eq!(message.contains("aes256k"), is_named, "{message}");
            assert!(message.contains("`keyring`"), "{message}");

            let denied = CephError::from_output("ceph", Some(13), "Error EACCES: access denied");
            let message = explain_login_failure(denied, "vms", Some(&key)).to_string();
            assert_eq!(message, "ceph: Error EACCES: access denied");
        }
    }
}
