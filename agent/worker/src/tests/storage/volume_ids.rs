//! A volume keeps its identity however the settings name it, and shares it with no other volume.

use peerage_guest::vm::VmErrorKind;
use peerage_vm::Result;
use peerage_vm::backup::open_disks;
use peerage_vm::domain::Domain;
use peerage_vm::render::domain_xml;
use peerage_vm::snapshot::rolled_back_spec;
use peerage_vm::spec::{RbdImage, Volume};
use peerage_vm::storage::DiskSource;

use crate::state::{Record, StateDir};
use crate::storage::dependents::check_other_records;
use crate::tests::fixtures::{FSID, file, logical, rbd_image, record, spec_on, zvol};
use crate::transaction::garbage_disks;

const DISK: &str = "images/vm/disk0.qcow2";

fn on_nas() -> Volume {
    file(Some("nas"), "/mnt/nas", DISK)
}

/// Asserts that a change from one to the other deletes nothing and keeps the snapshots usable, and
/// that no second VM gets the volume.
#[track_caller]
fn assert_same_volume(old: &Volume, new: &Volume) {
    assert!(garbage_disks(&spec_on(old), Some(&spec_on(new))).is_empty());
    assert!(rolled_back_spec(&spec_on(new), &spec_on(old)).is_ok());
    assert_eq!(check_second_use(old, new).unwrap_err().kind, VmErrorKind::Refused);
}

#[track_caller]
fn assert_other_volume(old: &Volume, new: &Volume) {
    let old_spec = spec_on(old);
    assert_eq!(garbage_disks(&old_spec, Some(&spec_on(new))), [&old_spec.disks[0]]);
    assert!(rolled_back_spec(&spec_on(new), &old_spec).is_err());
    assert_eq!(check_second_use(old, new), Ok(()));
}

/// Checks whether `wanted` may be adopted or deleted while another VM has `owned`.
fn check_second_use(owned: &Volume, wanted: &Volume) -> Result<()> {
    let dir = tempfile::tempdir().unwrap();
    let state = StateDir(dir.path().to_owned());
    let spec = spec_on(owned);
    state.write(&spec.id, &Record { spec: Some(spec.clone()), ..record() }).unwrap();
    check_other_records(&state, &[wanted], None)
}

#[test]
fn two_storages_on_one_directory_have_the_same_volumes() {
    assert_same_volume(&on_nas(), &file(Some("twin"), "/mnt/nas/", DISK));
    assert_same_volume(&on_nas(), &file(Some("inner"), "/mnt/nas/images", "vm/disk0.qcow2"));
}

#[test]
fn thin_pool_and_its_group_have_the_same_volumes() {
    assert_same_volume(
        &logical(Some("thick"), "vg", None),
        &logical(Some("thin"), "vg", Some("pool")),
    );
}

#[test]
fn renamed_storage_keeps_its_volumes() {
    assert_same_volume(&on_nas(), &file(Some("renamed"), "/mnt/nas", DISK));
    assert_same_volume(&logical(Some("old"), "vg", None), &logical(Some("new"), "vg", None));
}

#[test]
fn adopted_disk_is_recognized_on_a_later_storage() {
    assert_same_volume(&file(None, "/mnt/nas/images/vm", "disk0.qcow2"), &on_nas());
    assert_same_volume(&logical(None, "vg", None), &logical(Some("lvm"), "vg", None));
}

#[test]
fn images_differ_by_cluster_and_by_pool() {
    let other_cluster = FSID.replace('0', "1");
    assert_other_volume(&rbd_image(FSID, "vms"), &rbd_image(&other_cluster, "vms"));
    assert_other_volume(&rbd_image(FSID, "vms"), &rbd_image(FSID, "other"));
}

#[test]
fn image_keeps_its_identity_with_another_storage_and_user() {
    let old = rbd_image(FSID, "vms");
    let Volume::Rbd(image) = old.clone() else { unreachable!() };
    let new = Volume::Rbd(RbdImage { storage: "renamed".into(), user: "new".into(), ..image });
    assert_same_volume(&old, &new);
}

#[test]
fn zvols_differ_by_dataset() {
    assert_other_volume(&zvol("tank"), &zvol("tank/vms"));
}

#[test]
fn adopted_disks_differ_by_directory_and_by_name() {
    assert_other_volume(&file(None, "/a", "disk.img"), &file(None, "/b", "disk.img"));
    assert_other_volume(&file(None, "/", "a.img"), &file(None, "/", "b.img"));
}

#[test]
fn storage_with_a_new_path_has_other_volumes() {
    assert_other_volume(&on_nas(), &file(Some("nas"), "/mnt/new", DISK));
    assert_other_volume(&logical(Some("lvm"), "vg", None), &logical(Some("lvm"), "new", None));
}

/// A disk that is not recognized in a domain's XML could be deleted while its VM runs.
#[test]
fn every_kind_of_source_is_recognized_in_a_definition() {
    for volume in [on_nas(), logical(None, "vg", None), zvol("tank"), rbd_image(FSID, "vms")] {
        // A new kind of source also needs a volume in the list above.
        let attribute = match volume.source() {
            DiskSource::File(_) => "file",
            DiskSource::Block(_) => "dev",
            DiskSource::Rbd(_) => "protocol",
        };
        let spec = spec_on(&volume);
        let xml = domain_xml(&spec, "/seed");
        assert!(xml.contains(&format!("<source {attribute}=")), "{xml}");

        let domain = Domain::parse(&xml).unwrap();
        assert!(domain.uses(&spec.disks[0]));
        assert_eq!(spec.disk_with_source(&domain.disks[0].path), spec.disks.first());
        assert!(open_disks(&xml).unwrap().contains_key(&volume.source().name()));
    }
}
