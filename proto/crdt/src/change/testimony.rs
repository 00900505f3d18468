//! What nodes write into the records of members when a writer has given one number to two changes.
//!
//! Only one of the two is kept. So that a member cannot take back an admission or a removal in this way,
//! a node that drops such a change *quotes* it in a change of its own, where it goes on counting. And it
//! writes the proof that the member signed twice into that member's record. Both carry the signatures of
//! that member, which every node checks: nobody has to trust the witness.

use data_encoding::BASE64_NOPAD;
use peerage_types::codec;
use serde_json::Value;

use super::{Change, SignedChange, Tally};
use crate::path::Path;

/// The field that quotes a change to the same record: its bytes in base64.
pub(crate) const QUOTED: &str = "quoted";

/// The field that proves that the member of a record signed twice: two tallies in base64.
pub(crate) const TWICE: &str = "twice";

impl SignedChange {
    /// The value that quotes this change.
    pub(crate) fn quotation(&self) -> Value {
        BASE64_NOPAD.encode(&self.encoded()).into()
    }

    /// The value that proves that this change and another one have one number.
    pub(crate) fn proof_with(&self, twin: &Self) -> Value {
        BASE64_NOPAD.encode(&codec::encode(&(self.tally(), twin.tally()))).into()
    }
}

impl Change {
    /// Whether it quotes a change, or proves that a member signed twice.
    pub(crate) fn is_testimony(&self) -> bool {
        self.path.is_of_member()
            && [QUOTED, TWICE].iter().any(|field| self.set.contains_key(*field))
    }

    /// The two changes of which it says that they have one number.
    pub(crate) fn twins(&self) -> Option<(Tally, Tally)> {
        let bytes = self.testimony(TWICE)?;
        codec::decode(&bytes, bytes.len()).ok()
    }

    /// The change that it quotes. Its signature is not checked here.
    pub(super) fn read_quoted(&self) -> Option<SignedChange> {
        SignedChange::trust(self.testimony(QUOTED)?.into()).ok()
    }

    /// Whether its testimony is all that it says, and has the signatures that it needs.
    pub(super) fn has_true_testimony(&self) -> bool {
        let quotes = |bytes: Vec<u8>| {
            SignedChange::verify(bytes.into()).is_ok_and(|quoted| {
                (quoted.datacenter, &quoted.path) == (self.datacenter, &self.path)
                    && !quoted.is_testimony()
                    && quoted.left_out().next().is_none()
            })
        };
        let proves = |(one, other): (Tally, Tally)| {
            one.dot == other.dot
                && one.body != other.body
                && self.path == Path::of_member(&one.dot.writer.node)
                && [one, other].iter().all(|tally| tally.is_signed(self.datacenter))
        };
        self.set.len() == 1
            && (self.testimony(QUOTED).is_some_and(quotes) || self.twins().is_some_and(proves))
    }

    fn testimony(&self, field: &str) -> Option<Vec<u8>> {
        let value = self.path.is_of_member().then(|| self.set.get(field))??;
        BASE64_NOPAD.decode(value.as_str()?.as_bytes()).ok()
    }
}
