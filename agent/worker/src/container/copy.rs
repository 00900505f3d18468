//! Copies the files of a container whose storage cannot share data.
//!
//! The engine would use rsync, which reads each hole of a sparse file, and keep the container frozen
//! for that long. One user with a high ID makes /var/log/lastlog hundreds of gigabytes long.

use std::io::{self, BufWriter, PipeWriter, Write as _};
use std::thread;

use peerage_vm::Result;
use peerage_vm::container::{ContainerSpec, Startability};

use super::record::{Record, Work};
use super::tree::Layout;
use super::{Containers, Power, Root};
use crate::channel::Channel;
use crate::error::AtPath as _;
use crate::state::migration_journal::boot_id;

const NAME: &str = "the copy";

impl Containers<'_> {
    /// Keeps a container's files from changing. The caller has stored [`Work::Prepare`], and settling
    /// that undoes this. Returns whether this has frozen the container.
    pub(super) fn hold_still(&self, record: &mut Record) -> Result<bool> {
        let name = record.spec.instance_name();
        let instance = self.engine.require(&name)?;
        if instance.is_stopped() {
            self.configure(&record.spec, Startability::Locked)?;
        }
        if instance.is_stopped() || instance.is_frozen() {
            return Ok(false);
        }
        // The record comes first, so that a recovery thaws the container after a crash.
        let work = Work::Prepare { is_frozen: true, boot: boot_id() };
        record.store(&self.worker.state, Some(work))?;
        self.engine.power(&name, Power::Freeze)?;
        Ok(true)
    }

    /// Copies a container to the new instance `name` on the storage of `spec`, and opens that. It is
    /// frozen only meanwhile. The caller has stored [`Work::Prepare`].
    pub(super) fn copy_held_still(
        &self,
        record: &mut Record,
        name: &str,
        spec: &ContainerSpec,
    ) -> Result<Root> {
        let target = self.create_empty(name, spec)?;
        let has_frozen = self.hold_still(record)?;
        self.copy_files(&record.spec, &target)?;
        if has_frozen {
            self.engine.power(&record.spec.instance_name(), Power::Thaw)?;
            record.store(&self.worker.state, Some(Work::prepare()))?;
        }
        Ok(target)
    }

    /// Copies the files of a container that does not run.
    pub(super) fn copy_files(&self, source: &ContainerSpec, target: &Root) -> Result<()> {
        let source = self.open_own_root(source)?;
        target.fill(&self.worker.channel, move |output| source.pack(output, NAME, &mut |_| Ok(())))
    }
}

impl Root {
    /// Unpacks the archive that `pack` writes on another thread.
    pub(crate) fn fill(
        &self,
        channel: &Channel,
        pack: impl FnOnce(BufWriter<PipeWriter>) -> Result<BufWriter<PipeWriter>> + Send,
    ) -> Result<()> {
        let (reader, writer) = io::pipe().at(NAME)?;
        thread::scope(|scope| {
            let packer = scope.spawn(move || pack(BufWriter::new(writer))?.flush().at(NAME));
            let unpacked = self.unpack(channel, NAME, reader, Layout::Plain);
            let packed = packer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            // A failure of one side also fails the other, and either can be the cause.
            match (packed, unpacked) {
                (Err(packing), Err(unpacking)) => {
                    Err(unpacking.kind.error(format_args!("{unpacking} ({packing})")))
                }
                (packed, unpacked) => packed.and(unpacked),
            }
        })
    }
}
