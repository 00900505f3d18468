use peerage_guest::vm::{BridgeUsage, VmUsage, VolumeUsage};
use peerage_network::Host;
use serde_json::{Value, from_value, json};

use super::{Analysis, DocumentStates, Effect, ListImpact, PinState};
use crate::settings::Fields;

/// Returns the effects of merging `change` into a document, or of removing it for `null`.
fn effects(path: &str, change: &Value) -> Vec<Effect> {
    let current: DocumentStates = from_value(json!({
        "storage/nas": {"type": "nfs", "server": "a", "path": "/mnt/nas", "content": ["images"]},
        "storage/foreign": {"type": "lvm", "vgname": "vg", "content": ["images"]},
        "storage/vault": {"type": "dir", "path": "/mnt/vault", "content": ["backup"]},
        "storage/config": {"type": "dir", "path": "/mnt/config", "content": ["backup"]},
        "network/bond0": {"type": "bond", "slaves": ["eth1"]},
        "network/uplink": {"type": "bridge", "iface": "vmbr0", "bridge_ports": ["bond0"]},
        "network/zone": {"type": "vlan", "bridge": "vmbr0"},
        "network/lan": {"type": "vnet", "zone": "zone", "tag": 5, "vlanaware": true},
        "network/other": {"type": "vnet", "zone": "zone", "tag": 6},
        "network/subnet": {"type": "subnet", "vnet": "lan", "cidr": "10.0.0.0/24"},
    }))
    .unwrap();
    let mut fields = current[path].clone();
    match from_value::<Option<Fields>>(change.clone()).unwrap() {
        Some(set) => fields.extend(set),
        None => fields.clear(),
    }

    let volume = |storage: Option<&str>, path: &str| VolumeUsage {
        storage: storage.map(str::to_owned),
        path: Some(path.to_owned()),
        ..VolumeUsage::default()
    };
    let vm = VmUsage {
        volumes: vec![volume(Some("nas"), "/mnt/nas/disk"), volume(None, "/dev/vg/disk")],
        bridges: vec![BridgeUsage { name: "lan".to_owned(), is_tagged: true, is_missing: false }],
        ..VmUsage::default()
    };
    let mut analysis = Analysis::new(&current, ListImpact::of_write(path, fields).unwrap());
    analysis.add_vms(&Host { name: "pve-1".to_owned(), ..Host::default() }, &[vm]);
    analysis.add_job("nightly", "vault", PinState::Fixed);
    analysis.add_schedule("config", PinState::Fixed);
    analysis.finish().iter().map(|impact| impact.effect).collect()
}

#[test]
fn each_change_has_its_effect_and_no_other() {
    let cases = [
        ("storage/nas", json!(null), Some(Effect::StorageUnavailable)),
        ("storage/nas", json!({"disable": true}), Some(Effect::StorageUnavailable)),
        ("storage/nas", json!({"nodes": ["pve-2"]}), Some(Effect::StorageUnavailable)),
        ("storage/nas", json!({"nodes": ["pve-1"], "comment": "a"}), None),
        ("storage/nas", json!({"path": "/mnt/na"}), Some(Effect::StorageElsewhere)),
        ("storage/nas", json!({"server": "b"}), Some(Effect::StorageReplaced)),
        ("storage/nas", json!({"options": "ro"}), Some(Effect::MountChanged)),
        ("storage/nas", json!({"content": ["iso"]}), Some(Effect::ContentRemoved)),
        ("storage/nas", json!({"content": ["iso", "images"]}), None),
        ("storage/foreign", json!({"vgname": "new"}), Some(Effect::PoolElsewhere)),
        ("storage/vault", json!(null), Some(Effect::JobStopped)),
        ("storage/vault", json!({"content": ["iso"]}), Some(Effect::JobStopped)),
        ("storage/vault", json!({"shared": true}), Some(Effect::JobUnconfirmed)),
        ("storage/vault", json!({"bwlimit": 1}), None),
        ("storage/vault", json!({"nodes": ["pve-1"]}), None),
        ("storage/config", json!(null), Some(Effect::ScheduleSuspended)),
        ("storage/config", json!({"disable": true}), Some(Effect::ScheduleSuspended)),
        ("storage/config", json!({"content": ["iso"]}), Some(Effect::ScheduleSuspended)),
        ("storage/config", json!({"path": "/mnt/new"}), Some(Effect::ScheduleSuspended)),
        ("storage/config", json!({"bwlimit": 1}), None),
        ("network/lan", json!(null), Some(Effect::NetworkUnavailable)),
        ("network/lan", json!({"tag": 7}), Some(Effect::NetworkChanged)),
        ("network/lan", json!({"vlanaware": false}), Some(Effect::VlansUnavailable)),
        ("network/zone", json!(null), Some(Effect::NetworkUnavailable)),
        ("network/zone", json!({"nodes": ["pve-2"]}), Some(Effect::NetworkUnavailable)),
        ("network/zone", json!({"nodes": ["pve-1"]}), None),
        ("network/subnet", json!(null), Some(Effect::NetworkChanged)),
        ("network/bond0", json!({"disable": true}), Some(Effect::NetworkChanged)),
        ("network/other", json!(null), None),
    ];
    for (path, change, expected) in cases {
        assert_eq!(effects(path, &change), expected.as_slice(), "{path} {change}");
    }
}

#[test]
fn container_needs_its_pool_and_either_content_type() {
    let zfs = json!({"type": "zfspool", "pool": "tank/data", "content": ["images", "rootdir"]});
    let thin =
        json!({"type": "lvmthin", "vgname": "vg", "thinpool": "data", "content": ["rootdir"]});
    let cases = [
        (&zfs, "tank/data/peerage-containers", json!({"content": ["rootdir"]}), None),
        (
            &zfs,
            "tank/data/peerage-containers",
            json!({"pool": "tank"}),
            Some(Effect::PoolElsewhere),
        ),
        (&thin, "vg", json!({"nodes": ["pve-1"]}), None),
        (&thin, "vg", json!({"content": ["iso"]}), Some(Effect::ContentRemoved)),
        (&thin, "vg", json!({"vgname": "other"}), Some(Effect::PoolElsewhere)),
    ];
    for (storage, path, change, expected) in cases {
        let current: DocumentStates = from_value(json!({"storage/fast": storage})).unwrap();
        let mut fields = current["storage/fast"].clone();
        fields.extend(from_value::<Fields>(change.clone()).unwrap());
        let container = from_value(json!({
            "id": "0f0e0d0c-0b0a-8c7a-9e3d-010203040506",
            "name": "dns",
            "volumes": [{"storage": "fast", "path": path, "is_cd": false, "is_outdated": false}],
            "bridges": [],
        }));

        let request = ListImpact::of_write("storage/fast", fields).unwrap();
        let mut analysis = Analysis::new(&current, request);
        let host = Host { name: "pve-1".to_owned(), ..Host::default() };
        analysis.add_vms(&host, &[container.unwrap()]);
        let effects = Vec::from_iter(analysis.finish().iter().map(|impact| impact.effect));
        assert_eq!(effects, expected.as_slice(), "{change}");
    }
}
