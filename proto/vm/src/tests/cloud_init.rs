//! The validation of cloud-init settings, and the files on the seed disk.

use std::io::{Cursor, read_to_string};

use fatfs::{FileSystem, FsOptions};
use serde_json::{Value, json};
use sha_crypt::{PasswordVerifier as _, ShaCrypt};

use super::fixtures::{TestHost, assert_refused, new_spec};
use crate::spec::VmSpec;

pub(super) const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

pub(super) fn seed_file(spec: &VmSpec, name: &str) -> String {
    let settings = spec.cloud_init.as_ref().unwrap();
    let image = settings.seed_image(&spec.id, &[(0, "52:54:00:12:34:56")]).unwrap();
    let volume = FileSystem::new(Cursor::new(image), FsOptions::new()).unwrap();
    assert_eq!(volume.read_volume_label_from_root_dir().unwrap().unwrap(), "CIDATA");
    read_to_string(volume.root_dir().open_file(name).unwrap()).unwrap()
}

pub(super) fn seed_json(spec: &VmSpec, name: &str) -> Value {
    seed_file(spec, name).trim_start_matches("#cloud-config\n").parse().unwrap()
}

/// cloud-init 3703: YAML read a MAC address as a number. lima 678: the instance ID changed.
#[test]
fn values_stay_strings_and_the_password_is_hashed() {
    let keys = format!("\u{feff}# mine\r\n{KEY} a: \"b\r\n\r\nno-pty {KEY}");
    let spec = new_spec(
        json!({"cloud_init": {"hostname": "no", "password": "#a: 'b", "ssh_keys": [keys]}}),
    );
    let meta_data = seed_json(&spec, "meta-data");
    assert_eq!(meta_data["instance-id"], json!(spec.id));
    assert_eq!(meta_data["local-hostname"], "no");
    let config = seed_json(&spec, "user-data");
    let network = seed_json(&spec, "network-config");
    let expected_keys = json!([format!("{KEY} a: \"b"), format!("no-pty {KEY}")]);
    assert_eq!(config["ssh_authorized_keys"], expected_keys);
    assert_eq!(network["ethernets"]["eth0"]["match"]["macaddress"], "52:54:00:12:34:56");
    assert_eq!(network["ethernets"]["eth0"]["dhcp-identifier"], "mac");
    let hash = config["password"].as_str().unwrap();
    ShaCrypt::SHA512.verify_password(b"#a: 'b", hash).unwrap();
    assert!(!json!(spec).to_string().contains("#a: 'b"));
    let public = json!([json!(spec.without_secrets()), json!(spec.to_details())]);
    assert!(!public.to_string().contains(hash));
}

/// cloud-init 5523, and cluster-api-provider-proxmox 34. cloud-init's schema has no `on-link`.
#[test]
fn gateway_outside_the_subnet_gets_a_direct_route() {
    let settings =
        json!({"addresses": ["192.0.2.5/32", "fd00::5/64"], "gateways": ["10.0.0.1", "fd00::1"]});
    let network = seed_json(&new_spec(json!({"cloud_init": settings})), "network-config");
    assert_eq!(
        network["ethernets"]["eth0"]["routes"],
        json!([
            {"to": "10.0.0.1/32", "via": "0.0.0.0"},
            {"to": "0.0.0.0/0", "via": "10.0.0.1"},
            {"to": "::/0", "via": "fd00::1"},
        ])
    );
}

#[test]
fn user_data_from_a_windows_editor_works() {
    let spec = new_spec(json!({"cloud_init": {"user_data": "\u{feff}#!/bin/sh\r\necho 你好\r\n"}}));
    assert_eq!(seed_file(&spec, "user-data"), "#!/bin/sh\necho 你好\n");
}

