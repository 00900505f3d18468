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
use crate::roster::{Roster, member_path, sealing_key_edit};

/// Returns a deterministic RNG with a new seed on each call.
fn rng() -> StdRng {
    thread_local! { static CALLS: Cell<u64> = const { Cell::new(0) }; }
    StdRng::seed_from_u64(CALLS.replace(CALLS.get() + 1))
}

fn node(index: u8) -> NodeId {
    Keypair::from_seed([index; 32]).node_id()
}

fn secret_location() -> (Path, Field) {
    ("storage/nas1".parse().unwrap(), "password".parse().unwrap())
}

/// Replicas that sync every write immediately.
struct Fleet(Vec<Replica>);

impl Fleet {
    /// Creates members that have published their sealing keys.
    fn with_members(nodes: u8) -> Self {
        let datacenter = DataCenterId::founded(&node(1), 1);
        let replica =
            |index| Replica::new(datacenter, Keypair::from_seed([index; 32]), Limits::default());
        let mut fleet = Self((1..=nodes).map(replica).collect());
        for index in 1..=nodes {
            let name = format!("pve-{index}").parse().unwrap();
            fleet.write_and_sync(
                1,
                &member_path(&node(index)),
                Roster::default().admission(&node(index), &name, &[], None, 1),
            );
            fleet.publish_sealing_key(index);
        }
        fleet
    }

    fn publish_sealing_key(&mut self, index: u8) {
        let key = self.replica(index).keyring().own().public();
        self.write_and_sync(index, &member_path(&node(index)), sealing_key_edit(key, 1));
    }

    fn replica(&self, index: u8) -> &Replica {
        &self.0[usize::from(index) - 1]
    }

    fn write_and_sync(&mut self, index: u8, path: &Path, edit: Edit) {
        self.write_all_and_sync(index, vec![(path.clone(), edit)]);
    }

    fn write_all_and_sync(&mut self, index: u8, edits: Vec<(Path, Edit)>) {
        let changes = self.write_without_sync(index, edits);
        for replica in &mut self.0 {
            for change in &changes {
                let _ = replica.merge(change.clone(), false, now());
            }
        }
    }

    /// Writes on one node without syncing.
    fn write_without_sync(&mut self, index: u8, edits: Vec<(Path, Edit)>) -> Vec<SignedChange> {
        let actor = Actor { who: "root".into(), via: "test".into() };
        let replica = &mut self.0[usize::from(index) - 1];
        let (written, _) = replica.write_all(edits, actor, 1, now()).expect("within all bounds");
        written.into_iter().filter_map(|written| written.change).collect()
    }

    /// Returns the edits that set an encrypted password, as written by the given node.
    fn password_edits(&self, index: u8, password: &str) -> Vec<(Path, Edit)> {
        let replica = self.replica(index);
        let (path, field) = secret_location();
        let roster = Roster::of(replica);
        let mut sealer = Sealer::new(replica, &roster);
        let sealed = sealer.seal(&path, &field, &password.into(), &mut rng());
        let edit = Edit { set: [(field, sealed)].into(), ..Edit::default() };
        sealer.into_new_epoch().into_iter().chain([(path, edit)]).collect()
    }

    fn set_password(&mut self, index: u8, password: &str) {
        let edits = self.password_edits(index, password);
        self.write_all_and_sync(index, edits);
    }

    fn read_secret(&self, index: u8) -> Result<Value, DecryptError> {
        let (path, field) = secret_location();
        let value =
            self.replica(index).document(&path).and_then(|d| d.value(field.as_str())).unwrap();
        assert!(is_sealed(value), "{value}");
        self.replica(index).open(&path, &field, value)
    }

    /// Removes a node with the vote of node 1.
    fn remove_node(&mut self, index: u8) {
        let removal = Roster::of(self.replica(1)).removal(node(1), 2_000);
        self.write_and_sync(1, &member_path(&node(index)), removal);
        assert!(!Roster::of(self.replica(1)).is_current(&node(index)));
    }
}

fn now() -> Now {
    Now { mono: Duration::ZERO, wall_ms: 1_000 }
}

