//! Tests each signature algorithm, and each reason to refuse an ID token.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use data_encoding::BASE64URL_NOPAD;
use serde_json::{Value, json};

use super::{ALGORITHMS, Expectation, decode, is_usable_key};

const ISSUER: &str = "https://id.example.org";
const NOW_S: u64 = 1_800_000_000;
const BAD_SIGNATURE: &str = "matches none of the provider's keys";

fn valid_claims() -> Value {
    json!({
        "iss": ISSUER, "sub": "ada", "aud": "peerage", "nonce": "n-1",
        "iat": NOW_S, "exp": NOW_S + 300,
    })
}

/// Returns an object with some fields changed. Null removes a field.
fn patched(object: &Value, changes: &Value) -> Value {
    let mut fields = object.as_object().unwrap().clone();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    Value::Object(fields)
}

fn encode_json(value: &Value) -> String {
    BASE64URL_NOPAD.encode(value.to_string().as_bytes())
}

/// A token, and the keys that its provider publishes.
struct Sample {
    token: String,
    keys: Vec<Value>,
}

impl Sample {
    /// Returns `valid_claims` as signed by another implementation, Python's `cryptography`.
    fn vector(name: &str) -> Self {
        let vectors: Value = serde_json::from_str(include_str!("vectors.json")).unwrap();
        let token = vectors[name]["token"].as_str().unwrap().to_owned();
        Self { token, keys: vec![vectors[name]["key"].clone()] }
    }

    /// Signs with ES256 and a new key, whatever the header says.
    fn sign(header: &Value, claims: &Value) -> Self {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref()).unwrap();
        let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
        let key = json!({
            "kty": "EC", "crv": "P-256", "kid": "current",
            "x": BASE64URL_NOPAD.encode(x), "y": BASE64URL_NOPAD.encode(y),
        });

        let signed = format!("{}.{}", encode_json(header), encode_json(claims));
        let signature = pair.sign(&random, signed.as_bytes()).unwrap();
        let token = format!("{signed}.{}", BASE64URL_NOPAD.encode(signature.as_ref()));
        Self { token, keys: vec![key] }
    }

    fn with_header(header: &Value) -> Self {
        Self::sign(header, &valid_claims())
    }

    fn with_claims(changes: &Value) -> Self {
        Self::sign(&json!({"alg": "ES256"}), &patched(&valid_claims(), changes))
    }

    fn change_key(mut self, changes: &Value) -> Self {
        self.keys[0] = patched(&self.keys[0], changes);
        self
    }

    fn expectation(&self) -> Expectation<'_> {
        Expectation {
            keys: &self.keys,
            issuer: ISSUER,
            client_id: "peerage",
            nonce: "n-1",
            now_s: NOW_S,
        }
    }

    #[track_caller]
    fn assert_accepted(&self) {
        let claims = self.expectation().validate(&self.token).expect(&self.token);
        assert_eq!(claims["sub"], "ada");
    }

    #[track_caller]
    fn assert_refused(&self, reason: &str) {
        let error = self.expectation().validate(&self.token).expect_err(&self.token);
        assert!(error.message.contains(reason), "{error:?} lacks {reason:?}");
    }
}

#[test]
fn each_algorithm_accepts_its_signature() {
    for name in ["RS256", "RS512", "PS256", "ES256", "ES384"] {
        let sample = Sample::vector(name);
        assert!(is_usable_key(&sample.keys[0]), "{name}");
        assert_eq!(sample.expectation().validate(&sample.token).expect(name), valid_claims());
        sample.change_key(&json!({"alg": name, "use": "sig"})).assert_accepted();
    }
}

#[test]
fn each_algorithm_refuses_a_changed_token() {
    for (name, _) in &ALGORITHMS {
        for (index, replacement) in [
            (0, encode_json(&json!({"alg": name, "typ": "JWT"}))),
            (1, encode_json(&patched(&valid_claims(), &json!({"sub": "bob"})))),
            (2, String::new()),
        ] {
            let sample = Sample::vector(name);
            let mut parts: Vec<&str> = sample.token.split('.').collect();
            parts[index] = &replacement;
            Sample { token: parts.join("."), ..sample }.assert_refused(BAD_SIGNATURE);
        }
    }
}

#[test]
fn unsupported_algorithm_is_refused() {
    for name in [json!("none"), json!("HS256"), json!("es256"), Value::Null] {
        Sample::with_header(&json!({"alg": name})).assert_refused("unsupported algorithm");
    }
}

