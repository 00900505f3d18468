//! `peerage login` and `peerage logout`.

use std::path::PathBuf;

use clap::Args;
use peerage_api::access::GetSelf;
use peerage_api::cluster::node::GetStatus;
use peerage_api::{ApiError, ErrorCode, Exit};
use serde::Serialize;
use serde_json::json;

use super::store::Login;
use super::target::ClientEnvironment;
use crate::client::https::{ApiToken, ConnectError, Origin, Server, ServerUrl, Trust, usage_error};
use crate::output::table::Table;
use crate::{CliError, CliResult, Client, Console};

/// The arguments of `peerage login`. The URL and the fingerprint are parsed later, because clap
/// would quote a token that is given in their place.
#[derive(Debug, Args)]
pub struct LoginArgs {
    /// A node as HOST[:PORT], where the port is 4748 by default, or https://HOST[:PORT]
    url: Option<String>,
    /// Accept only the certificate with this SHA-256, which `peerage status` shows on the node
    #[arg(long, value_name = "SHA256", requires = "url")]
    fingerprint: Option<String>,
    /// Accept the certificates that the CA in this PEM file issues, also after a renewal
    #[arg(long, value_name = "FILE", requires = "url", conflicts_with = "fingerprint")]
    ca_file: Option<PathBuf>,
    /// Use this login although this machine has an agent; not for root
    #[arg(long, requires = "url")]
    default: bool,
    /// Catches a token in the arguments, so that no error quotes it.
    #[arg(hide = true)]
    surplus: Vec<String>,
}

/// The arguments of `peerage logout`.
#[derive(Debug, Args)]
pub struct LogoutArgs {
    /// The login to delete [default: that of PEERAGE_URL, or else the current one]
    url: Option<String>,
    /// Delete all saved logins
    #[arg(long, conflicts_with = "url")]
    all: bool,
}

/// The output of `login --json`. What the token may not read is null.
#[derive(Serialize)]
struct LoginReport {
    url: ServerUrl,
    user: Option<String>,
    cluster: Option<String>,
    node: Option<String>,
    version: Option<String>,
    certificate: String,
    /// Whether commands use the login without `PEERAGE_URL`.
    default: bool,
}

impl LoginArgs {
    /// Saves a login, or lists the saved ones.
    pub async fn run(self, environment: &ClientEnvironment, console: &mut Console) -> Exit {
        let outcome = match &self.url {
            Some(url) => self.log_in(url, environment, console).await,
            None => list_logins(environment, console),
        };
        console.report_outcome(outcome)
    }

    async fn log_in(
        &self,
        url: &str,
        environment: &ClientEnvironment,
        console: &mut Console,
    ) -> CliResult {
        self.check(environment)?;
        let url: ServerUrl = url.parse()?;
        let path = environment.logins_path()?;
        let saved = environment.read_logins()?.find(&url).cloned();

        let trust = match (&self.fingerprint, &self.ca_file) {
            (Some(fingerprint), _) => Trust::Pinned(fingerprint.parse()?),
            (None, Some(file)) => Trust::from_ca_file(file)?,
            (None, None) => match environment.trust_variable()? {
                Some(trust) => trust,
                None => choose_trust(&url, saved.as_ref(), console).await?,
            },
        };
        let server = Server::new(url.clone(), &trust, Origin::SavedLogin)?;
        console.with_progress("connecting", check_is_peerage(&server)).await?;

        let token = read_token(&url, saved.as_ref(), environment, console)?;
        let client = Client::for_server(server.with_token(token.clone()));
        let user = allow_forbidden(client.call(&GetSelf {}).await)?.map(|caller| caller.name);
        let status = allow_forbidden(client.call(&GetStatus {}).await)?;

        let overrides_agent = self.default || saved.is_some_and(|saved| saved.overrides_agent);
        let login = Login { url: url.clone(), token, trust, overrides_agent };
        let report = LoginReport {
            url,
            user,
            cluster: status.as_ref().and_then(|status| Some(status.datacenter.clone()?.name)),
            node: status.as_ref().map(|status| status.node.name.clone()),
            version: status.map(|status| status.version),
            certificate: login.trust.to_string(),
            default: environment.is_default(&login),
        };
        // The prompts can take long, so the file is read again.
        let mut logins = environment.read_logins()?;
        logins.insert(login);
        logins.write(&path)?;
        report.print(environment, console)
    }

