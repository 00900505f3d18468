//! Installs the generated files of one program together, provided that their checks accept them.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use peerage_helper_proto::{CommandError, FileError, FilesOutcome, GeneratedFile};
use tracing::{info, warn};

use super::allowlist::Allowlist;
use super::exec::{self, Command, RunOptions, run_command};
use crate::error::RequestError;
use crate::files::run_blocking;
use crate::files::write::FileDraft;

/// A file that differs from the one on disk.
struct ChangedFile<'a> {
    draft: Arc<FileDraft>,
    /// The command that validates it, with its name.
    check: Option<(String, &'a Command)>,
}

/// Installs the files that differ, or with `is_dry_run` only finds them. The caller must hold the
/// locks of their directories.
pub(super) async fn install_files(
    allowlist: &Allowlist,
    files: Vec<GeneratedFile>,
    is_dry_run: bool,
) -> FilesOutcome {
    let has_secrets = files.iter().any(|staged| staged.file.has_secrets || staged.hides_output);
    let mut results = Vec::new();
    let mut changed = Vec::new();
    let mut paths = BTreeSet::new();
    for file in files {
        let is_repeated = !paths.insert(file.file.path.clone());
        let prepared = if is_repeated {
            Err(RequestError::Invalid(format!("{} is given twice", file.file.path.display())))
        } else {
            prepare(allowlist, file, is_dry_run).await
        };
        match prepared {
            Ok(changed_file) => {
                results.push(Ok(changed_file.is_some()));
                changed.extend(changed_file);
            }
            Err(why) => {
                warn!("not done: {why}");
                results.push(Err(FileError(why.to_string())));
            }
        }
    }
    if is_dry_run || changed.is_empty() {
        return FilesOutcome { files: results, rejection: None, output: None };
    }

    let (rejection, output) = match replace_and_check(&changed, has_secrets).await {
        Ok(()) => (commit(&changed).await, String::new()),
        Err(error) => (Some(roll_back(&changed, &error.message).await), error.output),
    };
    if let Some(why) = &rejection {
        warn!("not done: {why}");
    }
    FilesOutcome { files: results, rejection, output: Some(output) }
}

/// Removes the backups of files that were accepted. Returns what has failed, if anything.
async fn commit(files: &[ChangedFile<'_>]) -> Option<String> {
    let mut rejection = None;
    for ChangedFile { draft, .. } in files {
        let _ = run_draft_step(draft, FileDraft::remove_temp_file).await;
        match (run_draft_step(draft, FileDraft::remove_backup).await, &mut rejection) {
            (Ok(()), None) => info!("wrote {}", draft.path().display()),
            (Ok(()), Some(_)) => {}
            (Err(why), Some(rejection)) => *rejection = format!("{why}; {rejection}"),
            (Err(why), None) => rejection = Some(why.message),
        }
    }
    rejection
}

/// Restores the previous files. Returns the rejection, after any failures of the restore.
async fn roll_back(files: &[ChangedFile<'_>], why: &str) -> String {
    let mut rejection = match files {
        [only] => format!("{} was not changed: {why}", only.draft.path().display()),
        _ => format!("none of the {} files of this program was changed: {why}", files.len()),
    };
    for ChangedFile { draft, .. } in files {
        let _ = run_draft_step(draft, FileDraft::remove_temp_file).await;
        if let Err(why) = run_draft_step(draft, FileDraft::restore_previous).await {
            rejection = format!("{why}; {rejection}");
        }
    }
    rejection
}

/// Validates the request for one file. Returns `None` if the file is up to date.
async fn prepare(
    allowlist: &Allowlist,
    generated: GeneratedFile,
    is_dry_run: bool,
) -> Result<Option<ChangedFile<'_>>, RequestError> {
    let GeneratedFile { file, inherited, .. } = generated;
    let check = match &file.check {
        Some(name) => Some((name.clone(), allowlist.find_command(name)?)),
        None => None,
    };
    let folder = allowlist.dir_containing(&file.path, file.has_secrets)?.path.clone();
    check_path_characters(&file.path)?;
    let forbidden_bits = if file.has_secrets { !0o770 } else { !0o777 };
    if file.mode & forbidden_bits != 0 {
        return Err(RequestError::Invalid(format!(
            "{} cannot have the mode {:04o}: setuid, setgid and sticky bits are not allowed, and a \
             file with secrets must not be accessible to all users",
            file.path.display(),
            file.mode
        )));
    }
    let draft = run_blocking(file.path.clone(), move |_| {
        let mut draft = FileDraft::new(&folder, file)?;
        if !is_dry_run {
            // Roll back any unvalidated file that a killed helper process left in place.
            draft.restore_previous()?;
        }
        draft.inherit_from_existing(inherited)?;
        Ok(draft.differs_from_existing()?.then_some(draft))
    });
    Ok(draft.await?.map(|draft| ChangedFile { draft: Arc::new(draft), check }))
}

/// Replaces the files, and keeps the previous ones as backups. A check that takes a file runs before
/// any is replaced. Each other check runs once, after all are.
async fn replace_and_check(
    files: &[ChangedFile<'_>],
    has_secrets: bool,
) -> Result<(), CommandError> {
    let options = RunOptions { has_secrets, reports_all_output: true, ..RunOptions::default() };
    for file in files {
        run_draft_step(&file.draft, FileDraft::write_temp_file).await?;
    }

    let mut later_checks = Vec::new();
    for ChangedFile { draft, check } in files {
        let Some((name, command)) = check else { continue };
        if checks_before_install(command) {
            let temp_path = draft.temp_path();
            run_command(name, command, RunOptions { file: Some(&temp_path), ..options }).await?;
        } else if !later_checks.contains(&(name, command)) {
            later_checks.push((name, command));
        }
    }

    // A single rename needs no backup, because nothing after it can fail.
    let needs_backup = files.len() > 1 || !later_checks.is_empty();
    for file in files {
        if needs_backup {
            run_draft_step(&file.draft, FileDraft::back_up_previous).await?;
        }
        run_draft_step(&file.draft, FileDraft::rename_into_place).await?;
    }
    for (name, command) in later_checks {
        run_command(name, command, options).await?;
    }
    Ok(())
}

/// Rejects a path with characters that are unsafe in a command line or in the log.
pub(super) fn check_path_characters(path: &Path) -> Result<(), RequestError> {
    let is_plain = path.to_str().is_some_and(|path| {
        path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+@:".contains(c))
    });
    if !is_plain {
        let path = path.display();
        return Err(RequestError::Invalid(format!(
            "{path} may only contain letters, digits and . _ - + @ :"
        )));
    }
    Ok(())
}

/// Returns whether a check command validates the new file before it is installed.
fn checks_before_install(command: &Command) -> bool {
    command.run.iter().any(|word| word.contains(exec::FILE_PLACEHOLDER))
}

/// Runs one method of a [`FileDraft`] on a blocking thread.
async fn run_draft_step<T: Send + 'static>(
    draft: &Arc<FileDraft>,
    step: fn(&FileDraft) -> io::Result<T>,
) -> Result<T, CommandError> {
    let shared_draft = draft.clone();
    let done = run_blocking(draft.path(), move |_| step(&shared_draft)).await;
    done.map_err(|error| error.to_string().into())
}
