//! Opens a TLS connection to a directory, and hands it to `ldap3` through a socket pair.
//!
//! The crate's parser has no limits, and panics on malformed input. This way it reads nothing from
//! a server that has not proved its name, and only a bounded amount from one that has.

use std::io;

use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, StdStream};
use peerage_base::task::spawn;
use peerage_egress::{ConnectionError, Egress};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, split};
use tokio::net::{TcpStream, UnixStream};
use tokio_util::task::AbortOnDropHandle;
use url::Url;

const LDAP_PORT: u16 = 389;
const LDAPS_PORT: u16 = 636;

/// Maximum number of bytes that are read from one connection.
const RECEIVED_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The StartTLS request with the message ID 1 (RFC 4511, section 4.14.1).
const START_TLS: &[u8] = b"\x30\x1d\x02\x01\x01\x77\x18\x80\x161.3.6.1.4.1.1466.20037";
const START_TLS_RESPONSE_BYTES_MAX: usize = 1024;

/// The BER tags of that response.
const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 0x02;
const EXTENDED_RESPONSE: u8 = 0x78;
const ENUMERATED: u8 = 0x0a;

/// Set in the first byte of a BER length if the other bits count the length bytes that follow.
const LONG_FORM: u8 = 0x80;

/// The encoded result code `success`.
const SUCCESS: &[u8] = &[0];

/// The address of a directory server.
pub(in crate::realms) struct Server {
    host: String,
    port: u16,
    uses_start_tls: bool,
}

impl Server {
    /// Parses `ldap://HOST` or `ldaps://HOST`, with an optional port.
    pub(in crate::realms) fn parse(text: &str) -> Option<Self> {
        let url = Url::parse(text).ok()?;
        if url.path().len() > 1 || text.contains(['?', '#', '@', ',', ' ']) {
            return None;
        }
        let (uses_start_tls, default_port) = match url.scheme() {
            "ldap" => (true, LDAP_PORT),
            "ldaps" => (false, LDAPS_PORT),
            _ => return None,
        };
        Some(Self {
            host: url.host_str()?.trim_matches(['[', ']']).to_owned(),
            port: url.port().unwrap_or(default_port),
            uses_start_tls,
        })
    }

    /// Connects, and returns the client with the task that relays its traffic. Dropping the task
    /// closes the connection.
    pub(super) async fn connect(
        &self,
        egress: &Egress,
    ) -> Result<(Ldap, AbortOnDropHandle<()>), ConnectionError> {
        let mut stream = egress.connect_tcp(&self.host, self.port).await?;
        if self.uses_start_tls && !start_tls(&mut stream).await.unwrap_or(false) {
            let why = "the server does not offer StartTLS on this port: enable TLS there, or \
                       use ldaps://";
            return Err(ConnectionError::Tls(why.to_owned()));
        }
        let stream = egress.secure_tcp(stream, &self.host, "for StartTLS, use ldap://").await?;

        let (relay_end, client_end) = UnixStream::pair().map_err(relay_error)?;
        let client_end = client_end.into_std().map_err(relay_error)?;
        let settings = LdapConnSettings::new().set_std_stream(StdStream::Unix(client_end));
        let (driver, ldap) =
            LdapConnAsync::with_settings(settings, "ldapi://pair").await.map_err(relay_error)?;

        let task = spawn(async move {
            let (from_server, mut to_server) = split(stream);
            let (mut from_client, mut to_client) = relay_end.into_split();
            // The end of this half closes its socket, so the driver still reads what has arrived.
            let receive = async move {
                copy(&mut from_server.take(RECEIVED_BYTES_MAX), &mut to_client).await
            };
            // A broken connection fails the client's requests, which report the failure.
            let _ = tokio::join!(receive, copy(&mut from_client, &mut to_server), driver.drive());
        });
        Ok((ldap, AbortOnDropHandle::new(task)))
    }
}

/// Requests StartTLS, and returns whether the server agrees.
async fn start_tls(stream: &mut TcpStream) -> io::Result<bool> {
    stream.write_all(START_TLS).await?;
    let mut response = Vec::new();
    while response.len() < START_TLS_RESPONSE_BYTES_MAX
        && response.first().is_none_or(|tag| *tag == SEQUENCE)
    {
        response.push(stream.read_u8().await?);
        if let Some((message, _)) = split_element(&response, SEQUENCE) {
            return Ok(result_code(message) == Some(SUCCESS));
        }
    }
    Ok(false)
}

/// Returns the encoded result code of a message that holds an extended response.
fn result_code(message: &[u8]) -> Option<&[u8]> {
    let (_message_id, rest) = split_element(message, INTEGER)?;
    let (response, _) = split_element(rest, EXTENDED_RESPONSE)?;
    let (code, _) = split_element(response, ENUMERATED)?;
    Some(code)
}

/// Returns the content of the first BER element, if it is complete and has this tag, and the rest.
fn split_element(bytes: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (length_head, rest) = bytes.strip_prefix(&[tag])?.split_first()?;
    if *length_head < LONG_FORM {
        return rest.split_at_checked(usize::from(*length_head));
    }

    let (length_bytes, rest) = rest.split_at_checked(usize::from(*length_head - LONG_FORM))?;
    let mut length = 0_usize;
    for byte in length_bytes {
        length = length.checked_mul(256)? + usize::from(*byte);
    }
    rest.split_at_checked(length)
}

fn relay_error(error: impl ToString) -> ConnectionError {
    ConnectionError::Unreachable(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Active Directory writes every constructed length with four bytes.
    #[test]
    fn start_tls_response_is_read_with_long_lengths_once_it_is_complete() {
        let response = b"\x30\x84\0\0\0\x10\x02\x01\x01\x78\x84\0\0\0\x07\x0a\x01\x34\x04\0\x04\0";
        assert!((0..response.len()).all(|end| split_element(&response[..end], SEQUENCE).is_none()));
        assert_eq!(result_code(split_element(response, SEQUENCE).unwrap().0), Some(&[52][..]));
    }

    #[test]
    fn server_address_has_a_default_port_and_may_be_ipv6() {
        let parse = |text| {
            Server::parse(text).map(|server| (server.host, server.port, server.uses_start_tls))
        };
        assert_eq!(parse("ldaps://[2001:db8::1]/"), Some(("2001:db8::1".into(), 636, false)));
        assert_eq!(parse("ldap://dc1:3268"), Some(("dc1".into(), 3268, true)));
        for wrong in ["dc1", "ldap://", "ldapi://x", "ldap://a,b", "ldap://a/dc=x", "ldap://u:p@a"]
        {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
