//! Certificates as a client sees them, with a real verifier.

use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::http::Message;
use crate::netlab::Namespace;
use crate::pages::Secure;
use crate::patience::LATER;

/// A connection to a server whose chain was verified.
#[derive(Debug)]
pub struct Visit(Secure);

impl Visit {
    /// Connects to a port of a host, and verifies the server for this name with these roots in PEM.
    ///
    /// # Errors
    /// What the network or the verifier says.
    pub fn to(host: &Namespace, port: u16, name: &str, roots: &str) -> io::Result<Self> {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(CertificateDer::pem_slice_iter(roots.as_bytes()).flatten());
        let config = ClientConfig::builder().with_root_certificates(store).with_no_client_auth();
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let mut tls = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        let mut stream = host.within(|| TcpStream::connect((Ipv4Addr::LOCALHOST, port)))?;
        stream.set_read_timeout(Some(LATER))?;
        stream.set_nodelay(true)?;
        tls.complete_io(&mut stream)?;
        Ok(Self(StreamOwned::new(tls, stream)))
    }

    /// The serial number of the server's certificate.
    pub fn serial(&self) -> String {
        Issued::of(&self.0.conn.peer_certificates().expect("the handshake is over")[0]).serial
    }

    /// Sends a request, and reads its reply.
    pub fn ask(&mut self, request: &Message) -> io::Result<Message> {
        request.ask(&mut self.0)
    }

    /// Asks with GET.
    pub fn get(&mut self, path: &str) -> io::Result<Message> {
        self.ask(&Message::request("GET", path, ""))
    }
}

/// What a certificate says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issued {
    /// Its serial number, in lower-case hex without leading zero bytes.
    pub serial: String,
    /// Its SubjectPublicKeyInfo, in hex.
    pub key: String,
    /// The size of that key.
    pub key_bits: usize,
    /// When it begins, in milliseconds since 1970.
    pub from_ms: u64,
    /// When it ends.
    pub until_ms: u64,
}

impl Issued {
    /// Reads the first certificate of a chain in PEM.
    pub fn leaf_of(chain: &str) -> Self {
        Self::of(&CertificateDer::from_pem_slice(chain.as_bytes()).expect("a chain is in PEM"))
    }

    fn of(der: &[u8]) -> Self {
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
