//! The TLS certificate of this node's web UI.
//!
//! By default the node generates a self-signed certificate for its name and all its addresses, with
//! an ECDSA key because browsers reject Ed25519. It is regenerated when an address is added, and a
//! month before it expires. A certificate from the settings with `web=true` replaces it. If the
//! configuration names certificate files, those are used, and reloaded when they change. All checks
//! run lazily on a connection or request, so an idle node does no work.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use peerage_base::blocking::run_isolated;
use peerage_base::tls::crypto_provider;
use peerage_host::clock::{Clock, rfc3339};
use peerage_store::{Store, StoreError, Write};
use peerage_types::codec;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tracing::{info, warn};

use super::sni::SniResolver;
use super::{vault, x509};
use crate::CertError;

/// Store metadata key of the self-signed certificate and its private key.
pub const META_WEB: &str = "web";

/// Lifetime of a self-signed certificate. Browsers accept no longer ones (CA/Browser Forum Baseline
/// Requirements, section 6.3.2).
const SELF_SIGNED_LIFETIME: Duration = Duration::from_secs(397 * 24 * 3600);

/// Time before expiry at which a self-signed certificate is regenerated.
const RENEW_BEFORE_EXPIRY: Duration = Duration::from_secs(30 * 24 * 3600);

/// Minimum interval between checks of the names and files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long the stored certificate is kept although it appears to come from the future. A host
/// without a hardware clock boots with a past date and soon gets the time from the network. Waiting
/// for that preserves the certificate's known fingerprint.
const CLOCK_GRACE_PERIOD: Duration = Duration::from_secs(3600);

/// The ALPN protocols that the node offers (RFC 7301).
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Maximum size of the stored certificate record, in bytes.
const STORED_BYTES_MAX: usize = 64 * 1024;

/// The source of the certificate.
pub enum Source {
    /// Self-signed, for the names and addresses that the closure returns, with the node's name
    /// first.
    Own(Box<dyn Fn() -> Vec<String> + Send + Sync>),
    /// PEM files with the certificate chain and its key.
    Files {
        /// Path of the certificate chain.
        certificate: PathBuf,
        /// Path of the private key.
        key: PathBuf,
    },
}

