//! The join request, and its validation by the *seed*: the existing member that the joining node
//! contacts.
//!
//! Validation is a pure function of the roster, the request and the time. Between [`validate_join`]
//! and the admission, the agent checks what needs I/O: how many admissions other members have in
//! progress, and whether the joiner can be dialled back.

use std::time::Duration;

use peerage_types::address::{self, Address};
use peerage_types::codec;
use peerage_types::features::is_unsupported_version;
use peerage_types::id::{DataCenterId, InviteId, NodeId};
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use peerage_types::skew::{ClockOff, Estimate};
use peerage_types::time::HumanDuration;
use serde::{Deserialize, Serialize};
use wildmatch::WildMatch;

use super::refusal::Refusal;
use crate::invitation::{Invitation, Terms};
use crate::roster::{ADDRESSES_MAX, MembershipState, NameError, NodeName, Roster};

/// Maximum clock difference between a joining node and the member that admits it.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// Maximum size of an encoded request, in bytes.
pub const REQUEST_BYTES_MAX: usize = 16 * 1024;

/// Channel binding that ties a proof to one connection: keying material exported from its TLS
/// session (RFC 5705).
pub type Binding = [u8; 32];

/// A node's request to join the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The invitation's terms, as they were signed.
    #[serde(with = "serde_bytes")]
    pub terms: Vec<u8>,
    /// The issuer's signature over the terms.
    #[serde(with = "serde_bytes")]
    pub terms_signature: Vec<u8>,
    /// The proof that the joiner holds the invitation's secret.
    #[serde(with = "serde_bytes")]
    pub proof: Vec<u8>,
    /// The requested node name.
    pub name: String,
    /// The joiner's advertised addresses.
    #[serde(deserialize_with = "address::deserialize_known_addresses")]
    pub addresses: Vec<Address>,
    /// The joiner's peerage version.
    pub version: String,
    /// The joiner's peer protocol version.
    pub wire_version: u16,
    /// The oldest peer protocol version that the joiner supports.
    #[serde(default)]
    pub wire_version_oldest: u16,
    /// The joiner's wall clock, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// Whether to take over the name of a member that is gone, as after reinstalling a host.
    #[serde(default)]
    pub replace: bool,
    /// Whether this is a dry run. A member admits a node only after
    /// [`JoinerFrame::Ready`](super::exchange::JoinerFrame::Ready), which a dry run never sends.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_looks: bool,
}

/// The data signed by the join proof.
#[derive(Serialize)]
struct JoinProofPayload<'a> {
    invite: InviteId,
    datacenter: DataCenterId,
    joiner: NodeId,
    name: &'a str,
    #[serde(with = "serde_bytes")]
    binding: &'a [u8],
}

fn proof_payload(terms: &Terms, joiner: NodeId, name: &str, binding: &Binding) -> Vec<u8> {
    let invite = terms.invite;
    let datacenter = terms.datacenter;
    codec::encode(&JoinProofPayload { invite, datacenter, joiner, name, binding })
}

/// Signs a proof that the joiner holds the invitation's secret, valid for one connection and one
/// name only.
pub fn prove(
    terms: &Terms,
    key: &Keypair,
    joiner: NodeId,
    name: &str,
    binding: &Binding,
) -> [u8; SIGNATURE_LEN] {
    key.sign(Domain::Joining, &proof_payload(terms, joiner, name, binding))
}

/// A request that passed [`validate_join`].
#[derive(Debug, Clone, PartialEq)]
pub struct ValidatedJoin {
    /// The invitation.
    pub terms: Terms,
    /// The name that the joiner gets.
    pub name: NodeName,
    /// Whether the joining node is already a member, as when it retries after a crash. The
    /// invitation then does not have to be valid any more.
    pub already: bool,
    /// The member whose name the joiner takes over. The caller must still check that this member is
    /// gone.
    pub replaces: Option<NodeId>,
}

