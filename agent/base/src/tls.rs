//! The cryptography of all TLS connections.

use rustls::crypto::CryptoProvider;

/// Returns the algorithms of AWS-LC. The preferred key exchange is the post-quantum X25519MLKEM768.
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}
