//! Creates a container from an image, or as a clone of another.

use peerage_guest::vm::{CloneOptions, VmDetails, VmId, VmName, VmOptions};
use peerage_vm::container::setup::{self, Entropy};
use peerage_vm::container::{Location, plan_clone, plan_create};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use super::record::{Work, staging_name};
use super::staging::CopyKind;
use super::{Containers, image};
use crate::new_guest::FinalState;
use crate::state::LockMode;
use crate::storage::{files, image_files, locations};

impl Containers<'_> {
    pub(crate) fn create(&self, name: &VmName, options: &VmOptions) -> Result<VmDetails> {
        let worker = self.worker;
        let plan = plan_create(self, name, options)?;
        // The plan has refused a container without an image.
        let Some(image) = &options.image else { fail!(Invalid, "a container needs an image") };
        let file = locations::image_file(worker, image)?;
        let size = match image_files::expected(worker, &file) {
            Some(expected) => expected.size,
            None => {
                let (_, details) = image_files::find(worker, image)?;
                if let Some(why) = details.problem {
                    fail!(Refused, "{path} cannot be used: {why}", path = image);
                }
                details.size
            }
        };
        self.check_space(&plan.spec.root, size.0)?;

        self.build(plan, FinalState::started_if(options.start), |spec| {
            let file = files::open(&file, OFlags::RDONLY)?;
            let mut root = self.stage_empty(spec)?;
            worker.channel.report(format_args!("unpacking {image}"));
            image::unpack(worker, image.as_str(), file, &root)?;
            worker.channel.warn_all(&setup::set_up_new(&mut root, spec, &entropy())?);
            Ok(root)
        })
    }

    pub(crate) fn clone_container(
        &self,
        id: &VmId,
        name: &VmName,
        options: &CloneOptions,
    ) -> Result<VmDetails> {
        // Without copy-on-write, the source must be held still during the copy. That writes its
        // record, which needs the exclusive lock. It would also discard edits that were made in the
        // engine, so the engine copies an edited source by itself.
        let unlocked_spec = self.load(id)?.spec;
        let holds_still = !unlocked_spec.template
            && !unlocked_spec.root.location.is_copy_on_write()
            && self.check_unedited(&unlocked_spec).is_ok();
        let mode = if holds_still { LockMode::Exclusive } else { LockMode::Shared };
        let (mut record, _lock) = self.lock(id, mode)?;

        let source = &record.spec.clone();
        let mut plan = plan_clone(self, source, name, options)?;
        let location = &source.root.location;
        let is_linked = options.linked.unwrap_or(source.template);
        let kind = if is_linked { CopyKind::Linked } else { CopyKind::Independent };
        let shares_data = match location {
            Location::Zfs(_) => is_linked,
            _ => location.is_copy_on_write(),
        };
        if !shares_data || plan.spec.root.location != *location {
            let snapshot_count = 0;
            self.fit_disk(&mut plan, self.used_bytes(source)?, snapshot_count)?;
        }

        self.build(plan, FinalState::started_if(options.start), |spec| {
            let staging = staging_name(&spec.id);
            let mut root = if holds_still {
                self.transact(&mut record, Work::prepare(), |record| {
                    self.copy_held_still(record, &staging, spec)
                })?
            } else if source.template && *location != spec.root.location {
                let root = self.stage_empty(spec)?;
                self.copy_files(source, &root)?;
                root
            } else {
                self.copy_instance(&source.instance_name(), &staging, spec, kind)?
            };
            self.worker.channel.warn_all(&setup::set_up_clone(
                &mut root,
                source,
                spec,
                &entropy(),
            )?);
            Ok(root)
        })
    }
}

fn entropy() -> Entropy {
    Entropy { machine_id: rand::random(), host_key: rand::random() }
}
