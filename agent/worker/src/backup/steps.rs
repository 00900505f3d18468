//! The steps by which a backup is written to a repository of this node.
//!
//! They can come from another node, so none names a path, and no image header is among their data.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use peerage_guest::vm::{BackupName, BackupReport, JobOrder, VmId};
use peerage_vm::Result;
use peerage_vm::backup::{BackupFile, Catalog, Manifest, ROOTFS_FILE, data_files};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tracing::warn;

use super::copy::DiskCopy;
use super::maintenance::verify_and_prune;
use super::repository::Repository;
use super::storage_thread::StorageThread;
use crate::channel::peer::unexpected_message;
use crate::error::AtPath as _;
use crate::state::durable;
use crate::storage::{files, space};
use crate::worker::Worker;

/// How many of the newest backups the next one is compared with. It bounds the size of a reply.
const CATALOG_ENTRIES_MAX: usize = 256;
const BUFFER_BYTES: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    /// Does nothing. Its reply shows that the storage may be used.
    Check,
    /// Keeps all nodes from deleting the guest's backups.
    Lock,
    /// Discards incomplete backups. Returns the `Catalog`, and the names that are taken.
    Open,
    /// Makes the commit of a backup durable.
    Sync(BackupName),
    /// Creates a backup with these small files. Returns the `BackupFile` of each, by its name.
    Begin {
        name: BackupName,
        files: BTreeMap<String, Vec<u8>>,
    },
    /// Reads a disk from the NBD server at the data connection. Returns its `BackupFile`.
    CopyDisk(Box<DiskCopy>),
    /// Stores the data connection as a container's archive. Returns its `BackupFile`.
    CopyRootfs(BackupName),
    Commit(BackupName, Box<Manifest>),
    /// Does the work that needs no guest: upload, copy, verification and pruning. Returns the
    /// `BackupReport`.
    Finish(BackupName, Option<JobOrder>),
}

impl Step {
    pub(super) fn reads_data(&self) -> bool {
        matches!(self, Self::CopyDisk(_) | Self::CopyRootfs(_))
    }
}

/// Carries the steps out, on the thread of the storage.
pub(super) struct Writer<'w> {
    worker: &'w Worker,
    vm: VmId,
    thread: StorageThread,
}

impl<'w> Writer<'w> {
    pub(super) fn start(worker: &'w Worker, storage: &str, vm: &VmId) -> Result<Self> {
        Ok(Self { worker, vm: vm.clone(), thread: StorageThread::start(worker, storage, vm)? })
    }

    pub(super) fn perform(
        &self,
        check: impl Fn() -> Result<()>,
        step: Step,
        data: Option<UnixStream>,
    ) -> Result<Value> {
        if let Step::Finish(name, job) = step {
            return Ok(json!(self.finish(name, job)?));
        }
        let cluster = self.worker.context.cluster.clone();
        self.thread.run_while(check, move |repository| perform(repository, &cluster, step, data))
    }

    pub(super) fn discard(&self, name: &BackupName) -> Result<()> {
        let name = name.clone();
        self.thread.clean_up(move |repository| repository.discard(&name))
    }

    /// The backup is committed, so a failure of its copy or of the pruning is only a problem in the
    /// report. The copy comes first, while the repository's lock is still shared.
    fn finish(&self, name: BackupName, job: Option<JobOrder>) -> Result<BackupReport> {
        self.thread.run(Repository::upload_staged)?;
        let copy = match &job {
            Some(job @ JobOrder { copy_to: Some(storage), .. }) => {
                Some(self.copy(&name, job, storage))
            }
            _ => None,
        };

        let mut report = self.thread.run(move |repository| maintain(repository, name, job))?;
        match copy {
            Some(Ok(copy)) => {
                report.problem = report.problem.or_else(|| copy.problem.clone());
                report.copy = Some(Box::new(copy));
            }
            Some(Err(why)) => {
                report.problem = Some(format!("the backup was made, but not copied: {why}"));
            }
            None => {}
        }
        Ok(report)
    }