    fn check(&self, environment: &ClientEnvironment) -> Result<(), ApiError> {
        if !self.surplus.is_empty() {
            return Err(usage_error("the URL is the only argument").hint(
                "give the token at the prompt, on stdin or in PEERAGE_TOKEN; if it was an \
                 argument, replace it, because other users could see it",
            ));
        }
        if self.default && environment.is_root && environment.has_agent {
            let message = "on a machine with an agent, root's commands always go to that agent";
            return Err(ApiError::new(ErrorCode::Refused, message)
                .hint("leave out --default, and select the login with PEERAGE_URL"));
        }
        Ok(())
    }
}

impl LoginReport {
    fn print(&self, environment: &ClientEnvironment, console: &mut Console) -> CliResult {
        if console.wants_json() {
            return console.print_json(self);
        }
        let url = &self.url;
        let mut table = Table::default();
        for (name, value) in [
            ("Cluster", &self.cluster),
            ("Node", &self.node),
            ("Version", &self.version),
            ("User", &self.user),
        ] {
            if let Some(value) = value {
                table.add_row([name, value]);
            }
        }
        table.add_row(["Certificate", &self.certificate]);
        console.print_table(&table)?;

        let message = match environment.find_server() {
            Ok(Some(server)) if server.url == *url => {
                format!("logged in; commands now go to {url}")
            }
            Ok(Some(server)) => {
                format!("logged in, but commands still go to {}", server.describe())
            }
            Ok(None) if self.default => "logged in, but PEERAGE_SOCKET takes precedence".to_owned(),
            Ok(None) => format!(
                "logged in, but commands still go to the agent on this machine: to use the login, \
                 set PEERAGE_URL={url}; a user other than root can also log in with --default"
            ),
            Err(error) => format!("logged in; correct this before the next command: {error}"),
        };
        console.print_info(message);
        Ok(())
    }
}

/// Returns the saved trust if it accepts the server's certificate, or the machine's trust store if none
/// is saved. Otherwise the user must confirm the fingerprint. Only handshakes are made.
async fn choose_trust(
    url: &ServerUrl,
    saved: Option<&Login>,
    console: &mut Console,
) -> Result<Trust, CliError> {
    // A pin must not give way to the trust store, in which any authority can vouch for the name.
    let trust = saved.map_or(Trust::System, |saved| saved.trust.clone());
    let server = Server::new(url.clone(), &trust, Origin::SavedLogin)?;
    let untrusted = match console.with_progress("connecting", server.try_connect()).await {
        Ok(_) => return Ok(trust),
        Err(ConnectError::Untrusted(error)) => error,
        Err(ConnectError::Other(error)) => return Err(error.into()),
    };
    if !console.can_prompt() || console.wants_json() {
        return Err(server.untrusted_error(&untrusted).into());
    }

    if saved.is_some() {
        console.warn(format_args!(
            "the certificate of {url} has CHANGED since your login: either it was renewed, or \
             another server answers there"
        ));
    }
    console.print_info(format_args!("the certificate of {url} cannot be verified: {untrusted}"));
    let mut about = Table::default();
    about.add_row(["Fingerprint", &untrusted.fingerprint.to_string()]);
    if !console.confirm(&about, "Does `peerage status` on that node show the same?")? {
        return Err(ApiError::new(ErrorCode::Refused, "cancelled: no token was sent").into());
    }
    Ok(Trust::Pinned(untrusted.fingerprint))
}

