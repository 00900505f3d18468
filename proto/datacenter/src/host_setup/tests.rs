use std::time::Duration;

use peerage_crdt::{Field, Limits, SignedChange};
use peerage_settings::section_violations;
use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use serde_json::json;

use super::*;

/// Replicas that exchange their changes only on request.
struct Hosts {
    replicas: Vec<Replica>,
    unsent: Vec<SignedChange>,
    now_ms: u64,
}

fn key(host: usize) -> Keypair {
    Keypair::from_seed([host as u8 + 1; 32])
}

fn ids(hosts: &[usize]) -> Value {
    json!(BTreeSet::from_iter(hosts.iter().map(|host| key(*host).node_id().to_string())))
}

impl Hosts {
    fn new(count: usize) -> Self {
        let replica = |host| Replica::new(DataCenterId([7; 16]), key(host), Limits::default());
        Self { replicas: (0..count).map(replica).collect(), unsent: Vec::new(), now_ms: 0 }
    }

    fn now(&mut self) -> Now {
        self.now_ms += 1000;
        Now { mono: Duration::from_millis(self.now_ms), wall_ms: self.now_ms }
    }

    fn write(&mut self, host: usize, edits: Vec<(Path, Edit)>, author: Actor) {
        let now = self.now();
        let (written, _) = self.replicas[host].write_all(edits, author, 1, now).unwrap();
        self.unsent.extend(written.into_iter().filter_map(|outcome| outcome.change));
    }

    fn sync(&mut self) {
        let now = self.now();
        for change in std::mem::take(&mut self.unsent) {
            for replica in &mut self.replicas {
                drop(replica.merge(change.clone(), false, now));
            }
        }
    }

    /// Writes as a user, on the first host.
    fn set(&mut self, path: &str, fields: Value) {
        let mut edit = Edit::default();
        for (name, value) in fields.as_object().unwrap() {
            edit.set.insert(Field::named(name).unwrap(), value.clone());
        }
        let user = Actor { who: "root".into(), via: "socket".into() };
        self.write(0, vec![(path.parse().unwrap(), edit)], user);
    }

    fn plan(
        &self,
        host: usize,
        part: Part,
        routes: &[&str],
    ) -> Result<Registration, RegistrationError> {
        let replica = &self.replicas[host];
        let routes =
            Vec::from_iter(routes.iter().map(|text| Cidr::try_from(text.to_string()).unwrap()));
        let node = key(host).node_id();
        Registrant { replica, roster: &Roster::of(replica), node, routes: &routes }.plan(part)
    }

    fn register(&mut self, host: usize, part: Part) -> (&'static str, Action) {
        let registration = self.plan(host, part, &[]).unwrap();
        if !registration.edits.is_empty() {
            self.write(host, registration.edits, actor());
        }
        (registration.name, registration.action)
    }

    fn merges(&self) -> Vec<Merge> {
        merge_edits(&self.replicas[0], &Roster::of(&self.replicas[0]))
    }

    fn document(&self, path: &str) -> &Document {
        self.replicas[0].document(&path.parse().unwrap()).unwrap()
    }
}

#[test]
fn each_host_adds_only_itself_and_only_once() {
    for (part, name, path) in
        [(Part::Storage, "local", "storage/local"), (Part::Nat, "nat", "network/nat-zone")]
    {
        let mut hosts = Hosts::new(3);
        assert_eq!(hosts.register(0, part), (name, Action::Create));
        hosts.sync();
        assert_eq!(hosts.register(1, part), (name, Action::AddNode));
        hosts.sync();

        assert_eq!(hosts.document(path).value("nodes"), Some(&ids(&[0, 1])));
        let again = hosts.plan(1, part, &[]).unwrap();
        assert_eq!((again.action, again.edits.len()), (Action::Keep, 0));
        for path in part.paths(name) {
            let fields = hosts.document(path.as_str()).fields();
            let fields = fields.map(|(field, value, _)| (field.as_str(), value)).collect();
            assert_eq!(section_violations(path.as_str(), &fields), [], "{path}");
        }
    }
}

#[test]
fn concurrent_registrations_merge_into_one_list() {
    let mut hosts = Hosts::new(4);
    for host in 0..3 {
        hosts.register(host, Part::Storage);
    }
    hosts.sync();

    let merge = hosts.merges().pop().unwrap();
    assert_eq!(merge.winner, key(2).node_id());
    assert_eq!(merge.edit.1.set.get("nodes"), Some(&ids(&[0, 1, 2])));

    // A later host supersedes all sides, so it must keep them too.
    hosts.register(3, Part::Storage);
    hosts.sync();
    let storage = hosts.document("storage/local");
    assert_eq!(storage.value("nodes"), Some(&ids(&[0, 1, 2, 3])));
    assert!(storage.conflicts().is_empty() && hosts.merges().is_empty());
}

