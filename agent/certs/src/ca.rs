//! The cluster's internal CA: creates roots and signs leaf certificates.

use peerage_certs_proto::Authority;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};
use time::OffsetDateTime;

use super::x509::{self, generation_error};
use crate::CertError;

/// Lifetime of a root, in seconds.
const ROOT_SECONDS: u64 = 10 * 365 * 24 * 3600;

/// A certificate is backdated by its lifetime divided by this, and by at most a day, in case a
/// client's clock is behind.
const BACKDATE_DIVISOR: u64 = 50;
const BACKDATE_SECONDS_MAX: u64 = 24 * 3600;

/// A newly generated root CA.
pub struct Root {
    parameters: CertificateParams,
    key: KeyPair,
}

impl Root {
    /// Generates a root constrained to these domains and networks, or unconstrained if `permitted`
    /// is empty.
    pub fn new(datacenter: &str, permitted: &[String], now_ms: u64) -> Result<Self, CertError> {
        // Add a random suffix: two roots of one cluster need different names, or clients confuse
        // them.
        let name = format!("peerage {datacenter:.40} CA {:08x}", rand::random::<u32>());
        let mut parameters = certificate_params(&[], &name, now_ms, ROOT_SECONDS)?;
        // Allow one CA below this root, for the next root that it cross-signs during a rotation.
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        parameters.name_constraints = (!permitted.is_empty()).then(|| NameConstraints {
            permitted_subtrees: permitted.iter().map(|text| parse_subtree(text)).collect(),
            excluded_subtrees: Vec::new(),
        });
        Ok(Self { parameters, key: KeyPair::generate().map_err(generation_error)? })
    }

    /// Returns the private key, in PEM.
    pub fn key(&self) -> String {
        self.key.serialize_pem()
    }

    /// Returns the self-signed certificate, in PEM.
    pub fn certificate(&self) -> Result<String, CertError> {
        Ok(self.parameters.self_signed(&self.key).map_err(generation_error)?.pem())
    }

    /// Returns the certificate cross-signed by the previous root, in PEM.
    pub fn cross_signed(&self, old_root: &str, old_key: &str) -> Result<String, CertError> {
        let issuer = load_issuer(old_root, old_key)?;
        Ok(self.parameters.signed_by(&self.key, &issuer).map_err(generation_error)?.pem())
    }
}

/// Signs a leaf with a lifetime of `lifetime_seconds` and returns its chain. `ca_key` is the key of
/// the newest root, and `key` that of the leaf, both in PEM.
pub(super) fn sign_leaf_certificate(
    authority: &Authority,
    ca_key: &str,
    key: &str,
    names: &[String],
    now_ms: u64,
    lifetime_seconds: u64,
) -> Result<String, CertError> {
    let root = authority.next_certificate.as_ref().unwrap_or(&authority.certificate);
    let validity = x509::leaf(&x509::certificates(root)?[0])?;
    if validity.from_ms > now_ms {
        return Err(CertError::Generation(
            "the root of the internal CA is not valid yet: correct this node's clock, or \
                    run `peerage ca rotate` if the clock is right"
                .to_owned(),
        ));
    }
    if validity.until_ms < now_ms + lifetime_seconds * 1000 {
        return Err(CertError::Generation(
            "the root of the internal CA expires soon: run `peerage ca rotate`".to_owned(),
        ));
    }
    // Prefix the common name so that it does not look like a host name. Some clients would check
    // that against the name constraints.
    let subject = format!("peerage {:.50}", names.first().map_or("", String::as_str));
    let mut parameters = certificate_params(names, &subject, now_ms, lifetime_seconds)?;
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let key = KeyPair::from_pem(key).map_err(generation_error)?;
    let leaf = parameters.signed_by(&key, &load_issuer(root, ca_key)?).map_err(generation_error)?;
    // Without an intermediate the root ends the chain, because servers reject an empty `chain.pem`.
    Ok(leaf.pem() + authority.cross_certificate.as_ref().unwrap_or(root))
}

fn parse_subtree(text: &str) -> GeneralSubtree {
    match text.parse() {
        Ok(network) => GeneralSubtree::IpAddress(network),
        Err(_) => GeneralSubtree::DnsName(text.to_owned()),
    }
}

fn load_issuer(root: &str, key: &str) -> Result<Issuer<'static, KeyPair>, CertError> {
    x509::Chain::checked(root, key).map_err(|why| {
        CertError::Generation(format!(
            "the internal CA is damaged ({why}): see `peerage settings history ca`"
        ))
    })?;
    Issuer::from_ca_cert_pem(root, KeyPair::from_pem(key).map_err(generation_error)?)
        .map_err(generation_error)
}

fn certificate_params(
    names: &[String],
    subject: &str,
    now_ms: u64,
    lifetime_seconds: u64,
) -> Result<CertificateParams, CertError> {
    let from_seconds = (now_ms / 1000)
        .saturating_sub((lifetime_seconds / BACKDATE_DIVISOR).min(BACKDATE_SECONDS_MAX));
    let mut parameters = CertificateParams::new(names).map_err(generation_error)?;
    parameters.not_before = to_date_time(from_seconds)?;
    parameters.not_after = to_date_time(from_seconds + lifetime_seconds)?;
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, subject);
    parameters.use_authority_key_identifier_extension = true;
    // Restrict the certificate to TLS servers. For a root, this prevents signing code or email,
    // which name constraints do not cover.
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(parameters)
}

fn to_date_time(unix_seconds: u64) -> Result<OffsetDateTime, CertError> {
    OffsetDateTime::from_unix_timestamp(unix_seconds.cast_signed()).map_err(generation_error)
}
