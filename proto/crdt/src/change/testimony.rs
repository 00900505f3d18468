//! Equivocation evidence, which nodes write into member records when a writer has signed two
//! changes with the same dot.
//!
//! Only one of the two changes is kept. To stop a member from revoking an admission or a removal
//! this way, a node that drops such a change *quotes* it in a change of its own, which keeps it in
//! effect. The node also writes a proof of the equivocation into the offender's record. Both carry
//! the offender's signatures, which every node verifies, so the reporter need not be trusted.

use data_encoding::BASE64_NOPAD;
use peerage_types::codec;
use serde_json::Value;

use super::{Change, SignedChange, Tally};
use crate::path::Path;

/// The field that quotes another change to the same record, encoded as base64.
pub(crate) const QUOTED: &str = "quoted";

/// The field that proves that the record's member equivocated: two signed heads, encoded as base64.
pub(crate) const TWICE: &str = "twice";

impl SignedChange {
    /// Returns the field value that quotes this change.
    pub(crate) fn quotation(&self) -> Value {
        BASE64_NOPAD.encode(&self.encoded()).into()
    }

    /// Returns the field value that proves that this change and `other` have the same dot.
    pub(crate) fn proof_with(&self, twin: &Self) -> Value {
        BASE64_NOPAD.encode(&codec::encode(&(self.tally(), twin.tally()))).into()
    }
}

impl Change {
    /// Returns whether this change quotes another change or proves an equivocation.
    pub(crate) fn is_testimony(&self) -> bool {
        self.path.is_of_member()
            && [QUOTED, TWICE].iter().any(|field| self.set.contains_key(*field))
    }

    /// Returns the signed heads of the two changes that this change claims have the same dot.
    pub(crate) fn twins(&self) -> Option<(Tally, Tally)> {
        let bytes = self.testimony(TWICE)?;
        codec::decode(&bytes, bytes.len()).ok()
    }

    /// Decodes the quoted change, without verifying its signature.
    pub(super) fn read_quoted(&self) -> Option<SignedChange> {
        SignedChange::trust(self.testimony(QUOTED)?.into()).ok()
    }

    /// Returns whether the evidence is validly signed and is the only field that this change sets.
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