#[test]
fn only_members_can_read_a_secret() {
    let mut fleet = Fleet::with_members(3);
    fleet.set_password(2, "hunter2");
    for index in 1..=3 {
        assert_eq!(fleet.read_secret(index), Ok(json!("hunter2")));
    }
    let outsider = Keyring::of(&Keypair::from_seed([9; 32]));
    let epochs = fleet.replica(1).stored_documents("@epoch/").collect::<Vec<_>>();
    let [(path, epoch)] = epochs[..] else { panic!("one epoch serves all: {epochs:?}") };
    let id = path.as_str().strip_prefix("@epoch/").unwrap().parse().unwrap();
    for (_, wrap, _) in epoch.fields() {
        let Some(wrap) = wrap.as_str() else { continue };
        for me in (1..=3).chain([9]).map(node) {
            assert!(
                outsider
                    .own()
                    .unwrap_epoch_key(fleet.replica(1).datacenter(), &me, &id, wrap)
                    .is_none()
            );
        }
    }
}

#[test]
fn sealed_value_is_bound_to_location_and_padded() {
    let mut fleet = Fleet::with_members(1);
    fleet.set_password(1, "hunter2");
    let (path, field) = secret_location();
    let replica = fleet.replica(1);
    let value = replica.document(&path).unwrap().value("password").unwrap().clone();
    let other = "user".parse().unwrap();
    let elsewhere = "storage/nas2".parse().unwrap();
    assert_eq!(replica.open(&path, &other, &value), Err(DecryptError::Strange));
    assert_eq!(replica.open(&elsewhere, &field, &value), Err(DecryptError::Strange));
    let mut altered = value.to_string();
    let place = altered.len() - 6;
    let other = if altered.as_bytes()[place] == b'A' { "B" } else { "A" };
    altered.replace_range(place..=place, other);
    let altered = serde_json::from_str(&altered).unwrap();
    assert_eq!(replica.open(&path, &field, &altered), Err(DecryptError::Strange));
    let mut longer = Fleet::with_members(1);
    longer.set_password(1, "hunter2 and more");
    let longer = longer.replica(1).document(&path).unwrap().value("password").unwrap().to_string();
    assert_eq!(value.to_string().len(), longer.len());
}

#[test]
fn removal_rotates_the_key_and_lists_exposed_secrets() {
    let mut fleet = Fleet::with_members(3);
    fleet.set_password(1, "old");
    let before =
        fleet.replica(1).document(&secret_location().0).unwrap().value("password").unwrap().clone();
    let exposed = |fleet: &Fleet| {
        let exposed = exposed_secrets(fleet.replica(1), &Roster::of(fleet.replica(1)));
        exposed.into_iter().flat_map(|one| one.to).collect::<Vec<_>>()
    };
    assert!(exposed(&fleet).is_empty());
    fleet.remove_node(3);
    assert_eq!(exposed(&fleet), [node(3)]);
    fleet.set_password(2, "new");
    assert_eq!((fleet.read_secret(1), fleet.read_secret(2)), (Ok(json!("new")), Ok(json!("new"))));
    assert!(matches!(fleet.read_secret(3), Err(DecryptError::NoKey(_))));
    assert!(exposed(&fleet).is_empty());
    // Reverting to the old value exposes it again.
    let (path, field) = secret_location();
    fleet.write_and_sync(1, &path, Edit { set: [(field, before)].into(), ..Edit::default() });
    assert_eq!(fleet.read_secret(2), Ok(json!("old")));
    assert_eq!(exposed(&fleet), [node(3)]);
}

#[test]
fn joiner_gets_keys_of_all_concurrent_epochs() {
    let mut fleet = Fleet::with_members(4);
    fleet.remove_node(4);
    // Each side of a partition begins an epoch and writes.
    let here = fleet.password_edits(1, "here");
    let there = fleet.password_edits(2, "there");
    let here = fleet.write_without_sync(1, here);
    let there = fleet.write_without_sync(2, there);
    for replica in &mut fleet.0 {
        for change in here.iter().chain(&there) {
            let _ = replica.merge(change.clone(), false, now());
        }
    }
    let read = fleet.read_secret(1);
    assert!(read == Ok(json!("here")) || read == Ok(json!("there")), "{read:?}");
    assert_eq!((fleet.read_secret(2), fleet.read_secret(3)), (read.clone(), read.clone()));

    // A fifth node joins.
    let replica =
        Replica::new(fleet.replica(1).datacenter(), Keypair::from_seed([5; 32]), Limits::default());
    fleet.0.push(replica);
    let known: Vec<SignedChange> = fleet.0[0]
        .stored_documents("")
        .chain(fleet.0[0].stored_documents("@"))
        .flat_map(|(_, document)| document.history().map(|(change, _)| change.clone()))
        .collect();
    for change in known {
        let _ = fleet.0[4].merge(change, false, now());
    }
    let admission = Roster::default().admission(&node(5), &"pve-5".parse().unwrap(), &[], None, 1);
    fleet.write_and_sync(1, &member_path(&node(5)), admission);
    assert!(
        missing_keys(fleet.replica(1), &Roster::of(fleet.replica(1))).is_empty(),
        "its key is not known yet"
    );
    fleet.publish_sealing_key(5);
    assert!(matches!(fleet.read_secret(5), Err(DecryptError::NoKey(_))));
    let roster = Roster::of(fleet.replica(2));
    let wraps: BTreeSet<Wrap> =
        missing_keys(fleet.replica(2), &roster).into_iter().map(|(wrap, _)| wrap).collect();
    assert_eq!(wraps.len(), 2, "both epochs");
    for wrapping in prepare_wrap_jobs(fleet.replica(2), &roster, &wraps) {
        let (path, field, wrap) = wrapping.wrap_key(&mut rng()).unwrap();
        fleet.write_and_sync(2, &path, Edit { set: [(field, wrap)].into(), ..Edit::default() });
    }
    assert_eq!(fleet.read_secret(5), read);
    assert!(missing_keys(fleet.replica(3), &Roster::of(fleet.replica(3))).is_empty());
}

