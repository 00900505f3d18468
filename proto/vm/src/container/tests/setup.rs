//! The files that a container gets, on the layouts of the images that users have.
//!
//! The layouts follow the recipes of dab-pve-appliances and of lxc-ci.

use std::collections::BTreeMap;

use serde_json::{Value, from_value, json};

use super::{STRICT, assert_refused};
use crate::Result;
use crate::container::setup::{Entropy, GuestFiles, apply, keep_login, set_up_clone, set_up_new};
use crate::container::{ContainerSpec, plan_change, plan_clone, plan_restore, plan_rollback};

const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIBERERERERERERERERERERERERERERERERERERERERER a";
const OTHER_KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";
const AUTHORIZED_KEYS: &str = "/root/.ssh/authorized_keys";
const INTERFACES: &str = "/etc/network/interfaces";
const NETWORKD_FILE: &str = "/etc/systemd/network/05-peerage-eth0.network";

/// Files by their paths. A link is the text `-> TARGET`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Files(pub(super) BTreeMap<String, String>);

impl GuestFiles for Files {
    fn exists(&self, path: &str) -> bool {
        self.0.contains_key(path) || !self.list(path).unwrap().is_empty()
    }

    fn read(&self, path: &str) -> Result<Option<Vec<u8>>> {
        Ok(self.0.get(path).map(|text| text.clone().into_bytes()))
    }

    fn list(&self, path: &str) -> Result<Vec<String>> {
        let prefix = format!("{path}/");
        Ok(self.0.keys().filter_map(|file| file.strip_prefix(&prefix)).map(str::to_owned).collect())
    }

    fn write(&mut self, path: &str, contents: &[u8], _mode: u32) -> Result<()> {
        self.0.insert(path.to_owned(), String::from_utf8_lossy(contents).into_owned());
        Ok(())
    }

    fn link(&mut self, path: &str, target: &str) -> Result<()> {
        self.write(path, format!("-> {target}").as_bytes(), 0)
    }

    fn remove(&mut self, path: &str) -> Result<()> {
        self.0.remove(path);
        Ok(())
    }
}

impl Files {
    pub(super) fn image(own: &[(&str, &str)]) -> Self {
        let common = [
            ("/sbin/init", ""),
            ("/etc/hostname", "LXC_NAME\n"),
            ("/etc/hosts", "127.0.1.1 LXC_NAME\n127.0.0.1 localhost\n"),
            ("/etc/resolv.conf", "nameserver 10.9.9.9\n"),
            ("/etc/shadow", "root:$6$of-the-image:0:0:99999:7:::\nbin:*:1::::::\n"),
        ];
        let all = common.iter().chain(own);
        Self(all.map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect())
    }

    pub(super) fn text(&self, path: &str) -> &str {
        &self.0[path]
    }

    fn mentions(&self, word: &str) -> bool {
        self.0.values().any(|text| text.contains(word))
    }
}

fn proxmox_debian() -> Files {
    Files::image(&[
        ("/sbin/ifup", ""),
        ("/lib/systemd/systemd-networkd", ""),
        (INTERFACES, "auto lo\niface lo inet loopback\n"),
        ("/etc/dhcp/dhclient.conf", ""),
        ("/etc/machine-id", "of-the-image\n"),
        ("/etc/ssh/sshd_config", ""),
        ("/etc/ssh/ssh_host_rsa_key", "of-the-image"),
        ("/usr/sbin/sshd", ""),
    ])
}

fn ubuntu() -> Files {
    Files::image(&[
        ("/usr/lib/systemd/systemd-networkd", ""),
        ("/usr/lib/systemd/systemd-resolved", ""),
        ("/etc/netplan/10-lxc.yaml", "network: {ethernets: {eth0: {dhcp4: true}}}"),
        ("/etc/cloud/cloud.cfg", ""),
    ])
}

fn alpine() -> Files {
    Files::image(&[
        ("/sbin/ifup", ""),
        (
            INTERFACES,
            "auto eth0\niface eth0 inet dhcp\niface eth0 inet6 dhcp\nhostname $(hostname)\n",
        ),
        ("/etc/inittab", "::sysinit:/sbin/openrc sysinit\ntty1::respawn:/sbin/getty 38400 tty1\n"),
        ("/usr/share/udhcpc/default.script", ""),
    ])
}

pub(super) fn entropy() -> Entropy {
    Entropy { machine_id: rand::random(), host_key: rand::random() }
}

fn fixed_address() -> Value {
    json!({"addresses": ["10.0.0.5/24"], "gateways": ["10.0.0.1"], "dns": ["10.0.0.53"]})
}

fn set_up(mut files: Files, settings: Value) -> (Files, ContainerSpec) {
    let spec = STRICT.spec(json!({"cloud_init": settings}));
    set_up_new(&mut files, &spec, &entropy()).unwrap();
    (files, spec)
}