/// The local state that a member needs to validate a join request.
#[derive(Debug, Clone)]
pub struct JoinValidator<'a> {
    /// The ID of the validating member.
    pub me: NodeId,
    /// The name of the validating member.
    pub name: &'a str,
    /// The ID of the validating member's cluster.
    pub datacenter: DataCenterId,
    /// The validating member's list of members and invitations.
    pub roster: &'a Roster,
    /// The validating member's peer protocol version.
    pub wire_version: u16,
    /// The oldest peer protocol version that the validating member supports.
    pub wire_version_oldest: u16,
    /// The validating member's wall clock, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The skew of the validating member's clock, if that clock is known to be wrong.
    pub clock_off: Option<ClockOff>,
}

/// Validates a join request, as far as possible with local state alone. The error is the refusal to
/// send back.
pub fn validate_join(
    validator: &JoinValidator<'_>,
    request: &JoinRequest,
    joiner: NodeId,
    binding: &Binding,
) -> Result<ValidatedJoin, Refusal> {
    let roster = validator.roster;
    let terms = verify_invitation(validator, request, joiner, binding)?;
    check_versions(validator, request)?;
    let member = roster.member(&joiner);
    if let Some(MembershipState::Removed(ending)) = member.map(|member| &member.standing) {
        return Err(Refusal::Removed { by: roster.name_of(&ending.by), who: ending.who.clone() });
    }
    if let Some(ClockOff { estimate: Estimate { ahead_ms, peers } }) = validator.clock_off {
        return Err(Refusal::SeedClockOff { member: validator.name.to_owned(), ahead_ms, peers });
    }
    if awaits_operator_acceptance(roster, &validator.me) {
        return Err(Refusal::SeedUnaccepted { member: validator.name.to_owned() });
    }
    let ahead = i128::from(request.wall_ms) - i128::from(validator.wall_ms);
    let ahead_ms = ahead.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
    if u128::from(ahead_ms.unsigned_abs()) > CLOCK_SKEW_MAX.as_millis() {
        return Err(Refusal::ClockOff { ahead_ms, member: validator.name.to_owned() });
    }

    // A joiner that was admitted and then crashed is readmitted, even if its invitation is no
    // longer valid.
    if let Some(member) = member.filter(|member| member.is_current()) {
        let name = member.given_name.parse().map_err(|_| Refusal::NotProven)?;
        return Ok(ValidatedJoin { terms, name, already: true, replaces: None });
    }
    let (name, replaces) = validate_terms(&terms, roster, validator.wall_ms, request)?;
    if !(1..=ADDRESSES_MAX).contains(&request.addresses.len()) {
        return Err(Refusal::Malformed(format!("{} addresses", request.addresses.len())));
    }
    Ok(ValidatedJoin { terms, name, already: false, replaces })
}

/// Returns the invitation's terms if they are signed, name this cluster, and the joiner proves that
/// it holds their secret.
fn verify_invitation(
    validator: &JoinValidator<'_>,
    request: &JoinRequest,
    joiner: NodeId,
    binding: &Binding,
) -> Result<Terms, Refusal> {
    let signature = signature_array(&request.terms_signature)?;
    let invitation =
        Invitation::verify(&request.terms, &signature).map_err(|_| Refusal::NotProven)?;
    let terms = invitation.terms();
    if terms.datacenter != validator.datacenter {
        return Err(Refusal::WrongDataCenter {
            wanted: terms.datacenter_name.clone(),
            found: Some(validator.roster.datacenter_name.clone()),
            ended: None,
        });
    }
    let payload = proof_payload(terms, joiner, &request.name, binding);
    let proof = signature_array(&request.proof)?;
    terms.invite.verify(Domain::Joining, &payload, &proof).map_err(|_| Refusal::NotProven)?;
    Ok(terms.clone())
}

