//! A TLS client that inspects server certificates with a real verifier.

use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use peerage_base::tls::crypto_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::http::Message;
use crate::clients::https::HttpsStream;
use crate::netlab::Namespace;
use crate::wait::LATER;

/// A TLS connection to a server whose chain has been verified.
#[derive(Debug)]
pub struct VerifiedClient(HttpsStream);

impl VerifiedClient {
    /// Connects to `port` on `host` and verifies the server for `name` against the PEM `roots`.
    ///
    /// # Errors
    /// If the connection or the verification fails.
    pub fn connect(host: &Namespace, port: u16, name: &str, roots: &str) -> io::Result<Self> {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(CertificateDer::pem_slice_iter(roots.as_bytes()).flatten());
        let config = ClientConfig::builder_with_provider(crypto_provider().into())
            .with_safe_default_protocol_versions()
            .expect("ring has them")
            .with_root_certificates(store)
            .with_no_client_auth();
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let mut tls = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        let mut stream = host.run_inside(|| TcpStream::connect((Ipv4Addr::LOCALHOST, port)))?;
        stream.set_read_timeout(Some(LATER))?;
        stream.set_nodelay(true)?;
        tls.complete_io(&mut stream)?;
        Ok(Self(StreamOwned::new(tls, stream)))
    }

    /// Returns the serial number of the server's certificate.
    pub fn server_cert_serial(&self) -> String {
        IssuedCert::from_der(&self.0.conn.peer_certificates().expect("the handshake is over")[0])
            .serial
    }

    /// Sends a request and reads the response.
    pub fn send(&mut self, request: &Message) -> io::Result<Message> {
        request.send(&mut self.0)
    }

    /// Sends a GET request.
    pub fn get(&mut self, path: &str) -> io::Result<Message> {
        self.send(&Message::new_request("GET", path, ""))
    }
}

/// The fields of a certificate that tests check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedCert {
    /// The serial number, in lowercase hex without leading zero bytes.
    pub serial: String,
    /// The SubjectPublicKeyInfo, in hex.
    pub key: String,
    /// The key size in bits.
    pub key_bits: usize,
    /// Start of validity, in milliseconds since the Unix epoch.
    pub from_ms: u64,
    /// End of validity, in milliseconds since the Unix epoch.
    pub until_ms: u64,
}

impl IssuedCert {
    /// Reads the first certificate of a chain in PEM.
    pub fn from_pem_chain(chain: &str) -> Self {
        Self::from_der(
            &CertificateDer::from_pem_slice(chain.as_bytes()).expect("a chain is in PEM"),
        )
    }

    fn from_der(der: &[u8]) -> Self {
        let (_, leaf) = x509_parser::parse_x509_certificate(der).expect("it is a certificate");
        Self {
            serial: serial_in_hex(leaf.raw_serial()),
            key: HEXLOWER.encode(leaf.public_key().raw),
            key_bits: leaf.public_key().parsed().map_or(0, |key| key.key_size()),
            from_ms: leaf.validity.not_before.timestamp().unsigned_abs() * 1000,
            until_ms: leaf.validity.not_after.timestamp().unsigned_abs() * 1000,
        }
    }
}

pub(super) fn serial_in_hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes).trim_start_matches("00").to_owned()
}
