//! What a plan accepts, and what the engine is then asked for.

use std::collections::BTreeSet;

use peerage_guest::vm::ByteSize;
use serde_json::{Value, from_value, json};

use super::{GENEROUS, STRICT, TestHost, assert_refused};
use crate::backup::Manifest;
use crate::container::{
    ContainerSpec, InstanceConfig, Startability, plan_arrival, plan_change, plan_clone,
    plan_restore, plan_rollback, project_config,
};
use crate::format::{FIREWALL_FORMAT, Stored as _};

fn with_host_access() -> ContainerSpec {
    let mounts = json!([{"source": "/srv/media/", "path": "/media", "read_only": true}]);
    GENEROUS.spec(json!({"container": {"nesting": true, "mounts": mounts}}))
}

fn change(spec: &ContainerSpec, changes: Value) -> crate::Result<ContainerSpec> {
    plan_change(&STRICT, spec, &from_value(changes).unwrap()).map(|plan| plan.spec)
}

#[test]
fn new_container_is_isolated_and_has_only_what_its_spec_says() {
    let spec = STRICT.spec(json!({}));
    assert!(spec.id.is_container());
    assert_eq!((spec.memory, spec.root.size), (ByteSize::mib(512), ByteSize::gib(8)));

    let instance = InstanceConfig::new(&spec, "pool", Startability::Normal);
    assert_eq!(Vec::from_iter(instance.devices.keys()), ["net0", "root"]);
    let security = instance.config.iter().filter(|(key, _)| key.starts_with("security."));
    assert_eq!(
        Vec::from_iter(security.map(|(key, value)| format!("{key}={value}"))),
        ["security.idmap.isolated=true", "security.nesting=false"]
    );
}

#[test]
fn options_of_vms_are_refused_by_name() {
    for (options, text) in [
        (json!({"firmware": "uefi"}), "firmware is only for VMs"),
        (json!({"iso": "local/a.iso"}), "iso is only for VMs"),
        (json!({"nets": [{"network": "vmbr0", "model": "e1000"}]}), "model is only for VMs"),
        (json!({"disks": [{"storage": "local"}, {}]}), "exactly one disk"),
        (json!({"cloud_init": {"user": "ada"}}), "leave out --user"),
        (json!({"image": "local/debian.qcow2"}), "is for VMs"),
    ] {
        assert_refused(STRICT.create(options), text);
    }
    let user_data = json!({"cloud_init": {"user_data": "#cloud-config"}});
    assert_refused(change(&STRICT.spec(json!({})), user_data), "leave out --user-data");
    let spec = STRICT.spec(json!({}));
    assert_refused(change(&spec, json!({"failover": true})), "no failover");
    assert_refused(change(&spec, json!({"add_disks": [{}]})), "exactly one disk");
}

#[test]
fn host_access_needs_the_allowlist_and_the_privilege() {
    let mount = |source: &str, path: &str| json!({"container": {"mounts": [{"source": source, "path": path}]}});
    assert_refused(STRICT.create(json!({"container": {"nesting": true}})), "no nesting");
    assert_refused(STRICT.create(mount("/srv/media", "/media")), "guest.passthrough");
    assert_refused(GENEROUS.create(mount("/etc", "/media")), "not listed");
    assert_refused(GENEROUS.create(mount("/srv/media/../../etc", "/media")), "absolute path");
    assert_refused(GENEROUS.create(mount("/srv/media", "/")), "absolute path");
}

/// LXD 12606: `allow` without paths allows every directory.
#[test]
fn project_without_listed_directories_allows_none() {
    let allows_nesting = false;
    let config = project_config(allows_nesting, &BTreeSet::new());
    assert_eq!(config["restricted.devices.disk"], "managed");
}

#[test]
fn foreign_spec_gets_no_host_access_that_the_host_would_refuse() {
    let mut saved = with_host_access();
    saved.mounts[0].source = "/etc".to_owned();
    let plan = plan_restore(&GENEROUS, &saved, None, &Default::default()).unwrap();
    assert!(plan.spec.mounts.is_empty() && plan.warnings[0].contains("/etc:/media:ro is left out"));
    let plan = plan_restore(&STRICT, &with_host_access(), None, &Default::default()).unwrap();
    assert!(!plan.spec.nesting && plan.spec.mounts.is_empty());

    assert_refused(plan_arrival(&GENEROUS, &saved, None), "not listed");
    assert_refused(plan_arrival(&STRICT, &with_host_access(), None), "no nesting");
    let mut forged = STRICT.spec(json!({}));
    forged.cards[0].interface = "eth0\nlxc.x".to_owned();
    assert_refused(plan_arrival(&STRICT, &forged, None), "needs a name");
    forged.cards[0].network = "docker0".to_owned();
    assert_refused(plan_arrival(&STRICT, &forged, None), "no bridge");
}

#[test]
fn migration_keeps_the_whole_spec() {
    let mut spec = with_host_access();
    spec.onboot = true;
    spec.protection = true;
    spec.notes = Some("two\nlines".to_owned());
    spec.startup = "order=2,up=5".parse().unwrap();
    assert_eq!(plan_arrival(&GENEROUS, &spec, None).unwrap().spec, spec);
}

/// LXD 578 and 3721: copies shared their MAC address, and their fixed address.
#[test]
fn clone_has_its_own_identity() {
    let source = STRICT.spec(json!({"cloud_init": {"addresses": ["10.0.0.5/24"]}}));
    let name = "copy".parse().unwrap();
    let clone = plan_clone(&STRICT, &source, &name, &Default::default()).unwrap().spec;
    assert!(clone.id != source.id && clone.cards[0].mac != source.cards[0].mac);
    let settings = clone.settings.to_details();
    assert!(settings.hostname == "copy" && settings.addresses.is_empty());
}

