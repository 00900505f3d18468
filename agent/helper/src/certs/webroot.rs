//! Publishes http-01 challenge responses as files for a web server on the host.

use std::io;
use std::path::{Path, PathBuf};

use peerage_helper_proto::{NewFile, check_webroot_file};
use serde::Deserialize;
use tracing::info;

use crate::files::nofollow;
use crate::files::write::FileDraft;

/// Directory of the challenge responses within a webroot (RFC 8555, section 8.3).
const CHALLENGES: &str = ".well-known/acme-challenge";

/// The `[webroot]` table of the allowlist.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Webroots {
    pub(crate) folders: Vec<PathBuf>,
}

/// Writes the response for a token, or removes it if `text` is `None`. Returns whether anything
/// changed.
///
/// # Errors
/// If the token or the text is invalid, the path contains a symlink, or the directory is full.
pub(crate) fn publish_challenge_response(
    root: &Path,
    token: &str,
    text: Option<String>,
) -> io::Result<bool> {
    check_webroot_file(token, text.as_deref()).map_err(io::Error::other)?;
    let root_dir = nofollow::open_allowlisted_dir(root)?;
    let is_added = text.is_some();
    let folder = match nofollow::open_descendant_dir(root_dir, Path::new(CHALLENGES), is_added) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !is_added => return Ok(false),
        folder => nofollow::reopen_readable(folder?)?,
    };
    let path = root.join(CHALLENGES).join(token);
    let Some(text) = text else {
        let was_there = nofollow::unlink_if_exists(&folder, token)?;
        if was_there {
            info!("removed {}", path.display());
        }
        return Ok(was_there);
    };
    let draft =
        FileDraft::in_open_dir(&folder, NewFile { path, text, mode: 0o644, ..NewFile::default() })?;
    if !draft.differs_from_existing()? {
        return Ok(false);
    }
    // The listing only enforces a limit: it fails if the directory has too many entries, so the
    // agent cannot fill the disk with responses.
    nofollow::list_names(&folder)?;
    draft.write_temp_file()?;
    draft.rename_into_place()?;
    info!("wrote {}", draft.path().display());
    Ok(true)
}
