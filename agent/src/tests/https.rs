//! An HTTPS client for the test agents, acting as a browser or an API client.

use std::net::Ipv4Addr;
use std::sync::Arc;

use peerage_base::tls::crypto_provider;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::agent::Agent;
use super::{DEADLINE, Reply, build_http_request, parse_reply};

/// Accepts any certificate: these tests are not about certificate trust.
#[derive(Debug)]
struct NoCertVerification(CryptoProvider);

impl ServerCertVerifier for NoCertVerification {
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

impl Agent {
    /// Connects to the agent's web UI.
    pub(super) async fn connect_https(&self) -> TlsStream<TcpStream> {
        self.connect_https_from(Ipv4Addr::LOCALHOST, &[]).await
    }

    /// Opens a TLS connection to the agent from the given loopback address, offering the given ALPN
    /// protocols.
    pub(super) async fn connect_https_from(
        &self,
        address: Ipv4Addr,
        protocols: &[&[u8]],
    ) -> TlsStream<TcpStream> {
        let provider = Arc::new(crypto_provider());
        let config = ClientConfig::builder_with_provider(provider.clone());
        let config = config.with_safe_default_protocol_versions().unwrap();
        let anyone = Arc::new(NoCertVerification((*provider).clone()));
        let config = config.dangerous().with_custom_certificate_verifier(anyone);
        let mut config = config.with_no_client_auth();
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        let connector = TlsConnector::from(Arc::new(config));
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((address, 0).into()).unwrap();
        let stream = socket.connect(self.web).await.unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        connector.connect(name, stream).await.unwrap()
    }

    /// Sends a request over HTTPS, with these headers.
    pub(super) async fn request_https(&self, line: &str, headers: &[&str], body: &str) -> Reply {
        let mut stream = self.connect_https().await;
        let exchange = async {
            stream.write_all(&build_http_request(line, headers, body)).await.unwrap();
            let mut answer = Vec::new();
            // A read error is ignored, because the server can close the connection without a TLS
            // `close_notify`.
            let _ = stream.read_to_end(&mut answer).await;
            parse_reply(&answer)
        };
        tokio::time::timeout(DEADLINE, exchange).await.expect("an answer in time")
    }

    /// Sends a request over HTTPS, authenticated by `auth_header` (a cookie or a bearer token).
    pub(super) async fn request_with_auth(
        &self,
        line: &str,
        auth_header: &str,
        body: &str,
    ) -> Reply {
        self.request_https(line, &[auth_header], body).await
    }

    /// Signs in with a one-time link from `peerage ui`, and returns the session's cookie header.
    pub(super) async fn sign_in_as_root(&self) -> String {
        let url = self.run_cli_ok("ui --json").await.json()["url"].as_str().unwrap().to_owned();
        let secret = url.split('#').nth(1).unwrap().to_owned();
        self.sign_in(&format!("link={secret}")).await.expect("the link is good")
    }

    /// Submits the sign-in form. Returns the session's cookie header, or the response if sign-in
    /// failed.
    pub(super) async fn sign_in(&self, form: &str) -> Result<String, Reply> {
        let kind = "content-type: application/x-www-form-urlencoded";
        let reply = self.request_https("POST /sign-in", &[kind], form).await;
        let set = reply.head.lines().find_map(|line| line.strip_prefix("set-cookie: "));
        match set.and_then(|cookie| cookie.split(';').next()) {
            Some(cookie) if reply.status == 303 => Ok(format!("cookie: {cookie}")),
            _ => Err(reply),
        }
    }

    /// Creates a token for a user and returns its `Authorization` header.
    pub(super) async fn create_bearer_header(&self, name: &str, user: &str, scope: &str) -> String {
        let command_line = format!("token create {name} --user {user} --scope {scope}");
        format!("authorization: Bearer {}", self.run_cli_ok(&command_line).await.out.trim())
    }
}
