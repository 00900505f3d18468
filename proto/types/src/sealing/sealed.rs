//! Sealed (encrypted) values: XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha-03) under an epoch key.
//! The nonces are long enough to be chosen at random for any number of values.

use std::fmt;
use std::str::FromStr;

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};
use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use rand::CryptoRng;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use crate::id::DataCenterId;

/// The key of the JSON object that wraps a sealed value.
pub const MARK: &str = "$sealed";

/// The length of a nonce, in bytes.
const NONCE_LEN: usize = 24;

/// Plaintexts are padded to a multiple of this many bytes, so that a password's length does not
/// leak.
const PADDING_BLOCK_LEN: usize = 32;

/// Identifies an epoch, which is one generation of the cluster's encryption key. It is a prefix of
/// the SHA-256 of that key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EpochId([u8; 16]);

impl fmt::Display for EpochId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

impl FromStr for EpochId {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let bytes = HEXLOWER.decode(text.as_bytes()).map_err(drop)?;
        bytes.try_into().map(Self).map_err(drop)
    }
}

/// The location of a sealed value. It is authenticated, so the value cannot be decrypted anywhere
/// else.
#[derive(Debug, Clone, Copy)]
pub struct SecretLocation<'p> {
    /// The cluster ID.
    pub datacenter: DataCenterId,
    /// The document.
    pub path: &'p str,
    /// The field.
    pub field: &'p str,
}

impl SecretLocation<'_> {
    /// Returns the AEAD associated data. The zero-byte separator cannot occur in a path or field
    /// name.
    fn associated_data(&self, epoch: &EpochId) -> Vec<u8> {
        let path = self.path.as_bytes();
        let field = self.field.as_bytes();
        [b"peerage secret 1", &self.datacenter.0[..], &epoch.0, path, &[0], field].concat()
    }
}

/// The symmetric key that encrypts the cluster's secrets during one epoch (key generation). It is
/// wiped from memory when it is dropped.
#[derive(Clone)]
pub struct EpochKey(pub(super) Zeroizing<[u8; 32]>);

impl EpochKey {
    /// Generates a random key.
    pub fn random(rng: &mut impl CryptoRng) -> Self {
        let mut key = Zeroizing::new([0; 32]);
        rng.fill_bytes(&mut *key);
        Self(key)
    }

    /// Returns the ID of this key's epoch.
    pub fn id(&self) -> EpochId {
        let hash = Sha256::new().chain_update(b"peerage epoch 1").chain_update(*self.0).finalize();
        EpochId(*hash.first_chunk().expect("a SHA-256 has 32 bytes"))
    }

    /// Encrypts `value`, binding it to its location.
    pub fn seal(&self, location: SecretLocation, value: &Value, rng: &mut impl CryptoRng) -> Value {
        let mut text = Zeroizing::new(value.to_string().into_bytes());
        // Pad with spaces to hide the exact length; JSON parsers ignore trailing spaces.
        let length = text.len().next_multiple_of(PADDING_BLOCK_LEN);
        text.resize(length, b' ');
        let mut nonce = [0; NONCE_LEN];
        rng.fill_bytes(&mut nonce);
        let epoch = self.id();
        let payload = Payload { msg: &text, aad: &location.associated_data(&epoch) };
        let sealed = self.cipher().encrypt(&XNonce::from(nonce), payload);
        let sealed = sealed.expect("a value is far shorter than what one nonce may seal");
        let bytes = BASE64URL_NOPAD.encode(&[&nonce[..], &sealed].concat());
        json!({ MARK: format!("{epoch}.{bytes}") })
    }

    /// Decrypts a value. Returns `None` unless it was sealed with this key for this location.
    pub fn open(&self, location: SecretLocation, value: &Value) -> Option<Value> {
        let (epoch, bytes) = split_epoch_and_ciphertext(value)?;
        let bytes = BASE64URL_NOPAD.decode(bytes.as_bytes()).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk::<NONCE_LEN>()?;
        let payload = Payload { msg: sealed, aad: &location.associated_data(&epoch) };
        let text = Zeroizing::new(self.cipher().decrypt(&XNonce::from(*nonce), payload).ok()?);
        serde_json::from_slice(&text).ok()
    }

    fn cipher(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new(&(*self.0).into())
    }
}

impl fmt::Debug for EpochKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EpochKey({})", self.id())
    }
}

/// Returns whether a JSON value has the form of a sealed (encrypted) value.
pub fn is_sealed(value: &Value) -> bool {
    split_epoch_and_ciphertext(value).is_some()
}

/// Returns the ID of the key that `value` was encrypted with, or `None` if it is not encrypted.
pub fn epoch_of(value: &Value) -> Option<EpochId> {
    Some(split_epoch_and_ciphertext(value)?.0)
}

fn split_epoch_and_ciphertext(value: &Value) -> Option<(EpochId, &str)> {
    let object = value.as_object().filter(|object| object.len() == 1)?;
    let (epoch, bytes) = object.get(MARK)?.as_str()?.split_once('.')?;
    Some((epoch.parse().ok()?, bytes))
}
