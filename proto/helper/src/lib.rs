//! The protocol between the agent and its privileged helper: one JSON line in each direction per
//! connection.

mod certs;
mod command_error;
mod files;
mod host;
mod section;

use std::collections::BTreeMap;
use std::path::PathBuf;

pub use certs::{CertFiles, CertRequestError, DnsChange, check_webroot_file};
pub use command_error::CommandError;
pub use files::{FileAttributes, FileError, FilesOutcome, FilesRequest, GeneratedFile};
pub use host::{BackupUpload, HostRequest, HostResponse};
use peerage_inventory::Source;
use peerage_storage::Storage;
pub use section::HostConfigKind;
use serde::{Deserialize, Serialize};

/// Maximum size of a request, in bytes.
pub const REQUEST_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Maximum size of a response, in bytes.
pub const RESPONSE_BYTES_MAX: u64 = 64 * 1024;

/// Maximum size of a guest report, in bytes.
pub const REPORT_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// A request to the helper.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Run an allowlisted command to completion.
    Run {
        /// The command's name in the allowlist.
        command: String,
        /// The command's standard input.
        input: String,
        /// Whether the output may contain secrets.
        has_secrets: bool,
        /// The file that the command makes a service load. While the command runs, the helper
        /// ensures that this file's directory contains no new file that has not passed validation
        /// yet.
        #[serde(default)]
        loads: Option<PathBuf>,
    },
    /// Apply a settings section to the host, if root has enabled that.
    Follow {
        /// The name of the section.
        section: String,
        /// The rendered contents. An empty list removes what was written before.
        texts: Vec<Text>,
        /// Whether these contents were applied before. If so, and they are still in place, the
        /// helper runs no command.
        is_known: bool,
    },
    /// Report whether root has enabled storage management.
    Mounts,
    /// Mount a storage or create its directory, and check that it responds, if root has enabled
    /// storage management.
    Mount {
        /// The storage name.
        id: String,
        /// The storage's settings.
        storage: Box<Storage>,
    },
    /// Unmount all storages that the helper has mounted, except the given ones.
    Unmount {
        /// The storages to keep, by name, each with its mount point if known.
        but: BTreeMap<String, Option<String>>,
    },
    /// Atomically point `FOLDER/current` at the files of a certificate.
    Deploy(CertFiles),
    /// Listen on the http-01 port. The socket is passed with the first byte of the response
    /// (`SCM_RIGHTS`).
    Listen,
    /// Write or remove `ROOT/.well-known/acme-challenge/TOKEN`.
    Webroot {
        /// An allowlisted webroot.
        root: PathBuf,
        /// The token of the challenge.
        token: String,
        /// The key authorization; `None` removes the file.
        text: Option<String>,
    },
    /// Add or remove a TXT record value through an allowlisted hook.
    Dns(DnsChange),
    /// Stream the guests of an allowlisted engine. The response is followed by one JSON line per
    /// [`Report`](peerage_inventory::Report), until the agent disconnects.
    Guests {
        /// The engine.
        source: Source,
        /// The engine's path in the agent's configuration. It must match the path in the allowlist.
        place: Option<PathBuf>,
    },
}

/// Named text content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Text {
    /// The name of a file, or of a format.
    pub name: String,
    /// The content.
    pub text: String,
}

/// The desired state of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewFile {
    /// The path, which must be under an allowlisted directory.
    pub path: PathBuf,
    /// The file's contents.
    pub text: String,
    /// The permission bits, as for `chmod`.
    pub mode: u32,
    /// The owning user; defaults to root.
    pub owner: Option<String>,
    /// The owning group; defaults to root's group.
    pub group: Option<String>,
    /// Whether the file contains secrets from the settings.
    pub has_secrets: bool,
    /// The allowlisted command that validates the file. If its arguments contain `{file}`, it
    /// checks the new file before installation. Otherwise it runs right after installation, and the
    /// old file is restored if it fails.
    pub check: Option<String>,
}

/// A response from the helper.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HelperResponse {
    /// The request succeeded.
    Done {
        /// For a file: whether its previous contents differed.
        changed: bool,
    },
    /// A [`Request::Run`] has failed.
    CommandFailed(CommandError),
    /// Root has not enabled this feature.
    Off,
    /// The request failed, for the given reason.
    Failed(String),
}
