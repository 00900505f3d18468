//! The checks that a migration's target makes, and the spec that it derives.

use std::collections::BTreeMap;

use peerage_guest::vm::snapshot::Snapshot;
use peerage_guest::vm::{ByteSize, CheckKind, CheckResult, VmId};
use serde_json::{Value, json};

use super::fixtures::{TestHost, new_spec};
use super::hardware::first_revision;
use crate::Result;
use crate::host::capabilities::Processor;
use crate::migration::{
    Arrival, ArrivalHost, Capacity, Offer, SnapshotOffer, localize_snapshot, plan_arrival,
};
use crate::plan::PlanHost;
use crate::render::incoming_xml;
use crate::settings::SpicePort;
use crate::spec::{Chain, FirmwareFile, Nic, Volume};

struct Target {
    host: TestHost,
    free_memory: ByteSize,
    free_space: ByteSize,
    sees_probe: bool,
    is_marked_shared: bool,
    has_uplink: bool,
}

impl Target {
    fn new() -> Self {
        Self {
            host: TestHost::new(),
            free_memory: ByteSize::gib(4),
            free_space: ByteSize::gib(50),
            sees_probe: false,
            is_marked_shared: false,
            has_uplink: true,
        }
    }

    fn shared() -> Self {
        Self { sees_probe: true, ..Self::new() }
    }

    #[track_caller]
    fn accept(&self, offer: &Offer) -> Arrival {
        let arrival = plan_arrival(self, offer);
        assert_eq!(arrival.checks.failure(), None);
        arrival
    }

    #[track_caller]
    fn assert_check(&self, offer: &Offer, kind: CheckKind, result: CheckResult, text: &str) {
        let checks = plan_arrival(self, offer).checks.checks;
        let is_found = checks.iter().any(|check| {
            check.check == kind && check.result == result && check.message.contains(text)
        });
        assert!(is_found, "{text:?} is not in {checks:#?}");
    }

    #[track_caller]
    fn assert_warns(&self, offer: &Offer, kind: CheckKind, text: &str) {
        self.assert_check(offer, kind, CheckResult::Warning, text);
    }

    #[track_caller]
    fn assert_refuses(&self, offer: &Offer, kind: CheckKind, text: &str) {
        self.assert_check(offer, kind, CheckResult::Failed, text);
    }
}

impl ArrivalHost for Target {
    fn replica_of(&self, _: u8) -> Option<crate::spec::Chain> {
        None
    }

    fn node_name(&self) -> &str {
        "pve-2"
    }

    fn plan_host(&self) -> &dyn PlanHost {
        &self.host
    }

    fn free_memory(&self) -> ByteSize {
        self.free_memory
    }

    fn qemu_version(&self) -> u64 {
        7_002_000
    }

    fn sees_probe(&self, _: &str) -> bool {
        self.sees_probe
    }

    fn is_marked_shared(&self, _: &str) -> bool {
        self.is_marked_shared
    }

    fn disk_volume(&self, storage: &str, vm: &VmId, index: u8) -> Result<Volume> {
        self.host.new_volume(storage, vm, index)
    }

    fn verify(&self, _: &Chain) -> Result<()> {
        Ok(())
    }

    fn capacity(&self, volume: &Volume) -> Result<Capacity> {
        let granularity = if matches!(volume, Volume::File(_)) { 512 } else { 4 << 20 };
        Ok(Capacity { free: self.free_space.0, granularity })
    }

    fn has_uplink(&self, _: &str) -> bool {
        self.has_uplink
    }
}

fn stopped(options: Value) -> Offer {
    let mut spec = new_spec(options);
    for disk in &mut spec.disks {
        disk.is_direct = true;
    }
    Offer {
        id: VmId::from_random(99),
        allocated: spec.disks.iter().map(|disk| (disk.index, 1 << 30)).collect(),
        cd_sizes: spec.cd_images().map(|image| (image.label(), ByteSize::gib(40))).collect(),
        qemu_user: 1,
        qemu_version: 7_002_000,
        ..Offer::of_stopped_vm(spec)
    }
}

