//! Tests of how membership follows changes to member records.

use std::net::SocketAddr;
use std::time::Duration;

use peerage_crdt::{Actor, Edit, Limits, SignedChange};
use peerage_types::address::Address;
use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use proptest::prelude::*;

use super::*;
use crate::invitation::{Invitation, Terms};

const INVITE: InviteId = InviteId([7; 32]);

/// Returns an invitation with a limit of `uses`.
pub(super) fn invitation(issuer: &Keypair, invite: InviteId, uses: u32) -> Invitation {
    let terms = Terms {
        datacenter: datacenter(),
        datacenter_name: "Lab".into(),
        issuer: issuer.node_id(),
        issuer_name: "pve-1".into(),
        invite,
        seeds: Vec::new(),
        issued_ms: 1,
        expires_ms: 2,
        uses: Some(uses),
        node_name: None,
        strict: false,
    };
    Invitation::issue(terms, issuer)
}

/// Returns the ID of the cluster that node 1 created at time 1.
fn datacenter() -> DataCenterId {
    DataCenterId::founded(&Keypair::from_seed([1; 32]).node_id(), 1)
}

pub(super) fn replica(node: u8) -> Replica {
    Replica::new(datacenter(), Keypair::from_seed([node; 32]), Limits::default())
}

pub(super) fn node_id(node: u8) -> NodeId {
    Keypair::from_seed([node; 32]).node_id()
}

/// Returns the replica of a cluster with members 1 to `nodes`.
pub(super) fn replica_with_members(nodes: u8) -> Replica {
    let mut a = replica(1);
    for n in 1..=nodes {
        let name = format!("pve-{n}").parse().unwrap();
        let edit = Roster::of(&a).admission(&node_id(n), &name, &[], None, u64::from(n));
        write_edit(&mut a, &member_path(&node_id(n)), edit, u64::from(n));
    }
    a
}

pub(super) fn write_edit(
    replica: &mut Replica,
    path: &Path,
    edit: Edit,
    wall_ms: u64,
) -> SignedChange {
    let actor = Actor { who: "root".into(), via: "test".into() };
    let now = Now { mono: Duration::ZERO, wall_ms };
    let (written, _) = replica.write(path, edit, actor, 1, now).expect("within the bounds");
    written.change.expect("says something new")
}

/// Writes an edit signed by `node`, which first receives this replica's member and invitation
/// records. Merges the change into `replica`.
pub(super) fn write_as_node(
    replica: &mut Replica,
    node: u8,
    path: &Path,
    edit: Edit,
    wall_ms: u64,
) -> SignedChange {
    let mut own = self::replica(node);
    if own.node_id() == replica.node_id() {
        return write_edit(replica, path, edit, wall_ms);
    }
    let documents = ["@member/", "@invite/"].map(|kind| replica.documents(kind));
    for (change, _) in documents.into_iter().flatten().flat_map(|(_, document)| document.history())
    {
        merge_change(&mut own, change.clone());
    }
    let actor = Actor { who: "root".into(), via: "test".into() };
    let now = Now { mono: Duration::ZERO, wall_ms };
    // Each write uses a new writer incarnation (a separate run of sequence numbers), so that
    // sequence numbers do not collide.
    let incarnation = u64::from(node) << 32 | wall_ms;
    let (written, _) = own.write(path, edit, actor, incarnation, now).expect("within the bounds");
    let change = written.change.expect("says something new");
    merge_change(replica, change.clone());
    change
}

fn admit_node(replica: &mut Replica, node: u8, name: &str, wall_ms: u64) -> SignedChange {
    let id = Keypair::from_seed([node; 32]).node_id();
    let addresses = ["127.0.0.1:4747".parse().unwrap()];
    let roster = Roster::of(replica);
    let edit = roster.admission(&id, &name.parse().unwrap(), &addresses, None, wall_ms);
    write_edit(replica, &member_path(&id), edit, wall_ms)
}

pub(super) fn merge_change(replica: &mut Replica, change: SignedChange) {
    let _ = replica.merge(change, false, Now { mono: Duration::ZERO, wall_ms: 9000 });
}