/// Checks that the server is peerage. This sends no token, so that
/// a mistyped URL with a valid certificate does not get it.
async fn check_is_peerage(server: &Server) -> Result<(), ApiError> {
    match Client::for_server(server.clone()).call(&GetSelf {}).await {
        Err(error) if error.code != ErrorCode::Unauthenticated => Err(error),
        _ => Ok(()),
    }
}

/// Takes the token from `PEERAGE_TOKEN`, or else from stdin. An empty answer keeps the saved one.
fn read_token(
    url: &ServerUrl,
    saved: Option<&Login>,
    environment: &ClientEnvironment,
    console: &mut Console,
) -> Result<ApiToken, CliError> {
    // With another PEERAGE_URL, the variable has the token of that server.
    if environment.url_variable()?.is_none_or(|variable| variable == *url)
        && let Some(token) = environment.token_variable()?
    {
        return Ok(token);
    }
    let question =
        if saved.is_some() { "API token (Enter keeps the saved one)" } else { "API token" };
    let answer = console.prompt_secret(question)?.unwrap_or_default();
    match saved {
        Some(saved) if answer.trim().is_empty() => Ok(saved.token.clone()),
        _ => Ok(answer.try_into()?),
    }
}

/// A token with a narrow scope is valid, although it may not read everything.
fn allow_forbidden<T>(result: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match result {
        Err(error) if error.code == ErrorCode::Forbidden => Ok(None),
        result => result.map(Some),
    }
}

fn list_logins(environment: &ClientEnvironment, console: &mut Console) -> CliResult {
    let saved = environment.read_logins()?;
    let server = environment.find_server()?;
    let used_url = server.as_ref().map(|server| &server.url);
    let mut table = Table::new(&["URL", "IN USE", "CERTIFICATE"]);
    let mut items = Vec::new();
    for Login { url, trust, .. } in &saved.logins {
        let is_used = Some(url) == used_url;
        let certificate = trust.to_string();
        table.add_row([url.to_string().as_str(), if is_used { "yes" } else { "no" }, &certificate]);
        items.push(json!({"url": url, "in_use": is_used, "certificate": certificate}));
    }
    if console.wants_json() {
        return console.print_json(&json!({"url": used_url, "logins": items}));
    }

    if items.is_empty() {
        console.print_info("no login is saved: `peerage login URL` saves one");
    } else {
        console.print_table(&table)?;
    }
    match &server {
        Some(server) => console.print_info(format_args!("commands go to {}", server.describe())),
        None => console.print_info("commands go to the agent on this machine"),
    }
    Ok(())
}

impl LogoutArgs {
    /// Deletes saved logins. It needs no connection, so it also works if the server is gone.
    pub fn run(self, environment: &ClientEnvironment, console: &mut Console) -> Exit {
        let outcome = self.log_out(environment, console);
        console.report_outcome(outcome)
    }

    fn log_out(self, environment: &ClientEnvironment, console: &mut Console) -> CliResult {
        let mut logins = environment.read_logins()?;
        let wanted = match &self.url {
            Some(url) => Some(url.parse()?),
            None => environment.url_variable()?.or_else(|| logins.current.clone()),
        };
        let mut urls: Vec<ServerUrl> =
            logins.logins.iter().map(|login| login.url.clone()).collect();
        urls.retain(|url| self.all || Some(url) == wanted.as_ref());
        if urls.is_empty() {
            let message = match wanted {
                Some(url) => format!("no login to {url} is saved"),
                None => "you are not logged in".to_owned(),
            };
            let error = ApiError::new(ErrorCode::NotFound, message);
            return Err(error.hint("`peerage login` lists the saved logins").into());
        }

        for url in &urls {
            logins.remove(url);
        }
        logins.write(&environment.logins_path()?)?;
        for url in &urls {
            console.print_info(format_args!(
                "logged out of {url}; its token stays valid until it expires, or until \
                 `peerage token remove` revokes it"
            ));
        }
        if console.wants_json() { console.print_json(&json!({"removed": urls})) } else { Ok(()) }
    }
}
