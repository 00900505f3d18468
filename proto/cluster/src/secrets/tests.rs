use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use peerage_crdt::{Actor, Edit, Field, Limits, Path, Replica, SignedChange};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::sealing::{Keyring, epoch_of, is_sealed};
use peerage_types::time::Now;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::*;
use crate::roster::{Roster, member_path, publishing};

/// Returns a deterministic RNG with a new seed on each call.
fn rng() -> StdRng {
    thread_local! { static CALLS: Cell<u64> = const { Cell::new(0) }; }
    StdRng::seed_from_u64(CALLS.replace(CALLS.get() + 1))
}

fn node(n: u8) -> NodeId {
    Keypair::from_seed([n; 32]).node_id()
}

fn at() -> (Path, Field) {
    ("storage/nas1".parse().unwrap(), "password".parse().unwrap())
}

/// Replicas that sync every write immediately.
struct Fleet(Vec<Replica>);

impl Fleet {
    /// Creates members that have published their sealing keys.
    fn of(nodes: u8) -> Self {
        let datacenter = DataCenterId::founded(&node(1), 1);
        let replica = |n| Replica::new(datacenter, Keypair::from_seed([n; 32]), Limits::default());
        let mut fleet = Self((1..=nodes).map(replica).collect());
        for n in 1..=nodes {
            let name = format!("pve-{n}").parse().unwrap();
            fleet.write(
                1,
                &member_path(&node(n)),
                Roster::default().admission(&node(n), &name, &[], None, 1),
            );
            fleet.publish(n);
        }
        fleet
    }

    fn publish(&mut self, n: u8) {
        let key = self.on(n).keyring().own().public();
        self.write(n, &member_path(&node(n)), publishing(key, 1));
    }

    fn on(&self, n: u8) -> &Replica {
        &self.0[usize::from(n) - 1]
    }

    fn write(&mut self, n: u8, path: &Path, edit: Edit) {
        self.write_all(n, vec![(path.clone(), edit)]);
    }

    fn write_all(&mut self, n: u8, edits: Vec<(Path, Edit)>) {
        let changes = self.write_alone(n, edits);
        for replica in &mut self.0 {
            for change in &changes {
                let _ = replica.merge(change.clone(), false, now());
            }
        }
    }

    /// Writes on one node without syncing.
    fn write_alone(&mut self, n: u8, edits: Vec<(Path, Edit)>) -> Vec<SignedChange> {
        let actor = Actor { who: "root".into(), via: "test".into() };
        let replica = &mut self.0[usize::from(n) - 1];
        let (written, _) = replica.write_all(edits, actor, 1, now()).expect("within all bounds");
        written.into_iter().filter_map(|written| written.change).collect()
    }

    /// Returns the edits that set a password on node `n`.
    fn sealing(&self, n: u8, password: &str) -> Vec<(Path, Edit)> {
        let (replica, (path, field)) = (self.on(n), at());
        let roster = Roster::of(replica);
        let mut sealer = Sealer::new(replica, &roster);
        let sealed = sealer.seal(&path, &field, &password.into(), &mut rng());
        let edit = Edit { set: [(field, sealed)].into(), ..Edit::default() };
        sealer.made().into_iter().chain([(path, edit)]).collect()
    }

    fn set(&mut self, n: u8, password: &str) {
        let edits = self.sealing(n, password);
        self.write_all(n, edits);
    }

    fn reads(&self, n: u8) -> Result<Value, Unopened> {
        let (path, field) = at();
        let value = self.on(n).document(&path).and_then(|d| d.value(field.as_str())).unwrap();
        assert!(is_sealed(value), "{value}");
        self.on(n).open(&path, &field, value)
    }

    /// Removes a node with the vote of node 1.
    fn remove(&mut self, n: u8) {
        let removal = Roster::of(self.on(1)).removal(node(1), 2_000);
        self.write(1, &member_path(&node(n)), removal);
        assert!(!Roster::of(self.on(1)).is_current(&node(n)));
    }
}

fn now() -> Now {
    Now { mono: Duration::ZERO, wall_ms: 1_000 }
}

