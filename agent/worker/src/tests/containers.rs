//! Each operation on a container leaves a whole one or none, whichever call fails.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;

use peerage_guest::vm::{VmId, VmOutcome, VmStorage};
use peerage_helper::vms::AllowedContainers;
use peerage_vm::container::Location;
use peerage_vm::container::tar::{Entry, EntryKind, Extent, TarWriter};
use serde_json::{Value, json};

use super::fakes::host::{MIB, TestHost};
use super::fakes::log;
use super::fault_sweep::sweep;
use crate::container::record::{Record, read_all};
use crate::container::{Containers, Power};

/// Returns a host with the storages `first` and `second`, on each of which a container exists.
fn container_host() -> TestHost {
    let mut host = TestHost::new();
    fs::create_dir(host.machine.path("incus")).unwrap();
    host.worker.policy.containers = Some(AllowedContainers::default());
    host.worker.policy.types.push("btrfs".to_owned());
    for id in ["first", "second"] {
        let path = host.machine.path(id);
        host.write_file(&format!("{id}/template/cache/base.tar"), &image());
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        let fields = json!({"type": "btrfs", "path": path});
        let content = vec!["images".to_owned()];
        host.worker
            .context
            .storages
            .push(VmStorage { content, ..VmStorage::from_fields(id, &fields) });
        host.request(&creation(&format!("on-{id}"), id)).unwrap();
    }
    host
}

fn image() -> Vec<u8> {
    let mut archive = TarWriter::new(Vec::new());
    for (path, text) in
        [("etc/passwd", "root:x:0:0::/root:/bin/sh\n"), ("sbin/init", "init"), ("data", "image")]
    {
        let size = text.len() as u64;
        let entry = Entry {
            path: path.into(),
            kind: EntryKind::File { size, extents: vec![Extent { offset: 0, length: size }] },
            mode: 0o755,
            uid: 0,
            gid: 0,
            modified_s: 1,
            modified_ns: 0,
            attributes: Vec::new(),
        };
        archive.begin(&entry).unwrap();
        archive.write_all(text.as_bytes()).unwrap();
    }
    archive.finish().unwrap()
}

fn creation(name: &str, storage: &str) -> Value {
    let disks = json!([{"storage": storage, "size": 64 * MIB}]);
    json!({"create": [name, {"container": {}, "image": "first/base.tar", "disks": disks}]})
}

impl TestHost {
    fn container(&self, name: &str) -> Option<Record> {
        read_all(&self.worker.state).unwrap().into_iter().find(|record| record.spec.name == name)
    }

    /// Creates a container that has written its name.
    fn create_container(&self, name: &str) -> VmId {
        let Ok(VmOutcome::Vm(details)) = self.request(&creation(name, "first")) else { panic!() };
        fs::write(self.container_file(name, "data"), name).unwrap();
        details.id
    }

    fn container_file(&self, name: &str, file: &str) -> String {
        let spec = self.container(name).unwrap().spec;
        let pool = format!("{}/{}", spec.root.storage, Location::SUBDIRECTORY);
        self.machine
            .path(&format!("{pool}/containers/peerage_{}/rootfs/{file}", spec.instance_name()))
    }

    fn read_in_container(&self, name: &str, file: &str) -> String {
        fs::read_to_string(self.container_file(name, file)).unwrap()
    }
}

/// The header is that of elf(5). A clone passes the same check as a creation and a restore.
#[test]
fn files_of_the_other_architecture_are_refused() {
    let host = container_host();
    let id = host.create_container("web");
    let [own, other] = if cfg!(target_arch = "aarch64") { [183, 62] } else { [62, 183] };
    let clone = json!({"clone": [id, "copy", {}]});
    for (machine, is_refused) in [(other, true), (own, false)] {
        let header = [&b"\x7fELF"[..], &[0; 14], &[machine, 0]].concat();
        fs::write(host.container_file("web", "sbin/init"), header).unwrap();
        match host.request(&clone) {
            Err(error) => {
                assert!(is_refused && error.message.contains("programs are for"), "{error}")
            }
            Ok(_) => assert!(!is_refused),
        }
        assert_eq!(host.container("copy").is_none(), is_refused);
    }
}

