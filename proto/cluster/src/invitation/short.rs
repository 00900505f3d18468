//! The short token format: the terms without field names.
//!
//! The issuer signs, the cluster records and a joiner presents the encoding of [`Terms`] with named
//! fields. The token carries the same data in fewer bytes. The parser re-encodes the terms with
//! named fields and verifies the issuer's signature over the result. Only the token uses the short
//! format, so members of other versions are unaffected.
//!
//! Layout: `flags | cluster ID (16) | cluster name | issuer (32) | issuer name | secret (16) or
//! invitation ID (32) | issued | lifetime | uses? | pattern? | seeds | signature (64)`. Strings and
//! lists are length-prefixed. Lengths and other numbers are LEB128 varints. A seed that is the
//! issuer is written as 0. An address is a family tag and its bytes, or a name tag and a name,
//! followed by the port. If the secret is present, the invitation ID is derived from it.

use std::net::SocketAddr;

use peerage_types::address::{Address, HostName};
use peerage_types::id::{DataCenterId, InviteId, NodeId};
use peerage_types::identity::SIGNATURE_LEN;

use crate::invitation::{SEEDS_MAX, Secret, Seed, Terms, TokenError};

/// Flag bit: the token includes the invitation's secret. The next three flags mark a use limit, a
/// name pattern and a strict invitation.
const WITH_SECRET: u8 = 0x01;
const BOUNDED: u8 = 0x02;
const WITH_PATTERN: u8 = 0x04;
const STRICT: u8 = 0x08;
const KNOWN_FLAGS: u8 = WITH_SECRET | BOUNDED | WITH_PATTERN | STRICT;

/// Tag for a contact member (seed) that is the invitation's issuer, so that its ID is not repeated.
/// [`OTHER`] is followed by the member's ID.
const ISSUER: u8 = 0;
const OTHER: u8 = 1;

/// Tag that precedes an IPv4 address. The next two tags precede an IPv6 address and a host name.
const IPV4: u8 = 4;
const IPV6: u8 = 6;
const NAME: u8 = 10;

/// The decoded content of a token.
#[derive(Debug)]
pub(super) struct Content {
    pub(super) terms: Terms,
    /// The issuer's signature over the encoded terms.
    pub(super) signature: [u8; SIGNATURE_LEN],
    /// The secret, if the token includes it.
    pub(super) secret: Option<Secret>,
}

/// Encodes the terms, their signature and the secret.
pub(super) fn encode_content(
    terms: &Terms,
    signature: &[u8; SIGNATURE_LEN],
    secret: Option<&Secret>,
) -> Vec<u8> {
    let flags = (u8::from(secret.is_some()) * WITH_SECRET)
        | (u8::from(terms.uses.is_some()) * BOUNDED)
        | (u8::from(terms.node_name.is_some()) * WITH_PATTERN)
        | (u8::from(terms.strict) * STRICT);
    let mut out = vec![flags];
    out.extend(terms.datacenter.0);
    write_string(&mut out, &terms.datacenter_name);
    out.extend(terms.issuer.0);
    write_string(&mut out, &terms.issuer_name);
    match secret {
        Some(Secret(secret)) => out.extend(secret),
        None => out.extend(terms.invite.0),
    }
    write_varint(&mut out, terms.issued_ms);
    write_varint(&mut out, terms.expires_ms.wrapping_sub(terms.issued_ms));
    if let Some(uses) = terms.uses {
        write_varint(&mut out, uses.into());
    }
    if let Some(pattern) = &terms.node_name {
        write_string(&mut out, pattern);
    }

    write_varint(&mut out, terms.seeds.len() as u64);
    for seed in &terms.seeds {
        if seed.node == terms.issuer {
            out.push(ISSUER);
        } else {
            out.push(OTHER);
            out.extend(seed.node.0);
        }
        write_varint(&mut out, seed.addresses.len() as u64);
        for address in &seed.addresses {
            write_address(&mut out, address);
        }
    }
    out.extend(signature);
    out
}

