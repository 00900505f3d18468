//! The translation of pct.conf.

use peerage_guest::vm::{ByteSize, VmId};
use serde_json::{from_value, json};

use super::{STRICT, assert_refused};
use crate::container::{ForeignContainer, Plan};

const CONFIG: &str = "#Pi-hole%3A the DNS server
arch: amd64
cores: 2
features: keyctl=1,nesting=1,mount=nfs;cifs
hostname: pihole
memory: 256
mp0: local-lvm:vm-105-disk-1,mp=/data,backup=1,size=2G
mp1: /srv/media,mp=/media
nameserver: 9.9.9.9
net0: name=eth0,bridge=vmbr1,firewall=1,gw=10.0.0.1,hwaddr=BC:24:11:00:00:05,ip=10.0.0.5/24,tag=20,type=veth
onboot: 1
ostype: debian
rootfs: local-lvm:vm-105-disk-0,size=4G
swap: 512
tags: dns;Prod
lxc.cgroup2.devices.allow = c 10:200 rwm
lxc.apparmor.profile: unconfined
";

/// Returns the plan, and the items of the differences that need consent.
fn import(config: &str, dropped: &[String]) -> crate::Result<(Plan, Vec<String>)> {
    let foreign = ForeignContainer::parse("vzdump-lxc-105-2026_01_01.tar.zst", config, dropped)?;
    assert_eq!(foreign.summary.vmid, Some(105));
    let options = json!({"storage": "local", "nets": [{"from": "net0", "to": "vmbr0"}]});
    let (plan, mut differences, _) =
        foreign.plan(&STRICT, &VmId::for_container(1), &from_value(options).unwrap())?;
    differences.retain(|difference| difference.needs_consent);
    Ok((plan, differences.into_iter().map(|difference| difference.item).collect()))
}

/// Proxmox VE 3313: a restore made a container privileged.
#[test]
fn container_keeps_its_settings_and_each_loss_needs_consent() {
    let (Plan { spec, .. }, losses) = import(CONFIG, &[]).unwrap();
    assert_eq!(spec.notes.as_deref(), Some("Pi-hole: the DNS server"));
    assert_eq!((spec.cores, spec.memory), (2, ByteSize::mib(256)));
    assert_eq!(spec.root.size, ByteSize::gib(6));
    assert_eq!((spec.cards[0].mac.as_str(), spec.cards[0].tag), ("bc:24:11:00:00:05", Some(20)));
    assert_eq!(spec.settings.to_details().addresses, ["10.0.0.5/24"]);
    assert!(!spec.nesting && !spec.onboot && spec.mounts.is_empty());

    let raw = ["lxc.apparmor.profile", "lxc.cgroup2.devices.allow"];
    assert_eq!(losses, ["unprivileged", "mp1", "features", "features", raw[0], raw[1], "firewall"]);
}

#[test]
fn other_architecture_is_refused_until_it_is_dropped() {
    let config = CONFIG.replace("amd64", "riscv64");
    assert_refused(import(&config, &[]), "--drop arch");
    import(&config, &["arch".to_owned()]).unwrap();
}

#[test]
fn advice_for_a_directory_keeps_it_read_only_and_in_one_word() {
    let config = "hostname: a\nmp0: /srv/my photos,mp=/photos,ro=1\nmp1: /srv/a,mp=/a\n";
    let foreign = ForeignContainer::parse("a.tar", config, &[]).unwrap();
    let options = from_value(json!({"storage": "local"})).unwrap();
    let (_, differences, _) = foreign.plan(&STRICT, &VmId::for_container(1), &options).unwrap();
    let text = json!(differences).to_string();
    assert!(text.contains("--add-mount '/srv/my photos:/photos:ro'`"), "{text}");
    assert!(text.contains("--add-mount /srv/a:/a`"), "{text}");
}
