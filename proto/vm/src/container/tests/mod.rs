//! Tests of the plans, the setup of files, and the tar format.

mod import;
mod plans;
mod renumbering;
mod setup;
mod tar;

use peerage_guest::vm::ByteSize;
use peerage_guest::vm::passthrough::DeviceMappings;
use serde_json::{Value, from_value, json};

use super::{ContainerHost, ContainerSpec, Location, Plan, plan_create};
use crate::host::capabilities::Limits;
use crate::plan::Bridge;
use crate::spec::StorageDir;
use crate::tests::fixtures::assert_refused;
use crate::{Result, fail};

/// A host with the storages `local` and `tank`, the bridge `vmbr0`, and the directory /srv/media.
struct TestHost {
    allows_nesting: bool,
    may_pass_directories: bool,
}

const STRICT: TestHost = TestHost { allows_nesting: false, may_pass_directories: false };
const GENEROUS: TestHost = TestHost { allows_nesting: true, may_pass_directories: true };

impl TestHost {
    /// Plans the container `dns`. `options` add to those that every container needs.
    fn create(&self, options: Value) -> Result<Plan> {
        let mut all = json!({
            "container": {},
            "image": "local/debian.tar.zst",
            "disks": [{"storage": "local"}],
            "nets": [{"network": "vmbr0"}],
        });
        all.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
        plan_create(self, &"dns".parse().unwrap(), &from_value(all).unwrap())
    }

    fn spec(&self, options: Value) -> ContainerSpec {
        self.create(options).unwrap().spec
    }
}

impl ContainerHost for TestHost {
    fn limits(&self) -> Limits {
        Limits { memory: ByteSize::gib(4), cores: 4, disk: ByteSize::gib(100) }
    }

    fn random(&self) -> u128 {
        rand::random()
    }

    fn mac_prefix(&self) -> Option<&str> {
        None
    }

    fn unused_macs(&self) -> &[String] {
        &[]
    }

    fn bridge(&self, name: &str) -> Result<Bridge> {
        if name != "vmbr0" {
            fail!(NotFound, "no bridge {name}");
        }
        Ok(Bridge { mtu: 1500, is_vlan_aware: true, is_vnet: name == "vnet" })
    }

    fn location(&self, storage: &str) -> Result<Location> {
        let dir = StorageDir { storage: None, root: "/mnt/local".to_owned(), mount_point: None };
        match storage {
            "local" => Ok(Location::Directory(dir)),
            "tank" => Ok(Location::Zfs("tank".to_owned())),
            _ => fail!(NotFound, "no storage {storage}"),
        }
    }

    fn check_nesting(&self) -> Result<()> {
        if !self.allows_nesting {
            fail!(NotAllowed, "no nesting");
        }
        Ok(())
    }

    fn check_directory(&self, path: &str) -> Result<()> {
        if path != "/srv/media" {
            fail!(NotAllowed, "{path} is not listed");
        }
        Ok(())
    }

    fn container(&self, _: &peerage_guest::vm::VmId) -> Result<Option<ContainerSpec>> {
        Ok(Some(self.spec(json!({}))))
    }

    fn devices(&self) -> DeviceMappings {
        from_value(json!({"tun": {"char": "/dev/net/tun"}, "stick": {"usb": "3-8"}})).unwrap()
    }

    fn may_pass_directories(&self) -> bool {
        self.may_pass_directories
    }
}
