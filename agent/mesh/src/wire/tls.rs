//! TLS 1.3 with raw public keys (RFC 7250) on both sides. A node is identified by its Ed25519 key,
//! so there are no certificates, names or authorities.
//!
//! Session resumption is disabled, because a ticket could let a key back in that has since been
//! refused. This module does not authorize keys. It only checks that a dialled node presents the
//! expected one.

use std::sync::{Arc, OnceLock};

use peerage_base::tls::crypto_provider;
use peerage_cluster::admission::verdict::Binding;
use peerage_cluster::wire::{ALPN_BULK, ALPN_JOIN, ALPN_MEMBER};
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::aws_lc_rs::kx_group;
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    PeerIncompatible, SignatureScheme,
};

/// DER prefix of an Ed25519 SubjectPublicKeyInfo (RFC 8410).
const SPKI_PREFIX: [u8; 12] =
    [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// DER prefix of an Ed25519 seed in PKCS #8 (RFC 8410).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The dialled host presented a different key than expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the host at that address is node {}, not {}", found.short(), expected.short())]
pub(crate) struct WrongKeyError {
    /// The node that was dialled.
    pub(crate) expected: NodeId,
    /// The node that answered.
    pub(crate) found: NodeId,
}

#[derive(Clone)]
pub(crate) struct Identity {
    provider: Arc<CryptoProvider>,
    key: Arc<CertifiedKey>,
    own_id: NodeId,
}

impl Identity {
    /// Creates the TLS identity from the node's key pair.
    ///
    /// # Errors
    /// rustls rejects the key, which cannot happen for a valid [`Keypair`].
    pub(crate) fn new(keypair: &Keypair) -> Result<Self, Error> {
        // X25519 is for nodes of 0.4, and costs nothing because the hybrid key share contains one for
        // it. With rustls's default groups, each dial would also compute a P-384 key.
        let kx_groups = vec![kx_group::X25519MLKEM768, kx_group::X25519];
        let provider = CryptoProvider { kx_groups, ..crypto_provider() };
        let pkcs8 = [PKCS8_PREFIX.as_slice(), &keypair.seed()].concat();
        let key = provider.key_provider.load_private_key(PrivatePkcs8KeyDer::from(pkcs8).into())?;
        let spki = [SPKI_PREFIX.as_slice(), keypair.node_id().as_bytes()].concat();
        let key = Arc::new(CertifiedKey::new(vec![CertificateDer::from(spki)], key));
        Ok(Self { provider: Arc::new(provider), key, own_id: keypair.node_id() })
    }

    pub(crate) fn is_self(&self, node: NodeId) -> bool {
        self.own_id == node
    }

    /// Returns a server config for all ALPN protocols that accepts any client that proves its key.
    pub(crate) fn server_config(&self) -> Result<QuicServerConfig, Error> {
        let mut config = self.tcp_server_config()?;
        // The server's order decides.
        config.alpn_protocols = [ALPN_MEMBER, ALPN_JOIN, ALPN_BULK].map(<[u8]>::to_vec).to_vec();
        QuicServerConfig::try_from(config).map_err(|e| Error::General(e.to_string()))
    }

    /// Returns a server config without ALPN that accepts any client that proves its key.
    pub(crate) fn tcp_server_config(&self) -> Result<rustls::ServerConfig, Error> {
        let verifier = AnyKeyVerifier { provider: self.provider.clone() };
        let mut config = rustls::ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(self.key.clone())));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// Returns a client config pinned to the key of `expected`. Any other key fails the handshake
    /// and is stored in the returned cell.
    pub(crate) fn client_config(
        &self,
        expected: NodeId,
        alpn: &[u8],
    ) -> Result<(QuicClientConfig, Arc<OnceLock<WrongKeyError>>), Error> {
        let key_mismatch = Arc::new(OnceLock::new());
        let mut config = self.pinned_client_config(expected, key_mismatch.clone())?;
        config.alpn_protocols = vec![alpn.to_vec()];
        let config =
            QuicClientConfig::try_from(config).map_err(|e| Error::General(e.to_string()))?;
        Ok((config, key_mismatch))
    }

    /// Returns a client config without ALPN that is pinned to the key of `expected`.
    pub(crate) fn tcp_client_config(
        &self,
        expected: NodeId,
    ) -> Result<rustls::ClientConfig, Error> {
        self.pinned_client_config(expected, Arc::default())
    }

    fn pinned_client_config(
        &self,
        expected: NodeId,
        key_mismatch: Arc<OnceLock<WrongKeyError>>,
    ) -> Result<rustls::ClientConfig, Error> {
        let verifier =
            PinnedKeyVerifier { expected, key_mismatch, provider: self.provider.clone() };
        let mut config = rustls::ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                self.key.clone(),
            )));
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        Ok(config)
    }
}

/// Returns the remote node id of an established connection.
pub(crate) fn peer_node_id(connection: &quinn::Connection) -> Option<NodeId> {
    let identity = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    node_id_from_spki(identity.first()?)
}

/// Returns the remote node id of an established TLS session over TCP.
pub(crate) fn tcp_peer_node_id(session: &rustls::CommonState) -> Option<NodeId> {
    node_id_from_spki(session.peer_certificates()?.first()?)
}