fn start(offer: Offer) -> Offer {
    Offer { running: Some(offer.spec.clone()), ..offer }
}

fn running(options: Value) -> Offer {
    start(stopped(options))
}

#[test]
fn every_check_is_reported_when_it_passes() {
    let checks = Target::new().accept(&running(json!({}))).checks.checks;
    let kinds: Vec<_> = checks.iter().map(|check| check.check.as_str()).collect();
    assert_eq!(kinds, ["versions", "storage", "cpu", "machine", "memory", "network", "cd"]);
}

/// OpenNebula 5444: the cleanup on the target deleted the disks, since the storage was shared.
#[test]
fn sharing_is_taken_from_the_probe_and_not_from_the_flag() {
    let offer = running(json!({}));
    assert!(Target::shared().accept(&offer).copied.is_empty());
    assert_eq!(Target::new().accept(&offer).copied.len(), 1);
    let unmounted = Target { is_marked_shared: true, ..Target::new() };
    unmounted.assert_refuses(&offer, CheckKind::Storage, "check its mounts");
    let elsewhere = Offer { storage: Some("other".into()), ..offer };
    assert_eq!(unmounted.accept(&elsewhere).spec.disks[0].chain.volume.storage(), Some("other"));
}

#[test]
fn shared_disk_moves_live_only_if_both_hosts_can_use_it_at_once() {
    let other_user = Offer { qemu_user: 107, ..stopped(json!({})) };
    let mut cached = stopped(json!({}));
    cached.spec.disks[0].is_direct = false;
    for (offer, text) in [(other_user, "the user 107"), (cached, "no direct I/O")] {
        Target::shared().accept(&offer);
        Target::shared().assert_refuses(&start(offer), CheckKind::Storage, text);
    }
}

fn with_snapshot(offer: Offer) -> Offer {
    let snapshot = Snapshot {
        name: "before".to_owned(),
        parent: None,
        description: String::new(),
        time_ms: 0,
        memory: true,
        problem: None,
    };
    let spec = Some(offer.spec.clone());
    Offer { snapshots: vec![SnapshotOffer { snapshot, running: spec.clone(), spec }], ..offer }
}

#[test]
fn snapshot_keeps_its_memory_only_where_the_guest_sees_the_same_hardware() {
    let target = Target::shared();
    let mut offer = with_snapshot(running(json!({})));
    target.assert_check(&offer, CheckKind::Snapshots, CheckResult::Ok, "keeps its snapshots");

    offer.snapshots[0].running.as_mut().unwrap().nics[0].network = "absent".to_owned();
    target.assert_warns(&offer, CheckKind::Snapshots, "loses its memory");
}

#[test]
fn forged_snapshot_cannot_name_another_volume() {
    let target = Target::shared();
    let mut offer = with_snapshot(stopped(json!({})));
    let vm = target.accept(&offer).spec;
    let other = target.host.new_volume("nas", &VmId::from_random(7), 0).unwrap();
    offer.snapshots[0].spec.as_mut().unwrap().disks[0].chain.volume = other;

    let (snapshot, _) =
        localize_snapshot(&target, &vm, &offer.snapshots[0], &offer.processor).unwrap();
    assert_eq!(snapshot.spec.unwrap().disks[0].chain.volume, vm.disks[0].chain.volume);
}

#[test]
fn linked_clone_stays_linked_only_on_a_shared_storage() {
    let offer = running(json!({"image": "nas/base.qcow2", "linked": true}));
    assert_eq!(Target::shared().accept(&offer).spec.disks[0].chain.bases.len(), 1);
    assert_eq!(Target::new().accept(&offer).spec.disks[0].chain.bases, []);
    Target::new().assert_warns(&offer, CheckKind::LinkedClones, "full copy");
}