#[test]
fn malformed_token_or_critical_extension_is_refused() {
    let Sample { token, keys } = Sample::vector("ES256");
    let (unsigned, _) = token.rsplit_once('.').unwrap();
    for token in [
        String::new(),
        unsigned.to_owned(),
        format!("{token}!"),
        format!("AAAA{token}"),
        // An encrypted token has five parts.
        format!("{token}.AAAA.AAAA"),
    ] {
        Sample { token, keys: keys.clone() }.assert_refused("no signed ID token");
    }
    Sample::with_header(&json!({"alg": "ES256", "crit": ["b64"]}))
        .assert_refused("no signed ID token");
}

#[test]
fn key_is_selected_by_its_id_or_else_by_trying_each() {
    Sample::with_header(&json!({"alg": "ES256", "kid": "current"})).assert_accepted();
    Sample::with_header(&json!({"alg": "ES256", "kid": "old"})).assert_refused(BAD_SIGNATURE);

    let Sample { token, keys: signing_keys } = Sample::with_header(&json!({"alg": "ES256"}));
    let mut sample = Sample { token, ..Sample::vector("ES256") };
    sample.assert_refused(BAD_SIGNATURE);
    sample.keys.extend(signing_keys);
    sample.assert_accepted();
}

#[test]
fn unsuitable_key_verifies_nothing() {
    for (name, changes) in [
        ("RS256", json!({"use": "enc"})),
        ("RS256", json!({"alg": "PS256"})),
        ("RS256", json!({"kty": "oct"})),
        ("RS256", json!({"e": null})),
        ("ES256", json!({"kty": "RSA"})),
        ("ES256", json!({"crv": "P-384"})),
        ("ES256", json!({"x": BASE64URL_NOPAD.encode(&[1; 33])})),
    ] {
        Sample::vector(name).change_key(&changes).assert_refused(BAD_SIGNATURE);
    }
    Sample::vector("RS256-1024").assert_refused(BAD_SIGNATURE);
}

#[test]
fn key_may_have_padding_and_more_or_fewer_leading_zeros() {
    let rsa = Sample::vector("RS256");
    let mut modulus = decode(rsa.keys[0]["n"].as_str().unwrap()).unwrap();
    modulus.insert(0, 0);
    rsa.change_key(&json!({"n": data_encoding::BASE64URL.encode(&modulus)})).assert_accepted();

    let ecdsa = Sample::vector("ES256");
    let x = decode(ecdsa.keys[0]["x"].as_str().unwrap()).unwrap();
    let short_x = x.strip_prefix(&[0]).expect("the key was chosen for its leading zero");
    ecdsa.change_key(&json!({"x": BASE64URL_NOPAD.encode(short_x)})).assert_accepted();
}

#[test]
fn wrong_or_missing_claim_is_refused() {
    for (changes, reason) in [
        (json!({"iss": format!("{ISSUER}/")}), "another issuer"),
        (json!({"iss": null}), "another issuer"),
        (json!({"aud": "peerage2"}), "another client"),
        (json!({"aud": ["other"], "azp": "peerage"}), "another client"),
        (json!({"aud": ["peerage", "other"], "azp": "other"}), "another client"),
        (json!({"aud": null}), "another client"),
        (json!({"nonce": "n-2"}), "another sign-in"),
        (json!({"nonce": null}), "another sign-in"),
        (json!({"exp": "never"}), "has expired"),
        (json!({"exp": null}), "has expired"),
    ] {
        Sample::with_claims(&changes).assert_refused(reason);
    }
}

#[test]
fn clocks_may_differ_by_two_minutes() {
    Sample::with_claims(&json!({"exp": NOW_S as f64 - 119.5})).assert_accepted();
    Sample::with_claims(&json!({"exp": NOW_S - 120})).assert_refused("has expired");
    for name in ["iat", "nbf"] {
        Sample::with_claims(&json!({name: NOW_S + 120})).assert_accepted();
        Sample::with_claims(&json!({name: NOW_S + 121})).assert_refused("not valid yet");
    }
}

/// Section 3.1.3.7 of OpenID Connect Core 1.0 with errata set 2 has a client insist on neither
/// claim (steps 4, 5 and 10). The nonce already ties the token to a recent sign-in of this client.
#[test]
fn azp_and_iat_are_optional() {
    Sample::with_claims(&json!({"aud": ["project", "peerage"], "azp": "peerage"}))
        .assert_accepted();
    Sample::with_claims(&json!({"aud": ["project", "peerage"]})).assert_accepted();
    Sample::with_claims(&json!({"iat": null})).assert_accepted();
}
