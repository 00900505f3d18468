//! The settings of an `rbd` storage that its volumes carry, because the hook works without the agent.

use std::sync::LazyLock;

use peerage_guest::vm::{RbdBackend, VmStorage};
use peerage_helper::ceph::CephConnection;
use peerage_vm::spec::{RbdImage, StorageDir, VmSpec, Volume};
use peerage_vm::{Result, fail};

use super::rbd::Rbd;
use crate::error::run;
use crate::worker::Worker;

/// QEMU lists the drivers of its modules even if they are not installed, so this tries to load one.
static QEMU_LACKS_DRIVER: LazyLock<bool> = LazyLock::new(|| {
    let attempt = run(&["qemu-img", "info", r#"json:{"driver": "rbd"}"#]);
    attempt.is_err_and(|error| error.message.contains("Unknown driver"))
});

/// Returns the image of this name on a storage. `lease_dir` is the storage's, if this node has it.
pub(super) fn new_image(
    storage: &VmStorage,
    backend: &RbdBackend,
    name: String,
    lease_dir: Option<StorageDir>,
) -> Result<RbdImage> {
    let id = &storage.id;
    // The address of the cluster comes from root's own record, and not from the request.
    let Some(CephConnection { fsid, user, .. }) = CephConnection::of_storage(id) else {
        fail!(
            Refused,
            "this node has not reached the storage {id} with a key, which VMs need: see `peerage \
             storage list`, and set `keyring` if the storage has none"
        );
    };
    if *QEMU_LACKS_DRIVER {
        fail!(
            Refused,
            "QEMU on this node cannot open the images of {id}: install the package \
             qemu-block-extra (qemu-kvm-block-rbd)"
        );
    }

    let RbdBackend { pool, data_pool, .. } = backend.clone();
    Ok(RbdImage { storage: id.clone(), fsid, user, pool, data_pool, name, lease_dir })
}

/// Gives a VM's images the user that their storages have now. Unless the VM already has failover, they
/// also get the current storage for its lease.
pub(crate) fn refresh(worker: &Worker, old: &VmSpec, new: &mut VmSpec) {
    for disk in &mut new.disks {
        let Volume::Rbd(image) = &mut disk.chain.volume else { continue };
        if let Ok(rbd) = Rbd::new(image) {
            image.user = rbd.image.user;
        }
        if old.failover.is_none() {
            image.lease_dir = super::locations::lease_dir(worker, &image.storage);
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
