//! Changes to the cloud-init settings: the seed on the host, and its boothook in a fake guest.

use std::fs;
use std::path::Path;
use std::process::Command;

use peerage_guest::vm::{HardwareItem, VmId, VmOutcome};
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::domain::Domain;
use peerage_vm::render::{domain_xml, incoming_xml};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::fakes::host::{MIB, TestHost};
use super::fault_sweep::{sweep, text_in_seed};
use super::{pair, take_over};
use crate::records::seed;
use crate::state::SEED;

const OLD_KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
const NEW_KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";

/// The modules of cloud-init that the fake guest has, as their semaphores name them.
const MODULES: [&str; 5] = ["set_hostname", "users_groups", "ssh", "set_passwords", "runcmd"];

fn create(host: &TestHost) -> VmId {
    let cloud_init = json!({"ssh_keys": [OLD_KEY], "password": "x"});
    let options = json!({"disks": [{"storage": "dir", "size": MIB}], "cloud_init": cloud_init});
    host.request(&json!({"create": ["web", options]})).unwrap();
    host.spec("web").id
}

fn set(id: &VmId, settings: &Value) -> Value {
    json!({"change": [id, {"cloud_init": settings}]})
}

fn seed_text(host: &TestHost, id: &VmId, start: &str) -> Option<String> {
    text_in_seed(&fs::read(host.worker.state.path(id, SEED)).unwrap(), start)
}

fn instance_id(host: &TestHost, id: &VmId) -> String {
    let meta_data: Value = seed_text(host, id, "{\n").unwrap().parse().unwrap();
    meta_data["instance-id"].as_str().unwrap().to_owned()
}

fn is_pending(host: &TestHost, id: &VmId) -> bool {
    let Ok(VmOutcome::Vm(vm)) = host.request(&json!({"show": id})) else { panic!("no VM") };
    vm.pending.iter().any(|change| change.item == HardwareItem::CloudInit)
}

#[test]
fn change_of_the_settings_is_atomic() {
    let host = TestHost::new();
    let id = create(&host);

    sweep(&host, &set(&id, &json!({"hostname": "db", "ssh_keys": [NEW_KEY]})));
    assert_eq!(instance_id(&host, &id), format!("{id}-1"));
    assert!(seed_text(&host, &id, "#cloud-config").unwrap().contains(NEW_KEY));
}

#[test]
fn addition_of_a_seed_is_atomic() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    host.worker.hypervisor.start(&id).unwrap();

    sweep(&host, &set(&id, &json!({"ssh_keys": [NEW_KEY]})));
    assert!(is_pending(&host, &id));
}

#[test]
fn running_vm_keeps_its_seed_until_it_starts_again() {
    let host = TestHost::new();
    let id = create(&host);
    host.worker.hypervisor.start(&id).unwrap();
    assert!(!is_pending(&host, &id));
    host.request(&set(&id, &json!({"hostname": "db"}))).unwrap();

    let spec = host.spec("web");
    let start = |xml: String| {
        let domain = Domain::parse(&xml).unwrap();
        seed::update_before_start(&host.worker.state, &spec, &domain).unwrap();
        (instance_id(&host, &id), is_pending(&host, &id))
    };
    assert_eq!(start(incoming_xml(&spec, "/seed")), (id.to_string(), true));
    assert_eq!(start(domain_xml(&spec, "/seed")), (format!("{id}-1"), false));
}

#[test]
fn recovered_vm_has_the_changed_settings() {
    let (owner, target, id) = pair("linux", &["dir"]);
    owner.request(&set(&id, &json!({"password": "x"}))).unwrap();
    owner.request(&set(&id, &json!({"password": "y"}))).unwrap();

    take_over(&target).unwrap();
    assert_eq!(target.spec("web").cloud_init, owner.spec("web").cloud_init);
    assert_eq!(instance_id(&target, &id), format!("{id}-2"));
}

/// The disk of a guest. A boot runs the real boothook, and then each module that has no semaphore,
/// as cloud-init's `FileSemaphores` decides. A long test boots a real guest.
struct FakeGuest(TempDir);

