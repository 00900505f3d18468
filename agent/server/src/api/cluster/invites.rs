//! Handlers that create, list, revoke and inspect invitations.

use std::net::IpAddr;

use peerage_access_proto::Caller;
use peerage_api::cluster::invites as api;
use peerage_api::cluster::invites::{
    CreateInvite, CreatedInvite, Inspect, Inspection, Invite, ListInvites, RevokeInvite,
};
use peerage_api::{ApiError, ApiResult, ErrorCode, Named, Span};
use peerage_cluster::invitation::{Invitation, JoinInformation, SEEDS_MAX, Secret, Seed, Terms};
use peerage_cluster::roster::{InviteRecord, Roster, invite_path};
use peerage_host::clock::rfc3339;
use peerage_host::links::{Origin, OwnLinks, default_route_addresses};
use peerage_node::membership::Members;
use peerage_node::node::Node;
use peerage_types::address::Address;
use peerage_types::id::InviteId;
use peerage_types::links::{best_of, move_to_front};
use peerage_types::time::HumanDuration;

use crate::api::failure::{
    bad_request, refused_error, require_membership, transaction_error_to_api, write_error_to_api,
};
use crate::api::{Agent, List, Serve, members};

/// Default lifetime of an invitation, in seconds.
const TTL_DEFAULT_S: u64 = 24 * 3600;

/// Maximum number of addresses per seed node in an invitation. The limit keeps the invitation
/// string short enough to paste or read aloud.
const SEED_ADDRESSES_MAX: usize = 4;

/// State of an invitation that is still valid.
const OPEN: &str = "open";

/// Maximum length of the node name pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 128;

/// The shortest prefix of its ID that can name an invitation.
const ID_PREFIX_BYTES_MIN: usize = 4;

impl Serve<CreateInvite> for Agent {
    async fn serve(&self, caller: &Caller, request: CreateInvite) -> ApiResult<CreatedInvite> {
        create_invite(&self.node, &self.links.own(), caller, request).await
    }
}

async fn create_invite(
    node: &Node,
    links: &OwnLinks,
    caller: &Caller,
    request: CreateInvite,
) -> ApiResult<CreatedInvite> {
    let membership = require_membership(node)?;
    let CreateInvite { ttl, uses, node_name, strict, no_secret } = request;
    if node_name
        .as_ref()
        .is_some_and(|pattern| pattern.is_empty() || pattern.len() > PATTERN_BYTES_MAX)
    {
        let message = "the node name pattern must have 1 to 128 characters, such as pve-*";
        return Err(bad_request(message).at("node_name"));
    }
    let ttl = ttl.unwrap_or(Span::seconds(TTL_DEFAULT_S)).duration();
    if ttl.is_zero() {
        return Err(bad_request("an invitation must be valid for more than zero seconds").at("ttl"));
    }

    let roster = membership.roster();
    if let Some(why) = members::local_unaccepted_reason(&membership.me, &roster) {
        let message = format!("this node may not admit other nodes yet: {why}");
        return Err(refused_error(message).hint(format!(
            "create the Join Information on another member, or accept this node there with \
                 `peerage node accept {}`",
            node.name()
        )));
    }

    let now_ms = node.now().wall_ms;
    let secret = Secret::new(rand::random());
    let seeds = select_seed_nodes(node, links, &membership.members, &roster, strict);
    let warnings = seed_reachability_warnings(links, &seeds);
    let terms = Terms {
        datacenter: membership.datacenter,
        datacenter_name: roster.datacenter_name.clone(),
        issuer: membership.me,
        issuer_name: node.name(),
        invite: secret.key().invite_id(),
        seeds,
        issued_ms: now_ms,
        expires_ms: now_ms + ttl.as_millis() as u64,
        uses: uses.at_most(),
        node_name,
        strict,
    };
    let terms = trim_seeds_to_fit(terms);
    let Terms { invite, expires_ms, .. } = terms;
    let invitation = Invitation::issue(terms, node.key());

    let actor = caller.actor();
    let edit = Roster::invite_edit(&invitation);
    let wants_receipt = false;
    let written = membership.replica.write(invite_path(&invite), edit, actor, wants_receipt).await;
    written.map_err(write_error_to_api)?;

    // With `no_secret`, the secret is returned as a separate password and left out of the token.
    let password = no_secret.then(|| secret.password());
    let secret = (!no_secret).then_some(secret);
    let token = JoinInformation { invitation, secret }.to_string();
    Ok(CreatedInvite {
        id: invite.to_string(),
        expires: rfc3339(expires_ms),
        password,
        command: match uses.is_reusable() {
            false => format!("peerage join {token}"),
            true => "peerage join".to_owned(),
        },
        uses: uses.at_most(),
        warnings,
        token,
    })
}

