//! What the agent asks of its hands, and what they answer: one line of JSON each way on one connection.

mod certs;
mod section;
mod storage;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::guests::{Order, Source, Taken};

pub use certs::{CertFiles, DnsChange, check_webroot_file};
pub use section::Followed;
pub use storage::{Layout, MOUNT_SECONDS, MountUnit, Storage};

/// How long a request may be, in bytes.
pub const REQUEST_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// How long an answer may be, in bytes.
pub const ANSWER_BYTES_MAX: u64 = 64 * 1024;

/// How long a report about guests may be, in bytes.
pub const REPORT_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// A request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Run a listed command to its end.
    Run {
        /// Its name in the list.
        command: String,
        /// What it reads on its standard input.
        input: String,
        /// Whether it may print secrets.
        has_secrets: bool,
        /// The file that it makes a program load. Meanwhile no file stands in that folder that is not judged yet.
        #[serde(default)]
        loads: Option<PathBuf>,
    },
    /// Make a file say something, as a whole.
    Write(NewFile),
    /// Tell whether [`Write`](Self::Write) would change anything.
    Compare(NewFile),
    /// Make the host follow a section of the settings, if root turned that on.
    Follow {
        /// The name of the section.
        section: String,
        /// What is to be said; nothing takes away what was said before.
        texts: Vec<Text>,
        /// Whether the host took these texts before, so that nothing is to be run if they are there.
        is_known: bool,
    },
    /// Tell whether root turned storages on.
    Mounts,
    /// Mount a storage or make its folder, and look whether it answers, if root turned storages on.
    Mount {
        /// Its name.
        id: String,
        /// What its document says.
        storage: Box<Storage>,
    },
    /// Unmount all storages that were mounted so, but for these.
    Unmount {
        /// The storages that stay, by name, each with its folder where that is known.
        but: BTreeMap<String, Option<String>>,
    },
    /// Make `FOLDER/current` lead to the files of a certificate, in one step.
    Deploy(CertFiles),
    /// Listen on the port of http-01. The socket comes with the first byte of the answer (`SCM_RIGHTS`).
    Listen,
    /// Write or remove `ROOT/.well-known/acme-challenge/TOKEN`.
    Webroot {
        /// A listed webroot.
        root: PathBuf,
        /// The token of the challenge.
        token: String,
        /// The key authorization; `None` removes the file.
        text: Option<String>,
    },
    /// Add or remove a value of a TXT record by a listed hook.
    Dns(DnsChange),
    /// Tell the guests of a listed engine. After the answer comes one line of JSON for each
    /// [`Report`](crate::guests::Report), until the agent hangs up.
    Guests {
        /// The engine.
        source: Source,
        /// Where the agent's configuration says that the engine is. Root must have listed the same place.
        place: Option<PathBuf>,
    },
    /// Start or stop a guest of a listed engine.
    Power {
        /// What is to be done.
        order: Order,
        /// As for [`Guests`](Self::Guests).
        place: Option<PathBuf>,
    },
}

/// A text with its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Text {
    /// The name of a file, or of a format.
    pub name: String,
    /// The text.
    pub text: String,
}

/// A file as it is to be.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewFile {
    /// Where: below a listed folder.
    pub path: PathBuf,
    /// What it says.
    pub text: String,
    /// Who may read and write it, as `chmod` takes it.
    pub mode: u32,
    /// The user it belongs to; root where none is named.
    pub owner: Option<String>,
    /// The group it belongs to; root's where none is named.
    pub group: Option<String>,
    /// Whether secrets of the settings stand in it.
    pub has_secrets: bool,
    /// The listed command that judges it. Where its words name `{file}`, it judges the new file before that takes
    /// its place. Otherwise it is run right after that, and the old file comes back if it fails.
    pub check: Option<String>,
}

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// It is done.
    Done {
        /// For a file: whether it said something else before.
        changed: bool,
    },
    /// An engine has taken an order, or has refused it with these words.
    Taken(Result<Taken, String>),
    /// Root did not turn it on.
    Off,
    /// It is not done, and why.
    Failed(String),
}
