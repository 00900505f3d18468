//! Mock SMTP, HTTP and plain TCP servers on loopback that record what they receive.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;

use data_encoding::BASE64_MIME;
use flate2::read::GzDecoder;
use peerage_base::tls::crypto_provider;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::wait::{LATER, until};

/// The protocol of a mock server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1.
    Http,
    /// HTTP/1.1 over TLS.
    Https,
    /// SMTP with optional STARTTLS.
    Smtp,
    /// SMTP over TLS.
    Smtps,
    /// Reads plain text and sends nothing.
    Text,
    /// Sends one line that never ends.
    Endless,
}

/// A mock server, stopped on drop.
#[derive(Debug)]
pub struct RecordingServer {
    /// The listen port.
    pub port: u16,
    /// The server's certificate for `localhost`, in PEM.
    pub certificate: String,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    tls: Arc<ServerConfig>,
    received: Mutex<Vec<String>>,
    /// Replies that replace the usual one once each: the text that a request or SMTP command must
    /// contain, and the reply.
    replies: Mutex<Vec<(String, String)>>,
    is_down: AtomicBool,
    is_stopped: AtomicBool,
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

impl RecordingServer {
    /// Starts a server on a free port.
    pub fn start(protocol: Protocol) -> Self {
        // The certificate has the CA flag, like one from `openssl req -x509`.
        let mut params = CertificateParams::new(["localhost".to_owned()]).expect("it is a name");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("ring makes such keys");
        let der = params.self_signed(&key).expect("the key signs").der().clone();
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let certificate = format!(
            "-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n",
            BASE64_MIME.encode(&der)
        );
        let tls = ServerConfig::builder_with_provider(crypto_provider().into())
            .with_safe_default_protocol_versions()
            .expect("ring has them")
            .with_no_client_auth()
            .with_single_cert(vec![der], key.into());
        let tls = Arc::new(tls.expect("the key is that of the certificate"));
        let shared = Arc::new(Shared {
            tls,
            received: Mutex::default(),
            replies: Mutex::default(),
            is_down: false.into(),
            is_stopped: false.into(),
        });
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
        let (port, own) = (listener.local_addr().expect("it listens").port(), shared.clone());
        thread::spawn(move || {
            let streams =
                listener.incoming().flatten().take_while(|_| !own.is_stopped.load(SeqCst));
            for stream in streams.filter(|_| !own.is_down.load(SeqCst)) {
                let own = own.clone();
                thread::spawn(move || own.serve_connection(protocol, stream));
            }
        });
        Self { port, certificate, shared }
    }

    /// Simulates an outage, during which new connections are closed immediately.
    pub fn set_down(&self, is_down: bool) {
        self.shared.is_down.store(is_down, SeqCst);
    }

    /// Sends `reply` to the next HTTP request or SMTP command that contains `text`.
    pub fn reply_once(&self, text: &str, reply: &str) {
        let mut replies = self.shared.replies.lock().expect("no thread fails with it");
        replies.push((text.to_owned(), reply.to_owned()));
    }

    /// Returns the data that clients have sent, with one entry per mail, HTTP request or plain-text
    /// connection.
    pub fn received(&self) -> Vec<String> {
        self.shared.received.lock().expect("no thread fails with it").clone()
    }

    /// Waits for the first received entry that contains all of the given substrings, and returns
    /// it.
    #[track_caller]
    pub fn wait_for(&self, substrings: &[&str]) -> String {
        let fits = |one: &String| substrings.iter().all(|word| one.contains(word));
        let got = until(
            &format!("the server gets {substrings:?}"),
            LATER,
            || self.received(),
            |got| got.iter().any(fits),
        );
        got.into_iter().find(fits).expect("it was just found")
    }

    /// Counts the occurrences of a substring in everything received.
    pub fn count_occurrences(&self, substring: &str) -> usize {
        self.received().concat().matches(substring).count()
    }