/// An error that prevents loading or generating the certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// A file cannot be read, or contains no certificate or key.
    #[error("{}: {cause}", .file.display())]
    File {
        /// The file.
        file: PathBuf,
        /// The cause.
        cause: String,
    },
    /// The key does not match the certificate, or its type is not supported for TLS.
    #[error("the certificate cannot be used: {0}")]
    Unfit(#[from] rustls::Error),
    /// The certificate could not be generated.
    #[error("the certificate cannot be generated: {0}")]
    Unmade(#[from] rcgen::Error),
    /// The new certificate could not be stored.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The certificate that is in use.
pub struct ActiveCertificate {
    /// The TLS configuration that serves it.
    pub config: Arc<ServerConfig>,
    /// The SHA-256 of the certificate, as browsers show it: `AB:CD:...`.
    pub fingerprint: String,
    /// Expiry in Unix milliseconds, or 0 if it cannot be parsed.
    pub expires_ms: u64,
}

/// The provider of the web UI's current certificate. Cheap to clone; clones share state.
#[derive(Clone)]
pub struct WebCertificate(Arc<WebCertificateInner>);

struct WebCertificateInner {
    source: Source,
    store: Store,
    clock: Clock,
    state: Mutex<WebCertificateState>,
    /// The certificate that the settings assign to the web UI.
    assigned: watch::Sender<Option<Arc<ActiveCertificate>>>,
}

#[derive(Default)]
struct WebCertificateState {
    current: Option<Arc<ActiveCertificate>>,
    /// The names, or the file versions, from which `current` was built.
    inputs: Vec<String>,
    last_check: Option<Instant>,
    /// The stored self-signed certificate.
    stored: Option<SelfSignedCertificate>,
    /// A temporary self-signed certificate and its creation time. It is served but not stored while
    /// the clock is suspected to be wrong.
    provisional: Option<(Instant, SelfSignedCertificate)>,
}

/// A self-signed certificate in its stored form.
#[derive(Clone, Serialize, Deserialize)]
struct SelfSignedCertificate {
    #[serde(rename = "c")]
    certificate: ByteBuf,
    #[serde(rename = "k")]
    key: ByteBuf,
    #[serde(rename = "n")]
    names: Vec<String>,
}

impl WebCertificate {
    /// Creates a provider for `source`. `stored` is the stored value of [`META_WEB`].
    pub fn new(source: Source, stored: Option<&Vec<u8>>, store: Store, clock: Clock) -> Self {
        let stored = stored.and_then(|stored| codec::decode(stored, STORED_BYTES_MAX).ok());
        let state = Mutex::new(WebCertificateState { stored, ..WebCertificateState::default() });
        let assigned = watch::Sender::default();
        Self(Arc::new(WebCertificateInner { source, store, clock, state, assigned }))
    }

    /// Uses these certificates instead of the self-signed one for new connections. Open connections
    /// are not affected.
    pub(super) fn use_certificates(&self, pairs: &[vault::KeyAndChain]) -> Result<(), CertError> {
        let mut parsed = Vec::new();
        for pair in pairs {
            let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes())
                .map_err(x509::generation_error)?;
            parsed.push((x509::certificates(&pair.chain)?, key));
        }
        let assigned = build_tls_config(parsed)
            .map_err(|error| CertError::InvalidCertificate(error.to_string()))?;
        self.0.assigned.send_replace(Some(assigned.into()));
        Ok(())
    }

    /// Reverts to the self-signed certificate.
    pub(super) fn revert_to_self_signed(&self) {
        self.0.assigned.send_replace(None);
    }

    /// Returns the current certificate. If a refresh fails, the previous one stays in use.
    ///
    /// # Errors
    /// [`CertificateError`] if there is no previous certificate.
    pub async fn current(&self) -> Result<Arc<ActiveCertificate>, CertificateError> {
        if let (Source::Own(_), Some(assigned)) = (&self.0.source, &*self.0.assigned.borrow()) {
            return Ok(assigned.clone());
        }
        let mut state = self.0.state.lock().await;
        let is_recently_checked =
            state.last_check.is_some_and(|time| time.elapsed() < CHECK_INTERVAL);
        if is_recently_checked && let Some(current) = state.current.clone() {
            return Ok(current);
        }
        state.last_check = Some(Instant::now());
        match (self.refresh_certificate(&mut state).await, state.current.clone()) {
            (Ok(current), _) => Ok(current),
            (Err(error), Some(last)) => {
                warn!(%error, "the last certificate stays in use");
                Ok(last)
            }
            (Err(error), None) => Err(error),
        }
    }

    async fn refresh_certificate(
        &self,
        state: &mut WebCertificateState,
    ) -> Result<Arc<ActiveCertificate>, CertificateError> {
        let now_ms = self.0.clock.now().wall_ms;
        let inputs = match &self.0.source {
            Source::Own(names) => names(),
            Source::Files { certificate, key } => {
                access_files(certificate, key, |certificate, key| {
                    Ok(vec![file_version(certificate)?, file_version(key)?])
                })
                .await?
            }
        };
        if let Some(current) = state.current.clone()
            && self.is_up_to_date(&current, &state.inputs, &inputs, now_ms)
        {
            // The clock was not corrected within the grace period, so accept it as right.
            if let Some((_, self_signed)) =
                state.provisional.take_if(|(since, _)| since.elapsed() >= CLOCK_GRACE_PERIOD)
            {
                self.store_self_signed(state, self_signed).await?;
            }
            return Ok(current);
        }

        let (inputs, chain, key) = match &self.0.source {
            Source::Files { certificate, key: key_file } => {
                let (chain, key) = access_files(certificate, key_file, read_pem_files).await?;
                (inputs, chain, key)
            }
            Source::Own(_) => {
                let self_signed = self.load_or_generate_self_signed(state, &inputs, now_ms).await?;
                let key = PrivatePkcs8KeyDer::from(self_signed.key.into_vec());
                (
                    self_signed.names,
                    vec![CertificateDer::from(self_signed.certificate.into_vec())],
                    key.into(),
                )
            }
        };
        let current = Arc::new(build_tls_config(vec![(chain, key)])?);
        info!(
            fingerprint = current.fingerprint,
            until = rfc3339(current.expires_ms),
            "the certificate of this node's web UI"
        );
        state.current = Some(current.clone());
        state.inputs = inputs;
        Ok(current)
    }

    /// Returns whether `current`, which was built from `built_from`, can stay in use.
    fn is_up_to_date(
        &self,
        current: &ActiveCertificate,
        built_from: &[String],
        inputs: &[String],
        now_ms: u64,
    ) -> bool {
        match &self.0.source {
            Source::Own(_) => {
                covers_names(built_from, inputs) && is_fresh(current.expires_ms, now_ms)
            }
            Source::Files { .. } => built_from == inputs,
        }
    }

    async fn load_or_generate_self_signed(
        &self,
        state: &mut WebCertificateState,
        names: &[String],
        now_ms: u64,
    ) -> Result<SelfSignedCertificate, CertificateError> {
        let mut is_clock_suspect = false;
        if let Some(stored) = &state.stored {
            let ends_ms = expires_ms(&stored.certificate).unwrap_or(0);
            if covers_names(&stored.names, names) && is_fresh(ends_ms, now_ms) {
                return Ok(stored.clone());
            }
            is_clock_suspect = is_from_the_future(ends_ms, now_ms);
        }

        let certificate = generate_self_signed(names, now_ms)?;
        if is_clock_suspect {
            state.provisional = Some((Instant::now(), certificate.clone()));
        } else {
            self.store_self_signed(state, certificate.clone()).await?;
        }
        Ok(certificate)
    }

    async fn store_self_signed(
        &self,
        state: &mut WebCertificateState,
        certificate: SelfSignedCertificate,
    ) -> Result<(), StoreError> {
        let value = codec::encode(&certificate);
        self.0.store.commit(vec![Write::Meta { name: META_WEB, value }]).await?;
        state.stored = Some(certificate);
        Ok(())
    }
}

/// Returns whether a certificate for `covered` has all current names. It may have more: removing an
/// address, which could come back, does not justify a new fingerprint.
fn covers_names(covered: &[String], names: &[String]) -> bool {
    names.iter().all(|name| covered.contains(name))
}

/// Returns whether a self-signed certificate can stay in use.
fn is_fresh(expires_ms: u64, now_ms: u64) -> bool {
    let is_old = now_ms.saturating_add(RENEW_BEFORE_EXPIRY.as_millis() as u64) >= expires_ms;
    !is_old && !is_from_the_future(expires_ms, now_ms)
}

/// Returns whether a self-signed certificate expires later than one generated now would. Either the
/// clock was ahead when it was generated, so browsers do not accept it yet, or the clock is behind
/// now.
fn is_from_the_future(expires_ms: u64, now_ms: u64) -> bool {
    expires_ms > now_ms.saturating_add(SELF_SIGNED_LIFETIME.as_millis() as u64)
}

/// Generates a self-signed certificate for these names and addresses.
fn generate_self_signed(
    names: &[String],
    now_ms: u64,
) -> Result<SelfSignedCertificate, rcgen::Error> {
    let mut parameters = CertificateParams::new(names)?;
    let name = names.first().cloned().unwrap_or_default();
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // Backdate by a day, in case a browser's clock is behind.
    const DAY_MS: u64 = 24 * 3600 * 1000;
    let (year, month, first) = calendar_date(now_ms.saturating_sub(DAY_MS));
    parameters.not_before = rcgen::date_time_ymd(year, month, first);
    let (year, month, last) =
        calendar_date(now_ms + SELF_SIGNED_LIFETIME.as_millis() as u64 - DAY_MS);
    parameters.not_after = rcgen::date_time_ymd(year, month, last);
    let key = KeyPair::generate()?;
    let certificate = parameters.self_signed(&key)?;
    Ok(SelfSignedCertificate {
        certificate: ByteBuf::from(certificate.der().to_vec()),
        key: ByteBuf::from(key.serialize_der()),
        names: names.to_vec(),
    })
}

fn expires_ms(certificate: &[u8]) -> Option<u64> {
    Some(x509::leaf(certificate).ok()?.until_ms)
}

/// Returns the year, month and day of a Unix time in milliseconds.
fn calendar_date(ms: u64) -> (i32, u8, u8) {
    let text = rfc3339(ms);
    let [year, month, day] = [0..4, 5..7, 8..10]
        .map(|range| text.get(range).and_then(|part| part.parse().ok()).unwrap_or(1_u16));
    (year.into(), month as u8, day as u8)
}

/// Calls `access` with the configured files, which can be on a share that hangs.
async fn access_files<T: Send + 'static>(
    certificate: &Path,
    key: &Path,
    access: fn(&Path, &Path) -> Result<T, CertificateError>,
) -> Result<T, CertificateError> {
    const TIMEOUT: Duration = Duration::from_secs(3);
    let paths = (certificate.to_owned(), key.to_owned());
    run_isolated(&certificate.to_string_lossy(), TIMEOUT, move || access(&paths.0, &paths.1))
        .await
        .map_err(|error| file_error(certificate, &io::Error::other(error)))?
}

