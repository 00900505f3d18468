//! The cryptography of all TLS connections.

use rustls::crypto::CryptoProvider;

/// Returns ring's algorithms.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but builds much faster than aws-lc"
)]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
