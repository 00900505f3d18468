//! What every storage driver promises, checked for the directory driver and for the fake of LVM.

use std::fs;

use peerage_guest::vm::{ByteSize, VmErrorKind, VmId};
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::plan::Fill;
use peerage_vm::spec::Chain;
use serde_json::json;

use crate::storage_driver::StorageDriver;
use crate::tests::fakes::host::TestHost;
use crate::tests::fakes::images::read_data;

/// Runs `check` on each storage, with the first of the two disks of the VM `web`.
fn for_each_driver(check: impl Fn(&TestHost, &dyn StorageDriver, &Chain)) {
    for storage in ["dir", "thick", "thin"] {
        println!("storage {storage}");
        let host = TestHost::new();
        host.create("web", "linux", &[storage, storage]);
        let chain = host.spec("web").disks.remove(0).chain;
        check(&host, host.worker.driver(&chain.volume).as_ref(), &chain);
    }
}

#[test]
fn creation_never_replaces_a_volume() {
    for_each_driver(|host, driver, chain| {
        let context = host.worker.driver_context();
        driver.create(context, chain, &Fill::Empty, QemuUser::default()).unwrap_err();
        assert_eq!(host.read_as_guest("web"), ["web 0", "web 1"]);
    });
}

#[test]
fn removal_can_be_repeated_and_deletes_only_its_own_data() {
    for_each_driver(|host, driver, chain| {
        assert_eq!(driver.exists(), Ok(true));
        driver.remove().unwrap();
        driver.remove().unwrap();
        driver.remove_empty_parent();
        assert_eq!(driver.exists(), Ok(false));
        driver.activate().unwrap_err();

        let context = host.worker.driver_context();
        driver.create(context, chain, &Fill::Empty, QemuUser::default()).unwrap();
        assert_eq!(host.read_as_guest("web"), ["", "web 1"]);
    });
}

#[test]
fn growth_keeps_the_data() {
    for_each_driver(|host, driver, chain| {
        let grown = Chain { size: ByteSize::mib(3), ..chain.clone() };
        driver.grow(host.worker.driver_context(), &grown).unwrap();
        driver.zero_new_space(host.worker.driver_context(), chain.size).unwrap();

        let layers = driver.open(chain).unwrap();
        assert!(layers[0].size >= grown.size);
        assert_eq!(read_data(&layers).unwrap(), "web 0");
    });
}

#[test]
fn unavailable_storage_is_not_a_missing_volume() {
    for_each_driver(|host, driver, _| {
        for storage in ["dir", "vg"] {
            fs::remove_dir_all(host.machine.path(storage)).unwrap();
        }
        assert_ne!(driver.activate().unwrap_err().kind, VmErrorKind::NotFound);
        driver.exists().unwrap_err();
        driver.remove().unwrap_err();
        driver.is_in_use().unwrap_err();
        driver.free_bytes().unwrap_err();
        if let Some(markers) = driver.markers() {
            markers.exists("mark").unwrap_err();
            driver.read_spec_copy(&VmId::from_random(1)).unwrap_err();
        }
    });
}

#[test]
fn spec_copy_is_readable_where_it_can_be_shared_and_leaves_nothing() {
    for_each_driver(|host, driver, _| {
        let before = host.machine.save();
        let vm = VmId::from_random(1);
        driver.write_spec_copy(&vm, &json!("first")).unwrap();
        driver.write_spec_copy(&vm, &json!("second")).unwrap();
        if driver.markers().is_some() {
            assert_eq!(driver.read_spec_copy(&vm), Ok(Some(json!("second"))));
        }

        driver.remove_spec_copy(&vm).unwrap();
        driver.remove_spec_copy(&vm).unwrap();
        assert!(host.machine.save() == before);
    });
}

#[test]
fn markers_can_be_created_and_removed_twice() {
    for_each_driver(|_, driver, _| {
        let Some(markers) = driver.markers() else { return };
        markers.create("mark").unwrap();
        markers.create("mark").unwrap();
        markers.sync("mark").unwrap();
        assert_eq!(markers.exists("mark"), Ok(true));
        assert!(markers.names().unwrap().contains(&"mark".to_owned()));

        markers.remove("mark").unwrap();
        markers.remove("mark").unwrap();
        assert_eq!(markers.exists("mark"), Ok(false));
    });
}