/// Returns a string that changes whenever the file's content does.
fn file_version(file: &Path) -> Result<String, CertificateError> {
    let metadata = fs::metadata(file).map_err(|error| file_error(file, &error))?;
    Ok(format!(
        "{}-{}-{}.{}",
        metadata.ino(),
        metadata.len(),
        metadata.mtime(),
        metadata.mtime_nsec()
    ))
}

fn file_error(file: &Path, error: &io::Error) -> CertificateError {
    CertificateError::File { file: file.to_owned(), cause: error.to_string() }
}

type DerChainAndKey = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn read_pem_files(certificate: &Path, key: &Path) -> Result<DerChainAndKey, CertificateError> {
    let chain: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(&read_file(certificate)?).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or_else(|| missing_pem_error(certificate, "certificate"))?;
    let key = PrivateKeyDer::from_pem_slice(&read_file(key)?)
        .map_err(|_| missing_pem_error(key, "private key"))?;
    Ok((chain, key))
}

fn read_file(file: &Path) -> Result<Vec<u8>, CertificateError> {
    fs::read(file).map_err(|error| file_error(file, &error))
}

fn missing_pem_error(file: &Path, what: &str) -> CertificateError {
    let cause = format!("it contains no {what} in PEM format");
    CertificateError::File { file: file.to_owned(), cause }
}