#[test]
fn space_is_needed_for_all_disks_together() {
    let offer = running(json!({"disks": [{"storage": "nas"}, {"storage": "nas"}]}));
    Target { free_space: ByteSize::gib(2), ..Target::new() }.accept(&offer);
    let small = Target { free_space: ByteSize(3 << 29), ..Target::new() };
    small.assert_refuses(&offer, CheckKind::Storage, "this needs 2 GiB");
    let thick = Offer { storage: Some("thick".into()), allocated: BTreeMap::new(), ..offer };
    Target::new().assert_refuses(&thick, CheckKind::Storage, "too full");
}

/// truenas-proxmox-plugin 25: the mirror failed, because the target had rounded the volume up.
#[test]
fn running_disk_is_not_mirrored_to_a_volume_of_another_size() {
    let mut offer = Offer { storage: Some("thin".into()), ..stopped(json!({})) };
    offer.spec.disks[0].chain.size = ByteSize(9 << 20);
    Target::new().accept(&offer);
    Target::new().assert_refuses(&start(offer), CheckKind::Storage, "grow disk0 to 12 MiB");
}

#[test]
fn io_threads_follow_the_qemu_of_the_target() {
    let mut spec = stopped(json!({}));
    spec.spec.platform.settings.io_threads = true;
    let arrival = Target::new().accept(&start(spec));
    assert!(!arrival.spec.platform.settings.io_threads);
    assert!(!arrival.running.unwrap().platform.settings.io_threads);
}

/// Incus 1775: `q35` meant another machine on the target.
#[test]
fn target_must_have_the_same_machine_type_and_cpu_model() {
    let offer = running(json!({}));
    let mut target = Target::new();
    target.host.capabilities.machine = "pc-q35-10.0".into();
    assert_eq!(target.accept(&offer).running.unwrap().platform.machine, "pc-q35-7.2");
    target.host.capabilities.machines = vec!["pc-q35-10.0".into()];
    target.host.capabilities.cpus = Vec::new();
    target.assert_refuses(&offer, CheckKind::Machine, "pc-q35-7.2");
    target.assert_refuses(&offer, CheckKind::Cpu, "Westmere");
    target.host.capabilities.kvm = false;
    target.assert_refuses(&offer, CheckKind::Cpu, "KVM");

    Target::new().accept(&stopped(json!({"cpu": "host"})));
    Target::new().assert_refuses(&running(json!({"cpu": "host"})), CheckKind::Cpu, "own CPU");
    let is_tied = |offer: &Offer| plan_arrival(&Target::new(), offer).checks.fails_for_any_target();
    assert!(is_tied(&running(json!({"cpu": "host"}))) && !is_tied(&offer));
    let newer = Offer { qemu_version: 10_000_002, ..offer };
    Target::new().assert_warns(&newer, CheckKind::Versions, "older than 10.0.2");
}

fn processor(vendor: &str, signature: &str, flags: &str) -> Processor {
    let flags = flags.split(' ').map(str::to_owned).collect();
    Processor { vendor: vendor.to_owned(), signature: signature.to_owned(), flags }
}

fn target_with(processor: Processor) -> Target {
    let mut target = Target::new();
    target.host.capabilities.processor = processor;
    target
}

/// ovirt-engine 1172: a target that had gained flags by an upgrade was refused.
#[test]
fn host_cpu_migrates_live_to_the_same_model_with_all_of_its_flags() {
    let source = processor("Intel", "6/85", "aes pcid");
    let offer = Offer { processor: source.clone(), ..running(json!({"cpu": "host"})) };
    target_with(source).accept(&offer);
    target_with(processor("Intel", "6/85", "aes pcid md-clear")).accept(&offer);

    let refusals = [
        (processor("Intel", "6/85", "aes"), "lacks its flags pcid"),
        (processor("Intel", "6/106", "aes pcid"), "another model"),
        (processor("AMD", "6/85", "aes pcid"), "another model"),
        (Processor::default(), "another model"),
    ];
    for (processor, text) in refusals {
        target_with(processor).assert_refuses(&offer, CheckKind::Cpu, text);
    }
}

