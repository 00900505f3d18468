//! Corruption tests for every file and journal record. Startup must either repair the damage or
//! fail with instructions that recover the host. It must never panic, lose data silently or change
//! the node's identity.

use std::fs;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use peerage_cluster::roster::{NodeName, Roster, datacenter_path, member_path};
use peerage_crdt::{
    Actor, Commit, Edit, Limits, Outputs, Path as DocumentPath, Replica, ReplicaSnapshot,
    SignedChange, VersionVector,
};
use peerage_host::links::META_LINKS;
use peerage_store::testing::{RecordLayout, record_layouts};
use peerage_store::{DataDir, Folder, Label, StoreError, Write};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use serde_json::json;

use super::disk::{META_DATACENTER, META_DUPLICATE_IDENTITY, META_NOTICE, META_PAST};
use super::notice::{DUPLICATE_IDENTITY_HINT, LEFT_HINT, Notice};
use super::repair::{META_BOOT, META_PORT, repair_data_dir};
use super::reset_identity::reset_stopped;
use crate::admission::last_membership::LastMembership;

const SOUTH: DataCenterId = DataCenterId([0x53; 16]);
const WALL_MS: u64 = 1_790_000_000_000;

/// The membership state of the node under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeRole {
    Member,
    /// A member that is inactive because another host has its key.
    Duplicate,
    Left,
}

const ROLES: [NodeRole; 3] = [NodeRole::Member, NodeRole::Duplicate, NodeRole::Left];

/// The data directory of a stopped or killed node.
struct DamageFixture {
    dir: tempfile::TempDir,
    role: NodeRole,
    node: NodeId,
    /// The other member.
    peer: Replica,
    /// The number of live changes in the directory.
    changes: usize,
    /// Whether the node must stay inactive, because its duplicate-identity record can still be
    /// identified in the damaged journal.
    stays_inactive: bool,
}

fn fixed_now() -> Now {
    Now { mono: Duration::from_secs(60), wall_ms: WALL_MS }
}

