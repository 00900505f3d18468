//! A node's signed metadata record, which other nodes forward unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use peerage_types::codec::{self, DecodeError};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::NodeMeta;

/// Maximum size of a signed record, in bytes.
pub const RECORD_BYTES_MAX: usize = 4096;

/// The version of a node's record. Higher versions are newer.
///
/// Digests carry it as an array, so the number and order of its fields are part of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct MetaVersion {
    /// The number of times that the node's agent has started.
    pub(super) boot: u64,
    /// The number of records signed since the agent last started.
    pub(super) count: u64,
}

impl MetaVersion {
    pub(super) fn next(self) -> Self {
        Self { count: self.count.saturating_add(1), ..self }
    }
}

/// The signed part of a record.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Body {
    #[serde(rename = "dc")]
    datacenter: DataCenterId,
    #[serde(rename = "n")]
    node: NodeId,
    #[serde(rename = "m")]
    moment: MetaVersion,
    #[serde(rename = "f")]
    facts: BTreeMap<String, String>,
}

/// One version of a node's metadata, with its signature.
#[derive(Debug, Clone)]
pub(super) struct SignedNodeMeta {
    pub(super) datacenter: DataCenterId,
    pub(super) node: NodeId,
    pub(super) version: MetaVersion,
    pub(super) meta: Arc<NodeMeta>,
    /// The signature followed by the encoded body.
    pub(super) bytes: ByteBuf,
}

impl SignedNodeMeta {
    /// Signs a node's metadata, given as key-value pairs. If the record would exceed the size
    /// limit, the longest values are dropped.
    pub(super) fn sign(
        key: &Keypair,
        datacenter: DataCenterId,
        version: MetaVersion,
        mut facts: BTreeMap<String, String>,
    ) -> Self {
        let node = key.node_id();
        let body = loop {
            let body = Body { datacenter, node, moment: version, facts };
            let encoded = codec::encode(&body);
            if encoded.len() + SIGNATURE_LEN <= RECORD_BYTES_MAX {
                break encoded;
            }
            facts = body.facts;
            let longest = facts.iter().max_by_key(|(_, value)| value.len());
            let longest = longest.map(|(name, _)| name.clone()).unwrap_or_default();
            facts.remove(&longest);
        };
        let bytes = [&key.sign(Domain::Vitals, &body)[..], &body].concat();
        Self::decode(ByteBuf::from(bytes)).expect("it was just written")
    }

    /// Decodes a record without verifying its signature. Safe on arbitrary input.
    pub(super) fn decode(bytes: ByteBuf) -> Result<Self, DecodeError> {
        let body = bytes.get(SIGNATURE_LEN..).unwrap_or_default();
        let body: Body = codec::decode(body, RECORD_BYTES_MAX - SIGNATURE_LEN)?;
        let Body { datacenter, node, moment: version, facts } = body;
        let meta =
            NodeMeta::read(facts.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        Ok(Self { datacenter, node, version, meta: Arc::new(meta), bytes })
    }

    /// Returns whether the record carries a valid signature of its node.
    pub(super) fn has_valid_signature(&self) -> bool {
        let parts = self.bytes.split_first_chunk();
        parts.is_some_and(|(signature, body)| {
            self.node.verify(Domain::Vitals, body, signature).is_ok()
        })
    }
}