#[test]
fn all_members_read_a_secret_and_nobody_else_does() {
    let mut fleet = Fleet::of(3);
    fleet.set(2, "hunter2");
    for n in 1..=3 {
        assert_eq!(fleet.reads(n), Ok(json!("hunter2")));
    }
    let stranger = Keyring::of(&Keypair::from_seed([9; 32]));
    let epochs = fleet.on(1).kept_documents("@epoch/").collect::<Vec<_>>();
    let [(path, epoch)] = epochs[..] else { panic!("one epoch serves all: {epochs:?}") };
    let id = path.as_str().strip_prefix("@epoch/").unwrap().parse().unwrap();
    for (_, wrap, _) in epoch.fields() {
        let Some(wrap) = wrap.as_str() else { continue };
        for me in (1..=3).chain([9]).map(node) {
            assert!(stranger.own().unwrap(fleet.on(1).datacenter(), &me, &id, wrap).is_none());
        }
    }
}

#[test]
fn a_sealed_value_opens_at_its_own_place_only_and_hides_its_length() {
    let mut fleet = Fleet::of(1);
    fleet.set(1, "hunter2");
    let (path, field) = at();
    let replica = fleet.on(1);
    let value = replica.document(&path).unwrap().value("password").unwrap().clone();
    let (other, elsewhere) = ("user".parse().unwrap(), "storage/nas2".parse().unwrap());
    assert_eq!(replica.open(&path, &other, &value), Err(Unopened::Strange));
    assert_eq!(replica.open(&elsewhere, &field, &value), Err(Unopened::Strange));
    let mut altered = value.to_string();
    let place = altered.len() - 6;
    let other = if altered.as_bytes()[place] == b'A' { "B" } else { "A" };
    altered.replace_range(place..=place, other);
    let altered = serde_json::from_str(&altered).unwrap();
    assert_eq!(replica.open(&path, &field, &altered), Err(Unopened::Strange));
    let mut longer = Fleet::of(1);
    longer.set(1, "hunter2 and more");
    let longer = longer.on(1).document(&path).unwrap().value("password").unwrap().to_string();
    assert_eq!(value.to_string().len(), longer.len());
}

#[test]
fn who_is_removed_reads_nothing_new_and_what_it_knew_is_listed_until_it_is_set_anew() {
    let mut fleet = Fleet::of(3);
    fleet.set(1, "old");
    let before = fleet.on(1).document(&at().0).unwrap().value("password").unwrap().clone();
    let exposed = |fleet: &Fleet| {
        let exposed = exposed(fleet.on(1), &Roster::of(fleet.on(1)));
        exposed.into_iter().flat_map(|one| one.to).collect::<Vec<_>>()
    };
    assert!(exposed(&fleet).is_empty());
    fleet.remove(3);
    assert_eq!(exposed(&fleet), [node(3)]);
    fleet.set(2, "new");
    assert_eq!((fleet.reads(1), fleet.reads(2)), (Ok(json!("new")), Ok(json!("new"))));
    assert!(matches!(fleet.reads(3), Err(Unopened::NoKey(_))));
    assert!(exposed(&fleet).is_empty());
    // Reverting to the old value exposes it again.
    let (path, field) = at();
    fleet.write(1, &path, Edit { set: [(field, before)].into(), ..Edit::default() });
    assert_eq!(fleet.reads(2), Ok(json!("old")));
    assert_eq!(exposed(&fleet), [node(3)]);
}

#[test]
fn who_joins_gets_the_keys_of_all_epochs_and_two_sides_may_both_begin_one() {
    let mut fleet = Fleet::of(4);
    fleet.remove(4);
    // Each side of a partition begins an epoch and writes.
    let here = fleet.sealing(1, "here");
    let there = fleet.sealing(2, "there");
    let here = fleet.write_alone(1, here);
    let there = fleet.write_alone(2, there);
    for replica in &mut fleet.0 {
        for change in here.iter().chain(&there) {
            let _ = replica.merge(change.clone(), false, now());
        }
    }
    let read = fleet.reads(1);
    assert!(read == Ok(json!("here")) || read == Ok(json!("there")), "{read:?}");
    assert_eq!((fleet.reads(2), fleet.reads(3)), (read.clone(), read.clone()));

    // A fifth node joins.
    let replica =
        Replica::new(fleet.on(1).datacenter(), Keypair::from_seed([5; 32]), Limits::default());
    fleet.0.push(replica);
    let known: Vec<SignedChange> = fleet.0[0]
        .kept_documents("")
        .chain(fleet.0[0].kept_documents("@"))
        .flat_map(|(_, document)| document.history().map(|(change, _)| change.clone()))
        .collect();
    for change in known {
        let _ = fleet.0[4].merge(change, false, now());
    }
    let admission = Roster::default().admission(&node(5), &"pve-5".parse().unwrap(), &[], None, 1);
    fleet.write(1, &member_path(&node(5)), admission);
    assert!(missing(fleet.on(1), &Roster::of(fleet.on(1))).is_empty(), "its key is not known yet");
    fleet.publish(5);
    assert!(matches!(fleet.reads(5), Err(Unopened::NoKey(_))));
    let roster = Roster::of(fleet.on(2));
    let wraps: BTreeSet<Wrap> =
        missing(fleet.on(2), &roster).into_iter().map(|(wrap, _)| wrap).collect();
    assert_eq!(wraps.len(), 2, "both epochs");
    for wrapping in wrapping(fleet.on(2), &roster, &wraps) {
        let (path, field, wrap) = wrapping.wrapped(&mut rng()).unwrap();
        fleet.write(2, &path, Edit { set: [(field, wrap)].into(), ..Edit::default() });
    }
    assert_eq!(fleet.reads(5), read);
    assert!(missing(fleet.on(3), &Roster::of(fleet.on(3))).is_empty());
}

