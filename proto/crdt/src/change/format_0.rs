//! Decodes the changes of format 0, which release a154ff7 stored.
//!
//! Their encoding is `version (1 byte) | signature (64 bytes) | body (MessagePack)`, and the
//! signature covers the body. They have no hash chain and no detached values, but merge by the same
//! rules as those of format 1.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;

use peerage_types::codec;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use peerage_types::time::Hlc;
use serde::Deserialize;
use serde_json::Value;

use super::validation::check_well_formed;
use super::{
    Actor, CHANGE_BYTES_MAX, Change, ChangeError, ChangeHash, SignedChange, VERSION, sign_all,
};
use crate::path::{Path, to_nfc};
use crate::small_map::SmallMap;
use crate::vector::Dot;

#[derive(Deserialize)]
struct Body {
    dc: DataCenterId,
    dot: Dot,
    at: Hlc,
    path: String,
    #[serde(default)]
    set: BTreeMap<String, Value>,
    #[serde(default)]
    unset: Vec<String>,
    #[serde(default)]
    remove: bool,
    #[serde(default)]
    based_on: BTreeMap<String, Box<[Dot]>>,
    #[serde(default)]
    removals_seen: Box<[Dot]>,
    actor: Actor,
}

impl SignedChange {
    /// Verifies changes of format 0, sorted by dot, and converts each to format 1.
    ///
    /// The results keep their writers but not their signatures. They can be read with
    /// [`decode_trusted`](Self::decode_trusted), and every peer would reject them.
    pub fn convert_format_0(
        changes: &[Arc<[u8]>],
    ) -> impl Iterator<Item = Result<Self, ChangeError>> {
        let placeholder_key = Keypair::from_seed([0; 32]);
        let mut previous = ChangeHash::default();
        changes.iter().map(move |bytes| {
            let change = Self::unsigned(verify_and_convert(bytes, previous)?);
            sign_all(std::slice::from_ref(&change), &placeholder_key);
            previous = change.hash();
            Ok(change)
        })
    }
}

fn verify_and_convert(bytes: &[u8], previous: ChangeHash) -> Result<Change, ChangeError> {
    let parts = bytes.strip_prefix(&[VERSION]).and_then(<[u8]>::split_first_chunk::<SIGNATURE_LEN>);
    let (signature, signed) = parts.ok_or(ChangeError::Envelope)?;
    let body: Body = codec::decode(signed, CHANGE_BYTES_MAX)?;
    body.dot.writer.node.verify(Domain::Change, signed, signature)?;
    let mut change = Change {
        datacenter: body.dc,
        dot: body.dot,
        before: (body.dot.seq > 1).then_some(previous),
        at: body.at,
        path: convert_name(&body.path)?,
        set: convert_keys(body.set)?.into_iter().collect(),
        detached: SmallMap::default(),
        unset: body.unset.iter().map(|name| convert_name(name)).collect::<Result<_, _>>()?,
        remove: body.remove,
        based_on: convert_keys(body.based_on)?.into_iter().collect(),
        removals_seen: body.removals_seen,
        takes_over: None,
        commit: None,
        trial: None,
        actor: body.actor.intern(),
    };
    // Format 1 accepts the founder's admission of itself only if the cluster ID is derived from it,
    // and the IDs of format 0 are random. It counts as an admission by another node instead.
    if change.path == Path::of_member(&change.dot.writer.node)
        && change.set.contains_key("admitted")
    {
        change.dot.writer.node = NodeId([0; 32]);
    }
    check_well_formed(&change)?;
    Ok(change)
}

fn convert_keys<K: FromStr + Ord, V>(
    map: BTreeMap<String, V>,
) -> Result<BTreeMap<K, V>, ChangeError> {
    map.into_iter().map(|(name, value)| Ok((convert_name(&name)?, value))).collect()
}

/// Parses a path or field name. Format 0 allowed names that are not in NFC, which are composed
/// here, and names with invisible letters, whose non-ASCII characters are written as `~HEX`.
fn convert_name<T: FromStr>(name: &str) -> Result<T, ChangeError> {
    let escaped = name.chars().map(|c| match c.is_ascii() {
        true => c.to_string(),
        false => format!("~{:X}", u32::from(c)),
    });
    let parsed = to_nfc(name).parse().or_else(|_| String::from_iter(escaped).parse());
    parsed.map_err(|_| ChangeError::Content("it has an invalid name"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_are_no_longer_valid_are_composed_or_escaped() {
        let converted = |name| convert_name::<Path>(name).map(String::from);
        assert_eq!(converted("機房/a").unwrap(), "機房/a");
        assert_eq!(converted("\u{1112}\u{1161}\u{11ab}").unwrap(), "한");
        assert_eq!(converted("a/\u{3164}").unwrap(), "a/~3164");
        assert!(converted("a b").is_err());
    }
}
