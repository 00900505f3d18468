//! Invitation records: the signed terms and a revocation flag. The signature lets every node verify
//! the use limit, regardless of who wrote the record.

use data_encoding::BASE64URL_NOPAD;
use peerage_crdt::{Document, Edit};
use peerage_types::id::{InviteId, NodeId};
use peerage_types::identity::SIGNATURE_LEN;
use serde_json::json;

use super::Roster;
use super::fields::edit_setting_fields;
use crate::invitation::{Invitation, Terms};

/// Field names in an invitation's record.
const TERMS: &str = "terms";
const SIGNATURE: &str = "signature";
const REVOKED: &str = "revoked";

/// The roster's record of an invitation.
#[derive(Debug, Clone, PartialEq)]
pub struct InviteRecord {
    /// The invitation ID.
    pub id: InviteId,
    /// The signed terms, or `None` if they are missing or fail verification.
    pub terms: Option<Terms>,
    /// Whether the invitation was revoked.
    pub revoked: bool,
}

impl InviteRecord {
    /// Reads the record of an invitation.
    pub(super) fn from_document(id: InviteId, document: &Document) -> Self {
        let terms =
            read_signed_terms(document).filter(|invitation| invitation.terms().invite == id);
        Self {
            id,
            terms: terms.map(|invitation| invitation.terms().clone()),
            revoked: document.value(REVOKED).is_some(),
        }
    }

    /// Returns the issuing node.
    pub fn issuer(&self) -> Option<NodeId> {
        self.terms.as_ref().map(|terms| terms.issuer)
    }

    /// Returns the use limit, or `None` if it is unlimited or unknown.
    pub fn uses(&self) -> Option<u32> {
        self.terms.as_ref().and_then(|terms| terms.uses)
    }
}

fn read_signed_terms(document: &Document) -> Option<Invitation> {
    let signature: [u8; SIGNATURE_LEN] = decode_field(document, SIGNATURE)?.try_into().ok()?;
    Invitation::verify(&decode_field(document, TERMS)?, &signature).ok()
}

fn decode_field(document: &Document, field: &str) -> Option<Vec<u8>> {
    BASE64URL_NOPAD.decode(document.value(field)?.as_str()?.as_bytes()).ok()
}

impl Roster {
    /// Returns the edit that records an invitation, for [`invite_path`](super::invite_path).
    /// Written by the issuer, or by an admitting member that finds no record.
    pub fn invite_edit(invitation: &Invitation) -> Edit {
        edit_setting_fields([
            (TERMS, json!(BASE64URL_NOPAD.encode(invitation.body()))),
            (SIGNATURE, json!(BASE64URL_NOPAD.encode(invitation.signature()))),
        ])
    }

    /// Returns the edit that revokes an invitation, for [`invite_path`](super::invite_path).
    pub fn revoke_edit() -> Edit {
        edit_setting_fields([(REVOKED, json!(true))])
    }
}

#[cfg(test)]
mod tests {
    use peerage_types::identity::Keypair;

    use super::*;
    use crate::roster::invite_path;
    use crate::roster::tests::{invitation, replica, write_edit};

    fn write_and_read_record(invitation: &Invitation, as_id: InviteId) -> InviteRecord {
        let mut replica = replica(9);
        write_edit(&mut replica, &invite_path(&as_id), Roster::invite_edit(invitation), 1);
        Roster::of(&replica).invite(&as_id).expect("it is on record").clone()
    }

    #[test]
    fn record_keeps_signed_terms_regardless_of_writer() {
        let invitation = invitation(&Keypair::from_seed([1; 32]), InviteId([7; 32]), 3);
        let record = write_and_read_record(&invitation, InviteId([7; 32]));
        assert_eq!(record.terms.as_ref(), Some(invitation.terms()));
        assert_eq!((record.uses(), record.issuer()), (Some(3), Some(invitation.terms().issuer)));
    }

    #[test]
    fn terms_of_another_invitation_are_ignored() {
        let invitation = invitation(&Keypair::from_seed([1; 32]), InviteId([7; 32]), 3);
        let record = write_and_read_record(&invitation, InviteId([8; 32]));
        assert_eq!((record.terms, record.revoked), (None, false));
    }
}
