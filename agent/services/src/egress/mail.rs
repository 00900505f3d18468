//! Composes mail and sends it over SMTP (RFC 5321).

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use lettre::Message;
use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream, TlsParameters};
use lettre::transport::smtp::extension::{ClientId, MailBodyParameter, MailParameter};
use lettre::transport::smtp::{self, commands};
use peerage_host::config::host_name;
use peerage_model::notify::{Mail, NotificationMessage, Security, Smtp};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf, Take};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::warn;

use super::Egress;

/// Timeout for `QUIT` after the server has accepted the mail.
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of bytes read from the server per connection.
const READ_BYTES_MAX: u64 = 256 * 1024;

/// Builds one mail from these notifications.
///
/// # Errors
/// A sender or recipient address is invalid.
pub fn compose(mail: &Mail, notifications: &[NotificationMessage]) -> Result<Message, String> {
    let address = |text: &str| {
        text.parse().map_err(|error| format!("{text} is not a valid mail address: {error}"))
    };
    let from = mail.from_address.clone().unwrap_or_else(|| format!("peerage@{}", host_name()));
    let from = Mailbox::new(Some(mail.author.clone()), address(&from)?);
    let id = format!("<{:032x}@{}>", rand::random::<u128>(), from.email.domain());
    let (subject, text) = NotificationMessage::mail(notifications);
    let mut head = Message::builder().from(from).subject(subject).message_id(Some(id));
    for to in &mail.mailto {
        head = head.to(Mailbox::new(None, address(to)?));
    }
    head.header(ContentType::TEXT_PLAIN)
        .body(text)
        .map_err(|error| format!("the mail cannot be made: {error}"))
}

impl Egress {
    /// Sends a mail through an SMTP server.
    ///
    /// # Errors
    /// The server is unreachable or untrusted, or rejects the user or the mail. The error includes
    /// the server's reply.
    pub async fn send_mail(&self, to: &Smtp, mail: &Message) -> Result<(), String> {
        let (stream, hello) =
            (self.connect_tcp(&to.server, to.port()).await?, ClientId::Domain(host_name()));
        let sending = async {
            let peer = stream.peer_addr()?;
            let stream = match to.mode {
                Security::Tls => {
                    limit_reads(self.roots.handshake(stream, &to.server, true).await?, peer)
                }
                Security::Starttls | Security::Insecure => limit_reads(stream, peer),
            };
            let mut connection =
                AsyncSmtpConnection::connect_with_transport(stream, &hello).await?;
            if to.mode == Security::Starttls {
                let name = to.server.clone();
                // Use a blocking thread, because this loads the host's root certificates from disk.
                let tls = spawn_blocking(move || TlsParameters::new(name)).await??;
                connection.starttls(tls, &hello).await?;
            }
            if let Some(user) = to.username.clone() {
                let credentials = Credentials::new(user, to.password.clone().unwrap_or_default());
                connection.auth(DEFAULT_MECHANISMS, &credentials).await?;
            }
            send_to_recipients(&mut connection, mail).await?;
            let _ = timeout(QUIT_TIMEOUT, connection.quit()).await;
            Ok(())
        };
        sending.await.map_err(|error: Box<dyn std::error::Error + Send + Sync>| {
            let message = error.to_string().replace(char::is_control, " ");
            format!("the mail server did not take the mail: {message:.300}")
        })
    }
}

/// Sends a mail to every recipient that the server accepts, so that one stale address does not
/// block the others.
async fn send_to_recipients(
    connection: &mut AsyncSmtpConnection,
    mail: &Message,
) -> Result<(), smtp::Error> {
    let (envelope, text) = (mail.envelope(), mail.formatted());
    // Non-ASCII text can only come from an address, since everything else is encoded. It requires
    // SMTPUTF8 (RFC 6531).
    let options = match text.is_ascii() {
        true => Vec::new(),
        false => {
            vec![MailParameter::SmtpUtfEight, MailParameter::Body(MailBodyParameter::EightBitMime)]
        }
    };
    connection.command(commands::Mail::new(envelope.from().cloned(), options)).await?;
    let mut left = envelope.to().len();
    for to in envelope.to() {
        match connection.command(commands::Rcpt::new(to.clone(), Vec::new())).await {
            Err(error) if error.is_permanent() && left > 1 => {
                warn!(
                    "the mail server takes no mail for {to}: {:.300}",
                    error.to_string().replace(char::is_control, " ")
                );
                left -= 1;
            }
            answer => drop(answer?),
        }
    }
    connection.command(commands::Data).await?;
    connection.message(&text).await.map(drop)
}

/// A stream that reports EOF after [`READ_BYTES_MAX`]. Needed because lettre reads a whole line
/// before it checks the length.
#[derive(Debug)]
struct ReadLimited<S> {
    stream: Take<S>,
    peer: SocketAddr,
}

fn limit_reads<S: AsyncRead + 'static>(stream: S, peer: SocketAddr) -> Box<dyn AsyncTokioStream>
where
    ReadLimited<S>: AsyncTokioStream,
{
    Box::new(ReadLimited { stream: stream.take(READ_BYTES_MAX), peer })
}

impl<S: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> AsyncTokioStream for ReadLimited<S> {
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
        Pin::new(self.stream.get_mut()).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.stream.get_mut()).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.stream.get_mut()).poll_shutdown(cx)
    }
}
