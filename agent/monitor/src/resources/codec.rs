//! Converts between checked gossip messages and chitchat's.
//!
//! The fields of chitchat's messages are private, so this goes through the byte layout of version
//! 0.11.2. Heartbeats and garbage collection are not used, and are always 0.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, bail};
use chitchat::{ChitchatId, ChitchatMessage, Deserializable, Serializable};
use data_encoding::BASE64_NOPAD;
use peerage_monitor_proto::resources::SignedRecord;
use peerage_monitor_proto::resources::gossip::{Message, MessageKind};

/// The only key of each node.
pub(super) const KEY: &str = "r";

/// The magic number and the protocol version.
const HEADER: [u8; 3] = [0x53, 0xb0, 0];

/// The tags of the operations in a delta.
const OP_NODE: u8 = 0;
const OP_KEY_VALUE: u8 = 1;

/// The status of a value that is not deleted.
const STATUS_SET: u8 = 0;

/// The tags of the blocks that hold the operations.
const BLOCK_END: u8 = 0;
const BLOCK_COMPRESSED: u8 = 1;
const BLOCK_PLAIN: u8 = 2;

/// Returns a node's ID in chitchat. It is as short as possible, since a digest lists every node.
pub(super) fn chitchat_id(prefix: u64) -> ChitchatId {
    ChitchatId::new(String::new(), prefix, SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))
}

/// Returns a record as the value of [`KEY`].
pub(super) fn value_of(record: &SignedRecord) -> String {
    BASE64_NOPAD.encode(record.as_bytes())
}

/// Builds chitchat's message.
pub(super) fn to_chitchat(message: &Message) -> Result<ChitchatMessage> {
    // chitchat numbers the kinds from 0, and `MessageKind` from 1.
    let kind_tag = message.kind as u8 - 1;
    let mut bytes = Vec::from_iter(HEADER.into_iter().chain([kind_tag]));
    if message.kind != MessageKind::Ack {
        u16::try_from(message.versions.len())?.serialize(&mut bytes);
        for (prefix, version) in &message.versions {
            chitchat_id(*prefix).serialize(&mut bytes);
            let heartbeat = 0;
            let last_gc_version = 0;
            bytes.extend(
                [heartbeat, last_gc_version, u64::from(*version)].map(u64::to_le_bytes).concat(),
            );
        }
    }
    if message.kind == MessageKind::Syn {
        let cluster_id = String::new();
        cluster_id.serialize(&mut bytes);
    } else {
        for record in message.records.values() {
            let mut operations = vec![OP_NODE];
            chitchat_id(record.prefix).serialize(&mut operations);
            let last_gc_version = 0;
            let from_version = 0;
            operations.extend([last_gc_version, from_version].map(u64::to_le_bytes).concat());
            operations.push(OP_KEY_VALUE);
            KEY.to_owned().serialize(&mut operations);
            value_of(record).serialize(&mut operations);
            u64::from(record.version).serialize(&mut operations);
            operations.push(STATUS_SET);
            bytes.push(BLOCK_PLAIN);
            u16::try_from(operations.len())?.serialize(&mut bytes);
            bytes.extend(operations);
        }
        bytes.push(BLOCK_END);
    }
    ChitchatMessage::deserialize(&mut &bytes[..])
}

/// Reads a message that the local chitchat has produced.
pub(super) fn from_chitchat(message: &ChitchatMessage) -> Result<Message> {
    let kind = match message {
        ChitchatMessage::Syn { .. } => MessageKind::Syn,
        ChitchatMessage::SynAck { .. } => MessageKind::SynAck,
        ChitchatMessage::Ack { .. } => MessageKind::Ack,
        ChitchatMessage::BadCluster => bail!("all nodes use the same cluster ID"),
    };
    let bytes = message.serialize_to_vec();
    // Skip the header and the tag of the kind.
    let rest = &mut &bytes[HEADER.len() + 1..];
    let mut versions = BTreeMap::new();
    if kind != MessageKind::Ack {
        for _ in 0..u16::deserialize(rest)? {
            let id = ChitchatId::deserialize(rest)?;
            let _heartbeat_and_last_gc_version = <[u8; 16]>::deserialize(rest)?;
            versions.insert(id.generation_id, u64::deserialize(rest)?.try_into()?);
        }
    }
    let records = if kind == MessageKind::Syn { BTreeMap::new() } else { read_delta(rest)? };
    Ok(Message { kind, versions, records })
}

fn read_delta(rest: &mut &[u8]) -> Result<BTreeMap<u64, SignedRecord>> {
    let mut operations = Vec::new();
    while let tag @ (BLOCK_COMPRESSED | BLOCK_PLAIN) = u8::deserialize(rest)? {
        let length = usize::from(u16::deserialize(rest)?);
        let block = rest.split_off(..length).context("a block is truncated")?;
        match tag {
            BLOCK_COMPRESSED => operations.extend(zstd::bulk::decompress(block, u16::MAX.into())?),
            _ => operations.extend(block),
        }
    }
    let rest = &mut &operations[..];
    let mut records = BTreeMap::new();
    while !rest.is_empty() {
        match u8::deserialize(rest)? {
            OP_NODE => {
                let _id = ChitchatId::deserialize(rest)?;
                let _last_gc_and_from_version = <[u8; 16]>::deserialize(rest)?;
            }
            OP_KEY_VALUE => {
                let _key = String::deserialize(rest)?;
                let value = String::deserialize(rest)?;
                let _version_and_status = <[u8; 9]>::deserialize(rest)?;
                let record = SignedRecord::parse(&BASE64_NOPAD.decode(value.as_bytes())?);
                records.extend(record.map(|record| (record.prefix, record)));
            }
            tag => bail!("a delta has the unexpected operation {tag}"),
        }
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    #[test]
    fn chitchat_still_has_the_expected_layout() {
        let syn =
            Message { kind: MessageKind::Syn, versions: [(7, 9)].into(), records: BTreeMap::new() };
        let message = to_chitchat(&syn).unwrap();
        let id = "0000 0700000000000000 04 00000000 0000";
        let golden = format!("53b0 00 00 0100 {id} {} 0900000000000000 0000", "00".repeat(16));
        assert_eq!(HEXLOWER.encode(&message.serialize_to_vec()), golden.replace(' ', ""));
        assert_eq!(from_chitchat(&message).unwrap(), syn);
    }
}
