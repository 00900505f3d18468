//! What this host offers to containers, within the allowlist.

use std::path::Path;

use peerage_guest::vm::container::ContainerOffer;
use peerage_guest::vm::passthrough::DeviceMappings;
use peerage_guest::vm::{StorageBackend, StorageUse, VmHost, VmId};
use peerage_inventory::Kind;
use peerage_vm::container::{ContainerHost, ContainerSpec, Location};
use peerage_vm::host::capabilities::Limits;
use peerage_vm::plan::Bridge;
use peerage_vm::{Result, fail};

use super::pools::enforces_size;
use super::record::Record;
use super::{Containers, pool_image};
use crate::host::{allowed_bridges, find_bridge, limits};
use crate::storage::locations;
use crate::system::memory::free_memory;

impl Containers<'_> {
    pub(crate) fn describe_host(&self) -> Result<VmHost> {
        self.engine.server()?;
        let worker = self.worker;
        let ids = worker.context.storages.iter().map(|storage| storage.id.clone());
        let allowed = worker.policy.containers.clone().unwrap_or_default();
        Ok(VmHost {
            kvm: false,
            free_memory: free_memory(),
            max_memory: self.limits().memory,
            max_cores: self.limits().cores,
            cpus: Vec::new(),
            machines: Vec::new(),
            storages: ids.filter(|id| self.location(id).is_ok()).collect(),
            networks: allowed_bridges(worker)?,
            devices: worker.policy.device_names(Kind::Container),
            container: Some(ContainerOffer {
                nesting: allowed.nesting,
                directories: allowed.directories,
            }),
        })
    }
}

impl ContainerHost for Containers<'_> {
    fn limits(&self) -> Limits {
        limits(self.worker)
    }

    fn random(&self) -> u128 {
        rand::random()
    }

    fn new_id(&self) -> Option<&VmId> {
        self.worker.context.new_id.as_ref()
    }

    fn mac_prefix(&self) -> Option<&str> {
        self.worker.context.mac_prefix.as_deref()
    }

    fn unused_macs(&self) -> &[String] {
        &self.worker.context.unused_macs
    }

    fn bridge(&self, name: &str) -> Result<Bridge> {
        find_bridge(self.worker, name)
    }

    fn location(&self, id: &str) -> Result<Location> {
        let storage = locations::find(self.worker, id, StorageUse::Containers)?;
        Ok(match storage.backend.clone() {
            StorageBackend::Zfs { dataset, .. } => Location::Zfs(dataset),
            StorageBackend::Lvm { group, pool } => Location::Lvm { group, pool },
            _ if storage.type_name == "btrfs" => {
                Location::Btrfs(locations::root_dir(self.worker, storage)?)
            }
            _ => {
                let dir = locations::root_dir(self.worker, storage)?;
                let in_image = Location::in_image(&dir);
                let plain = Location::Directory(dir);
                if !enforces_size(&plain)? && pool_image::is_supported() { in_image } else { plain }
            }
        })
    }

    fn check_nesting(&self) -> Result<()> {
        if !self.worker.policy.containers.as_ref().is_some_and(|allowed| allowed.nesting) {
            fail!(
                NotAllowed,
                "{node} does not allow nesting: as root, set `nesting = true` in [containers] of \
                 helper.toml",
                node = self.worker.context.node
            );
        }
        Ok(())
    }

    /// The engine checks again at each start that no link leads out of the listed directory.
    fn check_directory(&self, path: &str) -> Result<()> {
        let node = &self.worker.context.node;
        let listed = self.worker.policy.containers.iter().flat_map(|allowed| &allowed.directories);
        let parent = listed.map(Path::new).find(|dir| Path::new(path).starts_with(dir));
        // The engine separates the allowed paths by commas.
        let Some(parent) = parent.filter(|_| !path.contains(',')) else {
            fail!(
                NotAllowed,
                "{node} does not allow containers to see {path}: as root, add it to `directories` \
                 of [containers] in helper.toml"
            );
        };
        let is_within = match (parent.canonicalize(), Path::new(path).canonicalize()) {
            (Ok(parent), Ok(real)) => real.is_dir() && real.starts_with(parent),
            _ => false,
        };
        if !is_within {
            fail!(NotFound, "{node} has no directory {path}: create it first");
        }
        Ok(())
    }

    fn container(&self, id: &VmId) -> Result<Option<ContainerSpec>> {
        Ok(Record::read(&self.worker.state, id)?.map(|record| record.spec))
    }

    fn devices(&self) -> DeviceMappings {
        self.worker.policy.devices.clone()
    }

    fn may_pass_directories(&self) -> bool {
        self.worker.context.may_pass_devices
    }
}