    fn copy(&self, name: &BackupName, job: &JobOrder, storage: &str) -> Result<BackupReport> {
        let tip = name.clone();
        let chain = self.thread.run(move |repository| repository.open_chain(&tip))?;
        let name = name.clone();
        let job = job.clone();
        StorageThread::start(self.worker, storage, &self.vm)?.run(move |repository| {
            repository.upload_copy(&chain)?;
            maintain(repository, name, Some(job))
        })
    }
}

fn perform(
    repository: &mut Repository,
    cluster: &str,
    step: Step,
    data: Option<UnixStream>,
) -> Result<Value> {
    Ok(match (step, data) {
        (Step::Check, _) => Value::Null,
        (Step::Lock, _) => {
            repository.lock_for_writing()?;
            // This retries an upload that has failed, before its backup is needed as a base.
            json!(repository.upload_staged()?)
        }
        (Step::Open, _) => json!(open(repository, cluster)?),
        (Step::Sync(name), _) => json!(repository.sync(&name)?),
        (Step::Begin { name, files }, _) => json!(begin(repository, &name, files)?),
        (Step::CopyDisk(copy), Some(stream)) => json!(copy.run(repository, stream)?),
        (Step::CopyRootfs(name), Some(stream)) => json!(copy_rootfs(repository, &name, stream)?),
        (Step::Commit(name, manifest), _) => {
            repository.check_images(&name, &manifest)?;
            json!(repository.commit(&name, &manifest)?)
        }
        _ => return Err(unexpected_message()),
    })
}

/// Reads the catalog, and discards what this cluster's interrupted backups and deletions have left.
fn open(repository: &Repository, cluster: &str) -> Result<(Catalog, Vec<BackupName>)> {
    let mut catalog = repository.catalog()?;
    // A backup's name is its time in UTC, followed by the start of its cluster's ID.
    let suffix = format!("Z-{cluster:.8}");
    for name in repository.names()? {
        if name.as_str().ends_with(&suffix) && !catalog.0.contains_key(&name) {
            repository.discard(&name)?;
        }
    }

    while catalog.0.len() > CATALOG_ENTRIES_MAX {
        catalog.0.pop_first();
    }
    Ok((catalog, repository.names()?))
}

fn begin(
    repository: &Repository,
    name: &BackupName,
    files: BTreeMap<String, Vec<u8>>,
) -> Result<BTreeMap<String, BackupFile>> {
    let has_known_files = files.keys().all(|file| data_files().any(|known| known == *file));
    if !has_known_files || repository.names()?.contains(name) {
        return Err(unexpected_message());
    }
    repository.begin(name)?;
    let mut written = BTreeMap::new();
    for (file_name, bytes) in files {
        let file = repository.write(name, &file_name, &bytes)?;
        written.insert(file_name, file);
    }
    Ok(written)
}

fn copy_rootfs(
    repository: &Repository,
    name: &BackupName,
    mut archive: UnixStream,
) -> Result<BackupFile> {
    let location = repository.file(name, ROOTFS_FILE);
    let path = location.path();
    let mut file = files::open(&location, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
    let mut hasher = blake3::Hasher::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let length = archive.read(&mut buffer).at(&path)?;
        if length == 0 {
            break;
        }
        // Guests can be on the same storage, and would stop if it were full.
        if space::free_bytes_around(&file, &path).is_ok_and(|free| free < length as u64) {
            return Err(std::io::ErrorKind::StorageFull).at(&path);
        }
        file.write_all(&buffer[..length]).at(&path)?;
        hasher.update(&buffer[..length]);
        repository.note_progress_and_check_cancelled()?;
    }
    durable::sync_file(&file, &path)?;
    Ok(BackupFile { bytes: hasher.count(), blake3: hasher.finalize().to_string() })
}

/// Verifies and prunes if a job has ordered the backup, and lists the remaining backups.
fn maintain(
    repository: &mut Repository,
    created: BackupName,
    job: Option<JobOrder>,
) -> Result<BackupReport> {
    let mut problem = None;
    if let Some(job) = &job
        && let Err(error) = verify_and_prune(repository, job, &created)
    {
        warn!(vm = %repository.vm, %error, "cannot verify and prune the backups");
        problem = Some(error.message);
    }
    Ok(BackupReport {
        backups: repository.catalog()?.to_api(&repository.storage, &repository.vm),
        created: Some(created),
        problem,
        ..BackupReport::default()
    })
}