/// A member overwrites another member's wrapped key with junk.
#[test]
fn a_wrap_that_does_not_open_hides_no_earlier_one() {
    let mut fleet = Fleet::of(2);
    fleet.set(1, "hunter2");
    let epoch = fleet.on(1).kept_documents("@epoch/").next().unwrap().0.clone();
    let key: Field = format!("key:{}", node(2)).parse().unwrap();
    let junk = Edit { set: [(key.clone(), json!("nonsense"))].into(), ..Edit::default() };
    fleet.write(1, &epoch, junk.clone());
    assert_eq!(fleet.reads(2), Ok(json!("hunter2")));
    // The node rewrites its key before the valid one drops out of the history.
    let mended = mending(fleet.on(2), &mut rng());
    assert_eq!(mended.len(), 1);
    fleet.write_all(2, mended);
    assert!(mending(fleet.on(2), &mut rng()).is_empty());
    // A node that finds only the junk removes it to request a new key.
    fleet.write(1, &epoch, junk);
    let again =
        Replica::new(fleet.on(1).datacenter(), Keypair::from_seed([2; 32]), Limits::default());
    let shown = fleet.on(1).document(&epoch).unwrap();
    let latest = shown.siblings(key.as_str()).last().unwrap().clone();
    fleet.0[1] = again;
    let _ = fleet.0[1].merge(latest, false, now());
    let mended = mending(fleet.on(2), &mut rng());
    assert_eq!(mended[0].1.unset, [key].into());
}

/// A member may have erased its traces from an epoch, so the count of ended memberships alone must
/// force a rotation.
#[test]
fn an_epoch_from_before_the_last_removal_seals_nothing_new() {
    let mut fleet = Fleet::of(3);
    fleet.set(3, "old");
    let epoch = |fleet: &Fleet| {
        let value = fleet.on(1).document(&at().0).unwrap().value("password").unwrap().clone();
        epoch_of(&value).unwrap()
    };
    let before = epoch(&fleet);
    fleet.set(1, "same epoch");
    assert_eq!(epoch(&fleet), before);
    fleet.remove(2);
    fleet.set(1, "new epoch");
    assert_ne!(epoch(&fleet), before);
    let now = epoch(&fleet);
    fleet.set(3, "the same again");
    assert_eq!(epoch(&fleet), now);
}

/// An epoch and its first secret are one commit, but a node may receive them one at a time.
#[test]
fn a_rotation_that_is_interrupted_is_complete_once_the_rest_comes() {
    for first in [0, 1] {
        let mut fleet = Fleet::of(3);
        fleet.set(1, "old");
        fleet.remove(3);
        let edits = fleet.sealing(1, "new");
        let mut changes = fleet.write_alone(1, edits);
        assert_eq!(changes.len(), 2);
        let _ = fleet.0[1].merge(changes.remove(first), false, now());
        let half = fleet.reads(2);
        assert!(half == Ok(json!("old")) || half == Err(Unopened::NoKey(Vec::new())), "{half:?}");
        // It can still write in the meantime.
        let meanwhile = fleet.sealing(2, "meanwhile");
        assert!(!meanwhile.is_empty());
        let _ = fleet.0[1].merge(changes.remove(0), false, now());
        assert_eq!(fleet.reads(2), Ok(json!("new")));
    }
}
