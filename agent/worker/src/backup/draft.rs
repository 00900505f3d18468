//! A backup from the choice of its name until its commit. These steps are the same for each kind of
//! guest, whose back end writes the files in between.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use peerage_guest::vm::{BackupName, BackupOrder, BackupOrigin};
use peerage_vm::Result;
use peerage_vm::backup::{Catalog, Manifest, SavedGuest, backup_name};
use peerage_vm::format::FIRST_FORMAT;
use tracing::{info, warn};

use super::destination::Destination;
use super::steps::Step;
use crate::worker::{Worker, now_ms};

/// A backup that has a name, and is not committed yet.
pub(crate) struct Draft<'a> {
    pub(super) worker: &'a Worker,
    pub(super) order: &'a BackupOrder,
    pub(super) destination: &'a Destination<'a>,
    pub(super) name: BackupName,
    time_ms: u64,
}

impl<'a> Draft<'a> {
    /// Names a backup after the current second. Waits for the next one if that name is taken.
    pub(super) fn begin(
        worker: &'a Worker,
        order: &'a BackupOrder,
        destination: &'a Destination<'a>,
        taken_names: &[BackupName],
    ) -> Result<Self> {
        loop {
            let time_ms = now_ms();
            let name = backup_name(&worker.context.cluster, time_ms)?;
            if !taken_names.contains(&name) {
                info!(vm = %order.vm, backup = %name, "backup begun");
                return Ok(Self { worker, order, destination, name, time_ms });
            }
            worker.channel.check_cancelled()?;
            thread::sleep(Duration::from_millis(1000 - time_ms % 1000));
        }
    }

    /// Returns the manifest of a full backup that has no files yet.
    pub(super) fn manifest(&self, catalog: &Catalog, guest: SavedGuest) -> Manifest {
        let context = self.worker.context.clone();
        let job = self.order.job.as_ref();
        Manifest {
            // The commit replaces this with the lowest format that can express the guest.
            format: FIRST_FORMAT,
            origin: BackupOrigin {
                time_ms: self.time_ms,
                cluster: context.cluster,
                node: context.node,
                node_id: context.node_id,
                job: job.map(|job| job.id.clone()),
                ..BackupOrigin::default()
            },
            run_ms: job.map(|job| job.run_ms),
            sequence: Some(catalog.next_sequence()),
            bitmap: None,
            guest,
            identity: self.order.identity.clone(),
            excluded_disks: BTreeSet::new(),
            files: BTreeMap::new(),
        }
    }

    /// Commits the backup if its files were `written`. If they were not, or if the commit fails,
    /// deletes them.
    pub(super) fn commit_or_discard(&self, written: Result<Manifest>) -> Result<()> {
        let committed = written.and_then(|manifest| self.commit(manifest));
        match &committed {
            Ok(()) => info!(vm = %self.order.vm, backup = %self.name, "backup committed"),
            Err(error) => {
                warn!(vm = %self.order.vm, backup = %self.name, %error, "backup failed");
                self.destination.discard(&self.name);
            }
        }
        committed
    }

    fn commit(&self, manifest: Manifest) -> Result<()> {
        self.destination.run(Step::Commit(self.name.clone(), manifest.into()))
    }
}
