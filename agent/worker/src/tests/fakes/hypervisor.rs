//! A fake libvirt, which returns each definition as it was given.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use peerage_engines::{DomainState, MigrationParameters, RunState};
use peerage_guest::vm::{ByteSize, VmId};
use peerage_vm::backup::open_disks;
use peerage_vm::domain::Domain;
use peerage_vm::storage::DiskSource;
use peerage_vm::{Result, fail};
use rustix::process::{getegid, geteuid};
use serde_json::{Value, json};

use super::images::FakeImage;
use super::machine::{FakeDomain, Machine};
use crate::error::{AtPath as _, optional};
use crate::hypervisor::{BackupJobs, Hypervisor, LiveChanges, LiveMigration};

const CAPABILITIES: &str = "<capabilities>
    <host><secmodel><baselabel>USER</baselabel></secmodel></host>
    <guest><arch name='x86_64'><machine>q35</machine><domain type='kvm'/></arch></guest>
</capabilities>";

const DOMAIN_CAPABILITIES: &str = "<domainCapabilities>
    <os><enum><value>efi</value></enum></os>
    <cpu><mode><model usable='yes'>qemu64</model></mode></cpu>
    <devices><tpm><enum><value>emulator</value></enum></tpm></devices>
</domainCapabilities>";

pub(super) struct FakeHypervisor(pub(super) Arc<Machine>);

impl FakeHypervisor {
    fn on_all<T>(
        &self,
        call: &'static str,
        effect: impl FnOnce(&mut BTreeMap<VmId, FakeDomain>) -> T,
    ) -> Result<T> {
        self.0.call(call, "", || Ok(effect(&mut self.0.domains.lock().unwrap())))
    }

    pub(super) fn on_domain<T>(
        &self,
        call: &'static str,
        id: &VmId,
        effect: impl FnOnce(&mut FakeDomain) -> T,
    ) -> Result<T> {
        self.on_all(call, |domains| effect(domains.get_mut(id).expect("the domain is defined")))
    }
}

/// Returns the text of the first element of this name.
fn text_of<'x>(xml: &'x str, element: &str) -> &'x str {
    let (_, rest) = xml.split_once(&format!("<{element}>")).unwrap();
    rest.split('<').next().unwrap()
}

impl Hypervisor for FakeHypervisor {
    fn is_accessible(&self) -> bool {
        true
    }

    fn disconnect(&self) {}

    fn capabilities(&self) -> Result<String> {
        let user = format!("{}:{}", geteuid().as_raw(), getegid().as_raw());
        self.0.call("capabilities", "", || Ok(CAPABILITIES.replace("USER", &user)))
    }

    fn domain_capabilities(&self, kind: &str) -> Result<String> {
        self.0.call("domain_capabilities", kind, || Ok(DOMAIN_CAPABILITIES.to_owned()))
    }

    fn expand_cpu(&self, kind: &str, cpu_xml: &str) -> Result<String> {
        self.0.call("expand_cpu", kind, || Ok(cpu_xml.to_owned()))
    }

    fn list(&self) -> Result<Vec<(VmId, String)>> {
        self.on_all("list", |domains| {
            domains
                .iter()
                .map(|(id, domain)| (id.clone(), text_of(&domain.xml, "name").to_owned()))
                .collect()
        })
    }

    fn state(&self, id: &VmId) -> Result<Option<DomainState>> {
        self.on_all("state", |domains| {
            let FakeDomain { xml, mut live_xml, autostart, snapshots, mirror, is_saved, .. } =
                domains.get(id)?.clone();
            if let (Some(live_xml), Some((from, to))) = (&mut live_xml, mirror) {
                let source = format!("<source file='{from}'");
                let mirror =
                    format!("<mirror job='copy' ready='yes'><source dev='{to}'/></mirror>");
                *live_xml = live_xml.replace(&source, &(mirror + &source));
            }
            let snapshots = snapshots.len() as u32;
            Some(DomainState {
                xml,
                migratable_xml: live_xml.clone(),
                live_xml,
                autostart,
                snapshots,
                is_persistent: true,
                is_saved,
            })
        })
    }

    fn define(&self, xml: &str) -> Result<()> {
        let id = text_of(xml, "uuid").parse().unwrap();
        self.on_all("define", |domains| {
            let domain = domains.entry(id).or_default();
            let is_new = domain.xml.is_empty();
            assert!(is_new || text_of(&domain.xml, "name") == text_of(xml, "name"));
            domain.xml = xml.to_owned();
        })
    }

    fn rename(&self, id: &VmId, name: &str) -> Result<()> {
        self.on_domain("rename_domain", id, |domain| {
            assert!(domain.live_xml.is_none());
            let old = format!("<name>{}</name>", text_of(&domain.xml, "name"));
            domain.xml = domain.xml.replacen(&old, &format!("<name>{name}</name>"), 1);
        })
    }

    fn undefine(&self, id: &VmId) -> Result<()> {
        self.on_all("undefine", |domains| {
            domains.remove(id).expect("the domain is defined");
            let tpm = self.0.path(&format!("tpm/{id}"));
            optional(fs::remove_dir_all(&tpm).at(&tpm)).unwrap();
        })
    }

    fn set_autostart(&self, id: &VmId, is_on: bool) -> Result<()> {
        self.on_domain("set_autostart", id, |domain| domain.autostart = is_on)
    }

    fn start(&self, id: &VmId) -> Result<()> {
        self.on_domain("start", id, |domain| domain.live_xml = Some(domain.xml.clone()))
    }

    fn update_device(&self, id: &VmId, _: &str) -> Result<()> {
        self.on_domain("update_device", id, |domain| assert!(domain.live_xml.is_some()))
    }

