//! Records of the ACME requests that reach the CA proxy.

use std::net::IpAddr;

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use serde_json::Value;
use x509_parser::prelude::{FromDer, X509CertificationRequest};

use crate::acme::http::Message;
use crate::acme::now_ms;

/// The ACME resource that a request addresses (RFC 8555, section 7.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of the RFC")]
pub enum AcmeResource {
    Directory,
    Nonce,
    NewAccount,
    Account,
    KeyChange,
    NewOrder,
    Order,
    Authorization,
    Challenge,
    Finalize,
    Certificate,
    Revoke,
    RenewalInfo,
    Unknown,
}

impl AcmeResource {
    fn from_path(path: &str) -> Self {
        match path.split('/').nth(1).unwrap_or_default() {
            "dir" => Self::Directory,
            "nonce-plz" => Self::Nonce,
            "sign-me-up" => Self::NewAccount,
            "my-account" => Self::Account,
            "rollover-account-key" => Self::KeyChange,
            "order-plz" => Self::NewOrder,
            "my-order" => Self::Order,
            "authZ" => Self::Authorization,
            "chalZ" => Self::Challenge,
            "finalize-order" => Self::Finalize,
            "certZ" => Self::Certificate,
            "revoke-cert" => Self::Revoke,
            "renewal-info" => Self::RenewalInfo,
            _ => Self::Unknown,
        }
    }
}

/// A request received by the CA proxy.
#[derive(Debug, Clone)]
pub struct LoggedRequest {
    /// The ACME resource requested.
    pub call: AcmeResource,
    /// The client's address.
    pub from: IpAddr,
    /// Arrival time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The JWS payload, or null if there is none.
    pub payload: Value,
    /// The domain names of the order that the request belongs to, sorted and joined by commas.
    pub names: String,
    /// The HTTP status of the response, even if the response was dropped; 0 if there was none.
    pub status: u16,
    /// Whether pebble received and accepted the request.
    pub is_accepted: bool,
    pub(super) url: String,
    pub(super) account: Value,
}

impl LoggedRequest {
    pub(super) fn from_request(request: &Message, from: IpAddr) -> Self {
        let signed = request.json();
        let part = |name| {
            serde_json::from_slice::<Value>(&decode_base64url(&signed[name])).unwrap_or_default()
        };
        let payload = part("payload");
        let identifiers = payload["identifiers"].as_array().into_iter().flatten();
        let mut names: Vec<_> = identifiers.filter_map(|it| it["value"].as_str()).collect();
        names.sort_unstable();
        Self {
            call: AcmeResource::from_path(request.path()),
            from,
            at_ms: now_ms(),
            names: names.join(","),
            payload,
            status: 0,
            is_accepted: false,
            url: format!(
                "https://{}{}",
                request.header("host").unwrap_or_default(),
                request.path()
            ),
            account: part("protected")["kid"].clone(),
        }
    }

    /// Returns the public key in the CSR of a finalize request, as its SubjectPublicKeyInfo in hex.
    pub fn csr_public_key(&self) -> String {
        let der = decode_base64url(&self.payload["csr"]);
        let (_, csr) = X509CertificationRequest::from_der(&der).expect("it holds a CSR");
        HEXLOWER.encode(csr.certification_request_info.subject_pki.raw)
    }
}

pub(super) fn decode_base64url(text: &Value) -> Vec<u8> {
    BASE64URL_NOPAD.decode(text.as_str().unwrap_or_default().as_bytes()).unwrap_or_default()
}