/// Builds the TLS configuration for these certificates. The first is the default.
fn build_tls_config(pairs: Vec<DerChainAndKey>) -> Result<ActiveCertificate, CertificateError> {
    let first = pairs.first().and_then(|(chain, _)| chain.first()).map(|leaf| leaf.to_vec());
    let first = first.unwrap_or_default();
    let mut certificates = Vec::new();
    let provider = Arc::new(crypto_provider());
    for (chain, key) in pairs {
        let leaf = chain.first().and_then(|leaf| x509::leaf(leaf).ok()).unwrap_or_default();
        certificates.push((leaf.names, Arc::new(CertifiedKey::from_der(chain, key, &provider)?)));
    }
    let mut config = ServerConfig::builder_with_provider(provider)
        // TLS 1.2 is for reverse proxies: nginx before 1.23.4 offers nothing newer to its upstreams.
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SniResolver(certificates)));
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
    Ok(ActiveCertificate {
        config: Arc::new(config),
        fingerprint: x509::fingerprint(&first),
        expires_ms: expires_ms(&first).unwrap_or(0),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex as Shared;

    use peerage_store::MemoryDisk;

    use super::*;
    use crate::x509::encode_pem;

    fn in_memory_store() -> Store {
        let (store, owner) = Store::with_disk(MemoryDisk::default(), "/nowhere".into());
        tokio::spawn(owner.serve(|| Duration::ZERO));
        store
    }

    #[tokio::test(start_paused = true)]
    async fn self_signed_certificate_changes_with_new_names_or_age() {
        let names = Arc::new(Shared::new(vec!["pve-1".to_owned(), "10.0.0.1".to_owned()]));
        let shown = names.clone();
        let source = Source::Own(Box::new(move || shown.lock().unwrap().clone()));
        let clock = Clock::start_at(1_800_000_000_000);
        let certificate = WebCertificate::new(source, None, in_memory_store(), clock);
        let first = certificate.current().await.unwrap();
        assert_eq!(first.fingerprint.len(), 32 * 3 - 1);
        tokio::time::advance(CHECK_INTERVAL * 2).await;
        assert_eq!(certificate.current().await.unwrap().fingerprint, first.fingerprint);
        names.lock().unwrap().push("10.0.0.2".to_owned());
        tokio::time::advance(CHECK_INTERVAL * 2).await;
        assert_ne!(certificate.current().await.unwrap().fingerprint, first.fingerprint);
        tokio::time::advance(SELF_SIGNED_LIFETIME - RENEW_BEFORE_EXPIRY).await;
        let later = certificate.current().await.unwrap();
        assert!(later.expires_ms > first.expires_ms + 300 * 24 * 3600 * 1000);
    }

    #[tokio::test(start_paused = true)]
    async fn removed_address_keeps_the_certificate() {
        let names = Arc::new(Shared::new(vec!["pve-1".to_owned(), "10.0.0.1".to_owned()]));
        let shown = names.clone();
        let source = Source::Own(Box::new(move || shown.lock().unwrap().clone()));
        let certificate = WebCertificate::new(source, None, in_memory_store(), Clock::start());
        let first = certificate.current().await.unwrap();
        names.lock().unwrap().pop();
        tokio::time::advance(CHECK_INTERVAL * 2).await;
        assert_eq!(certificate.current().await.unwrap().fingerprint, first.fingerprint);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_clock_replaces_stored_certificate_only_after_grace() {
        const DAY_MS: u64 = 24 * 3600 * 1000;
        let now_ms = 1_800_000_000_000;
        let known = generate_self_signed(&["pve-1".to_owned()], now_ms).unwrap();
        let stored = codec::encode(&known);
        let from = |now_ms| {
            let source = Source::Own(Box::new(|| vec!["pve-1".to_owned()]));
            WebCertificate::new(source, Some(&stored), in_memory_store(), Clock::start_at(now_ms))
        };
        let first = from(now_ms).current().await.unwrap();
        let behind = from(now_ms - 100 * DAY_MS);
        let other = behind.current().await.unwrap();
        assert_ne!(other.fingerprint, first.fingerprint);
        let is_kept = async || {
            let state = behind.0.state.lock().await;
            state.stored.as_ref().is_some_and(|stored| stored.certificate == known.certificate)
        };
        assert!(is_kept().await);
        tokio::time::advance(CLOCK_GRACE_PERIOD).await;
        assert_eq!(behind.current().await.unwrap().fingerprint, other.fingerprint);
        assert!(!is_kept().await, "the clock was ahead when that one was made");
    }

    #[tokio::test]
    async fn certificate_files_are_reloaded_unless_broken() {
        let folder = tempfile::tempdir().unwrap();
        let certificate = folder.path().join("cert.pem");
        let key = folder.path().join("key.pem");
        let write = |name: &str| {
            let stored = generate_self_signed(&[name.to_owned()], 1_800_000_000_000).unwrap();
            fs::write(&certificate, encode_pem("CERTIFICATE", &stored.certificate)).unwrap();
            fs::write(&key, encode_pem("PRIVATE KEY", &stored.key)).unwrap();
        };
        let files = Source::Files { certificate: certificate.clone(), key: key.clone() };
        let web = WebCertificate::new(files, None, in_memory_store(), Clock::start());
        let error = web.current().await.map(drop).unwrap_err().to_string();
        assert!(error.contains("cert.pem"), "{error}");
        write("a.example.org");
        let first = web.current().await.unwrap();
        write("b.example.org");
        web.0.state.lock().await.last_check = None;
        let second = web.current().await.unwrap();
        assert_ne!(first.fingerprint, second.fingerprint);
        fs::write(&certificate, "half a file").unwrap();
        web.0.state.lock().await.last_check = None;
        assert_eq!(web.current().await.unwrap().fingerprint, second.fingerprint);
    }
}