/// Returns the seed nodes that a joining node contacts: this node, then other online members. If
/// `strict` is set, returns only this node.
fn select_seed_nodes(
    node: &Node,
    links: &OwnLinks,
    members: &Members,
    roster: &Roster,
    strict: bool,
) -> Vec<Seed> {
    let mut addresses = own_addresses(node, links);
    // Add the addresses at which other members have seen this node.
    let observed = roster.member(&members.me).map(|me| me.seen.as_slice()).unwrap_or_default();
    let observed = observed.iter().copied().map(Address::Ip);
    addresses.extend(Vec::from_iter(observed.filter(|address| !addresses.contains(address))));
    let own_seed = Seed { node: members.me, addresses: best_of(&addresses, SEED_ADDRESSES_MAX) };

    let others = members.alive().into_iter().filter_map(|id| {
        let connected = node.mesh().peer(id).and_then(|peer| peer.path.address());
        let connected: Vec<IpAddr> = connected.map(|address| address.ip()).into_iter().collect();
        let addresses = move_to_front(&roster.member(&id)?.all_addresses(), &connected);
        let addresses = best_of(&addresses, SEED_ADDRESSES_MAX);
        Some(Seed { node: id, addresses })
    });
    let others_max = if strict { 0 } else { SEEDS_MAX - 1 };
    std::iter::once(own_seed).chain(others.take(others_max)).collect()
}

/// Removes seed nodes from the end of an invitation's terms until they fit the size limit. The
/// first seed, which is this node, is always kept.
fn trim_seeds_to_fit(mut terms: Terms) -> Terms {
    while !terms.fit() && terms.seeds.len() > 1 {
        terms.seeds.pop();
    }
    terms
}

/// Returns this node's addresses, most likely reachable first: the source address of the default
/// route, then those that members have dialled. An order set by an operator is kept.
fn own_addresses(node: &Node, links: &OwnLinks) -> Vec<Address> {
    match links.origin {
        Origin::Interfaces => {
            let peers = node.mesh().peers().into_iter();
            let connected = peers.filter(|peer| !peer.dialled).filter_map(|peer| peer.local);
            let first: Vec<IpAddr> =
                default_route_addresses().into_iter().chain(connected).collect();
            move_to_front(&links.addresses(), &first)
        }
        _ => links.addresses(),
    }
}

/// Returns warnings about why a host might fail to join through these seeds. The first seed is this
/// node.
fn seed_reachability_warnings(links: &OwnLinks, seeds: &[Seed]) -> Vec<String> {
    if seeds.iter().flat_map(|seed| &seed.addresses).all(Address::is_loopback) {
        let why = match links.origin {
            Origin::Listen => "the agent listens only on that address (--listen)",
            Origin::Interfaces => "this host has no other address (yet)",
            Origin::Set | Origin::Configured(_) => "its links are configured that way",
        };
        let at: Vec<_> = links.addresses().iter().map(Address::to_string).collect();
        return vec![format!(
            "this Join Information works only on this host: it contains only {}, because {why}; \
             create it again once this host has a network address, or after `peerage links set \
             ADDRESS`",
            at.join(", ")
        )];
    }
    let included = seeds.first().map(|seed| seed.addresses.as_slice()).unwrap_or_default();
    let omitted: Vec<_> =
        links.addresses().into_iter().filter(|at| !included.contains(at)).collect();
    if omitted.is_empty() {
        return Vec::new();
    }
    let omitted: Vec<_> = omitted.iter().map(Address::to_string).collect();
    vec![format!(
        "Join Information holds at most {SEED_ADDRESSES_MAX} addresses of this node, so {} was \
         left out; to include it, list it first in `peerage links set ADDRESS...`",
        omitted.join(", ")
    )]
}

impl Serve<ListInvites> for Agent {
    async fn serve(&self, _: &Caller, _: ListInvites) -> ApiResult<List<Invite>> {
        let Some(membership) = self.node.membership() else {
            return Ok(List::from_vec(Vec::new()));
        };
        let roster = membership.roster();
        let mut records: Vec<_> = roster.invites().collect();
        records.sort_by_key(|record| {
            let issued_ms = record.terms.as_ref().map(|terms| terms.issued_ms);
            std::cmp::Reverse((issued_ms, record.id))
        });
        let invites = records.iter().map(|record| invite_to_api(record, &roster, self.now_ms()));
        Ok(List::from_vec(invites.collect()))
    }
}

/// Returns the state of an invitation and the number of nodes that it has admitted.
fn state_and_use_count(record: &InviteRecord, roster: &Roster, now_ms: u64) -> (&'static str, u32) {
    let used = u32::try_from(roster.admitted_with(&record.id).count()).unwrap_or(u32::MAX);
    let state = match &record.terms {
        _ if record.revoked => "revoked",
        Some(terms) if terms.expires_ms <= now_ms => "expired",
        Some(Terms { uses: Some(uses), .. }) if used >= *uses => "used up",
        Some(_) => OPEN,
        None => "unknown",
    };
    (state, used)
}

