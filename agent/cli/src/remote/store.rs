//! The file with a user's saved logins. It holds tokens, so only its owner may read it.

use std::fmt::Display;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::Path;

use peerage_api::{ApiError, ErrorCode};
use peerage_base::atomic_file::Replacement;
use serde::{Deserialize, Serialize};

use crate::client::https::{ApiToken, ServerUrl, Trust};

/// Maximum size of the file, in bytes.
const BYTES_MAX: u64 = 16 << 20;

/// A token, bound to one server and its certificate.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Login {
    pub(super) url: ServerUrl,
    pub(super) token: ApiToken,
    pub(super) trust: Trust,
    /// Whether the user wants it to take precedence over an agent on this machine.
    #[serde(default)]
    pub(super) overrides_agent: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SavedLogins {
    /// The login that commands use unless `PEERAGE_URL` names another.
    #[serde(default)]
    pub(super) current: Option<ServerUrl>,
    #[serde(default)]
    pub(super) logins: Vec<Login>,
}

impl SavedLogins {
    /// Reads the file. There are no logins if it is missing or belongs to another user, as under
    /// `sudo -E`.
    pub(super) fn read(path: &Path) -> Result<Self, ApiError> {
        let Ok(metadata) = fs::metadata(path) else { return Ok(Self::default()) };
        if metadata.uid() != rustix::process::geteuid().as_raw() {
            return Ok(Self::default());
        }
        let name = path.display();
        if metadata.mode() & 0o077 != 0 {
            let message = format!("other users have access to the tokens in {name}");
            return Err(ApiError::new(ErrorCode::Refused, message).hint(format!(
                "run `chmod 600 {name}`, and replace the tokens if they were read"
            )));
        }

        let file = File::open(path).map_err(|error| file_error("read", path, &error))?;
        serde_json::from_reader(BufReader::new(file.take(BYTES_MAX))).map_err(|error| {
            // The parser's message can quote a token.
            let message = format!("{name} is damaged in line {}", error.line());
            ApiError::new(ErrorCode::Failed, message).hint("delete it, and log in again")
        })
    }

    /// Replaces the file, or deletes it if no login is left.
    pub(super) fn write(&self, path: &Path) -> Result<(), ApiError> {
        self.try_write(path).map_err(|error| file_error("write", path, &error))
    }

    fn try_write(&self, path: &Path) -> io::Result<()> {
        let user = rustix::process::geteuid().as_raw();
        if fs::metadata(path).is_ok_and(|metadata| metadata.uid() != user) {
            return Err(io::Error::other("it belongs to another user"));
        }
        if self.logins.is_empty() {
            return fs::remove_file(path);
        }
        if let Some(directory) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        let temp_path = path.with_extension(std::process::id().to_string());
        Replacement::new(path)
            .temp_path(temp_path)
            .mode(0o600)
            .write(&serde_json::to_vec_pretty(self)?)
    }

    pub(super) fn find(&self, url: &ServerUrl) -> Option<&Login> {
        self.logins.iter().find(|login| login.url == *url)
    }

    pub(super) fn current(&self) -> Option<&Login> {
        self.find(self.current.as_ref()?)
    }

    /// Adds or replaces a login, and makes it the current one.
    pub(super) fn insert(&mut self, login: Login) {
        self.remove(&login.url);
        self.current = Some(login.url.clone());
        self.logins.push(login);
    }

    /// Removes a login. No other becomes the current one, which would redirect the next command.
    pub(super) fn remove(&mut self, url: &ServerUrl) {
        self.logins.retain(|login| login.url != *url);
        self.current.take_if(|current| current == url);
    }
}

fn file_error(verb: &str, path: &Path, error: &dyn Display) -> ApiError {
    ApiError::new(ErrorCode::Failed, format!("cannot {verb} {}: {error}", path.display()))
}
