//! Uploads a backup with its chain as one snapshot, and checks what restic has stored.
//!
//! restic's exit code is not enough: it reports success for a snapshot that lacks a file.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::process::Stdio;
use std::thread;

use peerage_base::restic::ResticError;
use peerage_guest::vm::{BackupName, VmId};
use peerage_vm::{Result, fail};
use serde::Deserialize;
use tracing::info;

use super::mount::{Process, read_start};
use super::snapshot::{REJECTION_TAG, name_tag};
use super::{Mirror, TAG, is_backup_file};
use crate::channel::Channel;
use crate::error::{AtPath as _, OrLog as _};

/// The file that marks a directory of the mirror as a backup that has yet to be uploaded.
pub(super) const STAGED: &str = "staged";

/// A committed backup and its bases, in a directory of this node.
pub(crate) struct Chain {
    /// The guest's directory.
    pub(crate) dir: OwnedFd,
    pub(crate) guest_name: String,
    /// The backup, and then its ancestors.
    pub(crate) names: Vec<BackupName>,
}

/// A line of `restic backup --json`: its progress, or at the end its summary.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Message {
    total_bytes: u64,
    bytes_done: u64,
    snapshot_id: Option<String>,
    files_unmodified: u64,
    total_files_processed: u64,
    total_bytes_processed: u64,
    data_added: u64,
}

/// What a snapshot must contain.
#[derive(Default)]
struct Contents {
    files: u64,
    bytes: u64,
    /// How many of the files belong to the bases.
    base_files: u64,
    /// The options that leave all other files out.
    exclusions: Vec<String>,
}

impl Mirror {
    /// Marks a new directory of the mirror as staged.
    pub(crate) fn stage(&self, vm: &VmId, name: &BackupName) -> Result<()> {
        let path = format!("{}/{STAGED}", self.backup_dir(vm, name));
        File::create(&path).at(&path).map(drop)
    }

    /// Returns the backups that are staged, whether or not they are complete.
    pub(crate) fn staged(&self, vm: &VmId) -> Vec<BackupName> {
        let entries = fs::read_dir(format!("{}/{vm}", self.root().path()));
        let dirs = entries.into_iter().flatten().flatten();
        let staged = dirs.filter(|dir| dir.path().join(STAGED).exists());
        staged.filter_map(|dir| dir.file_name().to_str()?.parse().ok()).collect()
    }

    /// Deletes the mirror's directory of a backup. If the repository has it, it is fetched again.
    pub(crate) fn evict(&self, vm: &VmId, name: &BackupName) -> Result<()> {
        let dir = self.backup_dir(vm, name);
        crate::error::optional(fs::remove_dir_all(&dir).at(&dir)).map(drop)
    }

    /// Stores a chain, unless the repository has its snapshot. With `has_placeholders`, the bases
    /// must come from the repository. The error is `Failed` if a retry cannot succeed.
    pub(crate) fn upload(
        &self,
        vm: &VmId,
        chain: &Chain,
        has_placeholders: bool,
        channel: &Channel,
        on_progress: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        let tip = &chain.names[0];
        let mut holders = self.holders(vm)?;
        if holders.contains_key(tip) {
            return Ok(());
        }
        let parent = chain.names.get(1).and_then(|base| holders.remove(base));
        let has_placeholders = has_placeholders && chain.names.len() > 1;
        if has_placeholders && parent.is_none() {
            fail!(Failed, "the backup is based on {link}, which is missing", link = chain.names[1]);
        }

        // The descriptor keeps a link on the storage from leading restic elsewhere.
        let dir = format!("/proc/{}/fd/{}", std::process::id(), chain.dir.as_raw_fd());
        let contents = Contents::read(&dir, &chain.names)?;
        let tags = format!("{TAG},{}", name_tag(&chain.guest_name));
        let mut arguments = vec!["backup", "--json", "--ignore-inode", "--tag", &tags];
        arguments.extend(["--host", vm.as_str()]);
        arguments.extend(parent.iter().flat_map(|parent| ["--parent", &parent.id]));
        arguments.extend(contents.exclusions.iter().map(String::as_str));
        arguments.extend(chain.names.iter().map(BackupName::as_str));

        channel.report(format_args!("uploading the backup {tip} to {}", self.storage));
        self.reset();
        let summary = self.unlocking(|| self.run_backup(&dir, &arguments, channel, on_progress));
        channel.check_cancelled()?;
        let summary = summary?;
        info!(%vm, backup = %tip, bytes = summary.data_added, "backup uploaded");

        let is_whole = summary.total_files_processed == contents.files
            && summary.total_bytes_processed == contents.bytes
            && (!has_placeholders || summary.files_unmodified == contents.base_files);
        if !is_whole {
            self.reject(vm, &summary.snapshot_id.unwrap_or_default())
                .or_log("cannot reject the snapshot");
            fail!(
                Failed,
                "restic has not stored all files of the backup {tip}: run `restic check` on the \
                 repository"
            );
        }
        Ok(())
    }

