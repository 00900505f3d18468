//! Changes to the cloud-init settings, and what clones and restored VMs make of them.

use serde_json::{Value, json};

use super::backups::restore;
use super::cloud_init::{KEY, seed_file, seed_json};
use super::fixtures::{TestHost, assert_refused, domain};
use crate::format::Stored as _;
use crate::plan::Plan;
use crate::snapshot::rolled_back_spec;
use crate::spec::VmSpec;

const OTHER_KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";

fn vm(host: &TestHost) -> VmSpec {
    host.spec(json!({"hardware_revision": 1, "cloud_init": {
        "user": "ada", "ssh_keys": [KEY], "password": "x", "dns": ["10.0.0.53"],
        "addresses": ["10.0.0.5/24", "fd00::5/64"], "gateways": ["10.0.0.1", "fd00::1"],
    }}))
}

fn set(host: &TestHost, spec: &VmSpec, settings: Value) -> Plan {
    host.change(spec, json!({"cloud_init": settings})).unwrap()
}

fn details(spec: &VmSpec) -> Value {
    json!(spec.to_details().cloud_init)
}

fn revokes(spec: &VmSpec, key: &str) -> bool {
    seed_file(spec, "vendor-data").contains(key.split(' ').nth(1).unwrap())
}

fn has_warning(plan: &Plan, text: &str) -> bool {
    plan.warnings.iter().any(|warning| warning.contains(text))
}

/// lxd 15042: new keys were ignored, because the instance ID stayed.
#[test]
fn change_replaces_only_what_it_names_and_starts_a_new_instance() {
    let host = TestHost::new();
    let old = vm(&host);
    let plan = set(&host, &old, json!({"hostname": "db", "ssh_keys": [OTHER_KEY]}));

    let mut expected = details(&old);
    expected["hostname"] = json!("db");
    expected["public_keys"] = json!([OTHER_KEY]);
    assert_eq!(details(&plan.spec), expected);
    assert_eq!(seed_json(&plan.spec, "meta-data")["instance-id"], format!("{}-1", old.id));
    assert_eq!(seed_json(&plan.spec, "user-data")["ssh_authorized_keys"], json!([OTHER_KEY]));
    assert_eq!((old.lowest_format(), plan.spec.lowest_format()), (1, 2));

    assert!(has_warning(&plan, "at the next start"));
    let live = host.change_live(&old, json!({"clear_cloud_init": ["password"]})).unwrap();
    assert!(has_warning(&live, "stopped and started"));
    let unrelated = host.change(&old, json!({"cores": 2})).unwrap();
    assert_eq!(unrelated.spec.cloud_init, old.cloud_init);
}

#[test]
fn every_setting_can_be_cleared() {
    let host = TestHost::new();
    let named = set(&host, &vm(&host), json!({"hostname": "db"})).spec;
    let all = ["hostname", "user", "ssh_keys", "password", "addresses", "dns", "user_data"];
    let plan = host.change(&named, json!({"clear_cloud_init": all})).unwrap();
    assert_eq!(details(&plan.spec), details(&host.spec(json!({"image": "nas/a.qcow2"}))));
    assert!(has_warning(&plan, "nobody can log in"));

    let plan = host.change(&named, json!({"clear_cloud_init": ["gateways"]})).unwrap();
    assert_eq!(details(&plan.spec)["gateways"], json!([]));
    assert!(!has_warning(&plan, "gateway"));
}

#[test]
fn user_data_and_the_account_replace_each_other() {
    let host = TestHost::new();
    let plan = set(&host, &vm(&host), json!({"user_data": "#!/bin/sh\n"}));
    assert!(has_warning(&plan, "runs all of the new user-data"));
    assert_eq!(seed_file(&plan.spec, "user-data"), "#!/bin/sh\n");
    assert_eq!(details(&plan.spec)["has_password"], false);

    let mut changes = json!({"cloud_init": {"user": "bob"}});
    assert_refused(host.change(&plan.spec, changes.clone()), "--clear user-data");
    changes["clear_cloud_init"] = json!(["user_data"]);
    let spec = host.changed(&plan.spec, changes);
    assert_eq!(seed_json(&spec, "user-data")["user"]["name"], "bob");
}