/// A member overwrites another member's wrapped key with junk.
#[test]
fn corrupt_wrapped_key_does_not_hide_the_valid_one() {
    let mut fleet = Fleet::with_members(2);
    fleet.set_password(1, "hunter2");
    let epoch = fleet.replica(1).stored_documents("@epoch/").next().unwrap().0.clone();
    let key: Field = format!("key:{}", node(2)).parse().unwrap();
    let junk = Edit { set: [(key.clone(), json!("nonsense"))].into(), ..Edit::default() };
    fleet.write_and_sync(1, &epoch, junk.clone());
    assert_eq!(fleet.read_secret(2), Ok(json!("hunter2")));
    // The node rewrites its key before the valid one drops out of the history.
    let repairs = repair_own_keys(fleet.replica(2), &mut rng());
    assert_eq!(repairs.len(), 1);
    fleet.write_all_and_sync(2, repairs);
    assert!(repair_own_keys(fleet.replica(2), &mut rng()).is_empty());
    // A node that finds only the junk removes it to request a new key.
    fleet.write_and_sync(1, &epoch, junk);
    let again =
        Replica::new(fleet.replica(1).datacenter(), Keypair::from_seed([2; 32]), Limits::default());
    let shown = fleet.replica(1).document(&epoch).unwrap();
    let latest = shown.siblings(key.as_str()).last().unwrap().clone();
    fleet.0[1] = again;
    let _ = fleet.0[1].merge(latest, false, now());
    let repairs = repair_own_keys(fleet.replica(2), &mut rng());
    assert_eq!(repairs[0].1.unset, [key].into());
}

/// A removed member could have erased the evidence that it held an epoch's key. Any removal must
/// therefore force a new key.
#[test]
fn epoch_older_than_last_removal_is_not_reused() {
    let mut fleet = Fleet::with_members(3);
    fleet.set_password(3, "old");
    let epoch = |fleet: &Fleet| {
        let value = fleet
            .replica(1)
            .document(&secret_location().0)
            .unwrap()
            .value("password")
            .unwrap()
            .clone();
        epoch_of(&value).unwrap()
    };
    let before = epoch(&fleet);
    fleet.set_password(1, "same epoch");
    assert_eq!(epoch(&fleet), before);
    fleet.remove_node(2);
    fleet.set_password(1, "new epoch");
    assert_ne!(epoch(&fleet), before);
    let now = epoch(&fleet);
    fleet.set_password(3, "the same again");
    assert_eq!(epoch(&fleet), now);
}

/// An epoch and its first secret are one commit, but a node may receive them one at a time.
#[test]
fn interrupted_rotation_completes_when_rest_arrives() {
    for first in [0, 1] {
        let mut fleet = Fleet::with_members(3);
        fleet.set_password(1, "old");
        fleet.remove_node(3);
        let edits = fleet.password_edits(1, "new");
        let mut changes = fleet.write_without_sync(1, edits);
        assert_eq!(changes.len(), 2);
        let _ = fleet.0[1].merge(changes.remove(first), false, now());
        let half = fleet.read_secret(2);
        assert!(
            half == Ok(json!("old")) || half == Err(DecryptError::NoKey(Vec::new())),
            "{half:?}"
        );
        // Node 2 can still write a secret while it has received only one of the two changes.
        let meanwhile = fleet.password_edits(2, "meanwhile");
        assert!(!meanwhile.is_empty());
        let _ = fleet.0[1].merge(changes.remove(0), false, now());
        assert_eq!(fleet.read_secret(2), Ok(json!("new")));
    }
}
