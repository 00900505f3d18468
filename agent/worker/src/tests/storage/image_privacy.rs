//! The modes of stored images.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::sync::mpsc;

use peerage_guest::vm::{VmId, VmOutcome};
use serde_json::json;

use crate::process::dispatch;
use crate::tests::TestHost;

fn add_image(host: &TestHost, name: &str) -> String {
    let (sender, frames) = mpsc::channel();
    sender.send(vec![0xf4; 1 << 16]).unwrap();
    sender.send(Vec::new()).unwrap();
    let request = json!({"import_image": {"storage": "dir", "name": name, "size": 1 << 16, "replaces": false, "is_verbatim": false}});
    dispatch(&host.worker, serde_json::from_value(request).unwrap(), frames).unwrap();
    host.machine.path(&format!("dir/import/{name}"))
}

fn mode(path: &str) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o777
}

fn set_mode(path: &str, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Returns the number of images that stay public.
fn protect(host: &TestHost) -> usize {
    match host.request(&json!({"protect_images": "dir"})) {
        Ok(VmOutcome::Images(images)) => images.len(),
        outcome => panic!("{outcome:?}"),
    }
}

#[test]
fn new_image_is_private() {
    assert_eq!(mode(&add_image(&TestHost::new(), "a.raw")), 0o400);
}

#[test]
fn only_the_images_that_a_release_has_published_are_made_private() {
    let host = TestHost::new();
    let released = add_image(&host, "released.raw");
    set_mode(&released, 0o644);
    let opened_by_root = add_image(&host, "opened.raw");
    set_mode(&opened_by_root, 0o444);
    let copied_by_root = host.machine.path("dir/import/copied.raw");
    fs::copy(&released, &copied_by_root).unwrap();

    assert_eq!(protect(&host), 0);
    assert_eq!(
        [mode(&released), mode(&opened_by_root), mode(&copied_by_root)],
        [0o400, 0o444, 0o644]
    );
}

#[test]
fn image_stays_public_while_an_unknown_qemu_user_may_read_it() {
    let host = TestHost::new();
    let image = add_image(&host, "base.raw");
    set_mode(&image, 0o644);
    let claim_path = format!("dir/.peerage/{}.use", VmId::from_random(1));
    let claim = json!({"node": "pve-2", "vm": "web", "files": ["import/base.raw"]});
    host.write_file(&claim_path, claim.to_string().as_bytes());

    assert_eq!(protect(&host), 1);
    assert_eq!(mode(&image), 0o644);

    fs::remove_file(host.machine.path(&claim_path)).unwrap();
    assert_eq!(protect(&host), 0);
    assert_eq!(mode(&image), 0o400);
}