#[test]
fn clone_and_change_keep_a_gateway_that_fits_the_new_address() {
    let host = TestHost::new();
    let source = vm(&host);
    for (settings, gateways, is_lost) in [
        (json!({"addresses": ["10.0.0.6/24"]}), json!(["10.0.0.1"]), false),
        (json!({"addresses": ["10.1.0.6/24", "fd00::6/64"]}), json!(["fd00::1"]), true),
        (json!({"addresses": ["10.0.0.1/24"]}), json!([]), true),
        (
            json!({"addresses": ["10.1.0.6/24", "fd00::6/64"], "gateways": ["10.1.0.1"]}),
            json!(["10.1.0.1", "fd00::1"]),
            false,
        ),
    ] {
        let clone = host.clone_vm(&source, json!({"cloud_init": settings})).unwrap();
        for plan in [clone, set(&host, &source, settings.clone())] {
            assert_eq!(details(&plan.spec)["gateways"], gateways, "{settings}");
            assert_eq!(has_warning(&plan, "no default route"), is_lost, "{settings}");
        }
    }

    let on_link = json!({"addresses": ["192.0.2.5/32"], "gateways": ["10.0.0.1"]});
    let hosted = host.spec(json!({"cloud_init": on_link}));
    let clone =
        host.clone_vm(&hosted, json!({"cloud_init": {"addresses": ["192.0.2.6/32"]}})).unwrap();
    assert_eq!(details(&clone.spec)["gateways"], json!(["10.0.0.1"]));
    assert!(has_warning(&clone, "no DNS server"));
    let moved = set(&host, &hosted, json!({"addresses": ["10.1.0.6/24"]}));
    assert!(has_warning(&moved, "no default route"));
}

#[test]
fn clone_of_a_changed_template_starts_without_its_revisions() {
    let host = TestHost::new();
    let changes = json!({"template": true, "cloud_init": {"hostname": "db"}});
    let plan = host.change(&vm(&host), changes).unwrap();
    assert!(has_warning(&plan, "later clones"));

    let clone = host.clone_vm(&plan.spec, json!({})).unwrap().spec;
    assert_eq!(seed_json(&clone, "meta-data")["instance-id"], json!(clone.id));
    assert!(!seed_file(&clone, "vendor-data").contains(plan.spec.id.as_str()));
    assert_eq!(clone.lowest_format(), 1);
}

#[test]
fn rollback_keeps_the_current_settings() {
    let host = TestHost::new();
    let saved = vm(&host);
    let current = set(&host, &saved, json!({"ssh_keys": [OTHER_KEY]})).spec;
    assert_eq!(rolled_back_spec(&current, &saved).unwrap().cloud_init, current.cloud_init);
}

#[test]
fn restored_vm_applies_only_the_settings_that_were_changed() {
    let host = TestHost::new();
    let restored = restore(&host, &vm(&host), json!({})).unwrap().spec;
    assert_eq!(restored.lowest_format(), 1);
    for (settings, modules) in [
        (json!({"addresses": ["10.0.0.6/24"]}), json!(["growpart", "resizefs"])),
        (json!({"ssh_keys": [OTHER_KEY]}), json!(["growpart", "resizefs", "ssh"])),
        (json!({"user": "bob"}), json!(["growpart", "resizefs", "users_groups", "ssh"])),
    ] {
        let config = seed_json(&set(&host, &restored, settings).spec, "user-data");
        assert_eq!(config["cloud_init_modules"], modules);
        assert_eq!(config["preserve_hostname"], true);
    }
}