#[test]
fn only_a_user_sends_a_running_vm_to_another_vendor() {
    let target = target_with(processor("AMD", "25/1", "aes"));
    let is_chosen = |offer: Offer| {
        let offer = Offer { processor: processor("Intel", "6/85", "aes"), ..offer };
        let mut checks = target.accept(&offer).checks;
        checks.refuse_risks();
        checks.failure().is_none()
    };
    assert!(!is_chosen(running(json!({}))));
    assert!(is_chosen(stopped(json!({}))));
    assert!(is_chosen(running(json!({"hardware": {"kvm": false}}))));
}

#[test]
fn target_must_have_each_flag_and_device_and_opens_no_port() {
    let hardware = json!({"cpu_flags": "+pcid", "spice": true});
    let mut offer = stopped(json!({"hardware": hardware, "cds": [{"iso": "nas/a.iso"}]}));
    offer.spec.platform.settings.spice_port = Some(SpicePort { address: None, port: None });
    assert_eq!(Target::new().accept(&offer).spec.platform.settings.spice_port, None);

    let mut target = target_with(processor("AMD", "25/1", "aes"));
    target.assert_refuses(&offer, CheckKind::Machine, "cpu_flags=+pcid");
    target.host.capabilities.spice = false;
    target.assert_refuses(&offer, CheckKind::Machine, "spice=true");
    offer.cd_sizes.clear();
    Target::new().assert_refuses(&offer, CheckKind::Cd, "--set-cd cdrom1=none");
}

#[test]
fn disk_with_a_pending_bus_arrives_on_its_old_one() {
    let host = TestHost::new();
    let old = first_revision(&host, "linux");
    let change = json!({"set_disks": [{"disk": "disk0", "to": {"bus": "sata"}}]});
    let new = host.change_live(&old, change).unwrap().spec;
    let offer = Offer { spec: new, running: Some(old.clone()), ..stopped(json!({})) };
    let arrived = Target::shared().accept(&offer).running.unwrap();
    assert_eq!(arrived.disks[0].bus, old.disks[0].bus);
}

#[test]
fn memory_must_be_free_only_for_what_runs_now() {
    let target = Target::new();
    let mut offer = running(json!({"memory": 1 << 30}));
    offer.spec.platform.memory = ByteSize::gib(6);
    let Arrival { spec, running, .. } = target.accept(&offer);
    assert_eq!(spec.platform.memory, ByteSize::gib(6));
    assert_eq!(running.unwrap().platform.memory, ByteSize::gib(1));
    offer.running = None;
    target.assert_warns(&offer, CheckKind::Memory, "4 GiB free");
    target.assert_refuses(&start(offer), CheckKind::Memory, "4 GiB free");
}

/// Harvester 1944: a VM was unreachable after its migration.
#[test]
fn network_must_exist_with_the_mtu_and_the_vlans_of_the_card() {
    let with = |change: fn(&mut Nic)| {
        let mut offer = stopped(json!({}));
        change(&mut offer.spec.nics[0]);
        start(offer)
    };
    for (offer, text) in [
        (with(|nic| nic.network = "dmz".into()), "no bridge"),
        (with(|nic| nic.mtu = Some(9000)), "has only 1450"),
        (with(|nic| nic.tag = Some(5)), "not VLAN-aware"),
        (with(|nic| nic.is_libvirt_network = true), "no network of libvirt"),
        (with(|nic| nic.model = "e1000'/>".into()), "does not accept"),
    ] {
        Target::new().assert_refuses(&offer, CheckKind::Network, text);
    }
    let isolated = Target { has_uplink: false, ..Target::new() };
    isolated.assert_warns(&with(|_| {}), CheckKind::Network, "no uplink");
}