#[test]
fn earlier_admission_wins_a_name_conflict() {
    let mut a = replica(1);
    let mut b = replica(2);
    let later = admit_node(&mut a, 3, "pve-3", 2000);
    let earlier = admit_node(&mut b, 4, "pve-3", 1000);
    merge_change(&mut a, earlier);
    merge_change(&mut b, later);
    let names = |replica: &Replica| {
        Roster::of(replica).all().map(|m| (m.id, m.name.clone())).collect::<Vec<_>>()
    };
    assert_eq!(names(&a), names(&b));
    let roster = Roster::of(&a);
    let earlier = Keypair::from_seed([4; 32]).node_id();
    assert_eq!(roster.holder_of("pve-3").map(|m| m.id), Some(earlier));
    assert_eq!(roster.current().filter(|m| m.name.starts_with("pve-3~")).count(), 1);
}

/// A node's advertised addresses must not erase its observed ones.
#[test]
fn observed_addresses_persist_until_readmission() {
    let mut a = replica(1);
    let id = Keypair::from_seed([3; 32]).node_id();
    let path = member_path(&id);
    let seen: Vec<SocketAddr> = (1..=9).map(|n| ([198, 51, 100, n], 4747).into()).collect();
    let admitted = |a: &Replica, seen: &[SocketAddr], at_ms| {
        let roster = Roster::of(a);
        let name = "pve-3".parse().unwrap();
        let advertised = ["pve-3.lan:4747".parse().unwrap()];
        let edit = roster.admission(&id, &name, &advertised, None, at_ms);
        roster.with_observed_addresses(&id, seen, edit)
    };
    let edit = admitted(&a, &seen, 1000);
    write_edit(&mut a, &path, edit, 1000);
    let advertised = ["pve-3.lan:4748".parse().unwrap(), Address::Ip(seen[1])];
    write_edit(&mut a, &path, Roster::addresses_edit(&advertised), 2000);

    let member = Roster::of(&a).member(&id).unwrap().clone();

    assert_eq!(member.seen, seen[..SEEN_MAX]);
    let places: Vec<String> = member.all_addresses().iter().map(Address::to_string).collect();
    assert_eq!(places, ["pve-3.lan:4748", "198.51.100.2:4747", "198.51.100.1:4747"]);
    let edit = admitted(&a, &[], 3000);
    write_edit(&mut a, &path, edit, 3000);
    assert!(Roster::of(&a).member(&id).unwrap().seen.is_empty());
}

#[test]
fn names_are_case_insensitive() {
    let mut a = replica(1);
    let mut b = replica(2);
    let later = admit_node(&mut a, 3, "Web1", 2000);
    let earlier = admit_node(&mut b, 4, "web1", 1000);
    merge_change(&mut a, earlier);
    merge_change(&mut b, later);
    let [earlier, later] = [4, 3].map(|n| Keypair::from_seed([n; 32]).node_id());
    for replica in [&a, &b] {
        let roster = Roster::of(replica);
        assert_eq!(roster.member(&earlier).unwrap().name, "web1", "as it was given");
        let shown = format!("Web1~{}", later.short());
        assert_eq!(roster.member(&later).unwrap().name, shown);
        for text in ["web1", "WEB1"] {
            assert_eq!(roster.holder_of(text).map(|m| m.id), Some(earlier), "{text}");
            assert_eq!(roster.resolve(text).map(|m| m.id), Ok(earlier), "{text}");
        }
        assert_eq!(roster.resolve(&shown.to_lowercase()).map(|m| m.id), Ok(later));
        let above = roster.name_conflict_winner(roster.member(&later).unwrap());
        assert_eq!(above.map(|m| m.id), Some(earlier));
    }
}

