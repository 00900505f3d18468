//! Storages that are repositories of [restic](https://restic.net), and how restic reaches them.
//!
//! Root runs restic with these settings, so only the three network back ends are accepted. Others
//! would let a setting name a file or a program of the host.

use std::fmt;

use peerage_settings::field_problem::FieldProblem;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use super::word::check_word;

/// The `--host` of the snapshots that each hold one encrypted backup of a cluster's configuration.
/// That of a guest's snapshots is its UUID.
pub const CLUSTER_SNAPSHOT_HOST: &str = "cluster";

const SSH_PORT: &str = "22";
/// The name under which ssh looks the server's key up.
const HOST_KEY_ALIAS: &str = "storage";

/// A document of the type `restic`, with its secrets decrypted.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the settings schema documents the fields")]
pub struct ResticRepository {
    pub repository: String,
    pub password: String,
    pub username: Option<String>,
    pub secret_key: Option<String>,
    pub region: Option<String>,
    pub ca: Option<String>,
    pub ssh_key: Option<String>,
    pub host_key: Option<String>,
    pub append_only: bool,
}

impl fmt::Debug for ResticRepository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.repository)
    }
}

/// What every run of restic needs. No secret is among the arguments, which all users can see.
#[derive(Default)]
pub struct ResticInvocation {
    /// The global options.
    pub arguments: Vec<String>,
    /// The environment variables.
    pub variables: Vec<(&'static str, String)>,
}

/// The server of a repository.
enum Server<'r> {
    S3,
    Rest { scheme: &'r str, address: &'r str },
    Sftp { user: &'r str, host: &'r str, port: &'r str, path: &'r str },
}

impl ResticRepository {
    /// The name of the storage type.
    pub const TYPE: &str = "restic";

    /// Checks the address, and that the server's credentials are complete.
    ///
    /// # Errors
    /// The field to correct.
    pub fn check(&self) -> Result<(), FieldProblem> {
        let server = self.server()?;
        if let Server::Sftp { host, .. } = server {
            if self.ssh_key.is_none() {
                let message =
                    "an SFTP repository needs ssh-key, a private key without a passphrase";
                return Err(FieldProblem::at("ssh-key", message));
            }
            if self.known_hosts().is_empty() {
                let message = format!(
                    "an SFTP repository needs host-key, the server's public key, as `ssh-keyscan {host}` \
                     prints it"
                );
                return Err(FieldProblem::at("host-key", message));
            }
        } else if matches!(server, Server::S3)
            && self.username.as_ref().zip(self.secret_key.as_ref()).is_none()
        {
            // Without keys, restic would ask the metadata service of a cloud for the host's own.
            let message = "an S3 repository needs username (the access key ID) and secret-key";
            return Err(FieldProblem::at("username", message));
        }
        Ok(())
    }

    /// Returns how to run restic. `store` keeps a text in a private file, and returns its path.
    ///
    /// # Errors
    /// That of [`check`](Self::check), or of `store`.
    pub fn invocation<E: From<FieldProblem>>(
        &self,
        mut store: impl FnMut(&str) -> Result<String, E>,
    ) -> Result<ResticInvocation, E> {
        self.check()?;
        let mut run = ResticInvocation::default();
        let mut repository = self.repository.clone();
        let login = self.username.as_ref().zip(self.secret_key.as_ref());

        match self.server()? {
            Server::S3 => {
                if let Some((access_key, secret_key)) = login {
                    run.variables.push(("AWS_ACCESS_KEY_ID", access_key.clone()));
                    run.variables.push(("AWS_SECRET_ACCESS_KEY", secret_key.clone()));
                }
                run.variables.extend(self.region.clone().map(|name| ("AWS_DEFAULT_REGION", name)));
            }
            Server::Rest { scheme, address } => {
                if let Some((user, password)) = login {
                    let user = utf8_percent_encode(user, NON_ALPHANUMERIC);
                    let password = utf8_percent_encode(password, NON_ALPHANUMERIC);
                    repository = format!("rest:{scheme}://{user}:{password}@{address}");
                }
            }
            Server::Sftp { user, host, port, path } => {
                // ssh rejects a key whose last line has no line feed, or whose lines end in CR LF.
                let key_lines = self.ssh_key.iter().flat_map(|key| key.trim().lines());
                let key = store(&key_lines.map(|line| format!("{line}\n")).collect::<String>())?;
                let known_hosts = store(&self.known_hosts())?;
                repository = format!("sftp:{HOST_KEY_ALIAS}:{path}");
                run.arguments.push(format!(
                    "--option=sftp.command=ssh -F none -i {key} -o IdentitiesOnly=yes -o BatchMode=yes \
                     -o UserKnownHostsFile={known_hosts} -o GlobalKnownHostsFile=none \
                     -o HostKeyAlias={HOST_KEY_ALIAS} -o StrictHostKeyChecking=yes -o UpdateHostKeys=no \
                     -o ConnectTimeout=15 -o ServerAliveInterval=30 -p {port} -l {user} {host} -s sftp"
                ));
            }
        }

        if let Some(ca) = &self.ca {
            run.arguments.push(format!("--cacert={}", store(ca)?));
        }
        run.variables.push(("RESTIC_REPOSITORY", repository));
        run.variables.push(("RESTIC_PASSWORD_FILE", store(&self.password)?));
        Ok(run)
    }

