//! Applies settings sections to the host's own configuration, if the allowlist enables them: host
//! names, time servers and trusted certificate authorities.

use std::path::{Path, PathBuf};
use std::{fs, io};

use peerage_helper_proto::Text;
use serde::Deserialize;
use tracing::info;

use super::exec::Command;
use crate::files::write::FileDraft;

/// Name prefix of our files in a shared directory.
const FILE_PREFIX: &str = "peerage-";

/// Marker lines around our block in a shared file.
const BEGIN: &str = "# begin of peerage: these lines come from the settings of the Data Center";
const END: &str = "# end of peerage";

/// A `[follow.NAME]` table: where a section's rendered texts are written, and the command to run
/// afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SectionTarget {
    /// A file that is owned by peerage and contains nothing but the rendered text.
    file: Option<PathBuf>,
    /// A file shared with other programs, in which the rendered text is a marked block.
    block: Option<PathBuf>,
    /// A directory that gets one file for each rendered text.
    folder: Option<PathBuf>,
    /// The name of the output format to write, if the section renders several. Defaults to the
    /// first.
    form: Option<String>,
    /// The command to run after a change.
    #[serde(default)]
    run: Vec<String>,
    timeout: Option<u64>,
}

impl SectionTarget {
    /// Returns the table's validation error, if any.
    pub(super) fn validation_error(&self) -> Option<&'static str> {
        let paths = Vec::from_iter([&self.file, &self.block, &self.folder].into_iter().flatten());
        match paths[..] {
            [path] if path.is_absolute() => None,
            [_] => Some("names a path that is not absolute"),
            _ => Some("must have exactly one of file, block and folder"),
        }
    }

    /// Returns the command to run after a change.
    pub(super) fn post_change_command(&self) -> Option<Command> {
        let run = self.run.clone();
        (!run.is_empty()).then_some(Command { run, timeout: self.timeout })
    }

    /// Writes these texts to the host, replacing whatever was written before. Returns whether
    /// anything changed.
    pub(super) fn write_texts(&self, texts: &[Text]) -> io::Result<bool> {
        let mut forms: Vec<_> = texts.iter().map(Text::document_name).collect();
        forms.dedup();
        let form = self.form.as_ref().or(forms.first());
        let is_unknown_form = form.is_some_and(|form| !forms.contains(form));
        if is_unknown_form && !texts.is_empty() {
            return Err(io::Error::other(format!("`form` must be one of {}", forms.join(", "))));
        }
        let chosen = texts.iter().filter(|text| Some(&text.document_name()) == form);
        let text = &*chosen.map(|text| text.text.as_str()).collect::<String>();
        match (&self.file, &self.block, &self.folder) {
            // The target of a symlink is emptied instead, so that the link does not dangle.
            (Some(file), _, _) if text.is_empty() && !file.is_symlink() => remove_if_exists(file),
            (Some(file), _, _) => install_if_changed(whole_file_draft(file, text)?),
            (_, Some(file), _) => install_if_changed(FileDraft::edit_existing(file, |old| {
                replace_managed_block(old, text)
            })?),
            (_, _, Some(folder)) => write_folder(folder, texts),
            (None, None, None) => Ok(false),
        }
    }
}

/// Writes one file for each text, and removes our other files. Returns whether anything changed.
fn write_folder(folder: &Path, texts: &[Text]) -> io::Result<bool> {
    let mut is_changed = false;
    let mut names = Vec::new();
    for text in texts {
        let name = format!("{FILE_PREFIX}{}", text.name);
        is_changed |= install_if_changed(whole_file_draft(&folder.join(&name), &text.text)?)?;
        names.push(name);
    }

    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(is_changed),
        entries => entries?,
    };
    for entry in entries {
        let Ok(name) = entry?.file_name().into_string() else { continue };
        if name.starts_with(FILE_PREFIX) && !names.contains(&name) {
            is_changed |= remove_if_exists(&folder.join(name))?;
        }
    }
    Ok(is_changed)
}

fn whole_file_draft(path: &Path, text: &str) -> io::Result<FileDraft> {
    FileDraft::edit_existing(path, |_| Ok(text.into()))
}

/// Installs a file if it differs from the existing one. Returns whether it did.
pub(super) fn install_if_changed(draft: FileDraft) -> io::Result<bool> {
    let differs = draft.differs_from_existing()?;
    if differs {
        draft.write_temp_file()?;
        draft.rename_into_place()?;
        info!("wrote {}", draft.path().display());
    }
    Ok(differs)
}

/// Removes a file. Returns whether it existed.
pub(super) fn remove_if_exists(file: &Path) -> io::Result<bool> {
    match fs::remove_file(file) {
        Ok(()) => {
            info!("removed {}", file.display());
            Ok(true)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns `old` with our block replaced by `block`, or removed if `block` is empty.
fn replace_managed_block(old: &[u8], block: &str) -> io::Result<Vec<u8>> {
    let lines: Vec<&[u8]> = old.split_inclusive(|byte| *byte == b'\n').collect();
    let [begin, end] = [BEGIN, END]
        .map(|marker| lines.iter().position(|line| line.trim_ascii() == marker.as_bytes()));
    let (before, after) = match (begin, end) {
        (Some(begin), Some(end)) if begin < end => (&lines[..begin], &lines[end + 1..]),
        (None, None) => (&lines[..], &lines[lines.len()..]),
        // Without both markers it is unknown which lines are ours.
        _ => {
            return Err(io::Error::other(
                "the block that peerage manages in this file has lost its first or last line: \
                 remove the rest of the block",
            ));
        }
    };
    let mut new = before.concat();
    if !block.is_empty() {
        if !new.is_empty() && !new.ends_with(b"\n") {
            new.push(b'\n');
        }
        for line in [BEGIN].into_iter().chain(block.lines()).chain([END]) {
            new.extend(line.bytes().chain(*b"\n"));
        }
    }
    Ok([new, after.concat()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_is_replaced_in_place_and_removed_cleanly() {
        assert!(
            replace_managed_block(format!("{BEGIN}\n10.0.0.7 mine\n").as_bytes(), "10.0.0.1 a\n")
                .is_err()
        );
        let with_block = |old: &str, block| {
            String::from_utf8(replace_managed_block(old.as_bytes(), block).unwrap()).unwrap()
        };
        let first = with_block("127.0.0.1 localhost\n", "10.0.0.1 a\n");
        assert_eq!(first, format!("127.0.0.1 localhost\n{BEGIN}\n10.0.0.1 a\n{END}\n"));
        let later = with_block(&(first + "::1 localhost\n"), "10.0.0.2 a\n10.0.0.3 b\n");
        assert_eq!(
            later,
            format!("127.0.0.1 localhost\n{BEGIN}\n10.0.0.2 a\n10.0.0.3 b\n{END}\n::1 localhost\n")
        );
        assert_eq!(with_block(&later, ""), "127.0.0.1 localhost\n::1 localhost\n");
    }

    #[test]
    fn lines_outside_the_block_keep_every_byte() {
        let latin1 = b"# B\xfcro\r\n127.0.0.1 localhost\r\n";
        let with_block = replace_managed_block(latin1, "10.0.0.1 a\n").unwrap();
        assert!(with_block.starts_with(latin1));
        assert_eq!(replace_managed_block(&with_block, "").unwrap(), latin1);
    }
}
