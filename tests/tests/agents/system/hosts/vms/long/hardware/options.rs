//! A VM with each option starts, and migrates live.

use std::fs;

use peerage_tests::hosts::Site;

use super::{qemu_arguments, settled_details};
use crate::system::hosts::vms::backup_site::backup_site;
use crate::system::hosts::vms::migration_site::{migration_site, start_counter, wait_for_counter};
use crate::system::hosts::vms::site::{console, prints, refuses, run};

/// The bridges of Proxmox VE's q35, behind which its first network card is `enp6s18`.
const PROXMOX_CONTROLLERS: &str = "pcie-root-port=00:1c.0,pcie-root-port=00:1c.1,\
    pcie-root-port=00:1c.2,pcie-root-port=00:1c.3,dmi-to-pci-bridge=00:1e.0,pci-bridge=05:01.0";

/// Options for `guest set`, and what QEMU must be given for them.
const CASES: &[(&str, &[&str])] = &[
    (
        "--cpu x86-64-v3 --cpu-flags -aes,+pdpe1gb --cores 4 --sockets 2 --threads 2 --numa 1 \
         --set-disk disk0,bus=scsi,port=2,ssd=1,serial=drive-scsi2 \
         --add-disk san:4M,bus=scsi,cache=writeback,discard=0 \
         --add-disk nas1:4M,bus=virtio,cache=directsync,serial=data \
         --set-net net0=backend,queues=2 --add-cd san/cd.iso,bus=scsi --add-cd none --tpm tis \
         --display qxl --display-memory 32 --spice 1 --sound ich9 --usb-redirection 4 \
         --watchdog poweroff --smbios 'manufacturer=Acme,, Inc.,board-serial=B1' --min-memory 48M",
        &[
            "qemu64,",
            "avx2=on",
            "aes=off",
            "sockets=2",
            "threads=2",
            "nodeid=1,cpus=2-3",
            "lun:2,device_id:drive-scsi2",
            "rotation_rate:1",
            "id:iothread3",
            "aio:native",
            "serial:data",
            "mq:true",
            "scsi-cd",
            "tpm-tis",
            "vgamem_mb:32",
            "-spice port=0",
            "ich9-intel-hda",
            "id:redir3",
            "i6300esb",
            "manufacturer=Acme,, Inc.",
            "vmgenid",
            "free-page-reporting:true",
        ],
    ),
    (
        "--machine i440fx --cpu x86-64-v2-AES --set-disk disk0,bus=ide,port=0,ssd=1 \
         --add-disk san:4M,bus=sata,port=7,cache=writethrough --add-disk san:4M,bus=scsi,port=5 \
         --scsi-controller virtio-scsi-pci --add-cd san/cd.iso --set-net net0=backend,model=e1000 \
         --add-net backend,model=rtl8139 --display cirrus --tablet 0 --balloon 0 --hpet 1 \
         --clock localtime --sound ac97 --generation-id none",
        &[
            "pc-i440fx",
            "ide-hd",
            "sata1.1",
            "bus:scsi0.0",
            "e1000",
            "rtl8139",
            "cirrus-vga",
            "AC97",
        ],
    ),
    (
        "--cpu host-model --set-disk disk0,bus=sata,port=0 --set-net net0=backend,model=vmxnet3 \
         --add-net backend,model=e1000e --display none --watchdog pause",
        &["vmxnet3", "e1000e", "bus:ide.0", "-display none"],
    ),
    (
        "--display virtio --sound ich6 --set-disk disk0,cache=writeback",
        &["virtio-vga", "intel-hda"],
    ),
    ("--display vmvga --display-memory 64", &["vmware-svga", "vgamem_mb:64"]),
    ("--display bochs --free-page-reporting 0", &["bochs-display"]),
];

fn site_with_cd() -> Option<Site> {
    let site = backup_site(2)?;
    site.for_each_parallel(|host| {
        let path = host.path("/etc/peerage/helper.toml");
        let allowlist = fs::read_to_string(&path).unwrap();
        fs::write(path, allowlist.replace("\n[vms]\n", "\n[vms]\nmax_cores = 4\n")).unwrap();
    });
    run(&site[0], "peerage image add san /srv/cd.iso");
    Some(site)
}

