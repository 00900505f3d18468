//! Certificate management: which node needs a certificate and when, which node orders it, and how
//! orders are scheduled at the CA.
//!
//! Settings hold the desired state: [`Account`], [`Plugin`], [`Spec`] and the cluster's internal
//! [`Authority`]. A [`Record`] in the replica holds each certificate's progress. Every decision is
//! a function of these and the time, so any node can resume another's work. The protocol is ACME
//! (RFC 8555) with renewal information (RFC 9773).

mod account;
mod authority;
mod backup;
mod budget;
mod caa;
mod catalog;
pub mod challenge;
mod fleet;
pub mod imported_key;
mod pause;
mod plan;
mod plugin;
mod progress;
mod queue;
mod reconcile;
mod record;
mod renewal;
mod spec;

#[cfg(any(test, feature = "test-util"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use account::{Account, DIRECTORIES, Limits, check_ca_is_open, open_directories};
pub use authority::Authority;
pub use backup::StoredCertificate;
pub use budget::{Bucket, Limit, RateLimitUsage};
pub use caa::{Caa, CaaError};
pub use catalog::{
    ACCOUNTS, AUTHORITY, CERTS, Catalog, CatalogError, PLUGINS, Setting, SettingError,
};
pub use fleet::Fleet;
pub use pause::{CaRequestKind, Pauses};
pub use peerage_settings::dns_provider::{
    API_URL, DnsProvider, ProviderDataError, ProviderVariable,
};
pub use plan::{Cost, Plan};
pub use plugin::{Challenge, Finding, FollowCname, Method, Plugin, SelfCheck};
pub use queue::{OrderBlocker, OrderBlockers, QueuedOrder};
pub use reconcile::{CertCase, NextAction, Reason};
pub use record::{
    Deployed, Entry, FailedAttempt, Issued, Key, Leaf, Material, Order, Outcome, Permit, Record,
    Revocation, Slot, Source, Step, Window,
};
pub use renewal::retry_delay_ms;
pub use spec::{Files, Issuer, KeyType, Shape, Spec};

const SECOND_MS: u64 = 1000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Returns a hash of `value` that is the same on every node.
pub fn digest(value: &impl serde::Serialize) -> u64 {
    use sha2::Digest as _;
    let hash = sha2::Sha256::digest(serde_json::to_vec(value).unwrap_or_default());
    u64::from_be_bytes(*hash.first_chunk().expect("a SHA-256 has 32 bytes"))
}
