//! Verifies a server's certificate: against certificate authorities, or by its fingerprint.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use data_encoding::HEXUPPER_PERMISSIVE;
use peerage_api::{ApiError, ErrorCode};
use peerage_base::tls::crypto_provider;
use pem::Pem;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use serde::{Deserialize, Serialize};

use super::usage_error;

/// Maximum size of a file with certificates, in bytes.
const CA_FILE_BYTES_MAX: u64 = 1 << 20;

/// The SHA-256 of a certificate, as `peerage status` and browsers show it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Fingerprint([u8; SHA256_OUTPUT_LEN]);

impl Fingerprint {
    fn of(certificate: &[u8]) -> Self {
        Self(digest(&SHA256, certificate).as_ref().try_into().expect("the lengths are equal"))
    }
}

impl FromStr for Fingerprint {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        let bytes = HEXUPPER_PERMISSIVE.decode(text.trim().replace(':', "").as_bytes());
        match bytes.map(<[u8; SHA256_OUTPUT_LEN]>::try_from) {
            Ok(Ok(bytes)) => Ok(Self(bytes)),
            _ => Err(usage_error("a fingerprint is a SHA-256 of 64 hexadecimal digits")
                .hint("`peerage status` on the node shows it, after \"Web UI\"")),
        }
    }
}

impl TryFrom<String> for Fingerprint {
    type Error = ApiError;

    fn try_from(text: String) -> Result<Self, ApiError> {
        text.parse()
    }
}

impl From<Fingerprint> for String {
    fn from(fingerprint: Fingerprint) -> Self {
        fingerprint.to_string()
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02X}")).join(":"))
    }
}

/// Which certificates of a server are accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Trust {
    /// Those that the machine's trust store accepts for the server's name.
    System,
    /// Those that one of these PEM certificates has issued for the server's name.
    Authorities(String),
    /// Exactly this one, whatever its names and dates, as with an SSH host key.
    Pinned(Fingerprint),
}

impl Trust {
    /// Reads the certificates in a PEM file. A key in the same file is left out.
    pub(crate) fn from_ca_file(path: &Path) -> Result<Self, ApiError> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(CA_FILE_BYTES_MAX).read_to_end(&mut bytes))
            .map_err(|error| usage_error(format!("cannot read {}: {error}", path.display())))?;
        let pem: String = CertificateDer::pem_slice_iter(&bytes)
            .flatten()
            .map(|der| pem::encode(&Pem::new("CERTIFICATE", &*der)))
            .collect();
        if pem.is_empty() {
            let message = format!("{} has no certificate in PEM format", path.display());
            return Err(usage_error(message));
        }
        Ok(Self::Authorities(pem))
    }

    /// Returns the TLS configuration that enforces this trust.
    pub(crate) fn to_config(&self) -> Result<ClientConfig, ApiError> {
        let mut roots = RootCertStore::empty();
        let mut pinned = None;
        match self {
            Self::System => {
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            }
            Self::Authorities(pem) => {
                let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
                roots.add_parsable_certificates(certificates);
            }
            Self::Pinned(fingerprint) => pinned = Some(*fingerprint),
        }

        let provider = crypto_provider();
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
        let verifier = Arc::new(Verifier { roots, pinned, algorithms });
        let mut config =
            builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
        // WebSockets need HTTP/1.1.
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

impl fmt::Display for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::System => f.write_str("trusted by this machine"),
            Self::Authorities(_) => f.write_str("issued by the given CA"),
            Self::Pinned(fingerprint) => write!(f, "pinned to {fingerprint}"),
        }
    }
}

/// A certificate that was not accepted.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct UntrustedError {
    pub(crate) fingerprint: Fingerprint,
    reason: String,
}

impl UntrustedError {
    /// Returns the rejection that has ended a handshake, if one has.
    pub(crate) fn find_in(error: &io::Error) -> Option<&Self> {
        match error.get_ref()?.downcast_ref()? {
            Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref(),
            _ => None,
        }
    }
}

#[derive(Debug)]
struct Verifier {
    roots: RootCertStore,
    /// If it is set, `roots` is empty.
    pinned: Option<Fingerprint>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn verify_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &leaf,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )?;
        verify_server_name(&leaf, name)
    }
}

fn describe_rejection(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "it is self-signed, or its CA is not trusted".to_owned()
        }
        Error::InvalidCertificate(error) => error.to_string(),
        error => error.to_string(),
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let fingerprint = Fingerprint::of(leaf);
        let reason = match self.pinned {
            Some(pinned) if pinned == fingerprint => return Ok(ServerCertVerified::assertion()),
            Some(_) => "it differs from the pinned one".to_owned(),
            None => match self.verify_chain(leaf, intermediates, name, now) {
                Ok(()) => return Ok(ServerCertVerified::assertion()),
                Err(error) => describe_rejection(&error),
            },
        };
        let error = OtherError(Arc::new(UntrustedError { fingerprint, reason }));
        Err(CertificateError::Other(error).into())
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