/// Checks that each side's version is at least the oldest that the other supports.
fn check_versions(validator: &JoinValidator<'_>, request: &JoinRequest) -> Result<(), Refusal> {
    if request.wire_version < validator.wire_version_oldest
        || validator.wire_version < request.wire_version_oldest
    {
        return Err(Refusal::Version {
            joiner: request.wire_version,
            member: validator.name.to_owned(),
            found: validator.wire_version,
        });
    }
    if is_unsupported_version(&request.version) {
        return Err(Refusal::UnsupportedVersion(request.version.clone()));
    }
    Ok(())
}

/// Checks that the invitation is still valid and allows the requested name. Returns that name, and
/// the member that the joiner replaces, if any.
fn validate_terms(
    terms: &Terms,
    roster: &Roster,
    wall_ms: u64,
    request: &JoinRequest,
) -> Result<(NodeName, Option<NodeId>), Refusal> {
    match roster.member(&terms.issuer).map(|issuer| &issuer.standing) {
        Some(MembershipState::Member) => {}
        // The issuer has left the cluster. Only invitations that were recorded while it was a
        // member stay valid. Otherwise it could sign a new invitation and use it to readmit itself.
        Some(MembershipState::Left(_)) if is_recorded_invitation(terms, roster) => {}
        state => {
            let removed = state.is_some();
            return Err(Refusal::Issuer { issuer: terms.issuer_name.clone(), removed });
        }
    }
    if awaits_operator_acceptance(roster, &terms.issuer) {
        let issuer = roster.name_of(&terms.issuer);
        return Err(Refusal::IssuerUnaccepted { issuer });
    }
    if roster.invite(&terms.invite).is_some_and(|record| record.revoked) {
        return Err(Refusal::Revoked);
    }
    if wall_ms >= terms.expires_ms {
        return Err(Refusal::Expired {
            ago: HumanDuration::ms(wall_ms - terms.expires_ms).to_string(),
        });
    }
    check_uses_left(terms, roster.admitted_with(&terms.invite).count())?;

    let name: NodeName =
        request.name.parse().map_err(|error: NameError| Refusal::BadName(error.to_string()))?;
    if let Some(pattern) = &terms.node_name
        && !name_matches(pattern, name.as_str())
    {
        return Err(Refusal::NamePattern { pattern: pattern.clone(), name: name.to_string() });
    }
    match roster.holder_of(name.as_str()) {
        Some(name_owner) if request.replace => Ok((name, Some(name_owner.id))),
        Some(name_owner) => {
            Err(Refusal::NameTaken { name: name.to_string(), holder: name_owner.id.short() })
        }
        None => Ok((name, None)),
    }
}

/// Returns whether `name` matches an invitation's pattern. Case-insensitive, like all name
/// comparisons.
fn name_matches(pattern: &str, name: &str) -> bool {
    WildMatch::new_case_insensitive(pattern).matches(name)
}

/// Returns whether the roster's record of the invitation has exactly these terms.
fn is_recorded_invitation(terms: &Terms, roster: &Roster) -> bool {
    roster.invite(&terms.invite).is_some_and(|record| record.terms.as_ref() == Some(terms))
}

/// Returns whether a member joined beyond its invitation's use limit and has not been accepted by
/// an operator yet. Such a member cannot admit nodes.
fn awaits_operator_acceptance(roster: &Roster, id: &NodeId) -> bool {
    roster.member(id).is_some_and(|member| member.unaccepted.is_some())
}

/// Checks that an invitation that has admitted `admitted` nodes is still below its use limit.
pub fn check_uses_left(terms: &Terms, admitted: usize) -> Result<(), Refusal> {
    match terms.uses {
        Some(uses) if admitted >= uses as usize => Err(Refusal::UsedUp { uses }),
        _ => Ok(()),
    }
}

fn signature_array(bytes: &[u8]) -> Result<[u8; SIGNATURE_LEN], Refusal> {
    bytes.try_into().map_err(|_| Refusal::Malformed("a signature has the wrong length".into()))
}

