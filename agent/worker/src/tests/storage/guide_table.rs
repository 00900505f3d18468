//! Generates the guide's table of what each type of storage can do.

use std::fs;
use std::path::Path;

use peerage_guest::vm::{ImageFormat, VmId};
use peerage_vm::spec::{Volume, ZfsVolume};
use peerage_vm::storage::{Allocation, SnapshotMethod};

use crate::storage::drivers::HostDrivers;
use crate::storage_driver::StorageDrivers as _;
use crate::tests::fixtures::{FSID, file, logical, rbd_image, zvol};

/// The environment variable that makes the test rewrite the table.
const WRITE: &str = "PEERAGE_WRITE_GUIDE";

const HEAD: &str = "\
| Type | Format | Takes space | Snapshots | Linked clones | Incremental backups | Nodes can share it |
| --- | --- | --- | --- | --- | --- | --- |
";

fn row(types: &str, volume: &Volume) -> String {
    let capabilities = volume.capabilities();
    let (format, backups) = match capabilities.format {
        ImageFormat::Qcow2 => ("qcow2", "yes"),
        _ => ("raw", "until the VM stops or migrates"),
    };
    let space = match capabilities.allocation {
        Allocation::Sparse | Allocation::Thin => "as it is written",
        Allocation::Thick if capabilities.needs_zeroing => "at once, and is zeroed first",
        Allocation::Thick => "at once",
    };
    let snapshots = match capabilities.snapshots {
        SnapshotMethod::None => "no",
        SnapshotMethod::Qcow2 => "yes, also with memory",
        SnapshotMethod::Storage => "yes",
        SnapshotMethod::LinearStorage => "yes; a rollback destroys later ones",
    };
    let yes_or_no = |has_it| if has_it { "yes" } else { "no" };
    let clones = yes_or_no(capabilities.has_linked_clones);
    let owner_records = HostDrivers.driver(volume).owner_records(&VmId::from_random(1));
    let shared = yes_or_no(owner_records.is_some());
    format!("| {types} | {format} | {space} | {snapshots} | {clones} | {backups} | {shared} |\n")
}

#[test]
fn guide_shows_the_capabilities_of_each_driver() {
    let Volume::Zvol(sparse) = zvol("tank") else { unreachable!() };
    let table = [
        HEAD.to_owned(),
        row("`dir`, `btrfs`, `nfs`, `cifs`, `cephfs`", &file(Some("nas"), "/mnt/nas", "disk")),
        row("`lvm`", &logical(None, "vg", None)),
        row("`lvmthin`", &logical(None, "vg", Some("thin"))),
        row("`zfspool`", &Volume::Zvol(ZfsVolume { is_sparse: false, ..sparse.clone() })),
        row("`zfspool` with `sparse`", &Volume::Zvol(sparse)),
        row("`rbd`", &rbd_image(FSID, "vms")),
    ];

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../guide/vm-disks.md");
    let page = fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_at(page.find("| Type |").unwrap());
    let (_old_table, after) = rest.split_once("\n\n").unwrap();
    let expected = format!("{before}{}\n{after}", table.concat());
    if std::env::var_os(WRITE).is_some() {
        fs::write(&path, &expected).unwrap();
    } else {
        assert!(
            page == expected,
            "the table is not up to date: {WRITE}=1 with this test writes it"
        );
    }
}