#[test]
fn settings_that_would_lock_the_user_out_are_refused() {
    for (settings, text) in [
        (json!({"user": "a b"}), "user name"),
        (json!({"password": ""}), "one line"),
        (json!({"ssh_keys": [KEY, &KEY[..KEY.len() - 4]]}), "SSH key 2"),
        (json!({"ssh_keys": ["\n"]}), "SSH key 1"),
        (json!({"user_data": "users: []"}), "#cloud-config"),
        (json!({"user_data": "#cloud-config\na: [b"}), "not valid YAML"),
        (json!({"user_data": "#cloud-config", "user": "ada"}), "replaces the user"),
        (json!({"addresses": ["10.0.0.5"]}), "prefix length"),
        (json!({"addresses": ["10.0.0.0/24"]}), "host's address"),
        (json!({"gateways": ["10.0.0.1"]}), "needs a fixed address"),
    ] {
        assert_refused(TestHost::new().create(json!({"cloud_init": settings})), text);
    }
}

#[test]
fn user_data_that_cloud_init_would_ignore_is_refused_unless_it_is_raw() {
    for (text, reason) in [
        ("#cloud-init\npassword: secret\n", "start it with the line"),
        ("# cloud-config\npassword: secret\n", "start it with the line"),
        ("## template: jinja\npassword: secret\n", "start it with the line"),
        ("Content-Type: text/cloud-config\n\npassword: secret\n", "start it with the line"),
        ("\u{feff}#ps1_sysnative\r\necho secret\r\n", "--raw-user-data"),
        (r#"{"ignition": {"version": "3.4.0"}}"#, "--raw-user-data"),
        ("#cloud-config\npassword: secret\n---\nb: 1\n", "line 3 starts a second YAML document"),
        ("#cloud-config\npassword:\tsecret\n", "line 2 has a tab"),
        ("#cloud-config\na: '你好 #'\t\n", "line 2 has a tab"),
        ("#cloud-config\npassword:secret\n", "line 2 does not start a mapping"),
        ("#cloud-config\n- secret\n", "line 2 does not start a mapping"),
        ("#cloud-config \npassword: !secret\n", "starts with !"),
    ] {
        let error = TestHost::new().create(json!({"cloud_init": {"user_data": text}})).unwrap_err();
        assert!(error.message.contains(reason), "{text:?}: {error}");
        assert!(!error.message.contains("secret"), "{error}");

        let raw = json!({"cloud_init": {"user_data": text, "raw_user_data": true}});
        assert_eq!(seed_file(&new_spec(raw), "user-data"), text);
    }
}

#[test]
fn every_format_of_cloud_init_is_taken() {
    for text in [
        "#cloud-config\n",
        "#cloud-config\n---\na: 1 # a\ttab\n...\n",
        "#cloud-config\na: \"你\t好\"\nb: !!binary AAAA\nc: |\n  \tall:\n  \tmake\nd: 1\n",
        "#cloud-config-archive\n- content: x\n",
        "#cloud-boothook\n#!/bin/sh\n",
        "#include-once\nhttp://192.0.2.1/\n",
        "## template: jinja\n#cloud-config\na: {{ v1.region }}\n",
        "Content-Type: multipart/mixed; boundary=\"b\"\nMIME-Version: 1.0\n\n--b--\n",
    ] {
        let spec = new_spec(json!({"cloud_init": {"user_data": text}}));
        assert_eq!(seed_file(&spec, "user-data"), text);
    }
}

/// nuageinit creates the user freebsd, with the password freebsd, unless there is `users` and there
/// are no keys at the top level.
#[test]
fn freebsd_keeps_no_well_known_password() {
    let config = |settings| seed_json(&new_spec(json!({"cloud_init": settings})), "user-data");

    let named = config(json!({"user": "ada", "ssh_keys": [KEY], "password": "x"}));
    assert_eq!(named["users"], json!([{"name": "ada", "ssh_authorized_keys": [KEY]}]));
    assert_eq!(named["chpasswd"]["users"], json!([{"name": "ada", "password": named["password"]}]));
    assert!(named["ssh_authorized_keys"].is_null());

    for settings in [json!({"ssh_keys": [KEY]}), json!({"password": "x"})] {
        let config = config(settings);
        let hash = config["password"].as_str().unwrap_or("*");
        let command = format!("echo '{hash}' | pw usermod freebsd -H 0");
        assert!(config["runcmd"][0].as_str().unwrap().contains(&command), "{config}");
        assert!(config["users"].is_null() && config["user"].is_null());
    }
}