    fn resize_disk(&self, _: &VmId, source: &DiskSource, bytes: u64) -> Result<()> {
        self.0.call("resize_disk", &source.name(), || match source {
            DiskSource::File(file) => FakeImage::update(&file.path(), |image| image.size = bytes),
            DiskSource::Block(_) | DiskSource::Rbd(_) => Ok(()),
        })
    }

    fn set_balloon(&self, id: &VmId, _: ByteSize) -> Result<()> {
        self.0.call("set_balloon", id.as_str(), || Ok(()))
    }

    fn snapshots(&self, id: &VmId) -> Result<Vec<String>> {
        self.on_domain("snapshots", id, |domain| domain.snapshots.values().cloned().collect())
    }

    fn snapshot_xml(&self, id: &VmId, name: &str) -> Result<String> {
        self.on_domain("snapshot_xml", id, |domain| domain.snapshots[name].clone())
    }

    fn current_snapshot(&self, id: &VmId) -> Result<Option<String>> {
        self.on_domain("current_snapshot", id, |domain| domain.snapshots.keys().next().cloned())
    }

    fn create_snapshot(&self, _: &VmId, _: &str) -> Result<()> {
        fail!(Failed, "the fake has no memory to save")
    }

    fn record_snapshot(&self, id: &VmId, xml: &str) -> Result<()> {
        self.on_domain("record_snapshot", id, |domain| {
            domain.snapshots.insert(text_of(xml, "name").to_owned(), xml.to_owned());
        })
    }

    fn forget_snapshot(&self, id: &VmId, name: &str) -> Result<()> {
        self.on_domain("forget_snapshot", id, |domain| {
            domain.snapshots.remove(name);
        })
    }

    fn revert_to_snapshot(&self, _: &VmId, _: &str) -> Result<()> {
        fail!(Failed, "the fake has no memory to load")
    }

    fn take_console(&self, id: &VmId) -> Result<()> {
        self.on_domain("take_console", id, |_| ())
    }

    fn run_qmp(&self, id: &VmId, command: &str, _: Value) -> Result<Value> {
        if command == "query-version" {
            return self.on_domain("run_qmp", id, |_| json!({"qemu": {"major": 9}}));
        }
        if command == "query-block" {
            return self.on_domain("run_qmp", id, |domain| {
                let live = Domain::parse(domain.live_xml.as_ref().unwrap()).unwrap();
                live.disks.iter().map(|drive| json!({"inserted": {"file": drive.path}})).collect()
            });
        }
        assert_eq!(command, "query-named-block-nodes");
        self.on_domain("run_qmp", id, |domain| {
            let disks = open_disks(domain.live_xml.as_ref().unwrap()).unwrap();
            let snapshots: Value =
                domain.snapshots.keys().map(|name| json!({"name": name})).collect();
            let image = json!({"snapshots": snapshots});
            disks.values().map(|disk| json!({"node-name": disk.node, "image": image})).collect()
        })
    }

    fn run_in_guest(&self, _: &VmId, _: &str, _: u32) -> Result<Value> {
        fail!(Failed, "the fake has no guest agent")
    }

    fn job_statistics(&self, id: &VmId) -> Result<Option<BTreeMap<String, u64>>> {
        self.on_domain("job_statistics", id, |_| None)
    }

    fn abort_job(&self, _: &VmId) -> Result<()> {
        fail!(Failed, "the fake has no job")
    }

    fn run_state(&self, id: &VmId) -> Result<RunState> {
        self.on_domain("run_state", id, |domain| match domain.live_xml {
            Some(_) if domain.is_paused_by_migration => RunState::PausedByMigration,
            Some(_) if domain.is_paused => RunState::PausedByUser,
            Some(_) => RunState::Running,
            None => RunState::Off,
        })
    }

    fn destroy(&self, id: &VmId) -> Result<()> {
        self.on_domain("destroy", id, |domain| domain.live_xml = None)
    }

    fn live_changes(&self) -> &dyn LiveChanges {
        self
    }

    fn backup_jobs(&self) -> &dyn BackupJobs {
        panic!("the fake cannot export disks")
    }

    fn migration(&self) -> &dyn LiveMigration {
        self
    }
}

impl LiveMigration for FakeHypervisor {
    fn check_migration(&self, id: &VmId, _: &str) -> Result<()> {
        self.0.call("check_migration", id.as_str(), || Ok(()))
    }

    fn begin_migration(&self, _: &MigrationParameters) -> Result<String> {
        fail!(Failed, "the fake has no memory to migrate")
    }

    fn prepare_migration(&self, _: &MigrationParameters, _: &str) -> Result<String> {
        fail!(Failed, "the fake has no memory to migrate")
    }

    fn perform_migration(&self, _: &MigrationParameters, _: &str) -> Result<String> {
        fail!(Failed, "the fake has no memory to migrate")
    }

    fn finish_migration(&self, _: &MigrationParameters, _: Option<&str>) -> Result<()> {
        fail!(Failed, "the fake has no memory to migrate")
    }

    fn confirm_migration(&self, _: &MigrationParameters) -> Result<()> {
        fail!(Failed, "the fake has no memory to migrate")
    }

    fn set_max_downtime(&self, _: &VmId, _: u64) -> Result<()> {
        fail!(Failed, "the fake has no memory to migrate")
    }

    fn resume(&self, id: &VmId) -> Result<()> {
        self.on_domain("resume", id, |domain| {
            domain.is_paused_by_migration = false;
            domain.is_paused = false;
        })
    }

    fn announce(&self, id: &VmId) -> Result<()> {
        self.on_domain("announce", id, |_| ())
    }

    fn qemu_version(&self) -> Result<u64> {
        fail!(Failed, "the fake has no QEMU")
    }
}
