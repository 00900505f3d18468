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

use super::{Change, SignedChange, SignedHead};
use crate::path::Path;

/// The field that quotes another change to the same record, encoded as base64.
pub(crate) const QUOTED_FIELD: &str = "quoted";

/// The member record field that proves that the member signed two changes with the same dot. It
/// holds the signed heads of both changes, encoded as base64.
pub(crate) const EQUIVOCATION_FIELD: &str = "twice";

impl SignedChange {
    /// Returns this change encoded as base64, for embedding in another change as evidence.
    pub(crate) fn to_quotation(&self) -> Value {
        BASE64_NOPAD.encode(&self.encoded()).into()
    }

    /// Returns the field value that proves that this change and `other` have the same dot.
    pub(crate) fn equivocation_proof(&self, other: &Self) -> Value {
        BASE64_NOPAD.encode(&codec::encode(&(self.signed_head(), other.signed_head()))).into()
    }
}

impl Change {
    /// Returns whether this change quotes another change or proves an equivocation.
    pub(crate) fn is_equivocation_evidence(&self) -> bool {
        self.path.is_member_record()
            && [QUOTED_FIELD, EQUIVOCATION_FIELD].iter().any(|field| self.set.contains_key(*field))
    }

    /// Decodes the equivocation proof that this change carries, if any: the signed heads of two
    /// different changes that are claimed to have the same dot. Does not verify the proof.
    pub(crate) fn decode_equivocation_proof(&self) -> Option<(SignedHead, SignedHead)> {
        let bytes = self.evidence_bytes(EQUIVOCATION_FIELD)?;
        codec::decode(&bytes, bytes.len()).ok()
    }

    /// Decodes the quoted change, without verifying its signature.
    pub(super) fn decode_quoted_change(&self) -> Option<SignedChange> {
        SignedChange::decode_trusted(self.evidence_bytes(QUOTED_FIELD)?.into()).ok()
    }

    /// Returns whether the evidence is validly signed and is the only field that this change sets.
    pub(super) fn has_valid_evidence(&self) -> bool {
        self.set.len() == 1 && (self.has_valid_quote() || self.has_valid_equivocation_proof())
    }

    fn has_valid_quote(&self) -> bool {
        let Some(bytes) = self.evidence_bytes(QUOTED_FIELD) else { return false };
        let Ok(quoted) = SignedChange::verify(bytes.into()) else { return false };
        (quoted.datacenter, &quoted.path) == (self.datacenter, &self.path)
            && !quoted.is_equivocation_evidence()
            && !quoted.is_abridged()
    }

    fn has_valid_equivocation_proof(&self) -> bool {
        let Some((one, other)) = self.decode_equivocation_proof() else { return false };
        one.dot == other.dot
            && one.body != other.body
            && self.path == Path::of_member(&one.dot.writer.node)
            && [one, other].iter().all(|head| head.is_signed(self.datacenter))
    }

    fn evidence_bytes(&self, field: &str) -> Option<Vec<u8>> {
        if !self.path.is_member_record() {
            return None;
        }
        BASE64_NOPAD.decode(self.set.get(field)?.as_str()?.as_bytes()).ok()
    }
}