/// CloudStack 8901: the definition kept the path that the CD image had on the source.
#[test]
fn cd_image_is_found_by_its_name_and_size() {
    let mut offer = stopped(json!({"iso": "nas/cd.iso"}));
    offer.spec.cd.as_mut().unwrap().dir.root = "/elsewhere".into();
    let mut offer = start(offer);
    let Arrival { spec, running, .. } = Target::new().accept(&offer);
    assert_eq!([spec, running.unwrap()].map(|spec| spec.cd.unwrap().dir.root), ["/mnt/nas"; 2]);
    for size in offer.cd_sizes.values_mut() {
        size.0 += 2048;
    }
    Target::new().assert_refuses(&offer, CheckKind::Cd, "--iso none");
}

#[test]
fn no_path_of_the_source_reaches_the_definition() {
    let mut offer = stopped(json!({"firmware": "uefi", "image": "nas/base.qcow2", "linked": true}));
    let firmware = |path: &str| Some(FirmwareFile { path: path.into(), format: None });
    offer.spec.platform.nvram = firmware("/etc/shadow");
    let chain = &mut offer.spec.disks[0].chain;
    let Volume::File(file) = &mut chain.volume else { unreachable!() };
    file.dir.root = "/etc".into();
    chain.bases[0].file.dir.root = "/etc".into();
    let mut offer = start(offer);
    for base in &mut offer.running.as_mut().unwrap().disks[0].chain.bases {
        base.file.file = "etc/x".into();
    }
    for target in [Target::new(), Target::shared()] {
        let Arrival { spec, running, .. } = target.accept(&offer);
        for xml in [spec, running.unwrap()].map(|spec| incoming_xml(&spec, "/seed")) {
            assert!(!xml.contains("/etc") && xml.contains("/mnt/nas/images/"), "{xml}");
        }
    }

    offer.spec.disks[0].chain.bases[0].file.file = "../../etc/shadow".into();
    Target::shared().assert_refuses(&offer, CheckKind::Storage, "does not accept");
    for path in ["/etc/shadow", "/usr/share/OVMF/../../../etc/shadow", "/usr/share/OVMF/missing.fd"]
    {
        offer.running.as_mut().unwrap().platform.loader = firmware(path);
        Target::new().assert_refuses(&offer, CheckKind::Machine, "does not have the firmware");
    }
}

#[test]
fn limits_of_the_target_apply_as_to_a_new_vm() {
    let mut offer = stopped(json!({}));
    offer.spec.platform.cores = 5;
    offer.spec.platform.memory = ByteSize::gib(9);
    offer.spec.disks[0].chain.size = ByteSize::gib(101);
    for kind in [CheckKind::Cpu, CheckKind::Memory, CheckKind::Storage] {
        Target::new().assert_refuses(&offer, kind, "the target allows");
    }
}

#[test]
fn vm_with_a_host_device_arrives_only_stopped_and_where_its_name_exists() {
    let mut offer = stopped(json!({"devices": [{"name": "gpu"}]}));
    Target::new().assert_check(&offer, CheckKind::Machine, CheckResult::Ok, "device named gpu");
    Target::new().accept(&offer);
    Target::new().assert_refuses(&start(offer.clone()), CheckKind::Machine, "while it is stopped");

    for (name, why) in
        [("other", "target has no device named other"), ("key", "that is a USB device")]
    {
        offer.spec.devices[0].name = name.parse().unwrap();
        Target::new().assert_refuses(&offer, CheckKind::Machine, why);
    }
}

#[test]
fn disk_that_ignores_flushes_is_not_shared_with_a_running_target() {
    let with_cache = |cache| json!({"disks": [{"storage": "nas", "cache": cache}]});
    let target = Target::shared();
    target.accept(&running(with_cache("writeback")));
    target.accept(&stopped(with_cache("unsafe")));

    // The new mode is only pending.
    let mut offer = running(with_cache("unsafe"));
    offer.spec.disks[0].settings.cache = None;
    target.assert_refuses(&offer, CheckKind::Storage, "--set-disk disk0,cache=none");
    Target::new().accept(&offer);
    target.accept(&start(offer));
}
