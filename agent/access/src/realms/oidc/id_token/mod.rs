//! Validates an ID token (OpenID Connect Core 1.0, section 3.1.3.7).

use aws_lc_rs::signature::{
    self, EcdsaVerificationAlgorithm, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey,
};
use data_encoding::BASE64URL_NOPAD;
use serde_json::Value;

use super::claims::strings;
use crate::realms::error::{RealmError, RealmErrorKind};
use crate::realms::provider::excerpt;

/// The difference between this node's clock and the provider's that is tolerated, in seconds.
pub(super) const CLOCK_LEEWAY_S: u64 = 120;

pub(super) const CLOCK_REMEDY: &str = "synchronize the clocks of this node and of the provider";
pub(super) const ALGORITHM_REMEDY: &str =
    "have the provider sign this client's ID tokens with RS256 or ES256, without encryption";

/// The first byte of an elliptic-curve point that is given by both of its coordinates.
const UNCOMPRESSED_POINT: u8 = 4;

/// A signature algorithm of RFC 7518. There is none with a shared key, and no `none`.
#[derive(Clone, Copy)]
enum Algorithm {
    Rsa(&'static RsaParameters),
    /// With the name of the curve, and the length of a coordinate in bytes.
    Ecdsa(&'static EcdsaVerificationAlgorithm, &'static str, usize),
}

static ALGORITHMS: [(&str, Algorithm); 5] = [
    ("RS256", Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256)),
    ("RS512", Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512)),
    ("PS256", Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA256)),
    ("ES256", Algorithm::Ecdsa(&signature::ECDSA_P256_SHA256_FIXED, "P-256", 32)),
    ("ES384", Algorithm::Ecdsa(&signature::ECDSA_P384_SHA384_FIXED, "P-384", 48)),
];

impl Algorithm {
    /// Whether a JSON Web Key may be used with this algorithm, which has this name.
    fn fits(self, name: &str, key: &Value) -> bool {
        let has_type = match self {
            Self::Rsa(_) => key["kty"] == "RSA",
            Self::Ecdsa(_, curve, _) => key["kty"] == "EC" && key["crv"] == curve,
        };
        has_type
            && (key["use"].is_null() || key["use"] == "sig")
            && (key["alg"].is_null() || key["alg"] == name)
    }

    /// Returns `Some` if the key is well-formed and the signature is valid.
    fn verify(self, key: &Value, message: &[u8], signature: &[u8]) -> Option<()> {
        match self {
            Self::Rsa(parameters) => {
                let public_key =
                    RsaPublicKeyComponents { n: key_number(key, "n")?, e: key_number(key, "e")? };
                public_key.verify(parameters, message, signature).ok()
            }
            Self::Ecdsa(algorithm, _, length) => {
                let x = key_coordinate(key, "x", length)?;
                let y = key_coordinate(key, "y", length)?;
                let point = [vec![UNCOMPRESSED_POINT], x, y].concat();
                UnparsedPublicKey::new(algorithm, point).verify(message, signature).ok()
            }
        }
    }
}

/// Returns a big-endian number of a key without its leading zeros, which some providers add or
/// omit.
fn key_number(key: &Value, name: &str) -> Option<Vec<u8>> {
    let bytes = decode(key[name].as_str()?)?;
    Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Returns a coordinate of a key, padded with leading zeros to `length` bytes.
fn key_coordinate(key: &Value, name: &str, length: usize) -> Option<Vec<u8>> {
    let number = key_number(key, name)?;
    let padding = vec![0; length.checked_sub(number.len())?];
    Some([padding, number].concat())
}

pub(super) fn is_usable_key(key: &Value) -> bool {
    ALGORITHMS.iter().any(|(name, algorithm)| algorithm.fits(name, key))
}

/// The parts of a JWT whose signature has not been checked yet.
struct UnverifiedToken<'t> {
    header: Value,
    claims: Value,
    /// The encoded header and claims, which the signature covers.
    signed: &'t str,
    signature: Vec<u8>,
}