fn parse_node_name(text: &str) -> NodeName {
    text.parse().unwrap()
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

impl DamageFixture {
    /// With `is_closed` the store is closed cleanly; otherwise it is left as a kill leaves it.
    fn new(role: NodeRole, is_closed: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = open_data_dir(dir.path()).unwrap();
        let node = data_dir.key.node_id();
        let key = data_dir.key.clone();
        let store = data_dir.store.clone();
        let label = |datacenter| Label { name: "pve-1".into(), boot: 7, datacenter };
        let north = DataCenterId::founded(&node, WALL_MS);
        let mut own = Replica::new(north, key, Limits::default());
        let mut peer = Replica::new(north, Keypair::from_seed([2; 32]), Limits::default());
        block_on(async {
            let boot = Write::Meta { name: META_BOOT, value: 7u64.to_be_bytes().to_vec() };
            let port = Write::Meta { name: META_PORT, value: 4711u16.to_be_bytes().to_vec() };
            store.commit(vec![boot, port]).await.unwrap();
            store.label(label(None)).await.unwrap();
            let past = LastMembership {
                datacenter: SOUTH,
                how: "left South: root".into(),
                evidence: vec![],
            };
            let value = past.encode();
            store.commit(vec![Write::Meta { name: META_PAST, value }]).await.unwrap();

            let mut outputs = write_as_root(
                &mut own,
                &datacenter_path(),
                Roster::create_cluster_edit("North", WALL_MS),
            );
            for (id, name, port) in [(node, "pve-1", 4711), (peer.node_id(), "pve-2", 4712)] {
                let address = format!("192.0.2.1:{port}").parse().unwrap();
                let roster = Roster::of(&own);
                let admission =
                    roster.admission(&id, &self::parse_node_name(name), &[address], None, WALL_MS);
                outputs.extend(write_as_root(&mut own, &member_path(&id), admission));
            }
            let mut writes = vec![
                Write::ClearReplica,
                Write::Meta { name: META_DATACENTER, value: north.0.to_vec() },
                Write::MetaDelete { name: META_NOTICE },
            ];
            writes.extend(outputs.commit.ops.iter().cloned().map(Write::Replica));
            store.commit(writes).await.unwrap();
            own.committed(&outputs.commit);
            store.label(label(Some((north, "North".into())))).await.unwrap();
            let links = json!([{"address": "192.0.2.1", "priority": 1, "name": "cable"}]);
            let value = serde_json::to_vec(&links).unwrap();
            store.commit(vec![Write::Meta { name: META_LINKS, value }]).await.unwrap();
            for i in 0..4 {
                let path: DocumentPath = format!("storage/nas{i}").parse().unwrap();
                let outputs = write_as_root(&mut own, &path, server_edit(i));
                commit_to_store(&store, &outputs.commit).await;
                own.committed(&outputs.commit);
            }
            sync_pair(&mut own, &mut peer);
            let outputs = write_as_root(&mut peer, &"network/br0".parse().unwrap(), server_edit(9));
            peer.committed(&outputs.commit);
            let news = merge_replica(&mut own, &peer);
            commit_to_store(&store, &news).await;
            own.committed(&news);
            match role {
                NodeRole::Member => {}
                NodeRole::Duplicate => store
                    .commit(vec![duplicate_notice().to_store_write(META_DUPLICATE_IDENTITY)])
                    .await
                    .unwrap(),
                NodeRole::Left => {
                    let leaving = Roster::leave_edit(WALL_MS);
                    let outputs = write_as_root(&mut own, &member_path(&node), leaving);
                    commit_to_store(&store, &outputs.commit).await;
                    own.committed(&outputs.commit);
                    let past = LastMembership::of(&own, &node, "left North: root".into());
                    let notice = Notice {
                        message: "root took this node out of North".into(),
                        hint: LEFT_HINT.into(),
                        removed: false,
                    };
                    let writes = vec![
                        Write::MetaDelete { name: META_DATACENTER },
                        notice.to_store_write(META_NOTICE),
                        Write::Meta { name: META_PAST, value: past.encode() },
                    ];
                    store.commit(writes).await.unwrap();
                    store.archive("left").await.unwrap();
                    store.label(label(None)).await.unwrap();
                }
            }
            if is_closed {
                store.close().await;
            }
        });
        let changes = own.changes().count();
        drop(store);
        drop_without_closing(data_dir);
        Self { dir, role, node, peer, changes, stays_inactive: false }
    }

    fn file_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read_file(&self, name: &str) -> Vec<u8> {
        fs::read(self.file_path(name)).unwrap()
    }

    /// Runs startup on the damaged data directory and checks all invariants. Returns whether
    /// startup succeeded.
    fn check_startup(&self, case: &str) -> bool {
        let damaged = fs::read(self.file_path("journal")).ok();
        let (mut data_dir, messages) = match open_and_repair(self.dir.path()) {
            Ok(started) => started,
            Err(error) => {
                self.assert_recovery_works(&error, damaged, case);
                return false;
            }
        };
        assert_eq!(data_dir.key.node_id(), self.node, "{case}: another node");
        self.assert_role_unchanged(&data_dir, case);
        let image = data_dir.image.clone();
        if self.role != NodeRole::Left {
            self.assert_sync_heals(&mut data_dir, case);
        }
        // A second start must not report damage that the first one repaired.
        block_on(data_dir.store.close());
        drop_without_closing(data_dir);
        let (data_dir, again) =
            open_and_repair(self.dir.path()).unwrap_or_else(|e| panic!("{case}: {e}"));
        assert_eq!(again, Vec::<String>::new(), "{case}, reported before: {messages:?}");
        assert!(
            data_dir.image.damage.is_none() && !data_dir.is_behind,
            "{case}: {:?}",
            data_dir.image.damage
        );
        assert_eq!(data_dir.image.meta, image.meta, "{case}");
        self.assert_role_unchanged(&data_dir, case);
        block_on(data_dir.store.close());
        drop_without_closing(data_dir);
        true
    }

    fn assert_role_unchanged(&self, data_dir: &DataDir, case: &str) {
        let meta = &data_dir.image.meta;
        let datacenter = meta.get(META_DATACENTER).map(Vec::as_slice);
        match self.role {
            NodeRole::Member | NodeRole::Duplicate => {
                assert_eq!(
                    datacenter,
                    Some(&self.peer.datacenter().0[..]),
                    "{case}: it left by itself"
                );
                let is_inactive =
                    Notice::read_from_meta(&data_dir.image, META_DUPLICATE_IDENTITY).is_some();
                assert!(is_inactive || !self.stays_inactive, "{case}: it takes part as a copy");
            }
            NodeRole::Left => {
                assert_eq!(datacenter, None, "{case}: it came back by itself");
                assert!(meta.contains_key(META_NOTICE), "{case}: it might join by itself");
                assert!(Notice::read_from_meta(&data_dir.image, META_NOTICE).is_some(), "{case}");
            }
        }
        let boot = meta.get(META_BOOT).map(|boot| boot.as_slice().try_into().unwrap());
        assert_eq!(boot.map(u64::from_be_bytes), Some(7), "{case}");
    }

    /// Asserts that a sync with the other member restores the lost changes, and that the other
    /// member loses nothing.
    fn assert_sync_heals(&self, data_dir: &mut DataDir, case: &str) {
        let mut own = load_replica(data_dir, self.peer.datacenter());
        let mut peer = clone_replica(&self.peer);
        block_on(async {
            let news = merge_replica(&mut own, &peer);
            commit_to_store(&data_dir.store, &news).await;
            own.committed(&news);
            let news = merge_replica(&mut peer, &own);
            peer.committed(&news);
        });
        assert_eq!(own.digest(), peer.digest(), "{case}");
        let held = own.changes().count();
        assert!(held >= self.changes, "{case}: {held} changes of {}", self.changes);
        assert!(Roster::of(&own).is_current(&self.node), "{case}");
    }

    /// Asserts that the error explains the recovery, and that following it gives a new node with
    /// the old data archived.
    fn assert_recovery_works(&self, error: &StoreError, damaged: Option<Vec<u8>>, case: &str) {
        assert!(error.needs_operator(), "{case}: {error}");
        let error_text = error.to_string();
        assert!(error_text.contains("reset --identity --data-dir"), "{case}: {error_text}");
        assert!(error_text.contains("from a backup"), "{case}: {error_text}");
        let renewed =
            block_on(reset_stopped(self.dir.path())).unwrap_or_else(|e| panic!("{case}: {e}"));
        assert_ne!(renewed.is, self.node, "{case}");
        let backup = renewed.backup.unwrap_or_else(|| panic!("{case}: no backup"));
        if let Some(damaged) = damaged {
            assert!(fs::read(backup.join("journal")).unwrap() == damaged, "{case}");
        }
        let (data_dir, messages) =
            open_and_repair(self.dir.path()).unwrap_or_else(|e| panic!("{case}: {e}"));
        assert_eq!((data_dir.key.node_id(), messages), (renewed.is, vec![]), "{case}");
        assert!(!data_dir.image.meta.contains_key(META_DATACENTER), "{case}");
        drop_without_closing(data_dir);
    }
}

fn duplicate_notice() -> Notice {
    Notice {
        message: "pve-2 refuses this node".into(),
        hint: DUPLICATE_IDENTITY_HINT.into(),
        removed: false,
    }
}

fn open_data_dir(dir: &Path) -> Result<DataDir, StoreError> {
    // The previous owner may still be releasing the directory lock.
    let deadline = Instant::now() + Duration::from_secs(20);
    let folder = loop {
        match Folder::open(dir) {
            Err(StoreError::InUse { .. }) if Instant::now() < deadline => thread::yield_now(),
            opened => break opened.unwrap(),
        }
    };
    DataDir::open(Arc::new(folder))
}

/// Runs the storage part of agent startup.
fn open_and_repair(dir: &Path) -> Result<(DataDir, Vec<String>), StoreError> {
    let mut data_dir = open_data_dir(dir)?;
    match block_on(repair_data_dir(&mut data_dir, Some(parse_node_name("pve-1")), fixed_now())) {
        Ok(messages) => Ok((data_dir, messages)),
        Err(error) => {
            drop_without_closing(data_dir);
            Err(error)
        }
    }
}

/// Drops the store without closing it, as a kill does.
fn drop_without_closing(data_dir: DataDir) {
    let folder = data_dir.path().to_owned();
    drop(data_dir);
    // The store's thread holds the lock until it has seen that all handles are gone.
    let deadline = Instant::now() + Duration::from_secs(20);
    while matches!(Folder::open(&folder), Err(StoreError::InUse { .. })) {
        assert!(Instant::now() < deadline, "somebody holds the store");
        thread::yield_now();
    }
}

fn server_edit(i: u8) -> Edit {
    Edit {
        set: [("server".parse().unwrap(), json!(format!("10.0.0.{i}")))].into(),
        ..Edit::default()
    }
}

fn write_as_root(replica: &mut Replica, path: &DocumentPath, edit: Edit) -> Outputs {
    let actor = Actor { who: "root".into(), via: "test".into() };
    replica.write(path, edit, actor, 5, fixed_now()).unwrap().1
}

async fn commit_to_store(store: &peerage_store::Store, commit: &Commit) {
    store.commit(commit.ops.iter().cloned().map(Write::Replica).collect()).await.unwrap();
}

/// Merges all changes of `from` into `into`, and returns the resulting commit.
fn merge_replica(into: &mut Replica, from: &Replica) -> Commit {
    let (changes, vector) = from.delta(into.vector());
    let mut outputs = Outputs::default();
    for change in changes {
        outputs.extend(into.merge(change, false, fixed_now()));
    }
    outputs.extend(into.absorb(&vector));
    outputs.commit
}

fn sync_pair(one: &mut Replica, other: &mut Replica) {
    let news = merge_replica(one, other);
    one.committed(&news);
    let news = merge_replica(other, one);
    other.committed(&news);
}

fn load_replica(data_dir: &DataDir, datacenter: DataCenterId) -> Replica {
    let DataDir { key, image, .. } = data_dir;
    let changes = image.changes.iter().map(|bytes| SignedChange::verify(bytes.clone()).unwrap());
    let seen = VersionVector::from(image.seen.clone());
    let floor = image.floor.clone();
    Replica::load(datacenter, key.clone(), Limits::default(), changes, seen, floor, fixed_now())
}

fn clone_replica(replica: &Replica) -> Replica {
    let ReplicaSnapshot { changes, vector, floor, .. } = replica.snapshot();
    let key = Keypair::from_seed([2; 32]);
    Replica::load(replica.datacenter(), key, Limits::default(), changes, vector, floor, fixed_now())
}

// Kinds of damage.

type Damage = (&'static str, fn(&mut Vec<u8>, &RecordLayout));

/// The kinds of corruption applied to each record. `layout.at` holds the offsets of the record's
/// header, key, value and end.
const DAMAGES: [Damage; 14] = [
    ("a bit of its length", |bytes, layout| flip_bit(bytes, layout.at[0] + 3)),
    ("a high bit of its length", |bytes, layout| flip_bit(bytes, layout.at[0])),
    ("a bit of its kind", |bytes, layout| flip_bit(bytes, layout.at[0] + 4)),
    ("the mark of a commit's end", |bytes, layout| flip_bit(bytes, layout.at[0] + 5)),
    ("a bit of the key's length", |bytes, layout| flip_bit(bytes, layout.at[0] + 7)),
    ("a bit of the commit's number", |bytes, layout| flip_bit(bytes, layout.at[0] + 15)),
    ("a bit of the value's checksum", |bytes, layout| flip_bit(bytes, layout.at[0] + 20)),
    ("a bit of its checksum", |bytes, layout| flip_bit(bytes, layout.at[0] + 30)),
    ("a bit of its body", |bytes, layout| flip_bit(bytes, layout.at[3] - 1)),
    ("cut before it", |bytes, layout| bytes.truncate(layout.at[0])),
    ("cut within it", |bytes, layout| bytes.truncate(layout.at[1])),
    ("zeroed", |bytes, layout| bytes[layout.at[0]..layout.at[3]].fill(0)),
    ("zeroed to the end", |bytes, layout| bytes[layout.at[0]..].fill(0)),
    ("twice", |bytes, layout| {
        let twice = bytes[layout.at[0]..layout.at[3]].to_vec();
        bytes.splice(layout.at[3]..layout.at[3], twice);
    }),
];

fn flip_bit(bytes: &mut [u8], at: usize) {
    bytes[at] ^= 1;
}

/// Applies every kind of damage to every record. For example, a flipped bit in the `datacenter`
/// record must not take the node out of its cluster.
fn check_all_record_damage(role: NodeRole) {
    for is_closed in [true, false] {
        let intact = DamageFixture::new(role, is_closed);
        let journal = intact.read_file("journal");
        let records = record_layouts(&journal);
        assert!(records.len() > 8, "{records:?}");
        let mut came_up = 0;
        let mut broken = Vec::new();
        for (case, damage) in DAMAGES {
            for layout in &records {
                let mut fixture = intact.clone_fixture();
                let mut bytes = journal.clone();
                damage(&mut bytes, layout);
                fixture.stays_inactive = has_duplicate_record(&bytes, &journal, &records);
                fs::write(fixture.file_path("journal"), &bytes).unwrap();
                let case = format!("{role:?}, closed: {is_closed}; {}: {case}", layout.about);
                match catch_unwind(AssertUnwindSafe(|| fixture.check_startup(&case))) {
                    Ok(is_up) => came_up += usize::from(is_up),
                    Err(_) => broken.push(case),
                }
            }
        }
        let cases = DAMAGES.len() * records.len();
        eprintln!("{role:?}, closed: {is_closed}: {came_up} of {cases} starts came up");
        assert!(broken.is_empty(), "{broken:#?}");
        assert!(came_up * 2 > cases, "repairable damage is repaired");
    }
}

/// Returns whether the record that marks this host as a clone is still identifiable in a damaged
/// journal. It is not if its header is unreadable, or if the damage is at the end and looks like a
/// torn commit. The other members then detect the clone again.
fn has_duplicate_record(damaged: &[u8], intact: &[u8], records: &[RecordLayout]) -> bool {
    let duplicate_record =
        records.iter().find(|layout| layout.about == format!("Meta({META_DUPLICATE_IDENTITY:?})"));
    duplicate_record.is_some_and(|RecordLayout { at, .. }| {
        let [header, _key, value, end] = *at;
        let is_intact = |part: Range<usize>| damaged.get(part.clone()) == intact.get(part);
        let looks_torn = !is_intact(value..end) && intact.len() <= end;
        is_intact(header..value) && !looks_torn
    })
}

#[test]
fn member_repairs_or_reports_record_damage() {
    check_all_record_damage(NodeRole::Member);
}

#[test]
fn duplicate_stays_inactive_after_record_damage() {
    check_all_record_damage(NodeRole::Duplicate);
}

#[test]
fn ex_member_stays_out_after_record_damage() {
    check_all_record_damage(NodeRole::Left);
}

/// A lost or corrupt `node.key` must not give the host a new identity, with which it would
/// acknowledge writes that no other node accepts.
#[test]
fn file_damage_is_repaired_or_reported_by_name() {
    let other = DamageFixture::new(NodeRole::Member, true);
    for role in ROLES {
        let intact = DamageFixture::new(role, true);
        for file in ["node.key", "journal", "node.about"] {
            let bytes = intact.read_file(file);
            let half = bytes.len() / 2;
            let mut cases: Vec<(String, Option<Vec<u8>>)> = vec![
                ("missing".into(), None),
                ("empty".into(), Some(vec![])),
                ("cut in half".into(), Some(bytes[..half].to_vec())),
                ("zeroed".into(), Some(vec![0; bytes.len()])),
                ("something else".into(), Some(b"dear diary\n".to_vec())),
                ("another node's".into(), Some(other.read_file(file))),
            ];
            let places = (0..bytes.len().min(64)).chain([half, bytes.len() - 2]);
            for at in places {
                let mut flipped = bytes.clone();
                flipped[at] ^= 1;
                cases.push((format!("bit at {at}"), Some(flipped)));
            }
            for (case, content) in cases {
                let fixture = intact.clone_fixture();
                match content {
                    Some(content) => fs::write(fixture.file_path(file), content).unwrap(),
                    None => fs::remove_file(fixture.file_path(file)).unwrap(),
                }
                let case = format!("{role:?}; {file}: {case}");
                let startup = open_and_repair(fixture.dir.path()).map(|(data_dir, _)| {
                    assert_eq!(data_dir.key.node_id(), fixture.node, "{case}: another node");
                    drop_without_closing(data_dir);
                });
                if let Err(error) = startup {
                    let error_text = error.to_string();
                    assert!(error_text.contains(file), "{case}: {error_text}");
                    assert!(error_text.contains("pve-1"), "{case}: {error_text}");
                    assert_ne!(file, "node.about", "{case}: {error_text}");
                }
                fixture.check_startup(&case);
            }
        }
    }
}

impl DamageFixture {
    fn clone_fixture(&self) -> Self {
        let dir = tempfile::tempdir().unwrap();
        copy_dir_recursively(self.dir.path(), dir.path());
        Self { dir, peer: clone_replica(&self.peer), ..*self }
    }
}

fn copy_dir_recursively(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let to = to.join(path.file_name().unwrap());
        if path.is_dir() {
            fs::create_dir(&to).unwrap();
            copy_dir_recursively(&path, &to);
        } else {
            fs::copy(&path, &to).unwrap();
        }
    }
}

/// The error for a missing key file names the file, the node that owns the directory, and the
/// remedy.
#[test]
fn missing_key_error_names_the_owner() {
    for with_about in [true, false] {
        let fixture = DamageFixture::new(NodeRole::Member, true);
        fs::remove_file(fixture.file_path("node.key")).unwrap();
        if !with_about {
            fs::remove_file(fixture.file_path("node.about")).unwrap();
        }
        let error_text = open_and_repair(fixture.dir.path()).unwrap_err().to_string();
        let of = format!(
            "pve-1 ({}), a member of the cluster North ({})",
            fixture.node.short(),
            fixture.peer.datacenter().short()
        );
        for part in ["node.key is missing", &of, "Restore node.key", "join --replace"] {
            assert!(error_text.contains(part), "{part:?}: {error_text}");
        }
    }
}

#[test]
fn torn_first_commit_differs_from_a_lost_journal() {
    let fixture = DamageFixture::new(NodeRole::Member, false);
    let journal = fixture.read_file("journal");
    let first = record_layouts(&journal)[2].at;
    // The journal holds its owner, a mark, and a part of the first commit.
    fs::write(fixture.file_path("journal"), &journal[..first[1]]).unwrap();
    let error_text = open_and_repair(fixture.dir.path()).unwrap_err().to_string();
    assert!(error_text.contains("lost") && error_text.contains("North"), "{error_text}");
    // Without the `node.about` file there is no evidence that the journal was ever longer.
    fs::remove_file(fixture.file_path("node.about")).unwrap();
    let (data_dir, messages) = open_and_repair(fixture.dir.path()).unwrap();
    assert!(
        data_dir.image.meta.is_empty()
            && messages.is_empty()
            && data_dir.key.node_id() == fixture.node
    );
    drop_without_closing(data_dir);
}

/// After a crash while creating a directory or a new identity, the directory has either the old key
/// or the new one.
#[test]
fn key_change_is_atomic() {
    let fixture = DamageFixture::new(NodeRole::Left, true);
    let key = fixture.read_file("node.key");
    let renewed = block_on(reset_stopped(fixture.dir.path())).unwrap();
    let new_key = fixture.read_file("node.key");
    // The journal already belongs to the new identity, but the key has not been renamed yet.
    fs::write(fixture.file_path("node.key"), &key).unwrap();
    fs::write(fixture.file_path("node.key.new"), &new_key).unwrap();
    let (data_dir, _) = open_and_repair(fixture.dir.path()).unwrap();
    assert_eq!(data_dir.key.node_id(), renewed.is);
    drop_without_closing(data_dir);
    assert_eq!(fixture.read_file("node.key.old-2"), key);
    // Leave a key in `node.key.new` while the journal still belongs to the current key. Startup
    // must delete it.
    fs::write(fixture.file_path("node.key.new"), &key).unwrap();
    let (data_dir, _) = open_and_repair(fixture.dir.path()).unwrap();
    assert_eq!(data_dir.key.node_id(), renewed.is);
    assert!(!fixture.file_path("node.key.new").exists(), "no key is left that is nobody's");
    drop_without_closing(data_dir);
}

/// A single node must write its lost records again, because it has no other member to recover them
/// from.
#[test]
fn single_node_rewrites_its_lost_records() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = open_data_dir(dir.path()).unwrap();
    let node = data_dir.key.node_id();
    let north = DataCenterId::founded(&node, WALL_MS);
    let mut own = Replica::new(north, data_dir.key.clone(), Limits::default());
    let mut outputs =
        write_as_root(&mut own, &datacenter_path(), Roster::create_cluster_edit("North", WALL_MS));
    let admission =
        Roster::default().admission(&node, &parse_node_name("pve-1"), &[], None, WALL_MS);
    outputs.extend(write_as_root(&mut own, &member_path(&node), admission));
    let mut writes =
        vec![Write::ClearReplica, Write::Meta { name: META_DATACENTER, value: north.0.to_vec() }];
    writes.extend(outputs.commit.ops.iter().cloned().map(Write::Replica));
    let datacenter = Some((north, "North".into()));
    block_on(async {
        data_dir.store.commit(writes).await.unwrap();
        data_dir.store.label(Label { name: "pve-1".into(), boot: 1, datacenter }).await.unwrap();
        data_dir.store.close().await;
    });
    drop_without_closing(data_dir);
    let journal = fs::read(dir.path().join("journal")).unwrap();
    let changes =
        record_layouts(&journal).into_iter().filter(|layout| layout.about.starts_with("Put"));
    for layout in changes {
        let mut bytes = journal.clone();
        flip_bit(&mut bytes, layout.at[3] - 1);
        fs::write(dir.path().join("journal"), bytes).unwrap();
        let (data_dir, messages) = open_and_repair(dir.path()).unwrap();
        assert!(!messages.is_empty());
        let roster = Roster::of(&load_replica(&data_dir, north));
        assert_eq!(roster.datacenter_name, "North");
        assert_eq!(roster.name_of(&node), "pve-1");
        assert!(roster.is_current(&node));
        block_on(data_dir.store.close());
        drop_without_closing(data_dir);
    }
}
