//! Finds the cluster and the pool in which a storage puts its images.

use std::sync::LazyLock;

use peerage_guest::vm::{RbdBackend, VmStorage};
use peerage_helper::storage::ceph::CephConnection;
use peerage_vm::spec::{RbdImage, StorageDir};
use peerage_vm::{Result, fail};

use crate::error::run;

/// QEMU lists the drivers of its modules even if they are not installed, so this tries to load one.
static QEMU_LACKS_DRIVER: LazyLock<bool> = LazyLock::new(|| {
    let attempt = run(&["qemu-img", "info", r#"json:{"driver": "rbd"}"#]);
    attempt.is_err_and(|error| error.message.contains("Unknown driver"))
});

/// Returns the image of this name on a storage. `lease_dir` is the storage's, if this node has it.
pub(crate) fn new_image(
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