#[test]
fn conflict_with_a_users_edit_is_left_to_a_user() {
    let mut hosts = Hosts::new(3);
    hosts.register(0, Part::Storage);
    hosts.sync();
    hosts.set("storage/local", json!({"nodes": ids(&[2])}));
    hosts.register(1, Part::Storage);
    hosts.sync();

    assert_eq!(hosts.document("storage/local").conflicts().len(), 1);
    assert!(hosts.merges().is_empty());
}

#[test]
fn another_local_is_never_changed() {
    let same = json!({"type": "dir", "path": "/mnt/local", "content": ["images"]});
    let of_others =
        json!({"type": "dir", "path": "/mnt/local", "content": ["images"], "nodes": ids(&[1])});
    let of_proxmox = json!({"type": "dir", "path": "/var/lib/vz", "content": ["iso", "backup"]});
    let disabled = json!({"type": "dir", "path": "/mnt/a", "content": ["images"], "disable": true});
    for (path, fields, expected) in [
        ("storage/local", &same, ("local", Action::UseExisting)),
        ("storage/local", &of_others, ("local-vms", Action::Create)),
        ("storage/local", &of_proxmox, ("local-vms", Action::Create)),
        ("storage/local", &disabled, ("local-vms", Action::Create)),
        ("storage/nas1", &same, ("local-vms", Action::Create)),
    ] {
        let mut hosts = Hosts::new(2);
        hosts.set(path, fields.clone());
        let tag = hosts.document(path).tag();

        assert_eq!(hosts.register(0, Part::Storage), expected, "{fields}");
        assert_eq!(hosts.document(path).tag(), tag);
    }
}

#[test]
fn edited_storage_takes_new_hosts_unless_it_is_shared() {
    let mut hosts = Hosts::new(3);
    hosts.register(0, Part::Storage);
    hosts.set("storage/local", json!({"comment": "SSD", "path": "/mnt/bigger"}));
    hosts.sync();
    let registration = hosts.plan(1, Part::Storage, &[]).unwrap();
    assert_eq!(registration.action, Action::AddNode);
    assert_eq!(registration.location.as_deref(), Some("/mnt/bigger"));

    hosts.set("storage/local", json!({"shared": true}));
    hosts.sync();
    assert_eq!(hosts.register(1, Part::Storage), ("local-vms", Action::Create));
}

#[test]
fn taken_names_are_an_error() {
    let mut hosts = Hosts::new(1);
    for name in ["storage/local", "storage/local-vms"] {
        hosts.set(name, json!({"type": "lvm", "vgname": "vg0"}));
    }
    let error = hosts.plan(0, Part::Storage, &[]).unwrap_err();
    assert_eq!(error, RegistrationError::StorageNamesTaken);

    hosts.set("network/nat", json!({"type": "bridge"}));
    assert_eq!(hosts.plan(0, Part::Nat, &[]).unwrap().name, "vmnat");
}

/// A fixed subnet has cut hosts off their LAN: <https://github.com/Scrut1ny/AutoVirt/pull/156>.
#[test]
fn nat_subnet_avoids_routes_and_other_subnets() {
    let mut hosts = Hosts::new(1);
    let subnet = |hosts: &Hosts, routes: &[&str]| {
        hosts.plan(0, Part::Nat, routes).map(|registration| registration.location.unwrap())
    };
    assert_eq!(subnet(&hosts, &["0.0.0.0/0", "0.0.0.0/1"]).unwrap(), "10.47.147.0/24");
    assert_eq!(subnet(&hosts, &["10.0.0.0/8"]).unwrap(), "172.29.147.0/24");
    let all = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"];
    assert_eq!(subnet(&hosts, &all), Err(RegistrationError::NoFreeSubnet));

    hosts.set("network/lab", json!({"type": "subnet", "vnet": "a", "cidr": "10.47.147.128/25"}));
    assert_eq!(subnet(&hosts, &[]).unwrap(), "10.47.148.0/24");
}

#[test]
fn host_that_routes_the_nat_subnet_elsewhere_is_not_added() {
    let mut hosts = Hosts::new(2);
    hosts.register(0, Part::Nat);
    hosts.sync();

    let error = hosts.plan(1, Part::Nat, &["10.0.0.0/8"]).unwrap_err();
    assert!(matches!(error, RegistrationError::SubnetInUse(_)), "{error}");
    assert_eq!(hosts.plan(0, Part::Nat, &["10.47.147.0/24"]).unwrap().action, Action::Keep);
}

#[test]
#[cfg(target_endian = "little")]
fn kernel_routes_are_parsed() {
    let table = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
        eth0\t00000000\t0101A8C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
        eth0\t0001A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n";
    let routes = Vec::from_iter(parse_routes(table).iter().map(Cidr::to_string));
    assert_eq!(routes, ["0.0.0.0/0", "192.168.1.0/24"]);
}
