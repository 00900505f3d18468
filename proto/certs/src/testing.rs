//! A test fixture: a cluster with an ACME account, on one replica that all members share.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_cluster::roster::{Roster, member_path, sealing_key_edit};
use peerage_crdt::{self as replica, Actor, Edit, Path, Replica};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use serde_json::{Value, json};

use super::{
    CERTS, Catalog, CertCase, DAY_MS, DIRECTORIES, Entry, Fleet, Issued, Key, KeyType, Leaf,
    Material, Slot,
};

/// Returns the id of the `n`th member.
pub fn node(n: u8) -> NodeId {
    Keypair::from_seed([n; 32]).node_id()
}

/// A test cluster with a Let's Encrypt account and an http-01 plugin.
pub struct CertFixture {
    pub(super) replica: Replica,
    /// The number of members.
    pub nodes: u8,
    pub(super) away: BTreeMap<NodeId, u64>,
    /// The wall clock.
    pub now_ms: u64,
}

impl CertFixture {
    /// Creates a cluster with this many members.
    pub fn of(nodes: u8) -> Self {
        let datacenter = DataCenterId::founded(&node(1), 1);
        let new =
            |n| Replica::new(datacenter, Keypair::from_seed([n; 32]), replica::Limits::default());
        let mut fixture =
            Self { replica: new(1), nodes, away: BTreeMap::new(), now_ms: 20_000 * DAY_MS };
        for n in 1..=nodes {
            let name = format!("pve-{n}").parse().unwrap();
            let path = member_path(&node(n));
            fixture.write_edit((
                path.clone(),
                Roster::default().admission(&node(n), &name, &[], None, 1),
            ));
            let mut own = new(n);
            let edits = vec![(path, sealing_key_edit(own.keyring().own().public(), 1))];
            let (mut written, _) = own.write_all(edits, Actor::agent(), 2, fixture.now()).unwrap();
            let _ = fixture.replica.merge(written.remove(0).change.unwrap(), false, fixture.now());
        }
        let account =
            json!({"directory": DIRECTORIES[0].1, "key": "k", "url": "https://ca.test/1"});
        fixture.set_fields("acme/accounts/main", account);
        fixture.set_fields("acme/plugins/http", json!({"type": "standalone"}));
        fixture
    }

    pub(super) fn now(&self) -> Now {
        Now { mono: Duration::ZERO, wall_ms: self.now_ms }
    }

    pub(super) fn write_edit(&mut self, edit: (Path, Edit)) {
        let _ = self.replica.write_all(vec![edit], Actor::agent(), 1, self.now()).unwrap();
    }

    pub(super) fn set_fields(&mut self, path: &str, fields: Value) {
        let set = serde_json::from_value(fields).unwrap();
        self.write_edit((path.parse().unwrap(), Edit { set, ..Edit::default() }));
    }

    pub(super) fn write_record_entries(
        &mut self,
        slot: &Slot,
        entries: impl IntoIterator<Item = Entry>,
    ) {
        self.write_edit(slot.edit(entries));
    }

    /// Defines a certificate with these fields.
    pub fn add_spec(&mut self, name: &str, fields: Value) -> Slot {
        let path = format!("{CERTS}{name}");
        self.set_fields(&path, json!({"type": "acme", "account": "main", "plugin": "http"}));
        self.set_fields(&path, fields);
        Slot { name: name.to_owned(), node: None }
    }

    /// Returns the state as the `n`th member sees it.
    pub fn view_of(&self, n: u8) -> Fleet {
        let catalog = Catalog::of(&self.replica).into();
        let roster = Roster::of(&self.replica).into();
        let away = self.away.clone();
        Fleet { catalog, roster, away, me: node(n), started_ms: 0, now_ms: self.now_ms }
    }

    /// Records a certificate that is valid from now for `life_ms`.
    pub fn issue(&mut self, slot: &Slot, life_ms: u64) -> Issued {
        let fleet = self.view_of(1);
        let from_ms = self.now_ms;
        let case = fleet.case(slot).unwrap();
        let serial = slot.name.clone();
        let names = case.names.clone().unwrap();
        let leaf = Leaf { serial, names, from_ms, until_ms: from_ms + life_ms, ..Leaf::default() };
        let issued = case.issued_entry(leaf, test_key(&case), case.source().unwrap(), from_ms);
        let spent = Entry::Spent(case.usage_after(DIRECTORIES[0].1, case.buckets()));
        self.write_record_entries(
            slot,
            [Entry::Issued(issued.clone().into(), Material::default()), spent],
        );
        issued
    }
}

pub(super) fn test_key(case: &CertCase) -> Key {
    Key { id: "key".to_owned(), kind: Some(KeyType::P256), nodes: case.nodes.clone() }
}