impl FakeGuest {
    fn new() -> Self {
        let guest = Self(tempfile::tempdir().unwrap());
        guest.write("home/debian/.ssh/authorized_keys", &format!("{OLD_KEY} a\nssh-rsa own\n"));
        guest
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.0.path().join(path)).unwrap()
    }

    /// Returns the modules that run, followed by `new-host-keys` if `ssh` replaces those.
    fn boot(&self, host: &TestHost, id: &VmId) -> String {
        let root: &Path = self.0.path();
        self.write("run/cloud-init/cloud.cfg", "datasource_list: [ NoCloud ]");
        if let Some(user_data) = seed_text(host, id, "#cloud-config") {
            let instance = instance_id(host, id);
            self.write(&format!("var/lib/cloud/instances/{instance}/user-data.txt"), &user_data);
        }
        if let Some(script) = seed_text(host, id, "#cloud-boothook") {
            assert!(script.contains("\nroot=''\n"));
            let script = script.replace("\nroot=''\n", &format!("\nroot='{}'\n", root.display()));
            // The fake host has no bridges, so its VMs have no network cards.
            let script = script.replace("\ncard=''\n", "\ncard=eth0\n");
            let script = format!("usermod() {{ echo \"$*\" >>\"$root/usermod.log\"; }}\n{script}");
            let script = format!("systemctl() {{ :; }}\n{script}");
            let output = Command::new("sh").arg("-c").arg(script).output().unwrap();
            assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        }

        let semaphores = format!("var/lib/cloud/instances/{}/sem", instance_id(host, id));
        let mut ran = Vec::new();
        for module in MODULES {
            let semaphore = format!("{semaphores}/config_{module}");
            if !root.join(&semaphore).exists() {
                self.write(&semaphore, "");
                ran.push(module);
            }
        }
        let keeps_keys =
            self.read("run/cloud-init/cloud.cfg").contains("\nssh_deletekeys: false\n");
        if ran.contains(&"ssh") && !keeps_keys {
            ran.push("new-host-keys");
        }
        ran.join(" ")
    }
}

const FIRST_BOOT: &str = "set_hostname users_groups ssh set_passwords runcmd new-host-keys";

/// lima 678: a new instance ID replaced the host keys. lxd 17063: it ran the user-data again.
#[test]
fn guest_repeats_only_the_modules_whose_settings_have_changed() {
    let host = TestHost::new();
    let id = create(&host);
    let guest = FakeGuest::new();
    assert_eq!(guest.boot(&host, &id), FIRST_BOOT);

    for (settings, modules) in [
        (json!({"dns": ["192.0.2.53"]}), ""),
        (json!({"hostname": "db"}), "set_hostname"),
        (json!({"ssh_keys": [NEW_KEY]}), "ssh"),
        (json!({"password": "y"}), "users_groups set_passwords"),
        (json!({"user": "ada"}), "users_groups ssh set_passwords"),
        (json!({"user_data": "#!/bin/sh"}), "set_hostname users_groups ssh set_passwords runcmd"),
        (json!({"user_data": "#!/bin/sh"}), ""),
    ] {
        host.request(&set(&id, &settings)).unwrap();
        assert_eq!(guest.boot(&host, &id), modules, "{settings}");
        assert_eq!(guest.boot(&host, &id), "", "{settings}");
    }
    assert_eq!(guest.read("home/debian/.ssh/authorized_keys"), "ssh-rsa own\n");
}

#[test]
fn guest_catches_up_on_the_changes_that_it_has_missed() {
    let host = TestHost::new();
    let id = create(&host);
    let guest = FakeGuest::new();
    guest.boot(&host, &id);

    for settings in [json!({"ssh_keys": [NEW_KEY]}), json!({"hostname": "db"})] {
        host.request(&set(&id, &settings)).unwrap();
    }
    // The backup has a change that its guest has not seen yet.
    let backup = host.write_backup("web");
    assert_eq!(guest.boot(&host, &id), "set_hostname ssh");

    host.request(&json!({"backup": {"restore": [backup, {"name": "copy"}]}})).unwrap();
    let restored = FakeGuest::new();
    for module in MODULES {
        restored.write(&format!("var/lib/cloud/instances/{id}/sem/config_{module}"), "");
    }
    assert_eq!(restored.boot(&host, &host.spec("copy").id), "set_hostname ssh");
}

/// cloud-init 3209: `ssh_deletekeys: false` left the copies of a disk with the same host keys.
#[test]
fn first_boot_gets_new_host_keys_also_after_a_change() {
    let host = TestHost::new();
    let id = create(&host);
    let guest = FakeGuest::new();
    host.request(&set(&id, &json!({"ssh_keys": [NEW_KEY]}))).unwrap();
    assert_eq!(guest.boot(&host, &id), FIRST_BOOT);

    host.request(&json!({"clone": [id, "copy", {}]})).unwrap();
    let clone = host.spec("copy").id;
    host.request(&set(&clone, &json!({"hostname": "db"}))).unwrap();
    assert_eq!(guest.boot(&host, &clone), FIRST_BOOT);
}