pub(crate) fn negotiated_alpn(connection: &quinn::Connection) -> Option<Vec<u8>> {
    let data = connection.handshake_data()?;
    data.downcast::<quinn::crypto::rustls::HandshakeData>().ok()?.protocol
}

/// Returns the channel binding for a joiner's proof: a TLS exporter value that both ends share and
/// that is unique to the connection (RFC 5705). Returns `None` before the handshake is complete.
pub fn joining_binding(connection: &quinn::Connection) -> Option<Binding> {
    let mut binding = Binding::default();
    connection.export_keying_material(&mut binding, b"EXPORTER-peerage-join", b"").ok()?;
    Some(binding)
}

/// Returns an id for the connection that only its two ends can derive. Returns zero, which matches
/// no connection, before the handshake is complete.
pub(crate) fn derive_connection_id(connection: &quinn::Connection) -> u64 {
    let mut name = [0; 8];
    let label = b"EXPORTER-peerage-connection-name";
    match connection.export_keying_material(&mut name, label, b"") {
        Ok(()) => u64::from_be_bytes(name),
        Err(_) => 0,
    }
}

fn node_id_from_spki(spki: &CertificateDer<'_>) -> Option<NodeId> {
    let key = spki.strip_prefix(SPKI_PREFIX.as_slice())?;
    Some(NodeId(key.try_into().ok()?))
}

fn verify_handshake_signature(
    provider: &CryptoProvider,
    message: &[u8],
    spki: &CertificateDer<'_>,
    dss: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    if dss.scheme != SignatureScheme::ED25519 {
        return Err(Error::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon));
    }
    let spki = SubjectPublicKeyInfoDer::from(spki.as_ref());
    verify_tls13_signature_with_raw_key(
        message,
        &spki,
        dss,
        &provider.signature_verification_algorithms,
    )
}

fn tls13_required_error<T>() -> Result<T, Error> {
    Err(Error::PeerIncompatible(PeerIncompatible::Tls13RequiredForQuic))
}

/// The dialler's verifier, which accepts only the expected node's key.
#[derive(Debug)]
struct PinnedKeyVerifier {
    expected: NodeId,
    key_mismatch: Arc<OnceLock<WrongKeyError>>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedKeyVerifier {
    fn verify_server_cert(
        &self,
        spki: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match node_id_from_spki(spki) {
            Some(found) if found == self.expected => Ok(ServerCertVerified::assertion()),
            Some(found) => {
                let key_mismatch = WrongKeyError { expected: self.expected, found };
                // A handshake presents only one key, so the cell is still empty.
                let _ = self.key_mismatch.set(key_mismatch);
                Err(CertificateError::Other(OtherError(Arc::new(key_mismatch))).into())
            }
            None => Err(CertificateError::BadEncoding.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        tls13_required_error()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        spki: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake_signature(&self.provider, message, spki, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

/// The acceptor's verifier, which accepts any Ed25519 key. Authorization happens in the hello
/// exchange.
#[derive(Debug)]
struct AnyKeyVerifier {
    provider: Arc<CryptoProvider>,
}

impl ClientCertVerifier for AnyKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        spki: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match node_id_from_spki(spki) {
            Some(_) => Ok(ClientCertVerified::assertion()),
            None => Err(CertificateError::BadEncoding.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        tls13_required_error()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        spki: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake_signature(&self.provider, message, spki, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConnection, Connection, HandshakeKind, NamedGroup, ServerConnection};

    use super::*;

    fn identity(seed: u8) -> Identity {
        Identity::new(&Keypair::from_seed([seed; 32])).unwrap()
    }

    /// Returns an identity with the groups that 0.4 offers, in its order.
    fn classical_identity(seed: u8) -> Identity {
        let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
        let provider = Arc::new(CryptoProvider { kx_groups, ..crypto_provider() });
        Identity { provider, ..identity(seed) }
    }

    fn transfer(from: &mut Connection, to: &mut Connection) {
        let mut bytes = Vec::new();
        while from.wants_write() {
            from.write_tls(&mut bytes).unwrap();
        }
        to.read_tls(&mut bytes.as_slice()).unwrap();
        to.process_new_packets().unwrap();
    }

    /// Returns the group on which the two agree in a single round trip.
    fn negotiated_group(client: &Identity, server: &Identity) -> NamedGroup {
        let config = Arc::new(client.tcp_client_config(server.own_id).unwrap());
        let name = "node".try_into().unwrap();
        let mut client = Connection::from(ClientConnection::new(config, name).unwrap());
        let config = Arc::new(server.tcp_server_config().unwrap());
        let mut server = Connection::from(ServerConnection::new(config).unwrap());

        transfer(&mut client, &mut server);
        transfer(&mut server, &mut client);

        assert_eq!(client.handshake_kind(), Some(HandshakeKind::Full));
        client.negotiated_key_exchange_group().unwrap().name()
    }

    #[test]
    fn key_exchange_is_post_quantum() {
        assert_eq!(negotiated_group(&identity(1), &identity(2)), NamedGroup::X25519MLKEM768);
    }

    #[test]
    fn handshake_with_a_classical_peer_needs_no_retry() {
        assert_eq!(negotiated_group(&classical_identity(1), &identity(2)), NamedGroup::X25519);
        assert_eq!(negotiated_group(&identity(1), &classical_identity(2)), NamedGroup::X25519);
    }
}
