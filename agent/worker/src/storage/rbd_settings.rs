//! The settings of an `rbd` storage that its volumes carry, because the hook works without the agent.

use peerage_vm::Result;
use peerage_vm::spec::{VmSpec, Volume};

use super::locations;
use super::rbd::Rbd;
use crate::worker::Worker;

/// Gives a VM's images the user that their storages have now. Unless the VM already has failover, they
/// also get the current storage for its lease.
pub(crate) fn refresh(worker: &Worker, old: &VmSpec, new: &mut VmSpec) {
    for disk in &mut new.disks {
        let Volume::Rbd(image) = &mut disk.chain.volume else { continue };
        if let Ok(rbd) = Rbd::new(image) {
            image.user = rbd.image.user;
        }
        if old.failover.is_none() {
            image.lease_dir = locations::lease_dir(worker, &image.storage);
        }
    }
}

/// Returns a warning for each image that the VM opens as a user that its storage no longer has.
pub(crate) fn find_former_users(spec: &VmSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    for disk in &spec.disks {
        if let Volume::Rbd(image) = &disk.chain.volume
            && Rbd::new(image).is_ok_and(|rbd| rbd.image.user != image.user)
        {
            warnings.push(format!(
                "{disk} still uses the Ceph user {user}: any change with `peerage guest set` corrects \
                 that from the VM's next start",
                disk = disk.name(),
                user = image.user
            ));
        }
    }
    warnings
}

/// Gives libvirt what it needs to open a VM's images. Without a connection, the hook refuses the start.
pub(crate) fn register_with_libvirt(spec: &VmSpec) -> Result<()> {
    for disk in &spec.disks {
        if let Volume::Rbd(image) = &disk.chain.volume
            && let Ok(rbd) = Rbd::new(image)
        {
            rbd.register_with_libvirt()?;
        }
    }
    Ok(())
}
