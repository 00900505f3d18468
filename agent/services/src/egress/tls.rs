//! TLS client handshakes, verified against the host's root certificates.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// How long the root certificates are cached before they are reloaded.
const ROOTS_TTL: Duration = Duration::from_secs(300);

/// A cache of the host's root certificates, with their load time.
#[derive(Debug, Default)]
pub(super) struct Roots(Mutex<Option<(Instant, Arc<RootCertStore>)>>);

impl Roots {
    /// Performs a TLS handshake with `host`. Verifies its certificate if `verify_certificate` is
    /// set.
    pub(super) async fn handshake(
        &self,
        stream: TcpStream,
        host: &str,
        verify_certificate: bool,
    ) -> io::Result<TlsStream<TcpStream>> {
        let roots = if verify_certificate { Some(self.cached_or_load().await?) } else { None };
        let secured = handshake(stream, host, roots).await;
        if secured.is_err() {
            // Clear the cached roots after a failure, in case the missing CA is installed before
            // the next attempt.
            *self.0.lock().await = None;
        }
        secured
    }

    async fn cached_or_load(&self) -> io::Result<Arc<RootCertStore>> {
        let mut cached = self.0.lock().await;
        if let Some((_, roots)) = cached.as_ref().filter(|(read, _)| read.elapsed() < ROOTS_TTL) {
            return Ok(roots.clone());
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            spawn_blocking(rustls_native_certs::load_native_certs).await?.certs,
        );
        Ok(cached.insert((Instant::now(), roots.into())).1.clone())
    }
}

/// Performs a TLS handshake and verifies the server against `roots`. `None` accepts any
/// certificate.
pub(super) async fn handshake(
    stream: TcpStream,
    host: &str,
    roots: Option<Arc<RootCertStore>>,
) -> io::Result<TlsStream<TcpStream>> {
    let provider = ring::default_provider();
    let any = Arc::new(AnyCertificate(provider.signature_verification_algorithms));
    let config = ClientConfig::builder_with_provider(provider.into());
    let config = config.with_safe_default_protocol_versions().map_err(io::Error::other)?;
    let config = match roots {
        Some(roots) => config.with_root_certificates(roots),
        None => config.dangerous().with_custom_certificate_verifier(any),
    };
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
    connector.connect(name, stream).await
}

/// A verifier that accepts any certificate.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