/// Returns whether an invitation still admits nodes.
pub(crate) fn is_invite_open(roster: &Roster, id: &InviteId, now_ms: u64) -> bool {
    roster.invite(id).is_some_and(|record| state_and_use_count(record, roster, now_ms).0 == OPEN)
}

fn invite_to_api(record: &InviteRecord, roster: &Roster, now_ms: u64) -> Invite {
    let (state, used) = state_and_use_count(record, roster, now_ms);
    let terms = record.terms.as_ref();
    Invite {
        id: record.id.to_string(),
        issuer: terms.map_or_else(String::new, |terms| roster.name_of(&terms.issuer)),
        created: terms.map(|terms| rfc3339(terms.issued_ms)),
        expires: terms.map(|terms| rfc3339(terms.expires_ms)),
        uses: record.uses(),
        used,
        node_name: terms.and_then(|terms| terms.node_name.clone()),
        state: state.into(),
    }
}

impl Serve<RevokeInvite> for Agent {
    async fn serve(&self, caller: &Caller, request: RevokeInvite) -> ApiResult<Invite> {
        let membership = require_membership(&self.node)?;
        let actor = caller.actor();
        let now_ms = self.node.now().wall_ms;
        let wants_receipt = true;
        let transaction = membership.replica.transact(actor, wants_receipt, move |_, views| {
            let record = find_invite(&views.roster, &request.id)?;
            let mut edits = Vec::new();
            if !record.revoked {
                edits.push((invite_path(&record.id), Roster::revoke_edit()));
            }
            Ok::<_, ApiError>((InviteRecord { revoked: true, ..record.clone() }, edits))
        });
        let (revoked, write) = transaction.await.map_err(transaction_error_to_api)?;
        crate::api::revocation::wait_for_second_node(&membership, &write).await?;
        Ok(invite_to_api(&revoked, &membership.roster(), now_ms))
    }
}

/// Finds the one invitation whose ID starts with `id`, which needs at least four characters.
fn find_invite<'a>(roster: &'a Roster, id: &str) -> ApiResult<&'a InviteRecord> {
    let found = roster
        .invites()
        .filter(|record| id.len() >= ID_PREFIX_BYTES_MIN && record.id.to_string().starts_with(id));
    let found: Vec<_> = found.collect();
    match found[..] {
        [record] => Ok(record),
        [] => {
            let message = format!("there is no invitation {:?}", truncate_for_message(id));
            Err(ApiError::new(ErrorCode::NotFound, message).hint(
                "`peerage invite list` lists the invitations; the first four digits of an \
                     ID are enough",
            ))
        }
        _ => {
            let message = format!("the prefix {:?} matches several IDs", truncate_for_message(id));
            Err(bad_request(message).hint("use more digits of the ID"))
        }
    }
}

fn truncate_for_message(text: &str) -> String {
    text.chars().take(80).collect()
}

impl Serve<Inspect> for Agent {
    async fn serve(&self, _: &Caller, request: Inspect) -> ApiResult<Inspection> {
        inspect_invite(&self.node, &request)
    }
}

fn inspect_invite(node: &Node, request: &Inspect) -> ApiResult<Inspection> {
    let read = JoinInformation::parse(&request.token);
    let information = read.map_err(|error| {
        bad_request(error).hint("run `peerage invite` on any member to get Join Information")
    })?;
    let terms = information.invitation.terms();
    let now_ms = node.now().wall_ms;
    let membership = node.membership();
    let same_cluster =
        membership.as_ref().filter(|membership| membership.datacenter == terms.datacenter);
    let record =
        same_cluster.and_then(|membership| membership.roster().invite(&terms.invite).cloned());
    let message = if terms.expires_ms <= now_ms {
        Some(format!("expired {} ago", HumanDuration::ms(now_ms - terms.expires_ms)))
    } else if record.is_some_and(|record| record.revoked) {
        Some("revoked".into())
    } else if same_cluster.is_some() {
        Some("this node is already a member of that cluster".into())
    } else if let Some(membership) = &membership {
        let name = &membership.roster().datacenter_name;
        Some(format!("this node is a member of {name}, and must leave it first"))
    } else {
        None
    };
    let seeds = terms.seeds.iter().map(|seed| api::Seed {
        id: seed.node.to_string(),
        addresses: seed.addresses.iter().map(|at| at.clone().canonical().to_string()).collect(),
    });
    Ok(Inspection {
        datacenter: Named { name: terms.datacenter_name.clone(), id: terms.datacenter.to_string() },
        issuer: terms.issuer_name.clone(),
        seeds: seeds.collect(),
        expires: rfc3339(terms.expires_ms),
        uses: terms.uses,
        node_name: terms.node_name.clone(),
        strict: terms.strict,
        secret: information.secret.is_some(),
        valid: message.is_none(),
        message,
        already: same_cluster.is_some(),
    })
}
