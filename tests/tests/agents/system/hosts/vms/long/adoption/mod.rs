//! Adopting the VMs that other programs make, on real libvirt.

mod backing_files;
mod consent;
mod linux;
mod operations;
mod unchanged;

use std::fs;

use peerage_tests::hosts::{Host, Site};

use crate::system::hosts::vms::backup_site::backup_site;
use crate::system::hosts::vms::site::run;

/// Returns hosts with libvirt's network `default`, and with its storage pool `pool` in /srv/pool.
fn adoption_site(hosts: usize) -> Option<Site> {
    let site = backup_site(hosts)?;
    site.for_each_parallel(|host| {
        run(
            host,
            "virsh net-start default; mkdir /srv/pool
            qemu-img convert -f raw -O qcow2 /srv/counter.raw /srv/pool/base.qcow2
            virsh pool-create-as pool dir --target /srv/pool",
        );
    });
    Some(site)
}

/// Creates the overlay /srv/pool/NAME.qcow2.
fn create_overlay(host: &Host, name: &str) {
    run(
        host,
        &format!(
            "virsh vol-create-as pool {name}.qcow2 8M --format qcow2 --backing-vol base.qcow2 \
             --backing-vol-format qcow2"
        ),
    );
}

fn define(host: &Host, name: &str, xml: &str) {
    fs::write(host.path("/srv/domain.xml"), xml.replace("NAME", name)).unwrap();
    run(host, "virsh define /srv/domain.xml");
    host.wait_for_guest("libvirt", name, |guest| !guest.is_null());
}

/// Defines a VM with the real virt-install, on which virt-manager and Cockpit build.
fn virt_install(host: &Host, name: &str, options: &str) {
    let command = format!(
        "virt-install --name {name} --memory 128 --vcpus 2 --import --check all=off --print-xml \
         --disk /srv/pool/{name}.qcow2,format=qcow2 {options} 2>/dev/null"
    );
    define(host, name, &run(host, &command));
}

/// What terraform-provider-libvirt 0.8 defines for its examples.
const TERRAFORM: &str = "<domain type='qemu'><name>NAME</name><memory unit='MiB'>64</memory>
    <os><type machine='pc'>hvm</type></os><features><pae/><acpi/><apic/></features><cpu/><devices>
    <disk type='volume'><driver type='qcow2'/><source pool='pool' volume='NAME.qcow2'/>
        <target dev='vda'/></disk>
    <disk type='file' device='cdrom'><source file='/srv/cd.iso'/><target dev='hdd' bus='ide'/>
        <serial>cloudinit</serial></disk>
    <interface type='network'><source network='default'/><model type='virtio'/></interface>
    <console type='pty'><target type='serial' port='0'/></console>
    <console type='pty'><target type='virtio' port='1'/></console>
    <channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel>
    <graphics type='spice' autoport='yes'/>
    <rng model='virtio'><backend model='random'>/dev/urandom</backend></rng></devices></domain>";

/// What vagrant-libvirt defines for a box.
const VAGRANT: &str = "<domain type='qemu'><name>NAME</name><memory unit='MiB'>64</memory>
    <description>Source: /home/ada/Vagrantfile</description><cpu mode='host-model'/>
    <os><type>hvm</type><bootmenu enable='no'/></os><features><acpi/><apic/><pae/></features><devices>
    <disk type='file'><driver type='qcow2'/><source file='/srv/pool/NAME.qcow2'/><target dev='vda'/>
        <alias name='ua-box-volume-0'/></disk>
    <interface type='network'><source network='default'/><model type='virtio'/>
        <driver iommu='off'/><alias name='ua-net-0'/></interface>
    <serial type='pty'/><graphics type='vnc' autoport='yes' listen='127.0.0.1' keymap='en-us'/>
    <video><model type='cirrus' vram='16384'/></video></devices></domain>";