#[test]
fn vm_without_cloud_init_gets_a_disk_at_its_next_start() {
    let host = TestHost::new();
    let old = host.spec(json!({}));
    let cleared = host.change(&old, json!({"clear_cloud_init": ["dns"]})).unwrap();
    assert_eq!(cleared.spec.cloud_init, None);

    let plan = set(&host, &old, json!({"ssh_keys": [KEY]}));
    assert!(has_warning(&plan, "gets a cloud-init disk"));
    assert_eq!(seed_json(&plan.spec, "user-data")["ssh_deletekeys"], false);
    // A live migration must start the target's QEMU without that disk.
    assert_eq!(domain(&old).running_spec(&plan.spec).cloud_init, None);
    assert!(domain(&plan.spec).running_spec(&plan.spec).cloud_init.is_some());
}

#[test]
fn dns_server_in_a_subnet_that_the_vm_has_left_is_dropped() {
    let host = TestHost::new();
    let source = set(&host, &vm(&host), json!({"dns": ["10.0.0.53", "192.0.2.53"]})).spec;
    for (address, servers) in [("10.0.0.6/24", 2), ("10.0.0.6/32", 2), ("10.1.0.6/24", 1)] {
        let settings = json!({"addresses": [address]});
        let clone = host.clone_vm(&source, json!({"cloud_init": settings})).unwrap();
        for plan in [clone, set(&host, &source, settings)] {
            assert_eq!(details(&plan.spec)["dns"].as_array().unwrap().len(), servers, "{address}");
        }
    }
}

#[test]
fn first_key_ends_password_logins_over_ssh() {
    let host = TestHost::new();
    let old = host.spec(json!({"cloud_init": {"password": "x"}}));
    let mut changes = json!({"cloud_init": {"ssh_keys": [KEY]}});
    let with_password = host.change(&old, changes.clone()).unwrap();
    changes["clear_cloud_init"] = json!(["password"]);
    let without_password = host.change(&old, changes).unwrap();

    for plan in [with_password, without_password] {
        assert_eq!(seed_json(&plan.spec, "user-data")["ssh_pwauth"], false);
    }
}

#[test]
fn new_user_data_revokes_no_key_and_does_not_run_in_a_restored_vm() {
    let host = TestHost::new();
    let text = "#cloud-config\nvendor_data: {enabled: false}\n";
    let plan = set(&host, &vm(&host), json!({"user_data": text}));
    assert!(has_warning(&plan, "new SSH host keys"));
    assert!(seed_file(&plan.spec, "vendor-data").contains("\nrevoked_keys=''\n"));

    let restored = restore(&host, &plan.spec, json!({})).unwrap().spec;
    let config = seed_json(&restored, "user-data");
    assert_eq!(config["cloud_init_modules"], json!(["growpart", "resizefs"]));
}

#[test]
fn user_data_with_keys_revokes_the_former_ones() {
    let host = TestHost::new();
    let file = |key: &str| {
        format!("#cloud-config\nall: &all ['# ops', '{key}']\nssh_authorized_keys: *all\n")
    };
    let first = set(&host, &vm(&host), json!({"user_data": file(OTHER_KEY)})).spec;
    assert!(revokes(&first, KEY) && !revokes(&first, OTHER_KEY));

    let settings = json!({"cloud_init": {"user_data": file(KEY)}});
    let second = host.changed(&first, settings.clone());
    let clone = host.clone_vm(&first, settings).unwrap().spec;
    for spec in [second, clone] {
        assert!(revokes(&spec, OTHER_KEY) && !revokes(&spec, KEY));
    }

    // A file without keys keeps them, so that they can be revoked later.
    let keyless = set(&host, &first, json!({"user_data": "#!/bin/sh"})).spec;
    assert_eq!(details(&keyless)["public_keys"], json!([OTHER_KEY]));
    assert!(!revokes(&keyless, OTHER_KEY));
    for setting in ["ssh_keys", "user_data"] {
        let cleared = host.change(&keyless, json!({"clear_cloud_init": [setting]})).unwrap();
        assert!(revokes(&cleared.spec, OTHER_KEY), "{setting}");
    }
}

