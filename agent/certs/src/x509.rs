//! Keys, certificate requests and certificates (RFC 5280) as PEM strings.

use std::collections::BTreeSet;
use std::net::IpAddr;

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use peerage_certs_proto::{KeyType, Leaf};
use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, RsaKeySize};
use rustls::SignatureScheme;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use sha2::{Digest as _, Sha256};
use x509_parser::error::X509Error;
use x509_parser::prelude::{GeneralName, ParsedExtension, X509Certificate};
use x509_parser::public_key::PublicKey;

use crate::CertError;

/// Maximum number of certificates in a chain.
const CHAIN_MAX: usize = 10;

/// Maximum size of a SubjectPublicKeyInfo. It admits RSA with 4096 bits, the most that 0.4 can use.
const PUBLIC_KEY_BYTES_MAX: usize = 560;

/// A scheme for each supported type of key. P-521 is missing because Chromium rejects it.
const SIGNATURE_SCHEMES: [SignatureScheme; 4] = [
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ED25519,
];

/// Generates a PKCS #8 private key. An RSA key can take seconds.
pub fn generate(kind: KeyType) -> Result<String, CertError> {
    let key = match kind {
        KeyType::P256 => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
        KeyType::P384 => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384),
        KeyType::Rsa2048 => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_2048),
        KeyType::Rsa3072 => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_3072),
        KeyType::Rsa4096 => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_4096),
    };
    Ok(key.map_err(generation_error)?.serialize_pem())
}

/// Returns the id of a private key: the first half of the SHA-256 of its public key.
pub fn key_id(key: &str) -> Result<String, CertError> {
    let der = PrivateKeyDer::from_pem_slice(key.as_bytes());
    let der = der.map_err(|_| {
        CertError::InvalidKey(
            "the key is not a private key in PEM format, or it is password-protected".to_owned(),
        )
    })?;
    let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&der).ok();
    let key = key.filter(|key| key.choose_scheme(&SIGNATURE_SCHEMES).is_some());
    let public_key = key.as_ref().and_then(|key| key.public_key());
    let id =
        public_key.filter(|key| key.len() <= PUBLIC_KEY_BYTES_MAX).map(|key| public_key_id(&key));
    id.ok_or_else(|| {
        CertError::InvalidKey(
            "the key is not RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519".to_owned(),
        )
    })
}

fn public_key_id(public_key: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(public_key)[..16])
}

/// Builds a certificate signing request (RFC 2986), in DER.
pub(super) fn build_signing_request(key: &str, names: &[String]) -> Result<Vec<u8>, CertError> {
    let mut parameters = CertificateParams::new(names).map_err(generation_error)?;
    parameters.distinguished_name = DistinguishedName::new();
    let request = parameters.serialize_request(&KeyPair::from_pem(key).map_err(generation_error)?);
    Ok(request.map_err(generation_error)?.der().to_vec())
}

/// A certificate chain that has been checked against its private key.
pub struct Chain {
    /// The parsed leaf certificate.
    pub leaf: Leaf,
    /// The type of the leaf's key, or the closest type that peerage generates.
    pub key_type: KeyType,
    /// The chain in PEM, with anything other than certificates removed.
    pub pem: String,
}

