//! A worker on a fake machine, with the storages `dir`, `thick`, `thin` and `zfs`.

use std::fs;
use std::io::{ErrorKind, Read as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, mpsc};

use peerage_guest::vm::{VmContext, VmId, VmOutcome, VmStorage};
use peerage_helper::vms::{AllowedBackups, AllowedVms, RECORD_EXTENSION, VmPolicy};
use peerage_vm::Result;
use peerage_vm::backup::disk_file;
use peerage_vm::format::Stored as _;
use peerage_vm::spec::VmSpec;
use rustix::process::Pid;
use serde_json::{Value, from_value, json};

use super::drivers::TestDrivers;
use super::hypervisor::FakeHypervisor;
use super::images::{FakeImage, read_data};
use super::incus::FakeIncus;
use super::log::CapturedLog;
use super::machine::Machine;
use crate::channel::Channel;
use crate::process::dispatch;
use crate::records::state_files::StateFiles;
use crate::state::StateDir;
use crate::storage::volumes;
use crate::system::HostSystem;
use crate::system::bridges::HostBridge;
use crate::system::incus::IncusApi;
use crate::worker::Worker;

pub(crate) const MIB: u64 = 1 << 20;

pub(crate) struct TestHost {
    pub(crate) machine: Arc<Machine>,
    pub(crate) worker: Worker,
    agent_end: UnixStream,
}

impl TestHost {
    pub(crate) fn new() -> Self {
        crate::log::begin(|| CapturedLog);
        let machine = Machine::new();
        for dir in ["state", "dir", "vg", "nvram"] {
            fs::create_dir(machine.path(dir)).unwrap();
        }

        // Output that no test reads is dropped once the socket is full.
        let (agent_end, worker_end) = UnixStream::pair().unwrap();
        agent_end.set_nonblocking(true).unwrap();
        worker_end.set_nonblocking(true).unwrap();

        let system = FakeSystem {
            machine: machine.clone(),
            nvram_dir: machine.path("nvram"),
            tpm_dir: machine.path("tpm"),
        };
        let worker = Worker {
            policy: policy(&machine),
            context: VmContext { storages: storages(&machine), ..VmContext::default() },
            channel: Arc::new(Channel::new(worker_end)),
            state: StateDir(machine.path("state").into()),
            hypervisor: Box::new(FakeHypervisor(machine.clone())),
            system: Box::new(system),
            drivers: Box::new(TestDrivers(machine.clone())),
            images: machine.clone(),
        };
        Self { machine, worker, agent_end }
    }

    pub(crate) fn request(&self, request: &Value) -> Result<VmOutcome> {
        let (_sender, frames) = mpsc::channel();
        dispatch(&self.worker, from_value(request.clone()).unwrap(), frames)
    }

    /// Runs a recovery, and returns its problems.
    pub(crate) fn recover(&self) -> Vec<String> {
        match self.request(&json!("recover")) {
            Ok(VmOutcome::Recovered { problems, .. }) => problems,
            outcome => panic!("{outcome:?}"),
        }
    }

    /// Returns what the worker has sent to the agent since the last call.
    pub(crate) fn take_output(&self) -> String {
        let mut output = String::new();
        let end = (&self.agent_end).read_to_string(&mut output).unwrap_err();
        assert_eq!(end.kind(), ErrorKind::WouldBlock);
        output
    }

    /// Creates a VM with a disk on each of these storages, whose guest has written its name.
    pub(crate) fn create(&self, name: &str, os: &str, storages: &[&str]) -> VmId {
        let disks: Value = storages.iter().map(|id| json!({"storage": id, "size": MIB})).collect();
        self.request(&json!({"create": [name, {"os": os, "disks": disks}]})).unwrap();
        self.write_as_guest(name, name);
        self.spec(name).id
    }

    pub(crate) fn spec(&self, name: &str) -> VmSpec {
        let state = &self.worker.state;
        let ids = state.list(RECORD_EXTENSION).unwrap();
        let mut specs = ids.iter().filter_map(|id| state.read(id).unwrap()?.spec);
        specs.find(|spec| spec.name == name).expect("the VM exists")
    }

    /// Writes `text` to the firmware's state, and with each disk's index to that disk.
    pub(crate) fn write_as_guest(&self, name: &str, text: &str) {
        let spec = self.spec(name);
        for disk in &spec.disks {
            let path = self.machine.volume_file(&disk.chain.volume);
            let data = format!("{text} {}", disk.index);
            FakeImage::update(&path, |image| image.data = Some(data)).unwrap();
        }
        let firmware = StateFiles::from_named(|_| Some(Ok(text.into()))).unwrap();
        firmware.write(&self.worker, &spec).unwrap();
    }

