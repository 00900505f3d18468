//! Fuzzes the translation of Proxmox VE's configurations and of OVF descriptors, up to libvirt's XML.
//! Whatever they say, the VM gets only the volumes and the network that the import has chosen.

#![no_main]

use libfuzzer_sys::fuzz_target;
use peerage_fuzz::write_seed_corpus;
use peerage_guest::vm::hardware::CpuFlags;
use peerage_guest::vm::import::pve_config::PveConfig;
use peerage_guest::vm::import::{ImportOptions, NetworkMapping};
use peerage_guest::vm::{ByteSize, ImageFormat, ImageRef, VmId};
use peerage_vm::Result;
use peerage_vm::archive::samples::OVF;
use peerage_vm::domain::Domain;
use peerage_vm::host::capabilities::{Capabilities, Limits};
use peerage_vm::import::pve::PveSource;
use peerage_vm::import::{ForeignVm, ovf, pve};
use peerage_vm::passthrough::NamedInventory;
use peerage_vm::plan::{Bridge, ImageFile, PlanHost, plan_import};
use peerage_vm::render::domain_xml;
use peerage_vm::spec::{FileRef, StorageDir, Volume};

const STORAGE_ROOT: &str = "/mnt/nas";
const BRIDGE: &str = "lan";

const WINDOWS: &str = "#Notes%3A <b>\nname: web\nostype: win11\nmachine: pc-q35-7.2\nbios: ovmf
cpu: host,flags=+aes;-pcid,hidden=1\nsockets: 2\nnuma: 1\nmemory: 2048\nballoon: 1024\nagent: 1
efidisk0: a:b,efitype=4m\ntpmstate0: a:c,version=v2.0\nscsihw: virtio-scsi-single
scsi0: a:vm-100-disk-0,cache=writeback,discard=on,ssd=1,serial=a\nsata1: /dev/sda,backup=0
ide2: a:iso/b.iso,media=cdrom\nnet0: e1000=BC:24:11:00:00:01,bridge=a,tag=5,firewall=1
hostpci4: 01:00,pcie=1,x-vga=1\nusb0: spice\nvga: qxl,memory=32\naudio0: device=AC97
smbios1: uuid=3dd750ce-d910-44d0-9493-525c0be4e687,serial=YSxi,base64=1
vmgenid: 3dd750ce-d910-44d0-9493-525c0be4e688\nboot: order=scsi0;ide2;net0\n[old]\ncores: 1\n";

const LINUX: &str = "ostype: l26\nvirtio7: a:b\nscsi1: a:c\nide2: a:vm-1-cloudinit,media=cdrom
net0: virtio,bridge=a,queues=2,mtu=1400\nipconfig0: ip=10.0.0.5/24,gw=10.0.0.1\nnameserver: 10.0.0.2
ciuser: ada\ncipassword: $5$a\nserial0: socket\nrng0: /dev/urandom\nwatchdog: action=reset
boot: cdn\ntags: a;b\ntemplate: 1\n";

struct Host(Capabilities);

impl Host {
    fn new() -> Self {
        let q35 = "pc-q35-7.2".to_owned();
        let i440fx = "pc-i440fx-7.2".to_owned();
        Self(Capabilities {
            kvm: true,
            machines: vec![q35.clone(), i440fx.clone()],
            machine: q35,
            i440fx: Some(i440fx),
            cpus: vec!["kvm64".to_owned(), "host".to_owned()],
            uefi: true,
            tpm: true,
            spice: true,
            ..Capabilities::default()
        })
    }
}

impl PlanHost for Host {
    fn capabilities(&self) -> &Capabilities {
        &self.0
    }

    fn limits(&self) -> Limits {
        Limits { memory: ByteSize::gib(8), cores: 8, disk: ByteSize::gib(100) }
    }

    fn random(&self) -> u128 {
        7
    }

    fn mac_prefix(&self) -> Option<&str> {
        None
    }

    fn unused_macs(&self) -> &[String] {
        &[]
    }

    fn nvram_dir(&self) -> &str {
        "/var/lib/libvirt/qemu/nvram"
    }

    fn has_file(&self, _: &str) -> bool {
        true
    }

    fn check_cpu_flags(&self, _: &CpuFlags) -> Result<()> {
        Ok(())
    }

    fn bridge(&self, name: &str) -> Result<Bridge> {
        assert_eq!(name, BRIDGE);
        Ok(Bridge { mtu: 1500, is_vlan_aware: true, is_vnet: true })
    }

    fn libvirt_network(&self, name: &str) -> Result<Bridge> {
        panic!("the source has named the network {name}")
    }

    fn fallback_storage(&self) -> Option<&str> {
        None
    }

    fn may_pass_devices(&self) -> bool {
        false
    }

    fn devices(&self) -> Result<NamedInventory<'_>> {
        panic!("the source has named a device")
    }

    fn new_volume(&self, storage: &str, _: &VmId, index: u8) -> Result<Volume> {
        let directory = StorageDir {
            storage: Some(storage.into()),
            root: STORAGE_ROOT.into(),
            mount_point: None,
        };
        Ok(Volume::File(directory.file(format!("disk{index}.qcow2"))))
    }

    fn image(&self, image: &ImageRef) -> Result<ImageFile> {
        panic!("the source has named the image {image}")
    }

    fn fingerprint(&self, file: &FileRef, _: ImageFormat) -> Result<u64> {
        panic!("the source has named the file {}", file.path())
    }
}

fn check_plan(vm: &ForeignVm) {
    let options = ImportOptions {
        storage: Some("nas".to_owned()),
        nets: vec![NetworkMapping { to: BRIDGE.to_owned(), ..NetworkMapping::default() }],
        ..ImportOptions::default()
    };
    let id = vm.summary.uuid.clone().unwrap_or(VmId::from_random(1));
    let Ok(imported) = plan_import(&Host::new(), vm, &id, &options) else { return };
    let spec = &imported.plan.spec;
    assert!(!spec.onboot && spec.devices.is_empty());
    assert_eq!(spec.disks.len(), vm.disk_keys().len());

    let seed = format!("{STORAGE_ROOT}/seed");
    let domain = Domain::parse(&domain_xml(spec, &seed)).expect("every value is escaped");
    assert!(domain.sources.iter().all(|path| path.starts_with(STORAGE_ROOT)));
    assert_eq!(domain.ports.len(), spec.nics.len());
    assert_eq!(domain.obstacles, [""; 0]);
    for difference in &imported.differences {
        assert!(!difference.to_string().contains(char::is_control), "{difference:?}");
    }
}

fn check(data: &[u8]) {
    let text = ovf::decode_document(data).unwrap_or_default();
    if let Ok(translated) = ovf::translate(&text, None, &[]) {
        assert!(translated.files.values().all(|disk| *disk < translated.vm.disk_keys().len()));
        check_plan(&translated.vm);
    }

    let Ok(config) = PveConfig::parse(&text) else { return };
    let sizes = config.volumes().into_keys().map(|key| (key, 1 << 20)).collect();
    let source = PveSource { config: text, sizes, ..PveSource::default() };
    if let Ok(vm) = pve::translate(&source, &[]) {
        check_plan(&vm);
    }
}

fuzz_target!(init: write_seed_corpus([OVF, WINDOWS, LINUX].map(Vec::from)), |data: &[u8]| check(data));