impl Chain {
    /// Parses a chain, and verifies its signatures and that the leaf matches `key`.
    pub fn checked(chain: &str, key: &str) -> Result<Self, CertError> {
        let ders = certificates(chain)?;
        let parsed =
            ders.iter().map(|der| parse_der_certificate(der)).collect::<Result<Vec<_>, _>>()?;
        if public_key_id(parsed[0].public_key().raw) != key_id(key)? {
            return Err(CertError::InvalidCertificate(
                "the first certificate does not match the private key".to_owned(),
            ));
        }
        for pair in parsed.windows(2) {
            let verdict = pair[0].verify_signature(Some(pair[1].public_key()));
            if verdict.is_err_and(|error| error != X509Error::SignatureUnsupportedAlgorithm) {
                return Err(CertError::InvalidCertificate(
                    "the chain is broken: each certificate must be signed by the next".to_owned(),
                ));
            }
        }
        let key_type = match parsed[0].public_key().parsed() {
            Ok(PublicKey::RSA(key)) if key.key_size() > 3072 => KeyType::Rsa4096,
            Ok(PublicKey::RSA(key)) if key.key_size() > 2048 => KeyType::Rsa3072,
            Ok(PublicKey::RSA(_)) => KeyType::Rsa2048,
            Ok(PublicKey::EC(key)) if key.key_size() > 256 => KeyType::P384,
            _ => KeyType::P256,
        };
        let pem = ders.iter().map(|der| encode_pem("CERTIFICATE", der)).collect();
        Ok(Self { leaf: leaf(&ders[0])?, key_type, pem })
    }
}

/// Parses the certificates in a PEM string. There must be at least one.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, CertError> {
    let ders = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok();
    ders.filter(|ders| (1..=CHAIN_MAX).contains(&ders.len())).ok_or_else(|| {
        CertError::InvalidCertificate(format!(
            "expected 1 to {CHAIN_MAX} certificates in PEM format"
        ))
    })
}

/// Parses the relevant fields of a DER certificate.
pub fn leaf(der: &[u8]) -> Result<Leaf, CertError> {
    let certificate = parse_der_certificate(der)?;
    let mut names = BTreeSet::new();
    let mut renewal_id = None;
    for extension in certificate.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(alt_names) => {
                names.extend(alt_names.general_names.iter().filter_map(subject_alt_name));
            }
            ParsedExtension::AuthorityKeyIdentifier(authority) => {
                // The id for renewal information (RFC 9773, section 4.1).
                renewal_id = authority.key_identifier.as_ref().map(|id| {
                    [id.0, certificate.raw_serial()]
                        .map(|bytes| BASE64URL_NOPAD.encode(bytes))
                        .join(".")
                });
            }
            _ => {}
        }
    }
    let issuer = certificate.issuer().iter_common_name().find_map(|name| name.as_str().ok());
    let validity = certificate.validity();
    let [from_ms, until_ms] = [validity.not_before, validity.not_after]
        .map(|time| u64::try_from(time.timestamp()).unwrap_or(0) * 1000);
    Ok(Leaf {
        serial: HEXLOWER.encode(&certificate.serial.to_bytes_be()),
        names: names.into_iter().collect(),
        issuer: issuer.unwrap_or_default().replace(char::is_control, " "),
        from_ms,
        until_ms,
        renewal_id,
    })
}

/// Returns the SHA-256 of a DER certificate as browsers show it: `AB:CD:...`.
pub fn fingerprint(der: &[u8]) -> String {
    Vec::from_iter(Sha256::digest(der).iter().map(|byte| format!("{byte:02X}"))).join(":")
}

fn subject_alt_name(name: &GeneralName) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            Some(v4.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_string())
        }
        _ => None,
    }
}

fn parse_der_certificate(der: &[u8]) -> Result<X509Certificate<'_>, CertError> {
    match x509_parser::parse_x509_certificate(der) {
        Ok((_, certificate)) => Ok(certificate),
        Err(error) => {
            Err(CertError::InvalidCertificate(format!("a certificate cannot be read: {error}")))
        }
    }
}

pub(super) fn encode_pem(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

pub(super) fn generation_error(error: impl std::fmt::Display) -> CertError {
    CertError::Generation(format!("a key or a certificate cannot be generated: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_keys_are_supported_and_p521_is_not() {
        for kind in [KeyType::P256, KeyType::P384, KeyType::Rsa4096] {
            assert_eq!(key_id(&generate(kind).unwrap()).unwrap().len(), 32);
        }

        let p521 = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512).unwrap();
        assert!(matches!(key_id(&p521.serialize_pem()), Err(CertError::InvalidKey(_))));
    }
}