    fn server(&self) -> Result<Server<'_>, FieldProblem> {
        let text = self.repository.as_str();
        let is_one_word = !text.contains(|c: char| c.is_whitespace() || c.is_control());
        let server = match text.split_once(':') {
            Some(("sftp", address)) if is_one_word => parse_sftp(address),
            Some(("s3" | "rest", address)) if address.contains('@') => {
                let message =
                    "repository is not secret: put the login into username and secret-key";
                return Err(FieldProblem::at("repository", message));
            }
            Some(("s3", address)) if is_one_word && address.contains('/') => Some(Server::S3),
            Some(("rest", url)) if is_one_word => match url.split_once("://") {
                Some((scheme @ ("http" | "https"), address)) if !address.is_empty() => {
                    Some(Server::Rest { scheme, address })
                }
                _ => None,
            },
            _ => None,
        };
        server.ok_or_else(|| {
            FieldProblem::at(
                "repository",
                "repository must have the form s3:https://HOST/BUCKET, rest:https://HOST/PATH, \
                 sftp:USER@HOST:PATH or sftp://USER@HOST:PORT//PATH",
            )
        })
    }

    /// Converts `host_key`, with or without the host names of ssh-keyscan, to a `known_hosts` file.
    fn known_hosts(&self) -> String {
        let mut file = String::new();
        for line in self.host_key.iter().flat_map(|text| text.lines()) {
            let words: Vec<&str> = line.split_whitespace().collect();
            // The Base64 of every key starts with the length of its type's name.
            if let Some([kind, key]) =
                words.array_windows().find(|[_, key]| key.starts_with("AAAA"))
            {
                file += &format!("{HOST_KEY_ALIAS} {kind} {key}\n");
            }
        }
        file
    }
}

/// Parses `USER@HOST:PATH` or `//USER@HOST[:PORT]/PATH`, as restic does.
fn parse_sftp(address: &str) -> Option<Server<'_>> {
    let (login, port, path) = match address.strip_prefix("//") {
        Some(url) => {
            let (authority, path) = url.split_once('/')?;
            match authority.rsplit_once(':') {
                Some((login, port)) if !authority.ends_with(']') => (login, port, path),
                _ => (authority, SSH_PORT, path),
            }
        }
        None => {
            let (login, path) = address.split_once(':')?;
            (login, SSH_PORT, path)
        }
    };
    let (user, host) = login.rsplit_once('@')?;
    let host = host.trim_matches(['[', ']']);
    let is_valid = check_word("", user, "@").is_ok()
        && check_word("", host, ":").is_ok()
        && port.parse::<u16>().is_ok()
        && !path.is_empty();
    is_valid.then_some(Server::Sftp { user, host, port, path })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repository(address: &str) -> ResticRepository {
        ResticRepository {
            repository: address.to_owned(),
            password: "hidden-1".to_owned(),
            username: Some("ada".to_owned()),
            secret_key: Some("hidden/2@".to_owned()),
            ssh_key: Some("hidden-3\r\nend".to_owned()),
            host_key: Some("# nas:22 SSH-2.0\nnas ssh-ed25519 AAAAC3 comment".to_owned()),
            ..ResticRepository::default()
        }
    }

    fn invoke(address: &str) -> (ResticInvocation, Vec<String>) {
        let mut files = Vec::new();
        let run = repository(address).invocation::<FieldProblem>(|text| {
            files.push(text.to_owned());
            Ok(format!("/file{}", files.len()))
        });
        (run.unwrap(), files)
    }

    #[test]
    fn address_cannot_name_a_file_a_program_or_a_login() {
        for address in [
            "/etc",
            "local:/etc",
            "rclone:remote:x",
            "rest:unix:///run/x",
            "rest:https://ada:pw@host/",
            "sftp:host:/x",
            "sftp:ada@-oProxyCommand=x:/x",
            "sftp:ada@host -o x:/x",
            "sftp://ada@host:x//x",
            "s3:bucket",
        ] {
            let field = repository(address).check().unwrap_err().field;
            assert_eq!(field.as_deref(), Some("repository"), "{address}");
        }
    }

    #[test]
    fn secrets_are_not_arguments() {
        for address in ["s3:https://h/b", "rest:http://h:8000/x", "sftp:ada@h:/x"] {
            assert!(!invoke(address).0.arguments.concat().contains("hidden"), "{address}");
        }
        let (run, _) = invoke("rest:http://h:8000/x");
        assert_eq!(run.variables[0].1, "rest:http://ada:hidden%2F2%40@h:8000/x");
    }

    #[test]
    fn sftp_uses_only_the_keys_of_the_storage() {
        let (run, files) = invoke("sftp://ada@[fd00::1]:2222//srv/x");
        assert!(run.arguments[0].ends_with("-p 2222 -l ada fd00::1 -s sftp"));
        assert_eq!(run.variables[0].1, "sftp:storage:/srv/x");
        assert_eq!(files, ["hidden-3\nend\n", "storage ssh-ed25519 AAAAC3\n", "hidden-1"]);
    }
}