#[test]
fn vm_with_each_option_starts_and_migrates_there_and_back() {
    let Some(site) = site_with_cd() else { return };
    let first = &site[0];
    let second = &site[1];
    for (number, (options, expected)) in CASES.iter().enumerate() {
        let name = format!("vm{number}");
        drop(start_counter(first, &format!("pve-1/{name}"), "san", ""));
        run(first, &format!("peerage guest kill {name}; peerage guest set {name} {options}"));
        run(first, &format!("peerage guest start {name}"));
        let mut serial = console(first, &format!("pve-1/{name}"));
        wait_for_counter(&mut serial, 0);
        serial.type_text("+").expect("=0001;");

        let arguments = qemu_arguments(first, &name);
        for text in *expected {
            assert!(arguments.contains(text), "{options}: {text} is not in {arguments}");
        }
        let before = settled_details(first, &name);
        run(first, &format!("peerage guest backup {name} --storage san"));

        run(first, &format!("peerage guest migrate pve-1/{name} pve-2"));
        assert_eq!(settled_details(second, &name)["hardware"], before["hardware"]);
        run(first, &format!("peerage guest migrate pve-2/{name} pve-1"));
        wait_for_counter(&mut serial, 1);
        assert_eq!(settled_details(first, &name), before);
        refuses(first, "ss -Htlnp | grep -c qemu", "0");
        run(first, &format!("peerage guest kill pve-1/{name}"));
    }
}

#[test]
fn pending_hardware_stays_pending_through_a_migration() {
    let Some(site) = site_with_cd() else { return };
    let host = &site[0];
    for (name, revision) in [("old", 1), ("new", 2)] {
        let options = format!("--hardware-revision {revision}");
        let mut serial = start_counter(host, &format!("pve-1/{name}"), "san", &options);
        let changes = CASES[1].0;
        run(host, &format!("peerage guest set {name} --upgrade-hardware {changes}"));
        let pending = |node: &str| {
            run(host, &format!("peerage guest hardware {node}/{name} | grep ^pending"))
        };
        let before = pending("pve-1");
        assert!(before.contains("machine: pc-q35") && before.contains("bus=ide"), "{before}");

        run(host, &format!("peerage guest migrate pve-1/{name} pve-2"));
        wait_for_counter(&mut serial, 1);
        assert_eq!(pending("pve-2"), before);
        run(host, &format!("peerage guest kill pve-2/{name}; peerage guest start pve-2/{name}"));
        settled_details(&site[1], name);
    }
}

#[test]
fn network_card_can_have_the_pci_path_that_it_has_in_proxmox_ve() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    let options = format!(
        "--pci-controllers {PROXMOX_CONTROLLERS} --net backend,model=e1000,address=06:12.0"
    );
    let mut serial = start_counter(host, "pve-1/a", "san", &options);

    // The firmware has numbered the buses by now.
    let devices = "virsh qemu-monitor-command a --hmp info pci | tr -s ' \\r\\n' ' '";
    let card = "Bus 6, device 18, function 0: Ethernet controller";
    prints(host, devices, card);
    settled_details(host, "a");
    run(host, "peerage guest migrate pve-1/a pve-2");
    wait_for_counter(&mut serial, 1);
    prints(&site[1], devices, card);
}

/// libvirt's CPU map marks `monitor` as removed from EPYC. Emulation cannot run that model, so
/// Nehalem gets the same mark.
#[test]
fn cpu_model_with_a_removed_flag_migrates() {
    let Some(site) = migration_site(2) else { return };
    site.for_each_parallel(|host| {
        run(
            host,
            "sed -i \"s,</model>,<feature name='monitor' removed='yes'/>&,\" \
                /usr/share/libvirt/cpu_map/x86_Nehalem.xml
            systemctl restart libvirtd; virsh capabilities",
        );
    });
    let host = &site[0];
    let mut serial = start_counter(host, "pve-1/a", "san", "--cpu Nehalem --hardware-revision 1");
    settled_details(host, "a");
    run(host, "peerage guest migrate pve-1/a pve-2; peerage guest migrate pve-2/a pve-1");
    wait_for_counter(&mut serial, 1);
}

#[test]
fn checks_refuse_hardware_that_only_libvirt_knows() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    drop(start_counter(host, "pve-1/a", "san", ""));
    run(
        host,
        "echo \"<input type='keyboard' bus='usb'/>\" >/srv/keyboard.xml
        virsh attach-device a /srv/keyboard.xml --live",
    );
    refuses(host, "peerage guest migrate pve-1/a pve-2 --dry-run", "stop and start it");
    run(host, "peerage guest kill a; peerage guest start a; peerage guest migrate pve-1/a pve-2");
    refuses(host, "peerage guest set pve-2/a --cpu-flags -nosuchflag", "nosuchflag");
    refuses(host, "peerage guest set pve-2/a --cpu-flags +avx512f", "+avx512f");
}