#[cfg(test)]
mod tests {
    use peerage_crdt::{Actor, Limits, Replica};
    use peerage_types::time::Now;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::invitation::{Secret, Seed};
    use crate::roster::{invite_path, member_path};

    const BINDING: Binding = [3; 32];
    const WALL_MS: u64 = 1_000_000_000;

    fn test_time() -> Now {
        Now { mono: Duration::ZERO, wall_ms: WALL_MS }
    }

    fn node_key(node_index: u8) -> Keypair {
        Keypair::from_seed([node_index; 32])
    }

    struct JoinFixture {
        replica: Replica,
        terms: Terms,
        secret: Secret,
        clock_off: Option<ClockOff>,
    }

    impl JoinFixture {
        fn new() -> Self {
            let replica = Replica::new(
                DataCenterId::founded(&node_key(1).node_id(), WALL_MS),
                node_key(1),
                Limits::default(),
            );
            let secret = Secret::new([4; 16]);
            let terms = Terms {
                datacenter: replica.datacenter(),
                datacenter_name: "Lab".into(),
                issuer: node_key(1).node_id(),
                issuer_name: "pve-1".into(),
                invite: secret.key().invite_id(),
                seeds: vec![Seed { node: node_key(1).node_id(), addresses: Vec::new() }],
                issued_ms: WALL_MS,
                expires_ms: WALL_MS + 1000,
                uses: Some(1),
                node_name: Some("pve-*".into()),
                strict: false,
            };
            let mut fixture = Self { replica, terms, secret, clock_off: None };
            fixture.admit_node(1, "pve-1", None);
            fixture
        }

        fn write_edit(&mut self, path: peerage_crdt::Path, edit: peerage_crdt::Edit) {
            let actor = Actor { who: "root".into(), via: "test".into() };
            let _ = self.replica.write(&path, edit, actor, 1, test_time()).unwrap();
        }

        fn admit_node(&mut self, node_index: u8, name: &str, invite: Option<InviteId>) {
            let id = node_key(node_index).node_id();
            let roster = Roster::of(&self.replica);
            let edit = roster.admission(&id, &name.parse().unwrap(), &[], invite, WALL_MS);
            self.write_edit(member_path(&id), edit);
        }

        fn remove_node(&mut self, node_index: u8) {
            let id = node_key(node_index).node_id();
            let by = self.replica.node_id();
            let edit = Roster::of(&self.replica).removal(by, WALL_MS);
            self.write_edit(member_path(&id), edit);
        }

        fn validate_request(&self, joiner: u8, name: &str) -> Result<ValidatedJoin, Refusal> {
            self.validate_altered_request(joiner, name, |_| ())
        }

        fn validate_altered_request(
            &self,
            joiner: u8,
            name: &str,
            alter: impl FnOnce(&mut JoinRequest),
        ) -> Result<ValidatedJoin, Refusal> {
            self.validate_request_on_node(
                (self.replica.node_id(), node_key(1)),
                joiner,
                name,
                alter,
            )
        }

        fn validate_request_on_node(
            &self,
            (me, issuer): (NodeId, Keypair),
            joiner: u8,
            name: &str,
            alter: impl FnOnce(&mut JoinRequest),
        ) -> Result<ValidatedJoin, Refusal> {
            let joiner = node_key(joiner).node_id();
            let invitation = Invitation::issue(self.terms.clone(), &issuer);
            let proof = prove(&self.terms, &self.secret.key(), joiner, name, &BINDING);
            let mut request = JoinRequest {
                terms: invitation.body().to_vec(),
                terms_signature: invitation.signature().to_vec(),
                proof: proof.to_vec(),
                name: name.into(),
                addresses: vec!["192.0.2.2:4747".parse().unwrap()],
                version: "0.4.0".into(),
                wire_version: 3,
                wire_version_oldest: 2,
                wall_ms: WALL_MS,
                replace: false,
                only_looks: false,
            };
            alter(&mut request);
            let roster = Roster::of(&self.replica);
            let member = JoinValidator {
                me,
                name: "pve-1",
                datacenter: self.replica.datacenter(),
                roster: &roster,
                wire_version: 3,
                wire_version_oldest: 2,
                wall_ms: WALL_MS,
                clock_off: self.clock_off,
            };
            validate_join(&member, &request, joiner, &BINDING)
        }
    }