#[test]
fn guest_with_ifupdown_and_dhcp_gets_its_dns_servers_at_each_boot() {
    let host = TestHost::new();
    let id = create(&host);
    let guest = FakeGuest::new();
    guest.write("etc/network/interfaces", "auto eth0\niface eth0 inet dhcp\n");
    guest.write("etc/resolv.conf", "nameserver 192.0.2.1\n");

    for server in ["192.0.2.53", "192.0.2.54"] {
        host.request(&set(&id, &json!({"dns": [server]}))).unwrap();
        guest.boot(&host, &id);
        guest.boot(&host, &id);
        let expected = format!("# from cloud-init\nnameserver {server}\nnameserver 192.0.2.1\n");
        assert_eq!(guest.read("etc/resolv.conf"), expected);
    }
}

#[test]
fn revoked_key_can_be_added_again_inside_the_guest() {
    let host = TestHost::new();
    let id = create(&host);
    let guest = FakeGuest::new();
    let path = "home/debian/.ssh/authorized_keys";
    for is_added_again in [false, true] {
        guest.write(path, OLD_KEY);
        host.request(&set(&id, &json!({"ssh_keys": [NEW_KEY]}))).unwrap();
        guest.boot(&host, &id);
        assert_eq!(guest.read(path).contains(OLD_KEY), is_added_again);
    }
}

#[test]
fn first_key_ends_password_logins_and_keeps_the_password() {
    const SSHD_CONFIG: &str = "etc/ssh/sshd_config";
    let host = TestHost::new();
    let options =
        json!({"disks": [{"storage": "dir", "size": MIB}], "cloud_init": {"password": "x"}});
    host.request(&json!({"create": ["web", options]})).unwrap();
    let id = host.spec("web").id;
    let guest = FakeGuest::new();
    guest.boot(&host, &id);
    let config =
        "Port 22\nPasswordAuthentication yes\nMatch User ada\nPasswordAuthentication yes\n";
    guest.write(SSHD_CONFIG, config);

    host.request(&set(&id, &json!({"ssh_keys": [NEW_KEY]}))).unwrap();
    assert_eq!(guest.boot(&host, &id), "ssh");
    assert_eq!(guest.read(SSHD_CONFIG), config.replacen("yes", "no", 1));

    guest.write(SSHD_CONFIG, config);
    host.request(&set(&id, &json!({"ssh_keys": [OLD_KEY]}))).unwrap();
    guest.boot(&host, &id);
    assert_eq!(guest.read(SSHD_CONFIG), config, "an edit inside the guest lasts");
}

#[test]
fn clone_with_a_key_of_its_own_revokes_the_login_of_its_source() {
    let host = TestHost::new();
    let id = create(&host);
    let guest = FakeGuest::new();
    guest.boot(&host, &id);
    guest.write("etc/sudoers.d/90-cloud-init-users", "# User rules for debian\n");

    host.request(&json!({"clone": [id, "copy", {"cloud_init": {"ssh_keys": [NEW_KEY]}}]})).unwrap();
    let clone = host.spec("copy");
    assert!(!clone.to_details().cloud_init.unwrap().has_password);
    for _ in 0..2 {
        guest.boot(&host, &clone.id);
    }
    assert_eq!(guest.read("home/debian/.ssh/authorized_keys"), "ssh-rsa own\n");
    host.request(&json!({"backup": {"restore": [host.write_backup("copy"), {"name": "back"}]}}))
        .unwrap();
    guest.boot(&host, &host.spec("back").id);
    assert_eq!(guest.read("usermod.log"), "-p * debian\n");
}

#[test]
fn copy_beside_its_original_does_not_revive_a_revoked_key() {
    let host = TestHost::new();
    let id = create(&host);
    let backup = host.write_backup("web");
    host.request(&set(&id, &json!({"ssh_keys": [NEW_KEY]}))).unwrap();

    host.request(&json!({"backup": {"restore": [backup, {"name": "copy"}]}})).unwrap();
    let guest = FakeGuest::new();
    assert!(guest.boot(&host, &host.spec("copy").id).contains("ssh"));
    assert_eq!(guest.read("home/debian/.ssh/authorized_keys"), "ssh-rsa own\n");
}

#[test]
fn restore_warns_if_it_cannot_read_which_logins_were_revoked() {
    let host = TestHost::new();
    let id = create(&host);
    let backup = host.write_backup("web");
    std::fs::write(host.worker.state.path(&id, RECORD_EXTENSION), "{").unwrap();

    // Whether the restore goes on depends on the other checks of the host's records.
    let _ = host.request(&json!({"backup": {"restore": [backup, {"name": "copy"}]}}));
    assert!(host.take_output().contains("logins that it has revoked work again"));
}