impl<'t> UnverifiedToken<'t> {
    fn parse(token: &'t str) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header = decode_json(header)?;
        // `crit` lists extensions that the recipient must understand, and none is supported.
        if !header["crit"].is_null() {
            return None;
        }
        Some(Self { header, claims: decode_json(claims)?, signed, signature: decode(signature)? })
    }
}

/// What an ID token must match.
pub(super) struct Expectation<'e> {
    pub(super) keys: &'e [Value],
    pub(super) issuer: &'e str,
    pub(super) client_id: &'e str,
    pub(super) nonce: &'e str,
    pub(super) now_s: u64,
}

impl Expectation<'_> {
    /// Returns the claims of a valid token.
    pub(super) fn validate(&self, token: &str) -> Result<Value, RealmError> {
        let claims = self.verify_signature(token)?;
        if claims["iss"] != self.issuer {
            let other = excerpt(claims["iss"].as_str().unwrap_or_default());
            return Err(RealmErrorKind::Issuer.error(
                format!("the ID token is from another issuer: {other}"),
                "have the provider use one issuer in its discovery document and its tokens",
            ));
        }

        let is_in_audience = strings(&claims["aud"]).contains(&self.client_id);
        let is_for_other_party = !claims["azp"].is_null() && claims["azp"] != self.client_id;
        if !is_in_audience || is_for_other_party {
            return Err(RealmErrorKind::Audience
                .error("the audience of the ID token is another client", "check client_id"));
        }

        if claims["nonce"] != self.nonce {
            return Err(RealmErrorKind::Nonce
                .error("the nonce of the ID token belongs to another sign-in", "sign in again"));
        }

        let now_s = self.now_s as f64;
        let leeway_s = CLOCK_LEEWAY_S as f64;
        if claims["exp"].as_f64().is_none_or(|expiry| expiry + leeway_s <= now_s) {
            return Err(RealmErrorKind::Clock
                .error("the ID token has expired by this node's clock", CLOCK_REMEDY));
        }
        let starts_later = ["iat", "nbf"]
            .iter()
            .filter_map(|name| claims[name].as_f64())
            .any(|start| start - leeway_s > now_s);
        if starts_later {
            return Err(RealmErrorKind::Clock
                .error("the ID token is not valid yet by this node's clock", CLOCK_REMEDY));
        }
        Ok(claims)
    }

    /// Returns the claims of a JWT that one of the keys has signed. The claims are not checked.
    pub(super) fn verify_signature(&self, token: &str) -> Result<Value, RealmError> {
        let Some(UnverifiedToken { header, claims, signed, signature }) =
            UnverifiedToken::parse(token)
        else {
            return Err(RealmErrorKind::Algorithm
                .error("the provider sent no signed ID token", ALGORITHM_REMEDY));
        };

        let supported = ALGORITHMS.iter().find(|(name, _)| header["alg"] == *name);
        let Some((name, algorithm)) = supported else {
            let name = excerpt(header["alg"].as_str().unwrap_or_default());
            return Err(RealmErrorKind::Algorithm.error(
                format!("the ID token has the unsupported algorithm {name}"),
                ALGORITHM_REMEDY,
            ));
        };

        for key in self.keys {
            let matches_key_id = header["kid"].is_null() || header["kid"] == key["kid"];
            if algorithm.fits(name, key)
                && matches_key_id
                && algorithm.verify(key, signed.as_bytes(), &signature).is_some()
            {
                return Ok(claims);
            }
        }
        Err(RealmErrorKind::Signature.error(
            "the signature of the ID token matches none of the provider's keys",
            "have the provider publish its signing key; an RSA key needs at least 2048 bits",
        ))
    }
}

fn decode_json(text: &str) -> Option<Value> {
    serde_json::from_slice(&decode(text)?).ok()
}

fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64URL_NOPAD.decode(text.trim_end_matches('=').as_bytes()).ok()
}

#[cfg(test)]
mod tests;
