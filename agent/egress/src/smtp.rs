//! Sends mail over SMTP (RFC 5321).

use std::io::{self, Cursor};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use lettre::Message;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream};
use lettre::transport::smtp::extension::{ClientId, MailBodyParameter, MailParameter};
use lettre::transport::smtp::{self, commands};
use peerage_monitor_proto::notify::{FailureKind, Security, Smtp};
use tokio::io::{
    AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, Chain, ReadBuf,
    Take,
};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use super::mail_name::hello_name;
use super::{ConnectionError, DeliveryError, Egress, tls};

/// Timeout for the server's greeting. Postfix's postscreen delays it by six seconds.
const GREETING_TIMEOUT: Duration = Duration::from_secs(12);

/// Timeout for `QUIT` after the server has accepted the mail.
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of bytes read from the server per connection.
const READ_BYTES_MAX: u64 = 256 * 1024;

/// Length of the code with which each line of a reply starts.
const REPLY_CODE_BYTES: usize = 3;

/// A recipient that the server refused, while it accepted the mail for others.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the mail server refused the recipient {address}: {reply}")]
pub struct RefusedRecipient {
    /// The recipient's mail address.
    pub address: String,
    reply: String,
    /// Whether a later attempt may succeed, as with greylisting.
    pub is_temporary: bool,
}

impl Egress {
    /// Sends a mail through an SMTP server, and returns the recipients that did not get it.
    pub async fn deliver_mail(
        &self,
        to: &Smtp,
        mail: &Message,
    ) -> Result<Vec<RefusedRecipient>, DeliveryError> {
        let mut connection = self.open_smtp(to).await?;
        if let Some(user) = to.username.clone() {
            if connection.server_info().get_auth_mechanism(DEFAULT_MECHANISMS).is_none() {
                let remedy = match to.mode {
                    Security::Insecure => "set mode=starttls, or remove the username",
                    _ => "check the port, or remove the username",
                };
                return Err(refused(format!(
                    "the mail server does not offer authentication on this connection: {remedy}"
                )));
            }
            let credentials = Credentials::new(user, to.password.clone().unwrap_or_default());
            connection.auth(DEFAULT_MECHANISMS, &credentials).await?;
        }
        let refusals = send_to_recipients(&mut connection, mail).await?;
        let _ = timeout(QUIT_TIMEOUT, connection.quit()).await;
        Ok(refusals)
    }

    /// Connects, encrypts as configured, and sends `EHLO`.
    async fn open_smtp(&self, to: &Smtp) -> Result<AsyncSmtpConnection, DeliveryError> {
        let mut stream = self.connect_tcp(&to.server, to.port()).await?;
        let own = stream.local_addr()?;
        let peer = stream.peer_addr()?;
        let hello = hello_name(own.ip());
        if to.mode != Security::Tls
            && timeout(GREETING_TIMEOUT, stream.peek(&mut [0])).await.is_err()
        {
            let why = "the mail server sent no greeting: if this port expects TLS, as 465 does, \
                 set mode=tls";
            return Err(why.to_owned().into());
        }
        let stream = match to.mode {
            Security::Insecure => limit_reads("", stream, peer),
            Security::Tls => limit_reads("", self.start_tls(stream, to).await?, peer),
            // lettre's own STARTTLS cannot use our certificate verifier. It expects a greeting, which
            // a server does not repeat after the handshake.
            Security::Starttls => {
                request_starttls(&mut stream, &hello).await?;
                limit_reads("220 ready\r\n", self.start_tls(stream, to).await?, peer)
            }
        };
        Ok(AsyncSmtpConnection::connect_with_transport(stream, &hello).await?)
    }

    async fn start_tls(
        &self,
        stream: TcpStream,
        to: &Smtp,
    ) -> Result<TlsStream<TcpStream>, ConnectionError> {
        let plain_hint = "set mode=starttls, as port 587 and most servers on port 25 expect";
        let verify_certificate = true;
        let secured = self.roots.handshake(stream, &to.server, verify_certificate).await;
        secured.map_err(|error| tls::describe_failure(&error, plain_hint))
    }
}