proptest! {
    /// Each step affects one of five nodes and one of two names, so that name conflicts arise and
    /// clear.
    #[test]
    fn incremental_roster_equals_full_rebuild(
        steps in prop::collection::vec((0..8u8, 3..8u8, 0..3usize), 1..30),
    ) {
        let mut a = replica(1);
        let mut roster = Roster::default();
        for (at, (what, n, name)) in steps.into_iter().enumerate() {
            let id = Keypair::from_seed([n; 32]).node_id();
            let wall_ms = 1000 + at as u64;
            let name = ["pve-3", "pve-4", "PVE-3"][name];
            let member = member_path(&id);
            let known = roster.member(&id).is_some();
            let (path, edit) = match what {
                0 => (datacenter_path(), Roster::create_cluster_edit(name, wall_ms)),
                1 if known => {
                    write_as_node(&mut a, n, &member, Roster::leave_edit(wall_ms), wall_ms);
                    roster = roster.with_changes(&a, [&member]);
                    prop_assert_eq!(&roster, &Roster::of(&a));
                    continue;
                }
                2 if known => (member, roster.removal(a.node_id(), wall_ms)),
                7 if known => {
                    write_as_node(&mut a, n, &member, Roster::refute_edit(wall_ms), wall_ms);
                    roster = roster.with_changes(&a, [&member]);
                    prop_assert_eq!(&roster, &Roster::of(&a));
                    continue;
                }
                3 if known => (member, Roster::rename_edit(&name.parse().unwrap())),
                6 if known => {
                    let accepted = roster.member(&id).unwrap();
                    (member, Roster::accept_edit(accepted))
                }
                4 => {
                    let issuer = Keypair::from_seed([n; 32]);
                    (invite_path(&INVITE), Roster::invite_edit(&invitation(&issuer, INVITE, 1)))
                }
                _ => {
                    let name = name.parse().unwrap();
                    (member, roster.admission(&id, &name, &[], Some(INVITE), wall_ms))
                }
            };
            let actor = Actor { who: "root".into(), via: "test".into() };
            let now = Now { mono: Duration::ZERO, wall_ms };
            // A removed node stays removed, whatever is written to its record.
            if a.write(&path, edit, actor, 1, now).is_ok() {
                roster = roster.with_changes(&a, [&path]);
            }
            prop_assert_eq!(&roster, &Roster::of(&a));
        }
    }
}

/// A joiner that retries after a lost response must not lose its name.
#[test]
fn readmission_keeps_name_precedence() {
    let mut a = replica(1);
    admit_node(&mut a, 3, "pve-3", 1000);
    let mut b = replica(2);
    let other = admit_node(&mut b, 4, "pve-3", 2000);
    admit_node(&mut a, 3, "pve-3", 3000);
    merge_change(&mut a, other);
    let first = Keypair::from_seed([3; 32]).node_id();
    let roster = Roster::of(&a);
    assert_eq!(roster.holder_of("pve-3").map(|m| m.id), Some(first));
    let later = roster.current().find(|m| m.id != first).unwrap();
    assert_eq!(roster.name_conflict_winner(later).map(|m| m.id), Some(first));
    assert_eq!(roster.name_conflict_winner(roster.member(&first).unwrap()), None);
}

/// A member that took a node's name after it left keeps that name.
#[test]
fn rejoined_node_loses_name_precedence() {
    let mut a = replica(1);
    admit_node(&mut a, 3, "pve-3", 1000);
    let id = Keypair::from_seed([3; 32]).node_id();
    write_as_node(&mut a, 3, &member_path(&id), Roster::leave_edit(2000), 2000);
    admit_node(&mut a, 4, "pve-3", 3000);
    admit_node(&mut a, 3, "pve-3", 4000);
    let roster = Roster::of(&a);
    assert_eq!(
        roster.holder_of("pve-3").map(|m| m.id),
        Some(Keypair::from_seed([4; 32]).node_id())
    );
}

#[test]
fn removed_node_cannot_be_readmitted() {
    let mut a = replica(1);
    admit_node(&mut a, 3, "pve-3", 1000);
    let id = Keypair::from_seed([3; 32]).node_id();
    let by = a.node_id();
    let removal = Roster::of(&a).removal(by, 2000);
    write_edit(&mut a, &member_path(&id), removal, 2000);
    admit_node(&mut a, 3, "pve-9", 3000);
    let roster = Roster::of(&a);
    let ending = MembershipStamp { by, who: "root".into(), at_ms: 2000 };
    assert_eq!(roster.member(&id).unwrap().standing, MembershipState::Removed(ending));
}

