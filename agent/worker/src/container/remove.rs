//! Removes a container.

use peerage_guest::vm::container::PROJECT;
use peerage_guest::vm::{VmDetails, VmId};
use peerage_helper::vms::CONTAINER_EXTENSION;
use peerage_vm::container::{ContainerSpec, Startability};
use peerage_vm::{Result, fail};
use tracing::info;

use super::Containers;
use super::record::{Record, Work, instance_name, staging_name};
use crate::new_guest::Disks;
use crate::state::{LOCK_TIMEOUT, LockMode, TOMBSTONE};
use crate::vm::Vm;

impl Containers<'_> {
    /// Removes a stopped container. `confirmation` must be its name. Work that cannot be settled
    /// does not prevent that.
    pub(crate) fn remove(&self, id: &VmId, confirmation: &str, disks: Disks) -> Result<VmDetails> {
        let state = &self.worker.state;
        self.load(id)?;
        let _lock = state.lock(id, LockMode::Exclusive, LOCK_TIMEOUT)?;
        let mut record = self.load(id)?;
        Vm::check_not_migrating(self.worker, id)?;
        let name = &record.spec.name;
        if confirmation != name {
            fail!(Invalid, "the container's name is {name}: confirm its removal with that name");
        }
        if record.spec.protection {
            fail!(
                Refused,
                "{name} is protected: first run `peerage guest set {name} --protection false`"
            );
        }
        self.check_stopped(&record.spec)?;
        let details = record.spec.to_details();
        if self.worker.context.is_dry_run {
            return Ok(details);
        }

        self.worker.channel.check_cancelled()?;
        // The tombstone tells the agent to end the container's permissions, also after a crash.
        state.write_file(id, TOMBSTONE, &[])?;
        match disks {
            Disks::Delete => self.transact(&mut record, Work::Remove, |_| Ok(()))?,
            Disks::Keep => self.give_up(&record)?,
        }
        Ok(details)
    }

    pub(crate) fn check_stopped(&self, spec: &ContainerSpec) -> Result<()> {
        let instance = self.engine.instance(&spec.instance_name())?;
        if instance.is_some_and(|instance| !instance.is_stopped()) {
            fail!(Refused, "{} is running: stop it first", spec.name);
        }
        Ok(())
    }

    /// Forgets a container, and leaves its files to the engine, locked and under another name.
    pub(crate) fn give_up(&self, record: &Record) -> Result<()> {
        let worker = self.worker;
        let spec = &record.spec;
        let id = &spec.id;
        info!(container = %id, "forgetting the container, and keeping its files");
        if self.engine.instance(&instance_name(id))?.is_some() {
            if let Err(why) = self.configure(&spec.detached(), Startability::Locked) {
                worker.channel.warn_of_error(id, &why);
            }
            self.keep_instance(spec, instance_name(id));
        }
        // During a replacement or an arrival, this can be the only copy.
        if self.engine.instance(&staging_name(id))?.is_some() {
            self.keep_instance(spec, staging_name(id));
        }
        worker.state.remove_file(id, CONTAINER_EXTENSION)?;
        worker.state.remove(id)
    }

    fn keep_instance(&self, spec: &ContainerSpec, mut name: String) {
        let channel = &self.worker.channel;
        let kept_name = format!("kept-{:.8}-{:04x}", spec.id, rand::random::<u16>());
        // This fails if the storage is gone, which is a reason to keep the files.
        match self.rename(&spec.root.location, &name, &kept_name) {
            Ok(()) => name = kept_name,
            Err(why) => channel.warn_of_error(&spec.id, &why),
        }
        channel.report(format_args!(
            "Incus or LXD keeps the files as the instance {name} of the project {PROJECT}: delete it \
             there once you no longer need them"
        ));
    }
}
