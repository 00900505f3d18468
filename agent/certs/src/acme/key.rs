//! ACME account keys and request signing (JWS, RFC 7515, with ES256).

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use data_encoding::BASE64URL_NOPAD;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::CertError;

/// The private key of an ACME account.
#[derive(Debug)]
pub struct AccountKey(EcdsaKeyPair);

impl AccountKey {
    /// Parses a PEM-encoded PKCS #8 P-256 key.
    ///
    /// # Errors
    /// If the input is anything else.
    pub fn read(pem: &str) -> Result<Self, CertError> {
        let der = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).ok();
        let pair =
            der.and_then(|der| EcdsaKeyPair::from_pkcs8(&ES256, der.secret_pkcs8_der()).ok());
        pair.map(Self).ok_or_else(|| {
            CertError::InvalidKey(
                "the account key is not a P-256 key in PKCS #8 PEM format".to_owned(),
            )
        })
    }

    /// Returns the JWK thumbprint of the public key (RFC 7638).
    pub fn thumbprint(&self) -> String {
        BASE64URL_NOPAD.encode(&Sha256::digest(self.public_jwk().to_string()))
    }

    /// Returns the public key as a JWK, with its members in the order that the thumbprint requires.
    pub(super) fn public_jwk(&self) -> Value {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let x = BASE64URL_NOPAD.encode(x);
        let y = BASE64URL_NOPAD.encode(y);
        json!({"crv": "P-256", "kty": "EC", "x": x, "y": y})
    }

    /// Signs a payload. The header carries the account URL if there is one, otherwise the public
    /// key.
    pub(super) fn sign_jws(
        &self,
        mut header: Value,
        account: Option<&str>,
        payload: &Value,
    ) -> Value {
        header["alg"] = "ES256".into();
        match account {
            Some(account) => header["kid"] = account.into(),
            None => header["jwk"] = self.public_jwk(),
        }
        build_jws(&header, payload, |text| {
            self.0.sign(&SystemRandom::new(), text).expect("the kernel has random numbers")
        })
    }
}

/// Builds a JWS. A `null` payload stands for the empty payload of a POST-as-GET.
pub(super) fn build_jws<S: AsRef<[u8]>>(
    header: &Value,
    payload: &Value,
    sign: impl Fn(&[u8]) -> S,
) -> Value {
    let header = encode_part(header);
    let payload = encode_part(payload);
    let signature = BASE64URL_NOPAD.encode(sign(format!("{header}.{payload}").as_bytes()).as_ref());
    json!({"protected": header, "payload": payload, "signature": signature})
}

fn encode_part(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        value => BASE64URL_NOPAD.encode(value.to_string().as_bytes()),
    }
}
