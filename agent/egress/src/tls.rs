//! TLS client handshakes, verified against the host's root certificates.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use peerage_base::task::spawn_blocking;
use peerage_base::tls::crypto_provider;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::error::ConnectionError;

/// How long the root certificates are cached before they are reloaded.
const ROOTS_TTL: Duration = Duration::from_secs(300);

/// A set of trusted certificates.
#[derive(Debug)]
pub(super) struct TrustStore {
    anchors: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

impl TrustStore {
    pub(super) fn new(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut anchors = RootCertStore::empty();
        anchors.add_parsable_certificates(certificates.iter().cloned());
        Self { anchors, certificates }
    }
}

/// Returns the certificates in a PEM text, and skips those that are malformed.
pub(super) fn parse_pem(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect()
}

/// A cache of the host's root certificates, with their load time.
#[derive(Debug, Default)]
pub(super) struct Roots {
    cache: Mutex<Option<(Instant, Arc<TrustStore>)>>,
    /// The certificates that are trusted besides the host's.
    additional: Vec<CertificateDer<'static>>,
}

impl Roots {
    pub(super) fn with_additional(pem: &str) -> Self {
        Self { additional: parse_pem(pem), ..Self::default() }
    }

    /// Performs a TLS handshake with `host`. Verifies its certificate if `verify_certificate` is
    /// set.
    pub(super) async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        host: &str,
        verify_certificate: bool,
    ) -> io::Result<TlsStream<S>> {
        let roots = if verify_certificate { Some(self.cached_or_load().await?) } else { None };
        let secured = handshake(stream, host, roots).await;
        if secured.is_err() {
            // Clear the cached roots after a failure, in case the missing CA is installed before
            // the next attempt.
            *self.cache.lock().await = None;
        }
        secured
    }

    async fn cached_or_load(&self) -> io::Result<Arc<TrustStore>> {
        let mut cached = self.cache.lock().await;
        if let Some((_, roots)) = cached.as_ref().filter(|(loaded, _)| loaded.elapsed() < ROOTS_TTL)
        {
            return Ok(roots.clone());
        }
        let native = spawn_blocking(rustls_native_certs::load_native_certs).await?.certs;
        let roots = TrustStore::new(native.into_iter().chain(self.additional.clone()).collect());
        Ok(cached.insert((Instant::now(), roots.into())).1.clone())
    }
}

/// Performs a TLS handshake and verifies the server against `roots`. `None` accepts any
/// certificate.
pub(super) async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    host: &str,
    roots: Option<Arc<TrustStore>>,
) -> io::Result<TlsStream<S>> {
    let provider = crypto_provider();
    let verifier = Verifier { roots, algorithms: provider.signature_verification_algorithms };
    let config = ClientConfig::builder_with_provider(provider.into());
    let config = config.with_safe_default_protocol_versions().map_err(io::Error::other)?;
    let config = config.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
    connector.connect(name, stream).await
}

/// Describes a failed handshake and its remedy. `plain_hint` is the remedy if the server does not
/// speak TLS.
pub(super) fn describe_failure(error: &io::Error, plain_hint: &str) -> ConnectionError {
    let untrusted = "the server's certificate is not trusted: add it, or that of its CA, to the \
                     host's trust store, for example under `trust/`";
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidMessage(_)) => ConnectionError::Tls(format!(
            "the server does not speak TLS on this port: {plain_hint}"
        )),
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            ConnectionError::UnknownIssuer(format!(
                "TLS with the server failed (UnknownIssuer): {untrusted}"
            ))
        }
        Some(Error::InvalidCertificate(_) | Error::NoCertificatesPresented) => {
            ConnectionError::InvalidCertificate(format!("TLS with the server failed: {error}"))
        }
        _ => ConnectionError::Tls(format!("TLS with the server failed: {error}")),
    }
}

/// Verifies a server's certificate as OpenSSL does: by a chain to a trusted root, or because it is
/// itself in the trust store. Without `roots`, it accepts any certificate.
#[derive(Debug)]
struct Verifier {
    roots: Option<Arc<TrustStore>>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Checks the validity period and the name of a certificate that is itself trusted. webpki would
/// reject one from `openssl req -x509`, which has the CA flag and often only a common name.
fn verify_trusted_certificate(
    der: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let (_, certificate) =
        x509_parser::parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
    let validity = certificate.validity();
    let now = now.as_secs().cast_signed();
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    let mut common_names = certificate.subject().iter_common_name();
    if matches!(certificate.subject_alternative_name(), Ok(None))
        && common_names.any(|common| {
            common.as_str().is_ok_and(|text| text.eq_ignore_ascii_case(&name.to_str()))
        })
    {
        return Ok(());
    }
    verify_server_name(&ParsedCertificate::try_from(der)?, name)
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.roots {
            None => {}
            Some(roots) if roots.certificates.iter().any(|trusted| trusted == leaf) => {
                verify_trusted_certificate(leaf, name, now)?;
            }
            Some(roots) => {
                let is_self_signed = x509_parser::parse_x509_certificate(leaf)
                    .is_ok_and(|(_, certificate)| certificate.subject() == certificate.issuer());
                let parsed = ParsedCertificate::try_from(leaf)?;
                let all = self.algorithms.all;
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &roots.anchors,
                    intermediates,
                    now,
                    all,
                )
                // webpki would complain about the CA flag, which is not what is wrong.
                .map_err(|error| {
                    if is_self_signed { CertificateError::UnknownIssuer.into() } else { error }
                })?;
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};

    use super::*;

    /// Returns a certificate like that of `openssl req -x509 -subj /CN=cn.test`.
    fn self_signed(names: &[&str], last_year: i32) -> CertificateDer<'static> {
        let names = Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
        let mut params = CertificateParams::new(names).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "cn.test");
        params.not_after = date_time_ymd(last_year, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().into()
    }

    #[test]
    fn self_signed_certificate_is_accepted_only_if_trusted_valid_and_named() {
        let named = self_signed(&["san.test"], 2999);
        let bare = self_signed(&[], 2999);
        let expired = self_signed(&["san.test"], 2001);
        let untrusted = self_signed(&["san.test"], 2999);
        let verifier = Verifier {
            roots: Some(TrustStore::new(vec![named.clone(), bare.clone(), expired.clone()]).into()),
            algorithms: crypto_provider().signature_verification_algorithms,
        };
        let verify = |leaf, name: &str| {
            let name = ServerName::try_from(name).unwrap();
            verifier.verify_server_cert(leaf, &[], &name, &[], UnixTime::now()).map(drop)
        };
        assert_eq!((verify(&named, "san.test"), verify(&bare, "cn.test")), (Ok(()), Ok(())));
        assert!(verify(&named, "cn.test").is_err() && verify(&bare, "san.test").is_err());
        assert_eq!(verify(&expired, "san.test"), Err(CertificateError::Expired.into()));
        assert_eq!(verify(&untrusted, "san.test"), Err(CertificateError::UnknownIssuer.into()));
    }
}
