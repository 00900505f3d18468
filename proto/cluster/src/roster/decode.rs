//! Decodes a member's record from its document.

use peerage_crdt::Document;
use peerage_types::address::Address;
use peerage_types::id::{InviteId, NodeId};
use peerage_types::links::{ADDRESSES_MAX, canonical};
use peerage_types::sealing::SealingId;
use peerage_types::time::Hlc;
use serde_json::Value;

use super::member::{
    Member, MembershipStamp, MembershipState, Removal, SEALING, SEEN_MAX, USED_MAX,
};
use super::precedence::{MemberTenure, changes_setting};
use super::records::ADMITTED;
use super::{HostKey, NodeName, acceptance, removal};

impl Member {
    /// Decodes a member's record. Returns `None` if the admission has not arrived yet, unless the
    /// record has a removal. The membership status is computed later from all records
    /// ([`removal`]).
    pub(super) fn from_document(id: NodeId, document: &Document) -> Option<Self> {
        let given_name = match value_or_quote(document, "name").and_then(Value::as_str) {
            Some(name) if name.parse::<NodeName>().is_ok() => name.to_owned(),
            _ => format!("node-{}", id.short()),
        };
        let removals = Removal::votes_in_document(document);
        let tenure = MemberTenure::from_document(id, document, &given_name);
        // Without an admission, the first removal stands in for it.
        let admission = match &tenure {
            Some(tenure) => tenure.admission,
            None => changes_setting(document, "removed").next()?,
        };
        let admitted = tenure.as_ref().map_or(admission.stamp(), |tenure| tenure.admitted);

        let addresses = strings(document, "addresses").filter_map(|text| text.parse().ok());
        let addresses = addresses.map(Address::canonical).take(ADDRESSES_MAX).collect();
        let seen = strings(document, "seen").filter_map(|text| text.parse().ok());
        let seen = seen.map(canonical).take(SEEN_MAX).collect();

        let terms = tenure.as_ref().and_then(|tenure| tenure.terms);
        let invite = terms.and_then(|terms| terms.get("invite")?.as_str()?.parse().ok());
        let claim = tenure.as_ref().map_or(admitted.at, |tenure| tenure.claim);
        Some(Self {
            id,
            name: given_name.clone(),
            given_name,
            standing: MembershipState::Member,
            addresses,
            seen,
            sealing: sealing_key(id, document),
            host_key: HostKey::from_member_record(id, document),
            admitted,
            since: tenure.as_ref().map_or(admitted.at, |tenure| tenure.since),
            claim,
            own_claim: claim,
            replaces: tenure.as_ref().and_then(MemberTenure::replaced_member),
            admitted_by: if tenure.is_some() { admission.dot.writer.node } else { id },
            admission: tenure.as_ref().map(|tenure| tenure.admission.dot),
            invite,
            earlier_invites: earlier_invites(terms, admitted.at),
            accepted: acceptance::read_acceptance(document, invite),
            unaccepted: None,
            left: tenure.and_then(|tenure| tenure.left).map(MembershipStamp::from_change),
            removals,
            has_refuted_removal: removal::has_refuted(id, document),
            is_removal_final: false,
        })
    }
}

/// Decodes the invitations of earlier memberships from an admission's value. Their times are capped
/// at that of the admission. Each entry of `used` is `[invitation ID, time of use]`.
fn earlier_invites(terms: Option<&Value>, admitted_at: Hlc) -> Vec<(InviteId, Hlc)> {
    let entries = terms.and_then(|terms| terms.get("used")?.as_array()).into_iter().flatten();
    let invites = entries.take(USED_MAX).filter_map(|entry| {
        let invite = entry.get(0)?.as_str()?.parse().ok()?;
        Some((invite, Hlc(entry.get(1)?.as_u64()?).min(admitted_at)))
    });
    invites.collect()
}

/// Returns a field of a member record. If the admitting node equivocated (signed two changes with
/// one sequence number), the admission may survive only as a quote in the proof of that. The quote
/// still provides the name and addresses.
fn value_or_quote<'d>(document: &'d Document, field: &str) -> Option<&'d Value> {
    document.value(field).or_else(|| document.quoted_changes(ADMITTED).last()?.set.get(field))
}

fn strings<'d>(document: &'d Document, field: &str) -> impl Iterator<Item = &'d str> {
    let list = value_or_quote(document, field).and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str)
}

/// Returns the public key that a member published for receiving encrypted secrets. Only values
/// written by the member itself count. The value is `KEY.NONCE`.
fn sealing_key(id: NodeId, document: &Document) -> Option<SealingId> {
    let own = document.siblings(SEALING).filter(|change| change.dot.writer.node == id);
    own.filter_map(|change| change.set.get(SEALING)?.as_str()?.split_once('.')?.0.parse().ok())
        .last()
}
