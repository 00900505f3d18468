//! Translates the options that only a container has.

use peerage_api::guests::vms::container::HostMount;
use peerage_api::guests::vms::{ByteSize, DiskGrowth, DiskOptions};
use peerage_guest::vm::import::pve_config::Properties;

use super::keys::{is_among, number_of};
use super::translation::{Translation, refuse_rest};
use super::volumes::{disk_volume, parse_allocation, parse_image};
use crate::error::{Error, Result};
use crate::params::parse;

/// The options that clients send by default, and that change nothing that the container could rely on.
const WITHOUT_EFFECT: &str = "arch cmode console cpuunits debug ostype swap tty";

impl Translation<'_> {
    pub(super) fn take_container(&mut self) -> Result<()> {
        let is_new = self.current.vm.is_none();
        if let Some(name) = self.rest.remove("hostname").flatten() {
            self.changes.name = Some(parse("hostname", &name)?);
            self.changes.cloud_init.hostname = self.changes.name.clone().filter(|_| !is_new);
        }
        if let Some(memory) = self.take("memory", "512") {
            self.changes.memory = Some(ByteSize::mib(parse::<u32>("memory", &memory)?.into()));
        }
        self.changes.cores =
            self.rest.remove("cores").flatten().map(|cores| parse("cores", &cores)).transpose()?;
        if is_new && let Some(volume) = self.take("ostemplate", "") {
            self.image = Some(parse_image("ostemplate", &volume)?);
        }
        if self.take("unprivileged", "1").as_deref() == Some("0") {
            self.warnings.push(
                "unprivileged=0 has no effect: peerage's containers are always unprivileged"
                    .to_owned(),
            );
        }
        if let Some(features) = self.take("features", "") {
            let mut features = Properties::parse(&features, "");
            self.changes.nesting = Some(features.take_flag("nesting") == Some(true));
            // These need no permission in an unprivileged container of Incus.
            features.0.retain(|name, _| !is_among(name, "keyctl fuse"));
            refuse_rest("features", &features)?;
        }
        self.take_login("password", "ssh-public-keys", str::to_owned)?;
        self.take_root_disk()?;
        self.take_mounts()?;
        self.take_cards()?;

        let rest = std::mem::take(&mut self.rest)
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)));
        for (key, value) in rest {
            if !is_among(&key, WITHOUT_EFFECT) && (key != "cpulimit" || value.parse() != Ok(0.0)) {
                return Err(Error::unsupported(&key));
            }
        }
        Ok(())
    }

    fn take_root_disk(&mut self) -> Result<()> {
        const KEY: &str = "rootfs";
        let Some(value) = self.take(KEY, "") else { return Ok(()) };
        let mut drive = Properties::parse(&value, "volume");
        let volume = drive.take_volume();
        let size = drive
            .take("size")
            .map(|size| ByteSize::parse_disk(&size))
            .transpose()
            .map_err(|error| Error::at(KEY, error))?;
        // A container's file system has ACLs and is replicated in any case.
        drive.0.retain(|name, _| !is_among(name, "acl replicate"));
        refuse_rest(KEY, &drive)?;

        if let Some(disk) = self.current.disk(KEY) {
            if disk_volume(self.current.vmid, disk) != volume {
                return Err(Error::at(KEY, "peerage does not replace the disk of a container"));
            }
            let growth =
                size.map(|size| DiskGrowth { disk: disk.name.clone(), size, relative: false });
            self.changes.grow_disks.extend(growth.filter(|growth| growth.size != disk.size));
            return Ok(());
        }
        let (storage, size) = match (parse_allocation(&volume), ByteSize::parse_disk(&volume)) {
            (Some((storage, size)), _) => (Some(storage.to_owned()), Some(size)),
            (None, Ok(size)) => (None, Some(size)),
            _ if !volume.contains([':', '/']) => (Some(volume), size),
            _ => return Err(Error::at(KEY, "peerage takes only STORAGE:SIZE for a new volume")),
        };
        self.changes.add_disks.push(DiskOptions { storage, size, ..DiskOptions::default() });
        self.added.disks.push(KEY.to_owned());
        Ok(())
    }

    fn take_mounts(&mut self) -> Result<()> {
        for (key, value) in self.take_all(|key| number_of(key, "mp").is_some()) {
            self.changes.remove_mounts.extend(self.names.remove(&key));
            let Some(value) = value else { continue };
            let mut mount = Properties::parse(&value, "volume");
            let source = mount.take_volume();
            let Some(path) = mount.take("mp").filter(|_| source.starts_with('/')) else {
                return Err(Error::at(
                    &key,
                    "a container of peerage has one disk, and directories of the host: DIRECTORY,mp=PATH",
                ));
            };
            let read_only = mount.take_flag("ro") == Some(true);
            refuse_rest(&key, &mount)?;
            self.changes.remove_mounts.retain(|other| *other != path);
            self.names.insert(key, path.clone());
            self.changes.add_mounts.push(HostMount { source, path, read_only });
        }
        Ok(())
    }
}