/// Decodes the output of [`encode_content`].
///
/// # Errors
/// [`TokenError::Damaged`] if the input is malformed, or [`TokenError::Version`] for an unknown
/// flag or tag.
pub(super) fn decode_content(bytes: &[u8]) -> Result<Content, TokenError> {
    let mut reader = Reader(bytes);
    let [flags] = reader.read_array()?;
    if flags & !KNOWN_FLAGS != 0 {
        return Err(TokenError::Version);
    }

    let datacenter = DataCenterId(reader.read_array()?);
    let datacenter_name = reader.read_string()?;
    let issuer = NodeId(reader.read_array()?);
    let issuer_name = reader.read_string()?;
    let secret = if flags & WITH_SECRET != 0 { Some(Secret(reader.read_array()?)) } else { None };
    let invite = match &secret {
        Some(secret) => secret.key().invite_id(),
        None => InviteId(reader.read_array()?),
    };
    let issued_ms = reader.read_varint()?;
    let expires_ms = issued_ms.wrapping_add(reader.read_varint()?);
    let uses = if flags & BOUNDED != 0 { Some(reader.read_varint()?) } else { None };
    let uses = uses.map(u32::try_from).transpose().map_err(|_| TokenError::Damaged)?;
    let node_name = if flags & WITH_PATTERN != 0 { Some(reader.read_string()?) } else { None };

    let count = reader.read_varint()?;
    if count > SEEDS_MAX as u64 {
        return Err(TokenError::Damaged);
    }
    let seeds = (0..count).map(|_| reader.read_seed(issuer)).collect::<Result<_, _>>()?;
    let signature = reader.read_array()?;
    if !reader.0.is_empty() {
        return Err(TokenError::Damaged);
    }
    let strict = flags & STRICT != 0;
    let terms = Terms {
        datacenter,
        datacenter_name,
        issuer,
        issuer_name,
        invite,
        seeds,
        issued_ms,
        expires_ms,
        uses,
        node_name,
        strict,
    };
    Ok(Content { terms, signature, secret })
}

/// Writes LEB128: seven bits per byte, lowest first, with the top bit set if another byte follows.
fn write_varint(out: &mut Vec<u8>, mut number: u64) {
    while number > 0x7f {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn write_string(out: &mut Vec<u8>, text: &str) {
    write_varint(out, text.len() as u64);
    out.extend(text.as_bytes());
}

fn write_address(out: &mut Vec<u8>, address: &Address) {
    match address {
        Address::Ip(SocketAddr::V4(address)) => {
            out.push(IPV4);
            out.extend(address.ip().octets());
        }
        Address::Ip(SocketAddr::V6(address)) => {
            out.push(IPV6);
            out.extend(address.ip().octets());
        }
        Address::Name { host, .. } => {
            out.push(NAME);
            write_string(out, host.as_str());
        }
    }
    out.extend(address.port().to_be_bytes());
}

/// A cursor over the remaining input.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], TokenError> {
        let (array, rest) = self.0.split_first_chunk().ok_or(TokenError::Damaged)?;
        self.0 = rest;
        Ok(*array)
    }

    fn read_varint(&mut self) -> Result<u64, TokenError> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let [byte] = self.read_array()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(TokenError::Damaged)
    }

    fn read_string(&mut self) -> Result<String, TokenError> {
        let length = usize::try_from(self.read_varint()?).map_err(|_| TokenError::Damaged)?;
        let (text, rest) = self.0.split_at_checked(length).ok_or(TokenError::Damaged)?;
        self.0 = rest;
        String::from_utf8(text.to_vec()).map_err(|_| TokenError::Damaged)
    }

    fn read_seed(&mut self, issuer: NodeId) -> Result<Seed, TokenError> {
        let node = match self.read_array()? {
            [ISSUER] => issuer,
            [OTHER] => NodeId(self.read_array()?),
            _ => return Err(TokenError::Version),
        };
        // Each address consumes input, so a forged count cannot cause a large allocation.
        let addresses =
            (0..self.read_varint()?).map(|_| self.read_address()).collect::<Result<_, _>>()?;
        Ok(Seed { node, addresses })
    }

    fn read_address(&mut self) -> Result<Address, TokenError> {
        let ip = match self.read_array()? {
            [IPV4] => self.read_array::<4>()?.into(),
            [IPV6] => self.read_array::<16>()?.into(),
            [NAME] => {
                let host: HostName =
                    self.read_string()?.parse().map_err(|_| TokenError::Damaged)?;
                let port = self.read_port()?;
                return Ok(Address::Name { host, port });
            }
            _ => return Err(TokenError::Version),
        };
        Ok(Address::Ip(SocketAddr::new(ip, self.read_port()?)))
    }

    fn read_port(&mut self) -> Result<u16, TokenError> {
        Ok(u16::from_be_bytes(self.read_array()?))
    }
}