/// The files are those of lxc-ci's `opensuse.yaml` and `rockylinux.yaml`.
#[test]
fn ifup_of_another_network_manager_is_not_taken_for_ifupdown() {
    let spec = STRICT.spec(json!({"cloud_init": fixed_address()}));
    for ifcfg in ["/etc/sysconfig/network/ifcfg-eth0", "/etc/sysconfig/network-scripts/ifcfg-eth0"]
    {
        let mut files = Files::image(&[("/usr/sbin/ifup", ""), (ifcfg, "BOOTPROTO=dhcp\n")]);
        let warnings = set_up_new(&mut files, &spec, &entropy()).unwrap().join("; ");
        assert!(warnings.contains("cannot set its addresses"), "{ifcfg}: {warnings}");
        assert!(!files.exists(INTERFACES));
    }
}

/// Proxmox VE 4515: `LXC_NAME` stayed in /etc/hosts.
#[test]
fn each_image_gets_its_name_and_login_and_keeps_none_of_its_own() {
    for image in [proxmox_debian(), ubuntu(), alpine()] {
        let settings =
            json!({"hostname": "dns.example.org", "ssh_keys": [KEY], "password": "secret"});
        let (files, _) = set_up(image, settings);
        assert_eq!(files.text("/etc/hostname"), "dns\n");
        assert!(files.text("/etc/hosts").ends_with("127.0.1.1 dns.example.org dns\n"));
        assert_eq!(files.text("/root/.ssh/authorized_keys").trim(), KEY);
        assert!(files.text("/etc/shadow").starts_with("root:$6$"));
        for word in ["LXC_NAME", "of-the-image", "10.9.9.9", "secret"] {
            assert!(!files.mentions(word), "{word} in {files:?}");
        }
    }
}

#[test]
fn ifupdown_gets_one_stanza_for_the_card() {
    for image in [proxmox_debian(), alpine()] {
        let (files, _) = set_up(image.clone(), fixed_address());
        let card = "auto eth0\niface eth0 inet static\n\taddress 10.0.0.5\n\tnetmask 255.255.255.0\n\tgateway 10.0.0.1\n";
        assert_eq!(files.text(INTERFACES), format!("auto lo\niface lo inet loopback\n\n{card}"));
        assert_eq!(files.text("/etc/resolv.conf"), "nameserver 10.0.0.53\n");
        assert!(!files.exists(NETWORKD_FILE));

        let (files, _) = set_up(image, json!({}));
        assert!(files.text(INTERFACES).ends_with("\n\nauto eth0\niface eth0 inet dhcp\n"));
    }
}

#[test]
fn first_card_stays_before_one_that_waits_for_dhcp() {
    let (mut files, mut spec) = set_up(proxmox_debian(), json!({}));
    for changes in
        [json!({"add_nets": [{"network": "vmbr0"}]}), json!({"cloud_init": fixed_address()})]
    {
        let changed = plan_change(&STRICT, &spec, &from_value(changes).unwrap()).unwrap().spec;
        apply(&mut files, Some(&spec), &changed).unwrap();
        spec = changed;
    }
    let cards = files.text(INTERFACES).lines().filter(|line| line.starts_with("auto"));
    assert_eq!(Vec::from_iter(cards), ["auto lo", "auto eth0", "auto eth1"]);

    let removal = from_value(json!({"remove_nets": ["net0"]})).unwrap();
    let warnings = plan_change(&STRICT, &spec, &removal).unwrap().warnings;
    assert_eq!(warnings, ["the fixed address moves to net1, which is now the first card"]);
}

#[test]
fn networkd_gets_a_file_and_cloud_init_is_turned_off() {
    let (files, _) = set_up(ubuntu(), fixed_address());
    for line in ["Address=10.0.0.5/24", "Gateway=10.0.0.1", "DNS=10.0.0.53"] {
        assert!(files.text(NETWORKD_FILE).lines().any(|other| other == line), "{line}");
    }
    assert!(files.exists("/etc/cloud/cloud-init.disabled"));
    assert!(files.exists("/etc/systemd/system/multi-user.target.wants/systemd-networkd.service"));
    assert!(set_up(ubuntu(), json!({})).0.text(NETWORKD_FILE).contains("ClientIdentifier=mac"));
}

#[test]
fn busybox_init_sets_the_host_name_and_starts_no_getty_on_a_missing_terminal() {
    let (files, _) = set_up(alpine(), json!({}));
    let expected = "::sysinit:/bin/hostname -F /etc/hostname\n::sysinit:/sbin/openrc sysinit\n";
    assert_eq!(files.text("/etc/inittab"), expected);
}

#[test]
fn image_of_an_application_is_refused() {
    let mut files = alpine();
    files.remove("/sbin/init").unwrap();
    assert_refused(set_up_new(&mut files, &STRICT.spec(json!({})), &entropy()), "no /sbin/init");
}

