//! The five files of a certificate: the four that certbot writes, and the one that HAProxy reads.

use std::io;

use peerage_base::tls::crypto_provider;
use peerage_helper_proto::{CertFiles, NewFile};
use rustls::InconsistentKeys::KeyMismatch;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

/// The names of the files written for each certificate.
pub(super) const NAMES: [&str; 5] =
    ["cert.pem", "chain.pem", "fullchain.pem", "privkey.pem", "combined.pem"];

/// Mode of the files that do not contain the private key.
const PUBLIC_MODE: u32 = 0o644;

/// The last line of a PEM certificate (RFC 7468).
const END: &str = "-----END CERTIFICATE-----";

/// Builds the five files of a certificate. Each path is a file name without a directory.
///
/// # Errors
/// If the request is invalid, or the key does not match the leaf certificate. The message never
/// quotes the key.
pub(super) fn build_files(cert: &CertFiles) -> io::Result<Vec<NewFile>> {
    cert.check().map_err(io::Error::other)?;
    let key = format!("{}\n", cert.key.trim());
    let full = format!("{}\n", cert.chain.trim());
    let (leaf, issuers) =
        full.split_once(END).ok_or_else(|| io::Error::other("the chain has no certificate"))?;
    check_key_matches_chain(&key, &full).map_err(io::Error::other)?;
    let contents = [
        (format!("{leaf}{END}\n"), PUBLIC_MODE),
        (issuers.trim_start().to_owned(), PUBLIC_MODE),
        (full.clone(), PUBLIC_MODE),
        (key.clone(), cert.mode),
        (format!("{full}{key}"), cert.mode),
    ];
    let files = NAMES.into_iter().zip(contents).map(|(name, (text, mode))| NewFile {
        path: name.into(),
        text,
        mode,
        owner: cert.owner.clone(),
        group: cert.group.clone(),
        ..NewFile::default()
    });
    Ok(files.collect())
}

fn check_key_matches_chain(key: &str, chain: &str) -> Result<(), &'static str> {
    if chain.contains("PRIVATE KEY") {
        return Err(
            "the certificate chain contains a private key, but the chain file is world-readable",
        );
    }
    let key =
        PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| "the key is not valid PEM")?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
    let chain = chain.map_err(|_| "the chain is not valid PEM")?;
    match CertifiedKey::from_der(chain, key, &crypto_provider()) {
        Err(rustls::Error::InconsistentKeys(KeyMismatch)) => {
            Err("the key does not belong to the certificate")
        }
        // Ignore other errors, because a key can be of a type that rustls does not support.
        _ => Ok(()),
    }
}