#[test]
fn only_a_clone_gets_a_new_machine_id() {
    const MACHINE_ID: &str = "etc/machine-id";
    let host = TestHost::new();
    let id = create(&host);
    let guest = FakeGuest::new();
    guest.write(MACHINE_ID, "own\n");
    guest.boot(&host, &id);
    host.request(&set(&id, &json!({"ssh_keys": [NEW_KEY]}))).unwrap();
    guest.boot(&host, &id);
    assert_eq!(guest.read(MACHINE_ID), "own\n");

    host.request(&json!({"clone": [id, "copy", {}]})).unwrap();
    let clone = host.spec("copy").id;
    guest.boot(&host, &clone);
    assert_eq!(guest.read(MACHINE_ID), format!("{clone}\n").replace('-', ""));

    guest.write(MACHINE_ID, "edited\n");
    guest.boot(&host, &clone);
    assert_eq!(guest.read(MACHINE_ID), "edited\n");
}

#[test]
fn former_account_loses_a_password_that_is_replaced_or_cleared() {
    for change in
        [json!({"cloud_init": {"password": "y"}}), json!({"clear_cloud_init": ["password"]})]
    {
        let host = TestHost::new();
        let id = create(&host);
        let guest = FakeGuest::new();
        guest.boot(&host, &id);
        let hash = json!(host.spec("web").cloud_init)["password_hash"].take();
        let hash = hash.as_str().unwrap();
        guest.write("etc/shadow", &format!("debian:{hash}:1::\nown:$6$own$hash:1::\n"));
        guest.write("usermod.log", "");

        host.request(&set(&id, &json!({"user": "ada"}))).unwrap();
        guest.boot(&host, &id);
        assert_eq!(guest.read("usermod.log"), "");

        host.request(&json!({"change": [id, change]})).unwrap();
        guest.boot(&host, &id);
        assert_eq!(guest.read("usermod.log"), "-p * debian\n", "{change}");
    }
}

#[test]
fn revoked_key_is_removed_from_a_home_outside_home() {
    const KEYS: &str = "srv/my app/.ssh/authorized_keys";
    let host = TestHost::new();
    let id = create(&host);
    let guest = FakeGuest::new();
    guest.write("etc/passwd", "app:x:999:999:An app:/srv/my app:/bin/sh\n");
    guest.write(KEYS, &format!("{OLD_KEY}\nssh-rsa own\n"));

    host.request(&set(&id, &json!({"ssh_keys": [NEW_KEY]}))).unwrap();
    guest.boot(&host, &id);
    assert_eq!(guest.read(KEYS), "ssh-rsa own\n");
}

#[test]
fn network_files_are_kept_until_the_network_settings_change() {
    const RULE: &str = "etc/cloud/cloud.cfg.d/90-peerage-network.cfg";
    let host = TestHost::new();
    let id = create(&host);
    let guest = FakeGuest::new();
    guest.write("etc/cloud/cloud.cfg.d/README", "");
    guest.write("etc/network/interfaces", "iface eth0 inet static\n");
    let is_kept = |id: &VmId| {
        let meta_data: Value = seed_text(&host, id, "{\n").unwrap().parse().unwrap();
        guest.read(RULE).contains(meta_data["peerage_network"].as_str().unwrap())
    };
    host.request(&set(&id, &json!({"dns": ["192.0.2.53"]}))).unwrap();
    guest.boot(&host, &id);
    guest.write("etc/resolv.conf", "edited\n");

    host.request(&set(&id, &json!({"ssh_keys": [NEW_KEY]}))).unwrap();
    guest.boot(&host, &id);
    assert_eq!(guest.read("etc/resolv.conf"), "edited\n");
    host.request(&set(&id, &json!({"hostname": "db"}))).unwrap();
    assert!(is_kept(&id));

    host.request(&json!({"clone": [id, "copy", {}]})).unwrap();
    assert!(!is_kept(&host.spec("copy").id));
    host.request(&set(&id, &json!({"dns": ["192.0.2.54"]}))).unwrap();
    assert!(!is_kept(&id));
    guest.boot(&host, &id);
    assert!(guest.read("etc/resolv.conf").contains("192.0.2.54"));
}

#[test]
fn password_stays_after_a_recovery_without_the_secrets() {
    let host = TestHost::new();
    let id = create(&host);
    host.request(&set(&id, &json!({"password": "y"}))).unwrap();
    let guest = FakeGuest::new();
    guest.boot(&host, &id);
    let hash = json!(host.spec("web").cloud_init)["password_hash"].take();
    guest.write("etc/shadow", &format!("debian:{}:1::\n", hash.as_str().unwrap()));
    guest.write("usermod.log", "");

    let mut record = host.worker.state.read(&id).unwrap().unwrap();
    record.spec = Some(host.spec("web").without_secrets());
    host.worker.state.write(&id, &record).unwrap();
    host.request(&set(&id, &json!({"hostname": "shop"}))).unwrap();
    guest.boot(&host, &id);
    assert_eq!(guest.read("usermod.log"), "");
}