#[test]
fn change_writes_only_its_own_files() {
    let (mut files, old) = set_up(proxmox_debian(), json!({"ssh_keys": [KEY]}));
    files.write(INTERFACES, b"iface eth0 inet manual\n", 0).unwrap();
    files.write("/root/.ssh/authorized_keys", format!("own\n{KEY}\n").as_bytes(), 0).unwrap();
    let mut expected = files.clone();
    expected.write("/root/.ssh/authorized_keys", b"own\n", 0).unwrap();

    let changes = from_value(json!({"clear_cloud_init": ["ssh_keys"]})).unwrap();
    let spec = plan_change(&STRICT, &old, &changes).unwrap().spec;
    apply(&mut files, Some(&old), &spec).unwrap();
    assert_eq!(files, expected);
}

/// LXD 15117 and LXC 1904: a copy kept the machine ID, and the lease and the name of its source.
#[test]
fn clone_keeps_nothing_that_identifies_its_source() {
    let (mut source_files, source) = set_up(proxmox_debian(), fixed_address());
    source_files.write("/var/lib/dhcp/dhclient.eth0.leases", b"10.0.0.5", 0).unwrap();
    let name = "copy".parse().unwrap();
    let spec = plan_clone(&STRICT, &source, &name, &Default::default()).unwrap().spec;
    let mut files = source_files.clone();
    set_up_clone(&mut files, &source, &spec, &entropy()).unwrap();

    for path in ["/etc/machine-id", "/etc/ssh/ssh_host_ed25519_key", "/etc/hostname"] {
        assert_ne!(files.text(path), source_files.text(path));
    }
    assert!(!files.mentions("10.0.0.5\n") && !files.exists("/var/lib/dhcp"));
}

fn clone_of(files: &Files, source: &ContainerSpec, settings: Value) -> Files {
    let options = from_value(json!({"cloud_init": settings})).unwrap();
    let spec = plan_clone(&STRICT, source, &"copy".parse().unwrap(), &options).unwrap().spec;
    let mut files = files.clone();
    set_up_clone(&mut files, source, &spec, &entropy()).unwrap();
    files
}

#[test]
fn clone_with_a_login_of_its_own_admits_nothing_of_its_source() {
    let (files, source) = set_up(proxmox_debian(), json!({"ssh_keys": [KEY], "password": "a"}));
    let with_key = clone_of(&files, &source, json!({"ssh_keys": [OTHER_KEY]}));
    assert_eq!(with_key.text(AUTHORIZED_KEYS).trim(), OTHER_KEY);
    assert!(with_key.text("/etc/shadow").starts_with("root:*:"));
    assert_eq!(clone_of(&files, &source, json!({"password": "b"})).text(AUTHORIZED_KEYS), "");

    let plain = clone_of(&files, &source, json!({}));
    for path in [AUTHORIZED_KEYS, "/etc/shadow"] {
        assert_eq!(plain.text(path), files.text(path));
    }
}

#[test]
fn clone_gets_a_host_key_that_its_ssh_server_loads() {
    let (mut files, source) = set_up(proxmox_debian(), json!({}));
    files.write("/etc/ssh/sshd_config", b"Port 22\nHostKey /etc/keys/rsa\n", 0).unwrap();
    for path in ["/etc/keys/rsa", "/etc/dropbear/dropbear_rsa_host_key"] {
        files.write(path, b"of-the-source", 0).unwrap();
    }
    let clone = clone_of(&files, &source, json!({}));
    assert!(!clone.mentions("of-the-source"));
    assert!(clone.text("/etc/ssh/sshd_config").contains("HostKey /etc/ssh/ssh_host_ed25519_key\n"));
    assert!(clone.exists("/etc/dropbear/dropbear_ed25519_host_key"));
}

#[test]
fn rollback_and_restore_in_place_keep_the_current_login() {
    let (mut saved_files, saved) =
        set_up(proxmox_debian(), json!({"ssh_keys": [KEY], "password": "a"}));
    saved_files
        .write(AUTHORIZED_KEYS, format!("no-pty {KEY} edited\nown\n").as_bytes(), 0)
        .unwrap();
    let changes =
        json!({"cloud_init": {"ssh_keys": [OTHER_KEY]}, "clear_cloud_init": ["password"]});
    let current = plan_change(&STRICT, &saved, &from_value(changes).unwrap()).unwrap().spec;

    let rollback = plan_rollback(&STRICT, &current, &saved).unwrap();
    let restore = plan_restore(&STRICT, &saved, Some(&current), &Default::default()).unwrap();
    for plan in [rollback, restore] {
        let mut files = saved_files.clone();
        keep_login(&mut files, &saved, &plan.spec).unwrap();
        assert_eq!(files.text(AUTHORIZED_KEYS), format!("own\n{OTHER_KEY}\n"));
        assert!(files.text("/etc/shadow").starts_with("root:*:"));
    }
}
