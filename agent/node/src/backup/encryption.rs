//! Turns a backup into an encrypted one: an age file of the same journal, followed by the decrypted
//! [`secrets`].

use std::fs::File;
use std::io::{self, BufWriter};

use peerage_access_proto::Access;
use peerage_base::age;
use peerage_store as store;
use peerage_types::identity::Keypair;

use super::{load_cluster, secrets};

/// Encrypts `plain` into `to`. `key` decrypts its secrets, and is not written. Returns the secrets
/// that the backup lacks.
///
/// The secrets come from `plain` itself rather than from the live replica, so that a concurrent
/// write cannot make the two differ.
pub(crate) fn encrypt(
    plain: store::Backup,
    key: &Keypair,
    passphrase: &str,
    to: &File,
) -> io::Result<Vec<String>> {
    let (secrets, missing) = load_cluster(&plain.image, key)
        .map(|store::RecoveredCluster { replica, roster }| {
            let secrets = secrets::export(&replica);
            let missing = secrets::missing(&replica, &roster, &Access::of(&replica), &secrets);
            (secrets, missing)
        })
        .unwrap_or_default();
    age::encrypt(passphrase, plain.into_reader_with_meta(secrets)?, BufWriter::new(to))?;
    Ok(missing)
}
