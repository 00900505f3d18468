//! Decides whether a command goes to the local agent or to a server.
//!
//! The first of these applies: `--socket`; `PEERAGE_URL` or `PEERAGE_SOCKET`; the current saved
//! login; the local agent. On a machine with an agent, a login counts only if a user other than
//! root has asked for that, so it cannot redirect a node's scripts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use peerage_api::{ApiError, ErrorCode};

use super::store::{Login, SavedLogins};
use crate::client::https::{ApiToken, Origin, Server, ServerUrl, Trust, usage_error};
use crate::{Client, Console};

/// What a command knows about the machine and the user when it chooses where to connect.
pub struct ClientEnvironment {
    variables: BTreeMap<String, String>,
    /// The local agent's socket.
    socket: PathBuf,
    has_socket_flag: bool,
    /// Whether an agent runs on this machine, or has run.
    pub(super) has_agent: bool,
    pub(super) is_root: bool,
}

impl ClientEnvironment {
    /// Describes this process. `data_dir` is that of the local agent, by which a node is recognized
    /// while its agent is stopped.
    pub fn new(variables: BTreeMap<String, String>, socket: PathBuf, data_dir: &Path) -> Self {
        // A path that this user may not inspect can exist.
        let has_agent =
            socket.try_exists().unwrap_or(true) || data_dir.try_exists().unwrap_or(true);
        let is_root = rustix::process::geteuid().is_root();
        Self { variables, socket, has_socket_flag: false, has_agent, is_root }
    }

    /// Applies `--socket`, if it was given.
    #[must_use]
    pub fn with_socket_flag(self, flag: Option<PathBuf>) -> Self {
        match flag {
            Some(socket) => Self { socket, has_socket_flag: true, ..self },
            None => self,
        }
    }

    /// Returns the client for a command. Does not connect yet.
    ///
    /// # Errors
    /// The variables are invalid or contradict each other, or the saved logins cannot be read.
    pub fn client(&self) -> Result<Client, ApiError> {
        Ok(match self.find_server()? {
            Some(server) => Client::for_server(server),
            None => Client::new(&self.socket),
        })
    }

    /// Shows a user on a terminal where the command goes, unless the local agent is the only choice.
    pub fn announce(&self, client: &Client, console: &mut Console) {
        if !console.stderr_is_terminal() {
            return;
        }
        if let Some(server) = client.server() {
            console.print_info(format_args!("using {}", server.describe()));
        } else if !self.names_socket()
            && let Some(url) = self.read_logins().ok().and_then(|logins| logins.current)
        {
            console.print_info(format_args!(
                "using the agent on this host; for the saved login, set PEERAGE_URL={url}"
            ));
        }
    }

    pub(super) fn find_server(&self) -> Result<Option<Server>, ApiError> {
        if self.has_socket_flag {
            return Ok(None);
        }
        if let Some(url) = self.url_variable()? {
            if self.names_socket() {
                return Err(usage_error("both PEERAGE_URL and PEERAGE_SOCKET are set")
                    .hint("unset one of them, or choose the socket with --socket"));
            }
            return self.server_from_variables(url).map(Some);
        }
        if self.names_socket() || (self.has_agent && self.is_root) {
            return Ok(None);
        }

        let logins = self.read_logins()?;
        let Some(login) = logins.current().filter(|login| self.is_default(login)) else {
            return Ok(None);
        };
        // The token may be for another cluster, and ignoring it would use other privileges.
        if self.variable("PEERAGE_TOKEN").is_some() {
            let url = &login.url;
            return Err(usage_error("PEERAGE_TOKEN is set without PEERAGE_URL")
                .hint(format!("set both, or unset it to use the saved login to {url}")));
        }
        let server = Server::new(login.url.clone(), &login.trust, Origin::SavedLogin)?;
        Ok(Some(server.with_token(login.token.clone())))
    }

    /// Returns whether commands use this login, if it is the current one, without `PEERAGE_URL`.
    pub(super) fn is_default(&self, login: &Login) -> bool {
        !self.has_agent || (login.overrides_agent && !self.is_root)
    }

