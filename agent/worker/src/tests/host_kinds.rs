//! A worker adapts to ZFS, and warns of SELinux's booleans and of old Secure Boot certificates.

use peerage_guest::vm::{VmId, VmOutcome};
use serde_json::{Value, json};

use super::fakes::host::{MIB, TestHost};
use super::fakes::images::FakeImage;
use crate::operations::observe::observe_host;
use crate::vm::Vm;

/// Makes the mount table show a file system of this type at a directory of the host.
fn mount(host: &TestHost, dir: &str, type_name: &str) {
    let path = host.machine.path(dir);
    let table =
        format!("1 0 8:1 / / rw - ext4 /dev/sda rw\n2 1 0:9 / {path} rw - {type_name} a rw\n");
    host.write_file("proc/self/mountinfo", table.as_bytes());
}

fn planned_warnings(host: &mut TestHost, mut options: Value) -> String {
    options["disks"] = json!([{"storage": "dir", "size": MIB}]);
    host.worker.context.is_dry_run = true;
    let outcome = host.request(&json!({"create": ["planned", options]}));
    host.worker.context.is_dry_run = false;
    match outcome {
        Ok(VmOutcome::Vm(details)) => details.warnings.join("\n"),
        outcome => panic!("{outcome:?}"),
    }
}

fn shown_warnings(host: &TestHost, id: &VmId) -> String {
    Vm::load(&host.worker, id).unwrap().details(&host.worker).unwrap().warnings.join("\n")
}

fn direct_disks(host: &TestHost, name: &str) -> Vec<bool> {
    host.spec(name).disks.iter().map(|disk| disk.is_direct).collect()
}

#[test]
fn new_disk_has_no_direct_io_if_any_of_its_layers_is_on_zfs() {
    let host = TestHost::new();
    mount(&host, "dir", "zfs");
    host.create("web", "linux", &["dir", "thick"]);
    assert_eq!(direct_disks(&host, "web"), [false, true]);

    mount(&host, "dir/import", "zfs");
    let image = FakeImage { size: MIB, ..FakeImage::default() };
    host.write_file("dir/import/base.qcow2", &image.to_bytes());
    let disks = json!([{"storage": "dir", "size": MIB}]);
    let options = json!({"image": "dir/base.qcow2", "linked": true, "disks": disks});
    host.request(&json!({"create": ["linked", options]})).unwrap();
    assert_eq!(direct_disks(&host, "linked"), [false]);
}

#[test]
fn existing_disk_on_zfs_is_reported_until_any_change_corrects_it() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir", "thick"]);
    let mut record = host.worker.state.read(&id).unwrap().unwrap();
    // The file system of this test may have no direct I/O.
    record.spec.as_mut().unwrap().disks[0].is_direct = true;
    host.worker.state.write(&id, &record).unwrap();
    let observed = || observe_host(&host.worker).unwrap().vms[&id].warnings.clone();
    assert_eq!(observed(), []);

    mount(&host, "dir", "zfs");
    let [warning] = &observed()[..] else { panic!("{:?}", observed()) };
    assert!(warning.message.starts_with("web: disk0 uses direct I/O"), "{warning:?}");
    assert!(warning.remedy.contains("guest set web --protection false"), "{warning:?}");
    assert!(shown_warnings(&host, &id).contains("disk0 uses direct I/O"));

    host.take_output();
    host.request(&json!({"change": [id, {"protection": false, "force": true}]})).unwrap();
    assert!(host.take_output().contains("disk0 is on ZFS"));
    assert_eq!(direct_disks(&host, "web"), [false, true]);
    assert_eq!(observed(), []);
    assert_eq!(host.read_as_guest("web"), ["web 0", "web 1"]);
}

#[test]
fn recovery_turns_direct_io_off_on_zfs() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    let mut record = host.worker.state.read(&id).unwrap().unwrap();
    record.spec.as_mut().unwrap().disks[0].is_direct = true;
    host.worker.state.write(&id, &record).unwrap();
    host.request(&json!({"change": [id, {"force": true}]})).unwrap();
    assert_eq!(direct_disks(&host, "web"), [true]);

    mount(&host, "dir", "zfs");
    assert_eq!(host.recover(), [""; 0]);
    assert_eq!(direct_disks(&host, "web"), [false]);
}

#[test]
fn vm_on_a_share_names_the_selinux_boolean_that_is_off() {
    let mut host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    host.write_file("sys/fs/selinux/enforce", b"1");
    host.write_file("sys/fs/selinux/booleans/virt_use_nfs", b"1 1");
    host.write_file("sys/fs/selinux/booleans/virt_use_samba", b"0 0");

    mount(&host, "dir", "nfs4");
    assert!(!shown_warnings(&host, &id).contains("SELinux"));
    mount(&host, "dir", "cifs");
    assert!(shown_warnings(&host, &id).contains("setsebool -P virt_use_samba on"));
    assert!(planned_warnings(&mut host, json!({})).contains("setsebool -P virt_use_samba on"));
}

/// Returns a certificate with a common name, between other bytes.
fn uefi_variable(name: &str) -> Vec<u8> {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    [b"\x30\x82\xff", &certificate.der()[..], b"\xff"].concat()
}

#[test]
fn secure_boot_warns_of_the_template_that_libvirt_would_choose() {
    let mut host = TestHost::new();
    let describe = |host: &TestHost, file: &str, architecture: &str, template: &str| {
        let descriptor = json!({
            "mapping": {"nvram-template": {"filename": template}},
            "targets": [{"architecture": architecture}],
            "features": ["enrolled-keys", "secure-boot"],
        });
        host.write_file(file, descriptor.to_string().as_bytes());
    };
    let old = uefi_variable("Microsoft Windows Production PCA 2011");
    host.write_file("old.fd", &[&old[..], b"Windows UEFI CA 2023"].concat());
    host.write_file("new.fd", &[old, uefi_variable("Windows UEFI CA 2023")].concat());
    describe(&host, "usr/share/qemu/firmware/30-arm.json", "aarch64", "/new.fd");
    describe(&host, "usr/share/qemu/firmware/40-keys.json", "x86_64", "/old.fd");
    describe(&host, "usr/share/qemu/firmware/41-keys.json", "x86_64", "/new.fd");

    let windows = json!({"os": "windows"});
    let warnings = planned_warnings(&mut host, windows.clone());
    assert!(
        warnings.contains("/old.fd lacks") && warnings.contains("--firmware uefi"),
        "{warnings}"
    );
    let without_secure_boot = json!({"os": "windows", "firmware": "uefi"});
    assert!(!planned_warnings(&mut host, without_secure_boot).contains("2023"));

    host.write_file("etc/qemu/firmware/40-keys.json", b"");
    assert!(!planned_warnings(&mut host, windows).contains("2023"));
}