    #[test]
    fn joiner_with_secret_and_free_name_is_admitted() {
        let result = JoinFixture::new().validate_request(2, "pve-2").unwrap();
        assert_eq!((result.name.as_str(), result.already), ("pve-2", false));
    }

    /// Nodes must be able to join during a rolling upgrade.
    #[test]
    fn overlapping_protocol_versions_are_compatible() {
        for (newest, oldest) in [(2, 1), (4, 3), (9, 0)] {
            let result = JoinFixture::new().validate_altered_request(2, "pve-2", |request| {
                (request.wire_version, request.wire_version_oldest) = (newest, oldest);
            });
            assert!(result.is_ok(), "{newest}: {result:?}");
        }
    }

    #[test]
    fn taken_name_is_replaced_only_on_request() {
        let fixture = JoinFixture::new();
        let code = fixture.validate_request(2, "pve-1").unwrap_err().code();
        assert_eq!(code, "name_taken");
        let result =
            fixture.validate_altered_request(2, "pve-1", |request| request.replace = true).unwrap();
        let name_owner = Roster::of(&fixture.replica).holder_of("pve-1").map(|m| m.id);
        assert!(name_owner.is_some());
        assert_eq!(result.replaces, name_owner);
        let free =
            fixture.validate_altered_request(2, "pve-2", |request| request.replace = true).unwrap();
        assert_eq!(free.replaces, None);
    }

    #[test]
    fn each_rejection_has_its_own_code() {
        let code = |outcome: Result<ValidatedJoin, Refusal>| outcome.unwrap_err().code();
        let fixture = JoinFixture::new();
        assert_eq!(code(fixture.validate_request(2, "pve-1")), "name_taken");
        assert_eq!(code(fixture.validate_request(2, "web-1")), "name_pattern");
        assert_eq!(code(fixture.validate_request(2, "pve-ü")), "bad_name");
        let mut fixture = JoinFixture::new();
        fixture.terms.expires_ms = WALL_MS - 7_500_000;
        let expired = fixture.validate_request(2, "pve-2").unwrap_err();
        assert_eq!(expired.to_string(), "the Join Information expired 2 h 5 min ago");
        let mut fixture = JoinFixture::new();
        fixture.terms.datacenter = DataCenterId([9; 16]);
        assert_eq!(code(fixture.validate_request(2, "pve-2")), "wrong_datacenter");
        let mut fixture = JoinFixture::new();
        fixture.admit_node(3, "pve-3", Some(fixture.terms.invite));
        assert_eq!(code(fixture.validate_request(2, "pve-2")), "used_up");
        assert!(fixture.validate_request(3, "pve-3").unwrap().already);
        let mut fixture = JoinFixture::new();
        fixture.secret = Secret::new([8; 16]);
        assert_eq!(code(fixture.validate_request(2, "pve-2")), "not_proven");
        let fixture = JoinFixture::new();
        let late =
            fixture.validate_altered_request(2, "pve-2", |request| request.wall_ms -= 61_000);
        assert_eq!(code(late), "clock_off");
        let old = fixture.validate_altered_request(2, "pve-2", |request| request.wire_version = 1);
        assert_eq!(code(old), "version");
        let new = fixture.validate_altered_request(2, "pve-2", |request| {
            (request.wire_version, request.wire_version_oldest) = (5, 4);
        });
        assert_eq!(code(new), "version");
        let of_0_3 = fixture
            .validate_altered_request(2, "pve-2", |request| request.version = "0.3.0".into());
        assert_eq!(code(of_0_3), "version");
        let other_name =
            fixture.validate_altered_request(2, "pve-2", |request| request.name = "pve-7".into());
        assert_eq!(code(other_name), "not_proven");
    }

