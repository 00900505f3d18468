//! The fake libvirt's changes of a running domain. Its guest releases a device at once, and its mirror
//! is ready at once. As in libvirt's `qemu_blockjob.c`, a pivot also changes the definition.

use peerage_guest::vm::VmId;
use peerage_vm::Result;
use peerage_vm::domain::Domain;
use peerage_vm::spec::Disk;

use super::hypervisor::FakeHypervisor;
use super::images::FakeImage;
use crate::hypervisor::LiveChanges;

impl LiveChanges for FakeHypervisor {
    fn drop_disk_at_reboot(&self, _id: &VmId, _path: &str) -> Result<()> {
        Ok(())
    }

    fn attach_device(&self, id: &VmId, xml: &str) -> Result<()> {
        self.on_domain("attach_device", id, |domain| {
            let live_xml = domain.live_xml.as_mut().unwrap();
            *live_xml = live_xml.replace("</devices>", &format!("{xml}</devices>"));
        })
    }

    fn detach_device(&self, id: &VmId, xml: &str) -> Result<()> {
        let (_, rest) = xml.split_once("<target dev=").expect("the fake unplugs only disks");
        let target = format!("<target dev={}", rest.split(' ').next().unwrap());
        self.on_domain("detach_device", id, |domain| {
            let live_xml = domain.live_xml.as_mut().unwrap();
            let inside = live_xml.find(&target).unwrap();
            let start = live_xml[..inside].rfind("<disk ").unwrap();
            let end = inside + live_xml[inside..].find("</disk>").unwrap() + "</disk>".len();
            live_xml.replace_range(start..end, "");
        })
    }

    fn set_metadata(&self, id: &VmId, _: &str, _: &str) -> Result<()> {
        self.on_domain("set_metadata", id, |_| ())
    }

    fn pause(&self, id: &VmId) -> Result<()> {
        self.on_domain("pause", id, |domain| domain.is_paused = true)
    }

    fn begin_mirror(&self, id: &VmId, target: &str, destination: &Disk) -> Result<()> {
        self.on_domain("begin_mirror", id, |domain| {
            let live = Domain::parse(domain.live_xml.as_ref().unwrap()).unwrap();
            let drive = live.disks.into_iter().find(|drive| drive.target == target).unwrap();
            let data = FakeImage::read(&drive.path).unwrap().data;
            let copy = self.0.volume_file(&destination.chain.volume);
            FakeImage::update(&copy, |image| image.data = data).unwrap();
            domain.mirror = Some((drive.path, destination.source().name()));
        })
    }

    fn mirror_progress(&self, id: &VmId, _: &str) -> Result<Option<(u64, u64)>> {
        self.on_domain("mirror_progress", id, |domain| domain.mirror.as_ref().map(|_| (1, 1)))
    }

    fn pivot_mirror(&self, id: &VmId, _: &str) -> Result<()> {
        self.on_domain("pivot_mirror", id, |domain| {
            assert!(domain.is_paused, "the guest could write between the pivot and the commit");
            let (from, to) = domain.mirror.take().unwrap();
            for xml in domain.live_xml.iter_mut().chain([&mut domain.xml]) {
                *xml = xml.replace(&from, &to);
            }
        })
    }

    fn abort_mirror(&self, id: &VmId, _: &str) -> Result<()> {
        self.on_domain("abort_mirror", id, |domain| domain.mirror = None)
    }
}
