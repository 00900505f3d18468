//! The encoding of a change: its signature and body, followed by its detached values. [`super`] has
//! the layout.

use std::mem;

use peerage_types::codec;
use peerage_types::identity::SIGNATURE_LEN;
use serde::Serialize;
use serde_bytes::{ByteBuf, Bytes};

use super::signing::Signature;
use super::validation::check_well_formed;
use super::{CHANGE_BYTES_MAX, Change, ChangeError, ENCODED_BYTES_MAX, VERSION};

/// Size of the envelope before the body, in bytes, without the signature's Merkle audit path: the
/// version, the batch size and index, the signature, and the body's length.
const HEAD_BYTES: usize = 1 + 2 + SIGNATURE_LEN + 4;

/// The MessagePack encoding of a detached value (a large field value stored after the body), or
/// `None` if the value was dropped after being superseded.
pub(super) type DetachedBytes<'b> = Option<&'b Bytes>;

/// The signature and body of an encoded change. In the encoding they are followed by the detached
/// values: field values larger than [`INLINE_BYTES_MAX`](super::INLINE_BYTES_MAX), of which the body holds only the hash.
pub(super) struct Envelope<'a> {
    pub(super) signature: Signature,
    pub(super) body: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Splits an encoded change into the envelope and the remaining bytes, which encode the
    /// detached values.
    pub(super) fn split_from_values(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), ChangeError> {
        if bytes.len() > ENCODED_BYTES_MAX {
            return Err(ChangeError::Envelope);
        }
        Self::parse_prefix(bytes).ok_or(ChangeError::Envelope)
    }

    pub(super) fn parse_prefix(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (&VERSION, rest) = bytes.split_first()? else { return None };
        let (signature, rest) = Signature::parse_prefix(rest)?;
        let (length, rest) = rest.split_first_chunk()?;
        let (body, values) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        Some((Self { signature, body }, values))
    }

    /// Encodes this envelope followed by `values`.
    pub(super) fn encode_with_values(&self, values: &[DetachedBytes]) -> Vec<u8> {
        let mut bytes = Vec::new();
        append_encoded_change(
            &mut bytes,
            &self.signature,
            |bytes| bytes.extend_from_slice(self.body),
            values,
        );
        bytes
    }
}

/// Appends an encoded change to `bytes`.
pub(super) fn append_encoded_change(
    bytes: &mut Vec<u8>,
    signature: &Signature,
    append_body: impl FnOnce(&mut Vec<u8>),
    values: &[impl Serialize],
) {
    bytes.push(VERSION);
    signature.append_to(bytes);
    // A placeholder for the body's length, which is known only once the body is written.
    bytes.extend_from_slice(&[0; 4]);
    let start = bytes.len();
    append_body(bytes);
    let length = u32::try_from(bytes.len() - start).expect("the bounds of a document are far less");
    bytes[start - 4..start].copy_from_slice(&length.to_be_bytes());
    if !values.is_empty() {
        codec::append(bytes, &values);
    }
}

/// Encodes the large values that follow the body, in the order of their hashes in `change.detached`.
pub(super) fn encode_detached_values(change: &Change) -> Vec<Option<ByteBuf>> {
    let values = change.detached.iter().map(|(field, value)| {
        let mut bytes = Vec::with_capacity(value.omittable_bytes + 1);
        // An omitted value is not in `set`, and yields `None`.
        codec::append(&mut bytes, change.set.get(field)?);
        Some(bytes.into())
    });
    values.collect()
}

/// Decodes the body and the detached values. Returns the change and the encoding of each value, in
/// the order of [`Change::detached`].
pub(super) fn decode_parts<'b>(
    body: &[u8],
    trailer: &'b [u8],
) -> Result<(Change, Vec<DetachedBytes<'b>>), ChangeError> {
    let mut change = codec::decode::<Change>(body, CHANGE_BYTES_MAX)?;
    let values: Vec<DetachedBytes> =
        if trailer.is_empty() { Vec::new() } else { codec::decode(trailer, CHANGE_BYTES_MAX)? };
    if values.len() != change.detached.len() {
        return Err(ChangeError::Content(
            "the change has a different number of values than of hashes",
        ));
    }
    // With a non-canonical encoding, omitting a value could make the change larger.
    let is_canonical =
        if values.is_empty() { trailer.is_empty() } else { codec::encodes_to(&values, trailer) };
    if !is_canonical {
        return Err(ChangeError::Content("the change's values are not in canonical encoding"));
    }
    if change.detached.keys().any(|field| change.set.contains_key(field)) {
        return Err(ChangeError::Content("it sets one field twice"));
    }

    // Add the detached values to the inline ones.
    let mut set = Vec::with_capacity(change.set.len() + values.len());
    set.extend(mem::take(&mut change.set));
    for ((field, detached), value) in change.detached.iter_mut().zip(&values) {
        if let Some(value) = value {
            detached.omittable_bytes = bytes_saved_by_omitting(value.len());
            set.push((field.clone(), codec::decode(value, CHANGE_BYTES_MAX)?));
        }
    }
    change.set = set.into_iter().collect();
    check_well_formed(&change)?;
    Ok((change, values))
}

/// Returns the encoded size of a change in bytes, without the signature's Merkle audit path.
pub(super) fn encoded_size(body: &[u8], change: &Change) -> u32 {
    // The size of the array header depends on the number of values. See "array format family" in
    // the MessagePack specification.
    let array_header = match change.detached.len() {
        0 => 0,
        1..16 => 1,
        _ => 3,
    };
    // An omitted value still takes one byte, for its nil.
    let values: usize = change.detached.values().map(|value| value.omittable_bytes + 1).sum();
    let size = HEAD_BYTES + body.len() + array_header + values;
    u32::try_from(size).expect("the bounds of a document are far less")
}

/// Returns the bytes saved by omitting a value of this length: the value and its header, minus one
/// byte for the nil that replaces them. See "bin format family" in the MessagePack specification.
pub(super) fn bytes_saved_by_omitting(length: usize) -> usize {
    let header = match length {
        0..0x100 => 2,
        0x100..0x1_0000 => 3,
        _ => 5,
    };
    header + length - 1
}