    /// A member that knows that its clock is two hours ahead must report that, and not blame the
    /// joining node's clock or call the invitation expired.
    #[test]
    fn member_with_skewed_clock_blames_its_own_clock() {
        let mut fixture = JoinFixture::new();
        fixture.terms.expires_ms = WALL_MS - 1;
        fixture.clock_off = Some(ClockOff { estimate: Estimate { ahead_ms: 7_200_000, peers: 2 } });
        for joiners_ms in [WALL_MS, WALL_MS - 7_200_000] {
            let result = fixture.validate_altered_request(2, "pve-2", |r| r.wall_ms = joiners_ms);
            let refusal = result.unwrap_err();
            assert_eq!(refusal.code(), "seed_clock_off");
            assert!(refusal.is_seed_specific() && refusal.is_transient());
            let message = refusal.to_string();
            let says = ["pve-1", "2 h ahead of", "2 other nodes"];
            assert!(says.iter().all(|part| message.contains(part)), "{message}");
        }
    }

    #[test]
    fn clock_rejections_allow_trying_another_member_and_outrank_busy() {
        let clock_off = Refusal::ClockOff { ahead_ms: 90_000, member: "pve-1".into() };
        let expired = Refusal::Expired { ago: "1m".into() };
        assert!(clock_off.is_seed_specific() && expired.is_seed_specific());
        assert!(!Refusal::Revoked.is_seed_specific());
        let weights = [Refusal::Busy(String::new()), clock_off, expired, Refusal::Revoked];
        assert!(weights.iter().map(Refusal::weight).is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn removed_nodes_and_their_invitations_are_rejected() {
        let mut fixture = JoinFixture::new();
        fixture.admit_node(2, "pve-2", None);
        fixture.remove_node(2);
        assert_eq!(fixture.validate_request(2, "pve-2").unwrap_err().code(), "removed");
        fixture.remove_node(1);
        assert_eq!(fixture.validate_request(3, "pve-3").unwrap_err().code(), "issuer");
    }

    /// A node that left must not be able to rejoin by signing a new invitation for itself.
    #[test]
    fn only_recorded_invitations_outlive_their_issuer() {
        let mut fixture = JoinFixture::new();
        let issuer = node_key(1).node_id();
        let terms = fixture.terms.clone();
        fixture.write_edit(member_path(&issuer), Roster::leave_edit(1));
        assert_eq!(fixture.validate_request(1, "pve-1").unwrap_err().code(), "issuer");
        let invitation = Invitation::issue(terms.clone(), &node_key(1));
        fixture.write_edit(invite_path(&terms.invite), Roster::invite_edit(&invitation));
        assert!(fixture.validate_request(2, "pve-2").is_ok());
        fixture.terms.uses = None;
        assert_eq!(fixture.validate_request(2, "pve-2").unwrap_err().code(), "issuer");
    }

    /// Two nodes join with one single-use invitation. Until an operator accepts the second, it must
    /// be unable to admit nodes, either with its own invitation or as the contacted member.
    #[test]
    fn over_limit_member_cannot_admit_until_accepted() {
        let mut fixture = JoinFixture::new();
        let first = node_key(2).node_id();
        let beyond = node_key(3).node_id();
        let invitation = Invitation::issue(fixture.terms.clone(), &node_key(1));
        fixture.write_edit(invite_path(&fixture.terms.invite), Roster::invite_edit(&invitation));
        let invite = Some(fixture.terms.invite);
        fixture.admit_node(2, "pve-2", invite);
        fixture.admit_node(3, "pve-3", invite);
        let used_up = invitation.terms().clone();
        fixture.secret = Secret::new([5; 16]);
        let of = |issuer: u8, secret: &Secret| Terms {
            issuer: node_key(issuer).node_id(),
            issuer_name: format!("pve-{issuer}"),
            invite: secret.key().invite_id(),
            ..used_up.clone()
        };
        let judged_by = |fixture: &mut JoinFixture, issuer: u8, validator: NodeId| {
            fixture.terms = of(issuer, &fixture.secret);
            let result =
                fixture.validate_request_on_node((validator, node_key(issuer)), 4, "pve-4", |_| ());
            result.map(|_| ()).map_err(|refusal| refusal.code())
        };
        assert_eq!(judged_by(&mut fixture, 2, first), Ok(()));
        assert_eq!(judged_by(&mut fixture, 3, first), Err("issuer_unaccepted"));
        assert_eq!(judged_by(&mut fixture, 2, beyond), Err("seed_unaccepted"));

        let roster = Roster::of(&fixture.replica);
        let member = roster.member(&beyond).unwrap();
        let accepting = Roster::accept_edit(member);
        fixture.write_edit(member_path(&beyond), accepting);

        assert_eq!(judged_by(&mut fixture, 3, first), Ok(()));
        assert_eq!(judged_by(&mut fixture, 2, beyond), Ok(()));
    }

    #[test]
    fn revoked_invitation_is_rejected() {
        let mut fixture = JoinFixture::new();
        let path = invite_path(&fixture.terms.invite);
        let invitation = Invitation::issue(fixture.terms.clone(), &node_key(1));
        fixture.write_edit(path.clone(), Roster::invite_edit(&invitation));
        assert!(fixture.validate_request(2, "pve-2").is_ok());
        fixture.write_edit(path, Roster::revoke_edit());
        assert_eq!(fixture.validate_request(2, "pve-2").unwrap_err().code(), "revoked");
    }

    #[test]
    fn name_pattern_is_case_insensitive() {
        for (pattern, name) in
            [("pve-*", "pve-7"), ("pve-*", "PVE-7"), ("Web?", "web1"), ("*", "A")]
        {
            assert!(name_matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("pve-*", "web1"), ("web?", "web10"), ("web", "web1")] {
            assert!(!name_matches(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn name_conflict_is_case_insensitive() {
        let fixture = JoinFixture::new();
        let refusal = fixture.validate_request(2, "PVE-1").unwrap_err();
        assert_eq!(refusal.code(), "name_taken");
    }

    proptest! {
        #[test]
        fn requests_and_rejections_round_trip(name in ".*", wall_ms: u64, bytes: Vec<u8>) {
            let request = JoinRequest {
                terms: bytes.clone(), terms_signature: bytes.clone(), proof: bytes, name: name.clone(),
                addresses: vec!["[::1]:1".parse().unwrap()], version: "1".into(), wire_version: 1,
                wire_version_oldest: 1, wall_ms,
                replace: wall_ms.is_multiple_of(2),
                only_looks: false,
            };
            let encoded = codec::encode(&request);
            prop_assert_eq!(codec::decode::<JoinRequest>(&encoded, encoded.len()).unwrap(), request);
            let refusal = Refusal::NameTaken { name, holder: "x".into() };
            let encoded = codec::encode(&refusal);
            prop_assert_eq!(codec::decode::<Refusal>(&encoded, encoded.len()).unwrap(), refusal);
        }

        #[test]
        fn arbitrary_requests_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..500)) {
            let _ = codec::decode::<JoinRequest>(&bytes, REQUEST_BYTES_MAX);
        }
    }
    #[test]
    fn rejection_json_keeps_its_cause() {
        let refusal = Refusal::UsedUp { uses: 3 };
        assert_eq!(json!(refusal), json!({"UsedUp": {"uses": 3}}));
    }
}