    /// The saved login to the same URL supplies what the variables leave out.
    fn server_from_variables(&self, url: ServerUrl) -> Result<Server, ApiError> {
        let token = self.token_variable()?;
        let trust = self.trust_variable()?;
        let logins = match (&token, &trust) {
            (Some(_), Some(_)) => SavedLogins::default(),
            _ => self.read_logins()?,
        };
        let saved = logins.find(&url);
        let Some(token) = token.or_else(|| Some(saved?.token.clone())) else {
            return Err(usage_error(format!("there is no token for {url}"))
                .hint(format!("set PEERAGE_TOKEN, or run `peerage login {url}`")));
        };
        let trust = trust.or_else(|| Some(saved?.trust.clone())).unwrap_or(Trust::System);
        Ok(Server::new(url, &trust, Origin::Variable)?.with_token(token))
    }

    /// Returns a variable. An empty one counts as unset.
    fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn names_socket(&self) -> bool {
        self.has_socket_flag || self.variable("PEERAGE_SOCKET").is_some()
    }

    fn parse_variable<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, ApiError>,
    ) -> Result<Option<T>, ApiError> {
        let parsed = self.variable(name).map(parse).transpose();
        parsed.map_err(|error| ApiError { message: format!("{name}: {error}"), ..error })
    }

    pub(super) fn url_variable(&self) -> Result<Option<ServerUrl>, ApiError> {
        self.parse_variable("PEERAGE_URL", str::parse)
    }

    pub(super) fn token_variable(&self) -> Result<Option<ApiToken>, ApiError> {
        self.parse_variable("PEERAGE_TOKEN", |text| text.to_owned().try_into())
    }

    pub(super) fn trust_variable(&self) -> Result<Option<Trust>, ApiError> {
        let pinned = self.parse_variable("PEERAGE_FINGERPRINT", str::parse)?.map(Trust::Pinned);
        let authorities =
            self.parse_variable("PEERAGE_CA_FILE", |path| Trust::from_ca_file(Path::new(path)))?;
        if pinned.is_some() && authorities.is_some() {
            return Err(usage_error("both PEERAGE_FINGERPRINT and PEERAGE_CA_FILE are set")
                .hint("unset one of them"));
        }
        Ok(pinned.or(authorities))
    }

    /// Returns the file with the saved logins, as the XDG Base Directory Specification places it.
    pub(super) fn logins_path(&self) -> Result<PathBuf, ApiError> {
        let [config, home] = ["XDG_CONFIG_HOME", "HOME"]
            .map(|name| self.variable(name).map(Path::new).filter(|path| path.is_absolute()));
        let directory = match (config, home) {
            (Some(config), _) => config.to_owned(),
            (None, Some(home)) => home.join(".config"),
            (None, None) => {
                let message = "a login cannot be saved, because HOME is not set";
                return Err(ApiError::new(ErrorCode::Failed, message)
                    .hint("use PEERAGE_URL and PEERAGE_TOKEN instead"));
            }
        };
        Ok(directory.join("peerage/logins.json"))
    }

    pub(super) fn read_logins(&self) -> Result<SavedLogins, ApiError> {
        match self.logins_path() {
            Ok(path) => SavedLogins::read(&path),
            Err(_) => Ok(SavedLogins::default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_login_overrides_an_agent_only_if_a_user_other_than_root_has_asked() {
        let home = tempfile::tempdir().unwrap();
        for (has_agent, is_root, overrides_agent, is_remote) in [
            (false, false, false, true),
            (false, true, false, true),
            (true, false, false, false),
            (true, false, true, true),
            (true, true, false, false),
            (true, true, true, false),
        ] {
            let environment = ClientEnvironment {
                variables: [("HOME".to_owned(), home.path().display().to_string())].into(),
                socket: home.path().join("socket"),
                has_socket_flag: false,
                has_agent,
                is_root,
            };
            let mut logins = SavedLogins::default();
            logins.insert(Login {
                url: "pve-1".parse().unwrap(),
                token: "peerage_secret".to_owned().try_into().unwrap(),
                trust: Trust::Pinned("00".repeat(32).parse().unwrap()),
                overrides_agent,
            });
            logins.write(&environment.logins_path().unwrap()).unwrap();

            let client = environment.client().unwrap();
            let case = (has_agent, is_root, overrides_agent);
            assert_eq!(client.server().is_some(), is_remote, "{case:?}");
            assert!(!format!("{client:?}").contains("peerage_secret"));
        }
    }
}
