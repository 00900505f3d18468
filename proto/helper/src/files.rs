//! The request that installs the generated files of one program together.

use serde::{Deserialize, Serialize};

use super::{CommandError, NewFile};

/// A request to the helper about generated files. It shares the socket with
/// [`Request`](super::Request), and is answered with a [`FilesOutcome`] or a
/// [`HelperResponse::Failed`](super::HelperResponse::Failed).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FilesRequest {
    /// Write all files and then run their checks. If a check fails, none of the files changes.
    InstallFiles(Vec<GeneratedFile>),
    /// Report whether installing each file would change it.
    CompareFiles(Vec<GeneratedFile>),
}

/// A file, and what it takes over from an existing one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GeneratedFile {
    /// The file.
    pub file: NewFile,
    /// The attributes for which `file` gives only the default.
    pub inherited: FileAttributes,
    /// Whether the output of its check could quote secrets from another file.
    pub hides_output: bool,
}

/// A set of attributes of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileAttributes {
    /// The owning user.
    pub owner: bool,
    /// The owning group.
    pub group: bool,
    /// The permission bits.
    pub mode: bool,
}

/// Why one file cannot be written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(transparent)]
#[error("{0}")]
pub struct FileError(pub String);

/// The response to a [`FilesRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesOutcome {
    /// For each file, whether it differed or why it cannot be written. Such a file does not keep the
    /// others from being installed.
    pub files: Vec<Result<bool, FileError>>,
    /// Why none of the files that differed was installed.
    pub rejection: Option<String>,
    /// The output of the check that has rejected them. A helper of 0.4 has it in `rejection`.
    #[serde(default)]
    pub output: Option<String>,
}

impl FilesOutcome {
    /// Returns why none of the files that differed was installed.
    pub fn error(&self) -> Option<CommandError> {
        let message = self.rejection.clone()?;
        Some(match self.output.clone() {
            Some(output) => CommandError { message, output },
            None => CommandError::unseparated(message),
        })
    }
}
