//! A minimal HTTPS client for an agent's web port.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use peerage_base::tls::crypto_provider;
use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme, StreamOwned};

use crate::Agent;

/// Timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A TLS connection to an agent's web port that accepts any certificate.
pub type HttpsStream = StreamOwned<ClientConnection, TcpStream>;

/// Connects to an agent's web port from the loopback address `from`, to simulate another host.
///
/// # Errors
/// If the connection or the TLS setup fails.
///
/// # Panics
/// If the agent does not serve the web UI.
pub fn connect_https(agent: &Agent, from: Ipv4Addr) -> io::Result<HttpsStream> {
    connect_with_alpn(agent, from, b"http/1.1")
}

/// Like [`connect_https`], with this ALPN protocol (RFC 7301).
///
/// # Errors
/// If the connection or the TLS setup fails.
///
/// # Panics
/// If the agent does not serve the web UI.
pub fn connect_with_alpn(
    agent: &Agent,
    from: Ipv4Addr,
    protocol: &[u8],
) -> io::Result<HttpsStream> {
    let port = agent.status()["web"]["port"].as_u64().expect("the agent serves the web UI");
    let to = SocketAddr::from((Ipv4Addr::LOCALHOST, port as u16));
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None)?;
    bind(&socket, &SocketAddr::from((from, 0)))?;
    connect(&socket, &to)?;
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.set_nodelay(true)?;
    let provider = Arc::new(crypto_provider());
    let mut config = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCert((*provider).clone())))
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
    let connection = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    Ok(StreamOwned::new(connection, stream))
}

/// Sends a GET with an extra header, and returns the stream once `text` has been received.
///
/// # Errors
/// If the connection breaks.
pub fn open_stream(
    mut stream: HttpsStream,
    path: &str,
    header: &str,
    text: &str,
) -> io::Result<HttpsStream> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{header}\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let (mut received, mut piece) = (String::new(), [0; 4096]);
    while !received.contains(text) {
        let length = stream.read(&mut piece)?;
        if length == 0 {
            return Err(io::Error::other(format!("it ended after {received:?}")));
        }
        received.push_str(&String::from_utf8_lossy(&piece[..length]));
    }
    Ok(stream)
}

/// Sends an HTTPS request with an API token. `line` is the method and the path. Returns the status
/// and the raw response.
///
/// # Panics
/// If the agent does not respond.
pub fn request_with_token(agent: &Agent, token: &str, line: &str, body: &str) -> (u16, String) {
    let headers = format!("Authorization: Bearer {token}\r\nContent-Type: application/json");
    send_request(agent, line, &headers, body)
}

fn send_request(agent: &Agent, line: &str, headers: &str, body: &str) -> (u16, String) {
    let mut stream = connect_https(agent, Ipv4Addr::LOCALHOST).expect("it is taken in");
    let head = format!("{headers}\r\nContent-Length: {}", body.len());
    write!(stream, "{line} HTTP/1.0\r\nHost: localhost\r\n{head}\r\n\r\n{body}").expect("it reads");
    let mut response = String::new();
    // Ignore the read error, which occurs if the agent closes the connection without a TLS
    // `close_notify`.
    let _ = stream.read_to_string(&mut response);
    (
        response.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("it responds"),
        response,
    )
}

/// A session in the web UI, for tests that need no browser.
#[derive(Debug)]
pub struct WebSession {
    cookie: String,
}

impl WebSession {
    /// Signs in with the link of `peerage ui`.
    ///
    /// # Panics
    /// If the sign-in fails.
    pub fn as_root(agent: &Agent) -> Self {
        let output = agent.run_cli(&["ui", "--json"]).assert_exit(0).json();
        let url = output["url"].as_str().expect("a link is a text");
        Self::sign_in(agent, &format!("link={}", url.rsplit('#').next().unwrap_or_default()))
    }

    /// Signs in with a password of letters and spaces.
    ///
    /// # Panics
    /// If the sign-in fails.
    pub fn with_password(agent: &Agent, name: &str, password: &str) -> Self {
        Self::sign_in(agent, &format!("name={name}&password={}", password.replace(' ', "+")))
    }

    fn sign_in(agent: &Agent, form: &str) -> Self {
        let (_, response) = Self { cookie: String::new() }.post(agent, "/sign-in", form);
        let header = response.lines().find_map(|line| line.strip_prefix("set-cookie: "));
        let cookie = header.and_then(|header| header.split(';').next());
        Self { cookie: cookie.unwrap_or_else(|| panic!("no session: {response}")).to_owned() }
    }

    /// Returns the raw response for a page.
    pub fn get(&self, agent: &Agent, url: &str) -> String {
        self.send(agent, &format!("GET {url}"), "").1
    }

    /// Submits an encoded form. Returns the status and the raw response.
    pub fn post(&self, agent: &Agent, url: &str, form: &str) -> (u16, String) {
        self.send(agent, &format!("POST {url}"), form)
    }

    fn send(&self, agent: &Agent, line: &str, form: &str) -> (u16, String) {
        let cookie = &self.cookie;
        let headers =
            format!("Cookie: {cookie}\r\nContent-Type: application/x-www-form-urlencoded");
        send_request(agent, line, &headers, form)
    }
}

/// A verifier that accepts any certificate, since trust is not under test here.
#[derive(Debug)]
struct AcceptAnyCert(CryptoProvider);

impl ServerCertVerifier for AcceptAnyCert {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.3 is spoken here".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
