//! Describes a container, with what this host does not enforce.

use std::fs;
use std::path::Path;

use peerage_guest::vm::VmDetails;
use peerage_guest::vm::health::VmWarning;
use peerage_vm::container::{
    ContainerHost as _, ContainerSpec, DENIED_CALLS_KEY, InstanceConfig, Plan, Startability,
    find_device,
};
use peerage_vm::{Result, fail};

use super::engine::Instance;
use super::pool_directory::check_files;
use super::pools::enforces_size;
use super::record::Record;
use super::{Containers, pool_image};
use crate::passthrough::check_present;
use crate::state::migration_journal;
use crate::system::guest_ports::GuestPorts;

const CGROUPS: &str = "/sys/fs/cgroup";

impl Containers<'_> {
    /// Describes a container as a plan would leave it. It touches no storage.
    pub(crate) fn plan_details(&self, plan: &Plan) -> Result<VmDetails> {
        let spec = &plan.spec;
        let mut details = spec.to_details();
        details.warnings.clone_from(&plan.warnings);
        let size_enforced = enforces_size(&spec.root.location)?;
        if let Some(container) = &mut details.container {
            container.size_enforced = size_enforced;
        }
        if !size_enforced {
            details.warnings.push(format!(
                "the storage {storage} does not enforce the size of the disk, so the container can \
                 fill it: {remedy}",
                storage = spec.root.storage,
                remedy = size_remedy(spec)
            ));
        }
        for (controller, option) in [("memory", "memory"), ("cpuset", "cores")] {
            if !has_controller(controller) {
                details.warnings.push(format!(
                    "the host lacks the cgroup controller {controller}, so the limit of {option} \
                     has no effect"
                ));
            }
        }
        Ok(details)
    }

    /// Describes a container as it is.
    pub(crate) fn details(&self, record: &Record) -> Result<VmDetails> {
        let spec = &record.spec;
        let mut details = self.plan_details(&Plan { spec: spec.clone(), warnings: Vec::new() })?;
        let Some(instance) = self.engine.instance(&spec.instance_name())? else {
            // `require` has the message for a missing instance.
            if let Err(why) = self.engine.require(&spec.instance_name()) {
                details.warnings.push(why.message);
            }
            return Ok(details);
        };

        details.running = !instance.is_stopped();
        if details.running {
            details.pending = record.pending_changes(&instance.last_used_at);
        }
        if let Some(container) = &mut details.container {
            container.root_uid = Some(instance.id_map("volatile.idmap.next")?.root_user());
        }

        // Work and migrations change the configuration themselves.
        let is_at_rest = record.work.is_none()
            && migration_journal::find_lock(&self.worker.state, &spec.id)?.is_none();
        if is_at_rest && let Err(why) = check_unedited(spec, &instance) {
            details.warnings.push(why.message);
        }
        if is_at_rest && let Err(why) = check_files(spec) {
            details.warnings.push(why.message);
        }
        for warning in GuestPorts::default().check_container(spec) {
            details.warnings.push(format!("{}: {}", warning.message, warning.remedy));
        }

        // A container keeps what root has forbidden since it got it.
        if spec.nesting
            && let Err(why) = self.check_nesting()
        {
            details.warnings.push(format!("it keeps its nesting until you turn that off: {why}"));
        }
        let listed = self.worker.policy.containers.clone().unwrap_or_default().directories;
        for mount in &spec.mounts {
            if !listed.iter().any(|dir| Path::new(&mount.source).starts_with(dir)) {
                details.warnings.push(format!(
                    "root no longer lists {}, which it keeps until you remove that",
                    mount.source
                ));
            }
        }
        details.warnings.extend(self.device_warnings(spec, &instance, is_at_rest));
        Ok(details)
    }

    /// Describes each device that a container lacks, or has under a name that root has changed.
    fn device_warnings(
        &self,
        spec: &ContainerSpec,
        instance: &Instance,
        is_at_rest: bool,
    ) -> Vec<String> {
        let mappings = &self.worker.policy.devices;
        let expected = InstanceConfig::default().with_devices(spec, mappings);
        let mut warnings = Vec::new();
        for name in spec.devices.iter().map(|device| &device.name) {
            let item = name.item();
            if is_at_rest && expected.devices.get(&item) != instance.settings.devices.get(&item) {
                warnings.push(format!(
                    "root has changed or withdrawn the device {name}: apply that with `peerage guest \
                     set {container} --force`",
                    container = spec.name
                ));
            } else if let Err(why) = find_device(mappings, name)
                .and_then(|path| check_present(self.worker.system.root(), path))
            {
                warnings.push(format!("it runs without the device {name}: {why}"));
            }
        }
        warnings
    }

    /// Fails if a change of the container would discard edits that were made in the engine.
    pub(crate) fn check_unedited(&self, spec: &ContainerSpec) -> Result<()> {
        check_unedited(spec, &self.engine.require(&spec.instance_name())?)
    }
}

fn check_unedited(spec: &ContainerSpec, instance: &Instance) -> Result<()> {
    let pool = instance.settings.root("pool").unwrap_or_default();
    let mut edits =
        InstanceConfig::new(spec, pool, Startability::Normal).differences(&instance.settings);
    // A container of 0.4 gets this option with its next change.
    edits.retain(|key| key != DENIED_CALLS_KEY || instance.settings.config.contains_key(key));
    // Its devices follow root's names, which can change.
    edits.retain(|key| spec.devices.iter().all(|device| device.name.item() != *key));
    if !edits.is_empty() {
        fail!(
            NeedsForce,
            "{name} was changed in Incus or LXD ({edits:.200}): undo that there, or discard it with \
             `peerage guest set {name} --force`",
            name = spec.name,
            edits = edits.join(", ")
        );
    }
    Ok(())
}

/// Returns a warning if a container can fill its storage, although this host could prevent that.
pub(crate) fn find_avoidable_overflow(spec: &ContainerSpec) -> Result<Option<VmWarning>> {
    if enforces_size(&spec.root.location)? || !pool_image::is_supported() {
        return Ok(None);
    }
    let message = "the size of its disk is not enforced, so it can fill its storage".to_owned();
    Ok(Some(VmWarning { message, remedy: size_remedy(spec) }))
}

/// Returns how a container in a plain directory gets a disk whose size is enforced.
pub(super) fn size_remedy(spec: &ContainerSpec) -> String {
    if !pool_image::is_supported() {
        return "the host needs btrfs-progs and loop devices; see `peerage guide containers`"
            .to_owned();
    }
    let ContainerSpec { name, root, .. } = spec;
    format!("stop it, and run `peerage guest set {name} --move-disk disk0={}`", root.storage)
}

fn has_controller(name: &str) -> bool {
    let unified = fs::read_to_string(format!("{CGROUPS}/cgroup.controllers")).unwrap_or_default();
    unified.split_whitespace().any(|other| other == name) || Path::new(CGROUPS).join(name).is_dir()
}