    /// Returns the contents of each disk, and then of each firmware file.
    pub(crate) fn read_as_guest(&self, name: &str) -> Vec<String> {
        let spec = self.spec(name);
        let mut contents = Vec::new();
        for disk in &spec.disks {
            let layers = volumes::open(&self.worker, &disk.chain).unwrap();
            contents.push(read_data(&layers).unwrap_or_default());
        }
        for (_, bytes) in StateFiles::read_firmware(&self.worker, &spec).unwrap().into_named() {
            contents.push(String::from_utf8(bytes).unwrap());
        }
        contents
    }

    pub(crate) fn write_file(&self, relative: &str, bytes: &[u8]) {
        let path = self.machine.path(relative);
        fs::create_dir_all(Path::new(&path).parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    /// Writes a full backup of a VM, and returns the reference to it.
    pub(crate) fn write_backup(&self, name: &str) -> Value {
        let spec = self.spec(name);
        let backup = "2027-01-30T020000Z-1a2b3c4d";
        let dir = format!("dir/dump/peerage-vms/{}/{backup}", spec.id);
        let write = |name: &str, bytes: &[u8]| {
            self.write_file(&format!("{dir}/{name}"), bytes);
            json!({"bytes": bytes.len(), "blake3": blake3::hash(bytes).to_string()})
        };

        let mut files = json!({});
        for disk in &spec.disks {
            let image = fs::read(self.machine.volume_file(&disk.chain.volume)).unwrap();
            files[disk_file(disk)] = write(&disk_file(disk), &image);
        }
        for (name, bytes) in StateFiles::read_firmware(&self.worker, &spec).unwrap().into_named() {
            files[name] = write(name, &bytes);
        }
        let manifest = json!({
            "format": spec.lowest_format(), "time_ms": 0, "cluster": "1a2b3c4d", "node": "", "node_id": "",
            "consistency": "stopped", "spec": spec, "files": files,
        });
        let entry = write("manifest.json", manifest.to_string().as_bytes());
        write("B3SUMS", entry["blake3"].as_str().unwrap().as_bytes());
        json!({"storage": "dir", "uuid": spec.id, "backup": backup})
    }
}

fn policy(machine: &Machine) -> VmPolicy {
    let storages = vec!["*".to_owned()];
    VmPolicy {
        vms: AllowedVms { storages: storages.clone(), max_cores: Some(8), ..AllowedVms::default() },
        forbids_vms: false,
        containers: None,
        backups: AllowedBackups { storages, ..AllowedBackups::default() },
        devices: Default::default(),
        failover: None,
        folders: vec![machine.root.clone().into()],
        types: ["dir", "lvm", "lvmthin", "zfspool"].map(str::to_owned).into(),
    }
}

fn storages(machine: &Machine) -> Vec<VmStorage> {
    let storage = |id, fields| VmStorage {
        content: ["images", "import", "backup"].map(str::to_owned).into(),
        ..VmStorage::from_fields(id, &fields)
    };
    vec![
        storage("dir", json!({"type": "dir", "path": machine.path("dir")})),
        storage("thick", json!({"type": "lvm", "vgname": "fake"})),
        storage("thin", json!({"type": "lvmthin", "vgname": "fake", "thinpool": "pool"})),
        storage("zfs", json!({"type": "zfspool", "pool": "fake/vms"})),
    ]
}

struct FakeSystem {
    machine: Arc<Machine>,
    nvram_dir: String,
    tpm_dir: String,
}

impl HostSystem for FakeSystem {
    fn install_hook(&self, _: &StateDir) -> Result<()> {
        self.machine.call("install_hook", "", || Ok(()))
    }

    fn filter_vm(&self, _: &StateDir, _: &peerage_vm::spec::VmSpec) -> Result<()> {
        Ok(())
    }

    fn filter_container(
        &self,
        _: &StateDir,
        _: &peerage_vm::container::ContainerSpec,
        _: &[peerage_vm::container::Card],
    ) -> Result<()> {
        Ok(())
    }

    fn root(&self) -> &Path {
        Path::new(&self.machine.root)
    }

    fn nvram_dir(&self) -> &str {
        &self.nvram_dir
    }

    fn tpm_dir(&self) -> &str {
        &self.tpm_dir
    }

    fn runtime_dir(&self) -> &str {
        &self.machine.root
    }

    fn qemu_pid(&self, _: &str) -> Option<Pid> {
        None
    }

    fn freeze_qemu(&self, id: &VmId) -> Result<bool> {
        let mut domains = self.machine.domains.lock().unwrap();
        let Some(domain) = domains.get_mut(id) else { return Ok(false) };
        domain.is_frozen = domain.live_xml.is_some();
        Ok(domain.is_frozen)
    }

    fn thaw_qemu(&self, id: &VmId) -> Result<()> {
        if let Some(domain) = self.machine.domains.lock().unwrap().get_mut(id) {
            domain.is_frozen = false;
        }
        Ok(())
    }

    fn incus(&self) -> Result<Box<dyn IncusApi>> {
        Ok(Box::new(FakeIncus(self.machine.clone())))
    }

    fn bridges(&self) -> Result<Vec<HostBridge>> {
        Ok(Vec::new())
    }
}