    /// Like [`count_occurrences`](Self::count_occurrences), without the titles of notifications.
    pub fn count_messages(&self, substring: &str) -> usize {
        without_titles(&self.received().concat()).matches(substring).count()
    }
}

/// Removes the titles, which repeat the start of a message, from notifications of the cluster north.
pub fn without_titles(text: &str) -> String {
    let unfolded = text.replace("\r\n ", " ").replace("\n ", " ");
    let mut parts = unfolded.split("[north] ");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| &part[part.find(['"', '\n', '\\']).unwrap_or(part.len())..]);
    std::iter::once(first).chain(rest).collect()
}

impl Drop for RecordingServer {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, SeqCst);
        // Wakes the accept thread.
        let _ = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port));
    }
}

impl Shared {
    fn serve_connection(&self, protocol: Protocol, stream: TcpStream) -> io::Result<()> {
        let mut stream: Box<dyn Stream> = Box::new(stream);
        match protocol {
            Protocol::Http => self.serve_http(stream),
            Protocol::Https => self.serve_http(self.accept_tls(stream)?),
            Protocol::Smtp => self.serve_smtp(stream),
            Protocol::Smtps => self.serve_smtp(self.accept_tls(stream)?),
            Protocol::Text => io::read_to_string(stream).map(|text| self.record(text)),
            Protocol::Endless => io::copy(&mut io::repeat(b'2'), &mut stream).map(drop),
        }
    }

    fn accept_tls(&self, stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        let connection = ServerConnection::new(self.tls.clone()).map_err(io::Error::other)?;
        Ok(Box::new(StreamOwned::new(connection, stream)))
    }

    fn serve_http(&self, stream: Box<dyn Stream>) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let head = read_up_to(&mut stream, "\r\n\r\n")?;
        let length =
            head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let body = (&mut stream).take(length.unwrap_or(0));
        let body = match head.contains("content-encoding: gzip") {
            true => io::read_to_string(GzDecoder::new(body))?,
            false => io::read_to_string(body)?,
        };
        let request = head + &body;
        let reply = self.take_reply(&request);
        self.record(request);
        stream
            .get_mut()
            .write_all(reply.as_deref().unwrap_or("HTTP/1.1 204 No Content\r\n\r\n").as_bytes())
    }

    fn serve_smtp(&self, mut stream: Box<dyn Stream>) -> io::Result<()> {
        stream.write_all(b"220 localhost\r\n")?;
        let (mut stream, mut transcript) = (BufReader::new(stream), String::new());
        loop {
            let line = read_up_to(&mut stream, "\r\n")?;
            transcript += &line;
            if let Some(reply) = self.take_reply(&line) {
                stream.get_mut().write_all(reply.as_bytes())?;
                transcript += &reply;
                continue;
            }
            let answer = match line.split_whitespace().next().unwrap_or_default() {
                "EHLO" => "250-localhost\r\n250-STARTTLS\r\n250 AUTH PLAIN\r\n",
                "STARTTLS" => {
                    stream.get_mut().write_all(b"220 go on\r\n")?;
                    stream = BufReader::new(self.accept_tls(stream.into_inner())?);
                    continue;
                }
                "AUTH" => "235 welcome\r\n",
                "RCPT" if line.contains("<gone@") => "550 no such user\r\n",
                "DATA" => {
                    stream.get_mut().write_all(b"354 go on\r\n")?;
                    // Undo the soft line breaks of quoted-printable (RFC 2045, section 6.7).
                    self.record(
                        transcript.clone()
                            + &read_up_to(&mut stream, "\r\n.\r\n")?.replace("=\r\n", ""),
                    );
                    "250 taken\r\n"
                }
                "QUIT" => "221 goodbye\r\n",
                _ => "250 ok\r\n",
            };
            stream.get_mut().write_all(answer.as_bytes())?;
        }
    }

    fn take_reply(&self, request: &str) -> Option<String> {
        let mut replies = self.replies.lock().expect("no thread fails with it");
        let at = replies.iter().position(|(text, _)| request.contains(text))?;
        Some(replies.remove(at).1)
    }

    fn record(&self, transcript: String) {
        self.received.lock().expect("no thread fails with it").push(transcript);
    }
}

fn read_up_to(stream: &mut impl BufRead, end: &str) -> io::Result<String> {
    let mut text = String::new();
    while !text.ends_with(end) {
        if stream.read_line(&mut text)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(text)
}
