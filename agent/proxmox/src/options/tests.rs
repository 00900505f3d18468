//! Options are translated, refused by name, and read back as they were written.

use peerage_api::guests::Kind;
use peerage_api::guests::vms::{ByteSize, DiskDetails, VmChanges, VmDetails};
use serde_json::json;

use super::keys::Config;
use super::{Current, Update, Written};
use crate::error::Result;

fn vm() -> VmDetails {
    let details = json!({
        "id": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "name": "web", "running": false, "memory": 1 << 30,
        "cores": 4, "cpu": "Westmere", "machine": "pc-q35-7.2", "kvm": true, "os": "linux", "firmware": "uefi",
        "tpm": true, "hardware": {"sockets": 2, "balloon": true, "tablet": true},
        "disks": [{
            "name": "disk0", "storage": "local", "path": "/a", "size": 1_u64 << 33, "detached": false,
            "bus": "scsi", "port": 0, "discard": true,
        }],
        "nets": [{"name": "net0", "network": "lan", "mac": "bc:24:11:00:00:0a", "model": "virtio"}],
        "cds": [{"name": "cdrom", "bus": "sata", "port": 2}],
        "boot": ["disk0", "cdrom"], "onboot": false, "protection": false, "template": false,
        "pending": [], "warnings": [],
    });
    serde_json::from_value(details).unwrap()
}

fn current() -> Current {
    Current::new(100, vm(), Vec::new(), Written::default())
}

fn update(current: &Current, options: &str) -> Result<Update> {
    let pairs = options.split_whitespace().filter_map(|pair| pair.split_once('='));
    let mut options =
        Config::from_iter(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let deleted = options.remove("delete").unwrap_or_default();
    Update::new(
        current,
        options,
        &Vec::from_iter(deleted.split_terminator(',').map(str::to_owned)),
        true,
    )
}

#[test]
fn options_that_a_client_sends_back_change_nothing() {
    let current = current();
    let update = Update::new(&current, current.shown.clone(), &["vcpus".to_owned()], true).unwrap();
    assert_eq!(update.changes, VmChanges::default());
    assert_eq!(current.shown["scsi0"], "local:vm-100-disk-0,discard=on,size=8G");
    assert_eq!(current.shown["boot"], "order=scsi0");
}

#[test]
fn only_what_differs_is_changed() {
    let changes = update(&current(), "cores=3 machine=q35 kvm=1 numa=0 hotplug=disk,usb agent=0")
        .unwrap()
        .changes;
    assert_eq!(changes, VmChanges { cores: Some(6), ..VmChanges::default() });
}

#[test]
fn deleted_or_replaced_disk_keeps_its_data() {
    for options in ["delete=scsi0", "scsi0=local:4", "scsi0=none,media=cdrom"] {
        let changes = update(&current(), options).unwrap().changes;
        assert_eq!(
            (changes.detach_disks, changes.remove_disks),
            (vec!["disk0".to_owned()], vec![]),
            "{options}"
        );
    }
}

#[test]
fn option_whose_loss_would_be_noticed_is_refused_by_name() {
    let of_vms = "args=-x hookscript=a:b hostpci0=01:00 usb0=host=1:2 cpulimit=2 searchdomain=a cicustom=user=a:b \
        acpi=0 vcpus=1 bios=seabios memory=much cores=x net0=virtio,bridge=lan,rate=1 net1=virtio \
        scsi1=local:4,mbps=5 scsi1=local:vm-101-disk-0 scsi1=/dev/sda scsi1=local:0,import-from=/etc/shadow \
        ipconfig1=ip=10.0.0.2/24 cipassword=$6$a$b boot=order=floppy smbios1=uuid=1ba7b810-9dad-41d1-80b4-00c04fd430c8 \
        scsi0=backup=0 migrate_a=1 ipconfig0=ip=dhcp,ip6=2001:db8::5/64 unused0=local:x unknown=1 archive=a:b lock=backup tags=a/b";
    let of_containers = "mp0=local:4,mp=/a features=mount=nfs dev0=/dev/tty net0=name=lan,bridge=a cpulimit=1 timezone=UTC";
    for (current, options) in
        [(current(), of_vms), (Current::of_new(100, Kind::Container), of_containers)]
    {
        for option in options.split_whitespace() {
            let (name, _) = update(&current, option).expect_err(option).parameter.unwrap();
            assert_eq!(name, option.split('=').next().unwrap());
        }
    }
    assert_eq!(
        update(&current(), "delete=tpmstate0").unwrap_err().parameter.unwrap().0,
        "tpmstate0"
    );
}

#[test]
fn written_option_reads_back_until_the_guest_changes_in_another_way() {
    let before = current();
    let options = "cpuunits=50 memory=current=1024 delete=serial0 scsi0=file=local:vm-100-disk-0,iothread=1,size=1";
    let written = Written::from_fields(update(&before, options).unwrap().written_fields(
        &before,
        100,
        &vm(),
        &[],
    ));
    let shown = Current::new(100, vm(), Vec::new(), written.clone()).shown;
    assert_eq!([&shown["cpuunits"], &shown["memory"]], ["50", "current=1024"]);
    assert_eq!(shown["scsi0"], "local:vm-100-disk-0,iothread=1,size=8G");
    assert!(!shown.contains_key("serial0"));
    assert_eq!(shown["net0"], "virtio=BC:24:11:00:00:0A,bridge=lan");

    let mut changed = vm();
    changed.memory = ByteSize::gib(2);
    changed.disks[0].size = ByteSize::gib(9);
    let shown = Current::new(100, changed, Vec::new(), written).shown;
    assert_eq!(
        [&shown["memory"], &shown["scsi0"]],
        ["2048", "local:vm-100-disk-0,iothread=1,size=9G"]
    );
}

#[test]
fn unused_disk_keeps_its_key_when_another_is_deleted() {
    let mut vm = vm();
    for name in ["disk1", "disk2"] {
        vm.disks.push(DiskDetails { name: name.to_owned(), detached: true, ..vm.disks[0].clone() });
    }
    let before = Current::new(100, vm.clone(), Vec::new(), Written::default());
    let first = update(&before, "delete=unused0").unwrap();
    assert_eq!(first.changes.remove_disks, ["disk1"]);

    vm.disks.remove(1);
    let written = Written::from_fields(first.written_fields(&before, 100, &vm, &[]));
    let after = Current::new(100, vm, Vec::new(), written);
    assert_eq!(update(&after, "delete=unused0").unwrap().changes, VmChanges::default());
}

#[test]
fn force_destroys_only_the_disks_that_are_deleted() {
    let current = current();
    for (options, deleted, count) in [("scsi0=local:4", "net0", 0), ("delete=scsi0", "scsi0", 1)] {
        let mut update = update(&current, options).unwrap();
        update.destroy_disks(&current, &[deleted.to_owned()]);
        assert_eq!(update.changes.remove_disks.len(), count, "{options}");
    }
}
