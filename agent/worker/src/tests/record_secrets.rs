//! The encryption of the secrets beside a VM's disks.

use std::fs;

use peerage_guest::vm::VmId;
use peerage_inventory::record_keys::{RecordKey, RecordKeys};
use serde_json::json;

use super::{TestHost, pair, take_over};
use crate::ownership::check::check;
use crate::ownership::encryption::decrypt;
use crate::takeover::scan;

const FIRST_KEY: &str = "00000000000000aa";
const SECOND_KEY: &str = "00000000000000bb";

/// The Base64 of the firmware state "web".
const SECRET: &str = "d2Vi";

fn give_keys(host: &mut TestHost, ids: &[&str]) {
    let mut keys = RecordKeys::default();
    for id in ids {
        keys.all.insert((*id).to_owned(), RecordKey([id.as_bytes()[15]; 32]));
        keys.current = Some((*id).to_owned());
    }
    host.worker.context.record_keys = keys;
    host.worker.context.storages[0].is_shared = true;
}

/// Returns the owner of a VM with a snapshot, which has just got a key, and the host with the storage.
fn encrypted_pair() -> (TestHost, TestHost, VmId) {
    let (mut owner, target, id) = pair("windows", &["dir"]);
    let snapshot = json!({"name": "first", "description": "", "memory": false});
    owner.request(&json!({"change_snapshots": [id, {"add": snapshot}]})).unwrap();
    assert_eq!(stored_files_with(&target, SECRET), 2);

    give_keys(&mut owner, &[FIRST_KEY]);
    refresh_records(&owner);
    (owner, target, id)
}

fn refresh_records(owner: &TestHost) {
    assert_eq!(check(&owner.worker, "dir", &[]).unwrap().findings, []);
}

fn stored_files_with(storage_host: &TestHost, text: &str) -> usize {
    let mut count = 0;
    for path in storage_host.machine.save().files.into_keys() {
        if path.contains("/dir/images/") && path.ends_with(".json") {
            count += usize::from(String::from_utf8_lossy(&fs::read(path).unwrap()).contains(text));
        }
    }
    count
}

#[test]
fn secrets_on_a_shared_storage_are_encrypted_and_recovered() {
    let (mut owner, mut target, _) = encrypted_pair();
    assert_eq!(stored_files_with(&target, SECRET), 0);
    assert_eq!(stored_files_with(&target, &format!(" {FIRST_KEY}\n")), 2);

    give_keys(&mut owner, &[FIRST_KEY, SECOND_KEY]);
    refresh_records(&owner);
    assert_eq!(stored_files_with(&target, FIRST_KEY), 0);

    give_keys(&mut target, &[SECOND_KEY]);
    take_over(&target).unwrap();
    assert_eq!(target.read_as_guest("web"), ["web 0", "web", "web"]);
    assert_eq!(stored_files_with(&target, SECRET), 0);
    assert!(!target.take_output().contains("cannot be used"));
}

#[test]
fn recovery_without_the_key_names_the_file_that_has_it() {
    let (owner, target, _) = encrypted_pair();
    let copy = target.worker.state.path(FIRST_KEY, "key");
    let error = take_over(&target).unwrap_err();
    assert!(error.message.contains(&copy), "{error}");

    fs::copy(owner.worker.state.path(FIRST_KEY, "key"), copy).unwrap();
    take_over(&target).unwrap();
    assert_eq!(target.read_as_guest("web"), ["web 0", "web", "web"]);
}

#[test]
fn recovery_without_the_key_discards_the_secrets_on_request() {
    let (_owner, target, _) = encrypted_pair();
    let vm = scan::list(&target.worker, "dir").unwrap().remove(0);
    let order = json!({"vm": vm, "may_be_foreign": false, "options": {"skip_missing": true}});
    target.request(&json!({"ownership": {"take_over": order}})).unwrap();
    assert!(target.take_output().contains("empty TPM"));
    assert_eq!(target.read_as_guest("web"), ["web 0"]);
}

#[test]
fn secrets_on_a_local_storage_need_no_key() {
    let (mut owner, target, _) = encrypted_pair();
    owner.worker.context.storages[0].is_shared = false;
    refresh_records(&owner);
    take_over(&target).unwrap();
    assert_eq!(target.read_as_guest("web"), ["web 0", "web", "web"]);
}

#[test]
fn golden_part_opens_only_whole_and_for_its_vm() {
    let mut host = TestHost::new();
    give_keys(&mut host, &[FIRST_KEY]);
    let golden = include_bytes!("../golden/encrypted-part-1.bin").to_vec();
    let open =
        |vm: u128, part: &[u8]| decrypt(&host.worker, &VmId::from_bits(vm), part.to_vec()).unwrap();

    assert_eq!(open(1, &golden).unwrap(), b"{\"secret\":true}");
    assert_eq!(open(2, &golden), None);
    assert_eq!(open(1, &golden[..golden.len() - 1]), None);
}