#[test]
fn only_a_removed_key_or_password_counts_as_revoked() {
    let host = TestHost::new();
    let old = vm(&host);
    for (settings, is_revoked) in [
        (json!({"hostname": "db"}), false),
        (json!({"ssh_keys": [KEY, OTHER_KEY]}), false),
        (json!({"ssh_keys": [OTHER_KEY]}), true),
        (json!({"password": "y"}), true),
    ] {
        let new = set(&host, &old, settings.clone()).spec;
        assert_eq!(new.revokes_login_of(&old), is_revoked, "{settings}");
    }
}

#[test]
fn clone_of_a_clone_that_has_never_booted_revokes_the_first_login_too() {
    let host = TestHost::new();
    let settings = json!({"cloud_init": {"user": "bob", "ssh_keys": [OTHER_KEY]}});
    let template = host.clone_vm(&vm(&host), settings).unwrap().spec;
    let clone = host.clone_vm(&template, json!({})).unwrap().spec;
    assert!(seed_file(&clone, "vendor-data").contains("\nsource_user='ada'\n"));
    assert_eq!(seed_json(&clone, "user-data")["ssh_pwauth"], false);
}

#[test]
fn keys_are_revoked_in_every_format_of_user_data() {
    let host = TestHost::new();
    let config = format!("#cloud-config\nssh_authorized_keys:\n  - {OTHER_KEY}\n# - {KEY}\n");
    let mime = |encoding: &str, body: &str| {
        format!(
            "Content-Type: multipart/mixed; boundary=b\nMIME-Version: 1.0\n\n--b\n\
             Content-Type: text/cloud-config\nContent-Transfer-Encoding: {encoding}\n\n{body}\n--b--\n"
        )
    };
    let jinja = |body: &str| format!("## template: jinja\n#cloud-config\n{body}\n");
    for file in [
        mime("7bit", &config),
        mime("base64", &data_encoding::BASE64_MIME.encode(config.as_bytes())),
        jinja(&format!("{{% if true %}}\n{config}{{% endif %}}")),
        jinja(&format!(
            "ssh_authorized_keys:\n{{% for key in ['{OTHER_KEY}'] %}}\n- {{{{ key }}}}\n{{% endfor %}}"
        )),
        format!("#cloud-config-archive\n- content: |\n    {}", config.replace('\n', "\n    ")),
    ] {
        let first = set(&host, &vm(&host), json!({"user_data": file})).spec;
        assert!(revokes(&first, KEY) && !revokes(&first, OTHER_KEY), "{file}");
        let cleared = host.change(&first, json!({"clear_cloud_init": ["user_data"]}));
        assert!(revokes(&cleared.unwrap().spec, OTHER_KEY), "{file}");
    }
}

#[test]
fn empty_list_of_keys_revokes_the_former_ones() {
    let host = TestHost::new();
    let old = set(&host, &vm(&host), json!({"user_data": "#!/bin/sh"})).spec;
    for (line, is_revoked) in
        [("ssh_authorized_keys: []", true), ("# ssh_authorized_keys: []", false)]
    {
        let plan = set(&host, &old, json!({"user_data": format!("#cloud-config\n{line}\n")}));
        assert_eq!(plan.spec.revokes_login_of(&old), is_revoked, "{line}");
    }
}

#[test]
fn seed_of_release_0_4_stays_current() {
    let spec = vm(&TestHost::new());
    let meta_data = json!({"instance-id": spec.id, "local-hostname": details(&spec)["hostname"]});
    let image = format!("{meta_data:#}\n");
    assert!(spec.cloud_init.unwrap().is_revision_in_seed(image.as_bytes(), &spec.id));
}