#[test]
fn creation_is_atomic() {
    let host = container_host();
    sweep(&host, &creation("web", "first"));
    assert_eq!(host.read_in_container("web", "data"), "image");
}

#[test]
fn phases_of_a_creation_are_logged() {
    let host = container_host();
    let (id, lines) = log::capture(|| host.create_container("web"));

    for phase in ["record stored", "creating the instance", "renaming the instance", "settled"] {
        let mut own_lines = lines.iter().filter(|line| line.contains(id.as_str()));
        assert!(own_lines.any(|line| line.contains(phase)), "{phase}: {lines:?}");
    }
}

#[test]
fn clone_of_a_running_container_is_atomic() {
    let host = container_host();
    let id = host.create_container("web");
    let instance = host.container("web").unwrap().spec.instance_name();
    Containers::new(&host.worker).unwrap().engine.power(&instance, Power::Start).unwrap();

    sweep(&host, &json!({"clone": [id, "copy", {}]}));
    assert_eq!(host.read_in_container("copy", "data"), "web");
    assert_eq!(host.read_in_container("copy", "etc/hostname"), "copy\n");
}

#[test]
fn change_is_atomic() {
    let host = container_host();
    let id = host.create_container("web");
    sweep(&host, &json!({"change": [id, {"name": "shop", "cores": 2}]}));
    assert_eq!(host.read_in_container("shop", "data"), "web");
}

#[test]
fn move_of_the_disk_is_atomic() {
    let host = container_host();
    let id = host.create_container("web");
    sweep(
        &host,
        &json!({"change": [id, {"move_disks": [{"disk": "disk0", "storage": "second"}]}]}),
    );
    assert_eq!(host.container("web").unwrap().spec.root.storage, "second");
    assert_eq!(host.read_in_container("web", "data"), "web");
}

#[test]
fn snapshot_is_atomic() {
    let host = container_host();
    let id = host.create_container("web");
    sweep(
        &host,
        &json!({"change_snapshots": [id, {"add": {"name": "one", "description": "", "memory": false}}]}),
    );
    assert_eq!(host.container("web").unwrap().snapshots.len(), 1);
}

#[test]
fn removal_is_atomic() {
    let host = container_host();
    let id = host.create_container("web");
    let data = host.container_file("web", "data");
    sweep(&host, &json!({"remove": [id, "web"]}));
    assert!(host.container("web").is_none() && !fs::exists(data).unwrap());
}

#[test]
fn device_follows_the_name_that_root_gives_and_withdraws() {
    let mut host = container_host();
    host.worker.context.may_pass_devices = true;
    let id = host.create_container("vpn");
    let name_device = |host: &mut TestHost, table: Value| {
        host.worker.policy.devices = serde_json::from_value(table).unwrap();
    };
    let attached = |host: &TestHost| {
        let name = host.container("vpn").unwrap().spec.instance_name();
        let incus = host.worker.system.incus().unwrap();
        let answer = incus.call("GET", &format!("/1.0/instances/{name}"), &Value::Null).unwrap();
        answer.unwrap().metadata["devices"]["device-tun"].clone()
    };
    let warnings = |host: &TestHost| {
        let Ok(VmOutcome::Vm(details)) = host.request(&json!({"show": id})) else { panic!() };
        details.warnings.join("\n")
    };

    name_device(&mut host, json!({"tun": {"char": "/dev/net/tun"}}));
    let add = json!({"add_devices": [{"name": "tun", "gid": 44}]});
    host.request(&json!({"change": [id, add]})).unwrap();
    assert_eq!(
        attached(&host),
        json!({"type": "unix-char", "source": "/dev/net/tun", "required": "false", "gid": "44"})
    );
    assert!(warnings(&host).contains("no character device /dev/net/tun"), "{}", warnings(&host));

    let vm = host.create("web", "linux", &["dir"]);
    let refusal = host.request(&json!({"change": [vm, {"add_devices": [{"name": "tun"}]}]}));
    assert!(refusal.unwrap_err().message.contains("only a container"));

    name_device(&mut host, json!({}));
    assert!(warnings(&host).contains("changed or withdrawn"), "{}", warnings(&host));
    host.request(&json!({"change": [id, {}]})).unwrap();
    assert_eq!(attached(&host), Value::Null);
    assert!(warnings(&host).contains("no device named tun"), "{}", warnings(&host));
}