/// Runs the plain-text part of STARTTLS (RFC 3207). Anything that the server sends ahead of the
/// handshake is discarded with the buffer, so it cannot pass as encrypted.
async fn request_starttls(stream: &mut TcpStream, hello: &ClientId) -> Result<(), DeliveryError> {
    let (reader, mut writer) = stream.split();
    let mut lines = BufReader::new(reader.take(READ_BYTES_MAX));
    // The empty command reads the greeting. A `-` after the code continues a reply.
    for command in [String::new(), format!("EHLO {hello}\r\n"), "STARTTLS\r\n".to_owned()] {
        writer.write_all(command.as_bytes()).await?;
        let mut line = Vec::new();
        while line.get(REPLY_CODE_BYTES).is_none_or(|separator| *separator == b'-') {
            line.clear();
            if lines.read_until(b'\n', &mut line).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
        if !line.starts_with(b"2") {
            // The address comes from the settings, so quote only what is an SMTP reply.
            let is_reply = line[..REPLY_CODE_BYTES].iter().all(u8::is_ascii_digit);
            let reply = if is_reply {
                one_line(&String::from_utf8_lossy(&line))
            } else {
                "the server does not speak SMTP".into()
            };
            return Err(refused(match command.starts_with("STARTTLS") {
                true => format!(
                    "the mail server does not offer STARTTLS ({reply}): check the port, or set \
                     mode=insecure to send without encryption"
                ),
                false => format!("the mail server rejected the mail: {reply}"),
            }));
        }
    }
    Ok(())
}

/// Sends a mail to every recipient that the server accepts, and returns the others.
async fn send_to_recipients(
    connection: &mut AsyncSmtpConnection,
    mail: &Message,
) -> Result<Vec<RefusedRecipient>, DeliveryError> {
    let envelope = mail.envelope();
    let text = mail.formatted();
    // Non-ASCII text can only come from an address, since everything else is encoded. It requires
    // SMTPUTF8 (RFC 6531).
    let options = if text.is_ascii() {
        Vec::new()
    } else {
        vec![MailParameter::SmtpUtfEight, MailParameter::Body(MailBodyParameter::EightBitMime)]
    };
    connection.command(commands::Mail::new(envelope.from().cloned(), options)).await?;
    let mut refusals = Vec::new();
    for to in envelope.to() {
        match connection.command(commands::Rcpt::new(to.clone(), Vec::new())).await {
            Err(error) if error.status().is_some() => refusals.push(RefusedRecipient {
                address: to.to_string(),
                reply: describe_reply(&error),
                is_temporary: error.is_transient(),
            }),
            answer => drop(answer?),
        }
    }
    if let Some(first) = refusals.first()
        && refusals.len() == envelope.to().len()
    {
        return Err(refused(first.to_string()));
    }
    connection.command(commands::Data).await?;
    connection.message(&text).await?;
    Ok(refusals)
}

fn refused(why: String) -> DeliveryError {
    DeliveryError { why, kind: FailureKind::Refused }
}

fn one_line(text: &str) -> String {
    format!("{:.300}", text.trim().replace(char::is_control, " "))
}

fn describe_reply(error: &smtp::Error) -> String {
    let reply = one_line(&error.to_string());
    if reply.contains("STARTTLS") { format!("{reply}; set mode=starttls") } else { reply }
}

impl From<smtp::Error> for DeliveryError {
    fn from(error: smtp::Error) -> Self {
        let kind =
            if error.status().is_some() { FailureKind::Refused } else { FailureKind::Unreachable };
        Self { why: format!("the mail server rejected the mail: {}", describe_reply(&error)), kind }
    }
}

impl From<io::Error> for DeliveryError {
    fn from(error: io::Error) -> Self {
        format!("the connection to the server broke: {error}").into()
    }
}

/// A stream that reports EOF after [`READ_BYTES_MAX`]. Needed because lettre reads a whole line
/// before it checks the length.
#[derive(Debug)]
struct ReadLimited<S> {
    stream: Chain<Cursor<&'static str>, Take<S>>,
    peer: SocketAddr,
}

/// Wraps a stream for lettre, which reads `prefix` first.
fn limit_reads<S: AsyncRead + 'static>(
    prefix: &'static str,
    stream: S,
    peer: SocketAddr,
) -> Box<dyn AsyncTokioStream>
where
    ReadLimited<S>: AsyncTokioStream,
{
    Box::new(ReadLimited { stream: Cursor::new(prefix).chain(stream.take(READ_BYTES_MAX)), peer })
}

impl<S: AsyncRead + AsyncWrite + std::fmt::Debug + Send + Sync + Unpin> AsyncTokioStream
    for ReadLimited<S>
{
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.peer)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadLimited<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ReadLimited<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(self.stream.get_mut().1.get_mut()).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.stream.get_mut().1.get_mut()).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.stream.get_mut().1.get_mut()).poll_shutdown(cx)
    }
}