#[test]
fn disk_grows_and_moves_but_never_shrinks() {
    let spec = STRICT.spec(json!({}));
    let growth = |relative: bool| json!({"grow_disks": [{"disk": "disk0", "size": 1 << 30, "relative": relative}]});
    assert_eq!(change(&spec, growth(true)).unwrap().root.size, ByteSize::gib(9));
    assert_refused(change(&spec, growth(false)), "cannot shrink");
    let moved = change(&spec, json!({"move_disks": [{"disk": "rootfs", "storage": "tank"}]}));
    assert_eq!(moved.unwrap().root.location.source(), "tank/peerage-containers");
}

/// Incus 2868: a rollback brought back a device that was no longer allowed.
#[test]
fn rollback_keeps_the_name_and_regains_no_host_access() {
    let saved = with_host_access();
    let changes =
        json!({"name": "new", "memory": 1 << 30, "nesting": false, "remove_mounts": ["/media"]});
    let current = change(&saved, changes).unwrap();
    let spec = plan_rollback(&STRICT, &current, &saved).unwrap().spec;
    assert_eq!((spec.name.as_str(), spec.memory), ("new", saved.memory));
    assert!(!spec.nesting && spec.mounts.is_empty());
}

#[test]
fn manifest_of_format_6_is_read_whole() {
    let golden: Value = serde_json::from_str(include_str!("../../backup/manifest-6.json")).unwrap();
    assert_eq!(json!(from_value::<Manifest>(golden.clone()).unwrap()), golden);
}

#[test]
fn copy_beside_its_source_only_reads_its_directories() {
    let source =
        GENEROUS.spec(json!({"container": {"mounts": [{"source": "/srv/media", "path": "/m"}]}}));
    let name = "copy".parse().unwrap();
    let clone = plan_clone(&GENEROUS, &source, &name, &Default::default()).unwrap();
    let restored = plan_restore(&GENEROUS, &source, None, &Default::default()).unwrap();
    for plan in [clone, restored] {
        assert!(plan.spec.mounts[0].read_only);
        assert!(plan.warnings.concat().contains("--add-mount /srv/media:/m`"));
    }
    let in_place = plan_restore(&GENEROUS, &source, Some(&source), &Default::default()).unwrap();
    assert_eq!(in_place.spec.mounts, source.mounts);
}

#[test]
fn rollback_without_the_directories_keeps_the_range_of_ids() {
    let saved = with_host_access();
    let current = change(&saved, json!({"remove_mounts": ["/media"], "nesting": false})).unwrap();
    assert!(current.has_own_ids());
    assert!(!plan_rollback(&STRICT, &current, &saved).unwrap().spec.has_own_ids());
}

#[test]
fn container_with_high_ids_has_no_pending_change_of_its_range() {
    let started = ContainerSpec { has_high_ids: true, ..with_host_access() };
    let changed = change(&started, json!({"remove_mounts": ["/media"]})).unwrap();
    assert_eq!(changed.changes_since(&started), []);
}

#[test]
fn device_needs_its_name_on_the_host_and_the_privilege() {
    let with = |device: Value| json!({"devices": [device]});
    assert_refused(STRICT.create(with(json!({"name": "tun"}))), "guest.passthrough");
    assert_refused(GENEROUS.create(with(json!({"name": "mem"}))), "no device named mem");
    assert_refused(GENEROUS.create(with(json!({"name": "stick"}))), "a device for VMs");
    assert_refused(
        GENEROUS.create(with(json!({"name": "tun", "pcie": true}))),
        "only the option gid",
    );
    let spec = GENEROUS.spec(with(json!({"name": "tun", "gid": 44})));
    assert_eq!(spec.lowest_format(), FIREWALL_FORMAT);
    assert!(spec.detached().devices.is_empty());

    // A container keeps its own device without the privilege, and a copy gets none.
    assert_eq!(plan_rollback(&STRICT, &spec, &spec).unwrap().spec.devices, spec.devices);
    let in_place = plan_restore(&STRICT, &spec, Some(&spec), &Default::default()).unwrap();
    assert_eq!(in_place.spec.devices, spec.devices);
    let name = "copy".parse().unwrap();
    let clone = |host: &TestHost| plan_clone(host, &spec, &name, &Default::default()).unwrap();
    assert_eq!(clone(&GENEROUS).spec.devices, spec.devices);
    assert!(clone(&STRICT).spec.devices.is_empty());
    let without = change(&spec, json!({"remove_devices": ["tun"]})).unwrap();
    assert!(plan_rollback(&STRICT, &without, &spec).unwrap().spec.devices.is_empty());

    assert_eq!(plan_arrival(&GENEROUS, &spec, None).unwrap().spec, spec);
    let mut foreign = spec.clone();
    foreign.devices[0].name = "mem".parse().unwrap();
    assert_refused(plan_arrival(&GENEROUS, &foreign, None), "no device named mem");
    let restored = plan_restore(&GENEROUS, &foreign, None, &Default::default()).unwrap();
    assert!(restored.spec.devices.is_empty() && restored.warnings[0].contains("mem is left out"));
    let mut forged = json!(spec);
    forged["devices"][0]["name"] = json!("/dev/mem");
    assert!(from_value::<ContainerSpec>(forged).is_err());
}
