//! The per-node keys that epoch keys are wrapped with: HPKE in base mode (RFC 9180) with X25519,
//! HKDF-SHA256 and ChaCha20-Poly1305.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use data_encoding::BASE64URL_NOPAD;
use hpke::kem::X25519HkdfSha256;
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable};
use rand::CryptoRng;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use super::sealed::{EpochId, EpochKey};
use crate::id::{DataCenterId, NodeId};
use crate::identity::Keypair;

type Kdf = hpke::kdf::HkdfSha256;
type Cipher = hpke::aead::ChaCha20Poly1305;

/// The length of an encapsulated key, in bytes.
const CAPSULE_LEN: usize = 32;

/// The public half of a [`SealingKey`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SealingId([u8; 32]);

impl fmt::Display for SealingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64URL_NOPAD.encode(&self.0))
    }
}

impl FromStr for SealingId {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).map_err(drop)?;
        bytes.try_into().map(Self).map_err(drop)
    }
}

/// A node's private key for decrypting the cluster's shared encryption keys (epoch keys). It is
/// derived one-way from the seed of the node's identity key, and is never used for signing.
pub struct SealingKey {
    private: <X25519HkdfSha256 as Kem>::PrivateKey,
    public: SealingId,
}

impl SealingKey {
    /// Derives the sealing key from a node's identity key.
    pub fn of(key: &Keypair) -> Self {
        let seed = Zeroizing::new(key.seed());
        let hash = Sha256::new().chain_update(b"peerage sealing 1").chain_update(*seed).finalize();
        let (private, public) = X25519HkdfSha256::derive_keypair(&hash);
        Self { private, public: SealingId(public.to_bytes().into()) }
    }

    /// Returns the public key.
    pub fn public(&self) -> SealingId {
        self.public
    }

    /// Decrypts an epoch key (one generation of the cluster's encryption key) that was wrapped for
    /// this node. Returns `None` if it belongs to another epoch or was wrapped for another node.
    pub fn unwrap_epoch_key(
        &self,
        datacenter: DataCenterId,
        me: &NodeId,
        epoch: &EpochId,
        wrap: &str,
    ) -> Option<EpochKey> {
        let bytes = BASE64URL_NOPAD.decode(wrap.as_bytes()).ok()?;
        let (capsule, sealed) = bytes.split_first_chunk::<CAPSULE_LEN>()?;
        let capsule = <X25519HkdfSha256 as Kem>::EncappedKey::from_bytes(capsule).ok()?;
        let opened = hpke::single_shot_open::<Cipher, Kdf, X25519HkdfSha256>(
            &OpModeR::Base,
            &self.private,
            &capsule,
            &hpke_info(datacenter, me, epoch),
            sealed,
            &[],
        );
        let plaintext = Zeroizing::new(opened.ok()?);
        let key = EpochKey(Zeroizing::new(plaintext.as_slice().try_into().ok()?));
        (key.id() == *epoch).then_some(key)
    }
}

impl fmt::Debug for SealingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealingKey({})", self.public)
    }
}

impl EpochKey {
    /// Wraps this key for a node. Returns `None` if the node's published key is invalid.
    pub fn wrap_for_node(
        &self,
        datacenter: DataCenterId,
        node: &NodeId,
        to: &SealingId,
        rng: &mut impl CryptoRng,
    ) -> Option<String> {
        let to = <X25519HkdfSha256 as Kem>::PublicKey::from_bytes(&to.0).ok()?;
        let (capsule, sealed) = hpke::single_shot_seal_with_rng::<Cipher, Kdf, X25519HkdfSha256>(
            &OpModeS::Base,
            &to,
            &hpke_info(datacenter, node, &self.id()),
            &*self.0,
            &[],
            rng,
        )
        .ok()?;
        Some(BASE64URL_NOPAD.encode(&[&capsule.to_bytes()[..], &sealed].concat()))
    }
}

/// Returns the HPKE `info` string, which binds a wrapped key to its cluster, node and epoch.
fn hpke_info(datacenter: DataCenterId, node: &NodeId, epoch: &EpochId) -> Vec<u8> {
    [b"peerage wrap 1", &datacenter.0[..], &node.0, epoch.to_string().as_bytes()].concat()
}

/// A node's sealing key, with a cache of the epoch keys that it has unwrapped.
#[derive(Debug)]
pub struct Keyring {
    own: SealingKey,
    unwrapped_keys: Mutex<BTreeMap<EpochId, EpochKey>>,
    /// For each epoch, a wrapped key that this node has already decrypted successfully.
    verified_wraps: Mutex<BTreeMap<EpochId, String>>,
}

impl Keyring {
    /// Creates the keyring for a node's identity key.
    pub fn of(key: &Keypair) -> Self {
        Self {
            own: SealingKey::of(key),
            unwrapped_keys: Mutex::default(),
            verified_wraps: Mutex::default(),
        }
    }

    /// Returns the node's sealing key.
    pub fn own(&self) -> &SealingKey {
        &self.own
    }

    /// Returns whether this node can decrypt the wrapped key `wrap`. The callback attempts the
    /// decryption, and is skipped if the same key succeeded before.
    pub fn is_valid_wrap(
        &self,
        epoch: &EpochId,
        wrap: &str,
        try_unwrap: impl FnOnce() -> bool,
    ) -> bool {
        let is_known = lock(&self.verified_wraps).get(epoch).is_some_and(|cached| cached == wrap);
        if !is_known && try_unwrap() {
            lock(&self.verified_wraps).insert(*epoch, wrap.to_owned());
            return true;
        }
        is_known
    }

    /// Returns the cached key of an epoch, or obtains it from `open` and caches it.
    pub fn key(
        &self,
        epoch: &EpochId,
        open: impl FnOnce() -> Option<EpochKey>,
    ) -> Option<EpochKey> {
        let cached = lock(&self.unwrapped_keys).get(epoch).cloned();
        cached.or_else(|| {
            let key = open()?;
            lock(&self.unwrapped_keys).insert(*epoch, key.clone());
            Some(key)
        })
    }
}

fn lock<T>(cache: &Mutex<T>) -> MutexGuard<'_, T> {
    cache.lock().unwrap_or_else(PoisonError::into_inner)
}