#[test]
fn departed_node_rejoins_by_new_admission() {
    let mut a = replica(1);
    admit_node(&mut a, 3, "pve-3", 1000);
    let id = Keypair::from_seed([3; 32]).node_id();
    write_as_node(&mut a, 3, &member_path(&id), Roster::leave_edit(2000), 2000);
    assert!(!Roster::of(&a).is_current(&id));
    admit_node(&mut a, 3, "pve-3", 3000);
    assert!(Roster::of(&a).is_current(&id));
}

#[test]
fn readmission_concurrent_with_leave_wins() {
    let mut a = replica(1);
    let mut b = replica(2);
    let first = admit_node(&mut a, 3, "pve-3", 1000);
    merge_change(&mut b, first);
    let id = Keypair::from_seed([3; 32]).node_id();
    let left = write_as_node(&mut a, 3, &member_path(&id), Roster::leave_edit(2000), 2000);
    let again = admit_node(&mut b, 3, "pve-3", 3000);
    merge_change(&mut a, again);
    merge_change(&mut b, left);
    assert!(Roster::of(&a).is_current(&id) && Roster::of(&b).is_current(&id));
}

/// A newer version may store member fields that this one does not know.
#[test]
fn unknown_member_fields_survive_every_edit() {
    let mut a = replica(1);
    admit_node(&mut a, 3, "pve-3", 1000);
    let id = Keypair::from_seed([3; 32]).node_id();
    let path = member_path(&id);
    let colour =
        Edit { set: [("colour".parse().unwrap(), "blue".into())].into(), ..Edit::default() };
    write_edit(&mut a, &path, colour, 1001);
    let edits: [fn(&Roster, NodeId) -> Edit; 5] = [
        |_, _| Roster::rename_edit(&"db-3".parse().unwrap()),
        |_, _| Roster::addresses_edit(&["127.0.0.1:4748".parse().unwrap()]),
        |_, _| Roster::leave_edit(1004),
        |roster, id| roster.admission(&id, &"db-4".parse().unwrap(), &[], None, 1005),
        |roster, _| roster.removal(Keypair::from_seed([1; 32]).node_id(), 1006),
    ];
    for (edit, wall_ms) in edits.into_iter().zip(1002..) {
        let edit = edit(&Roster::of(&a), id);
        write_edit(&mut a, &path, edit, wall_ms);
        let value = a.document(&path).unwrap().value("colour");
        assert_eq!(value, Some(&"blue".into()), "at {wall_ms}");
    }
}

#[test]
fn member_resolves_by_name_id_or_id_prefix() {
    let mut a = replica(1);
    admit_node(&mut a, 3, "pve-3", 1000);
    admit_node(&mut a, 4, "pve-4", 1000);
    let roster = Roster::of(&a);
    let id = Keypair::from_seed([3; 32]).node_id();
    for text in ["pve-3", &id.to_string(), &id.short()] {
        assert_eq!(roster.resolve(text).unwrap().id, id, "{text}");
    }
    assert!(matches!(roster.resolve("pve-5"), Err(ResolveError::Nobody(_))));
}

#[test]
fn names_are_validated() {
    for good in
        ["pve-1", "a", "Web1", "node_1.example.org", "0x", "1a", "10.0.0.1.example.org", "local"]
    {
        assert!(good.parse::<NodeName>().is_ok(), "{good}");
    }
    for bad in ["", "-a", "a b", "a~b", "é", "a.", "a..b", ".", "(none)", &"a".repeat(64)] {
        assert!(matches!(bad.parse::<NodeName>(), Err(NameError::Node(_))), "{bad}");
    }
    for address in ["10.0.0.1", "10", "10.0", "1234", "fd00::1", "::1", "127.0.0.1"] {
        assert!(matches!(address.parse::<NodeName>(), Err(NameError::Address(_))), "{address}");
    }
    for every in [
        "localhost",
        "LocalHost",
        "localhost.localdomain",
        "localhost4",
        "localhost6.localdomain6",
        "ip6-localhost",
    ] {
        assert!(matches!(every.parse::<NodeName>(), Err(NameError::OfEveryHost(_))), "{every}");
    }
    assert_eq!(datacenter_name("  Home Lab ").unwrap(), "Home Lab");
    assert!(datacenter_name(" \t").is_err());
}