    /// Hides an incomplete snapshot from all nodes. The server may refuse to delete it, but not to store
    /// another snapshot that names it.
    fn reject(&self, vm: &VmId, id: &str) -> std::result::Result<(), ResticError> {
        let tags = format!("{TAG},{REJECTION_TAG}{id}");
        let arguments = ["backup", "--stdin", "--host", vm.as_str(), "--tag", &tags];
        self.restic.run_with_input(&arguments, id.as_bytes(), self.timeout)?;
        self.restic.run(&["forget", id], self.timeout).map(drop)
    }

    /// Runs restic, and returns its summary if it has made a snapshot, even an incomplete one.
    fn run_backup(
        &self,
        dir: &str,
        arguments: &[&str],
        channel: &Channel,
        on_progress: &dyn Fn() -> Result<()>,
    ) -> std::result::Result<Message, ResticError> {
        let mut command = self.restic.command(arguments);
        command.current_dir(dir).env("RESTIC_PROGRESS_FPS", "2");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = Process(command.spawn()?);
        let stderr = process.0.stderr.take();
        let errors = thread::spawn(move || stderr.map(read_start));

        let mut bytes_done = 0;
        let mut summary = None;
        for line in process.0.stdout.take().into_iter().flat_map(|out| BufReader::new(out).lines())
        {
            let message: Message = serde_json::from_str(&line?).unwrap_or_default();
            // restic also reports while it waits for its server, which is no progress.
            if message.bytes_done > bytes_done {
                bytes_done = message.bytes_done;
                channel.progress(bytes_done, message.total_bytes);
                on_progress().map_err(std::io::Error::other)?;
            }
            channel.check_cancelled().map_err(std::io::Error::other)?;
            if message.snapshot_id.is_some() {
                summary = Some(message);
            }
        }
        process.0.wait()?;
        let stderr = errors.join().ok().flatten().unwrap_or_default();
        summary.ok_or_else(|| ResticError::from_stderr(&stderr))
    }
}

impl Contents {
    fn read(dir: &str, names: &[BackupName]) -> Result<Self> {
        let mut contents = Self::default();
        for (depth, name) in names.iter().enumerate() {
            for entry in fs::read_dir(format!("{dir}/{name}")).at(name)? {
                let entry = entry.at(name)?;
                let file_name = entry.file_name().to_string_lossy().into_owned();
                if is_backup_file(&file_name) {
                    contents.files += 1;
                    contents.bytes += entry.metadata().at(name)?.len();
                    contents.base_files += u64::from(depth > 0);
                } else {
                    let pattern = file_name.replace(['*', '[', '\\'], "?");
                    contents.exclusions.push(format!("--exclude={name}/{pattern}"));
                }
            }
        }
        Ok(contents)
    }
}
