//! `--wait-ready`, which waits until a VM can be entered with SSH, and prints the command for that.
//!
//! It waits for three observations in turn: an address, the answer of an SSH server, and that this
//! server accepts the key. The VM's node makes the first two, because this host may have no route
//! to the VM. The command then has the node as its jump host, and the key is not checked.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use clap::Args;
use peerage_api::guests::ssh::{GetVmSsh, SshRoute, UNKNOWN_USER, VmSsh};
use peerage_api::guests::vms::VmId;
use peerage_api::{ApiError, ErrorCode, HumanDuration, Span};
use peerage_base::ssh_banner::{SSH_PORT, ssh_answers};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::ssh_key_check::{KeyCheck, check_key};
use crate::{CliError, CliResult, Client, Console};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// For how long a VM may be missing or stopped in its node's list, which can lag behind a start.
const LISTING_GRACE: Duration = Duration::from_secs(10);

/// OpenSSH adds a penalty of five seconds for each failed attempt, and blocks a client whose
/// penalties pile up (`PerSourcePenalties`). At this interval they do not.
const KEY_INTERVAL: Duration = Duration::from_secs(6);

/// For how long an SSH server that answers may reject the key.
const KEY_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy, Default, Args)]
pub(in crate::guests) struct ReadyArgs {
    /// Start the VM, wait until it has an address and SSH answers, and print the ssh command
    #[arg(long, conflicts_with = "detach")]
    pub(in crate::guests) wait_ready: bool,
    /// How long --wait-ready waits [default: 15m, or 2m for a container]
    #[arg(long, value_name = "SPAN", requires = "wait_ready")]
    wait_timeout: Option<Span>,
}

/// The VM to wait for.
pub(in crate::guests) struct AwaitedVm<'a> {
    pub(in crate::guests) node: &'a str,
    pub(in crate::guests) name: &'a str,
    pub(in crate::guests) uuid: VmId,
    /// A public key that cloud-init installs.
    pub(in crate::guests) key: Option<&'a str>,
    /// When it was started. The timeout counts from then.
    pub(in crate::guests) started: Instant,
}

/// How to enter a VM. It is the field `ssh` in the output of `--json`.
#[derive(Debug, Serialize)]
pub(in crate::guests) struct Login {
    command: String,
    user: Option<String>,
    address: IpAddr,
    jump_host: Option<String>,
    /// Whether the server was seen to accept the key. If not, that could not be checked.
    key_checked: bool,
}

impl Login {
    /// Prints the command to stdout, unless the output is JSON.
    fn print(&self, console: &mut Console) -> CliResult {
        if console.wants_json() {
            return Ok(());
        }
        if self.user.is_none() {
            console.print_info(format_args!(
                "replace {UNKNOWN_USER} with the image's default user, or with one that you have \
                 set up: peerage does not know the name"
            ));
        }
        if let Some(node) = &self.jump_host {
            console.print_info(format_args!(
                "only its node reaches the VM, so the command first signs in to {node}"
            ));
        }
        console.print_line(&self.command)
    }
}

/// What the wait adds to the output of `--json`. A VM that is not ready still exists and runs, so
/// the command prints its own result before it fails.
#[derive(Debug, Default, Serialize)]
pub(in crate::guests) struct WaitReport {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::guests) ssh: Option<Login>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::guests) error: Option<ApiError>,
}

impl WaitReport {
    pub(in crate::guests) fn into_result(self) -> CliResult {
        match self.error {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }
}

impl ReadyArgs {
    /// With `--wait-ready`, waits for a VM that has been started, and prints its command.
    pub(in crate::guests) async fn wait_and_print(
        self,
        vm: &AwaitedVm<'_>,
        client: &Client,
        console: &mut Console,
    ) -> Result<WaitReport, CliError> {
        if !self.wait_ready {
            return Ok(WaitReport::default());
        }
        match self.wait(vm, client, console).await {
            Ok(login) => {
                login.print(console)?;
                Ok(WaitReport { ssh: Some(login), error: None })
            }
            Err(error) => Ok(WaitReport { ssh: None, error: Some(error) }),
        }
    }

    async fn wait(
        self,
        vm: &AwaitedVm<'_>,
        client: &Client,
        console: &mut Console,
    ) -> Result<Login, ApiError> {
        let default_timeout = vm.uuid.capabilities().boot_timeout;
        let wait = Wait {
            vm,
            guest: format!("{}/{}", vm.node, vm.name),
            timeout: self.wait_timeout.map_or(default_timeout, Span::duration),
        };

        let first_address =
            wait.poll(client, async |ssh: &VmSsh| (!ssh.addresses.is_empty()).then_some(()));
        let (ssh, ()) = console.with_progress("waiting for an address", first_address).await?;
        console.print_info(format_args!("{} has the address {}", wait.guest, list_addresses(&ssh)));

        let (ssh, (address, route)) =
            console.with_progress("waiting for SSH", wait.poll(client, find_route)).await?;
        let mut login = Login {
            command: ssh.command(address, route),
            user: ssh.user,
            address,
            jump_host: (route == SshRoute::ThroughNode).then_some(ssh.jump_host),
            key_checked: false,
        };
        login.key_checked =
            console.with_progress("waiting for the SSH key", wait.for_key(&login)).await?;
        Ok(login)
    }
}

/// The wait for one VM.
struct Wait<'a> {
    vm: &'a AwaitedVm<'a>,
    /// `NODE/NAME`.
    guest: String,
    timeout: Duration,
}

impl Wait<'_> {
    /// Asks the VM's node until `find` returns something for its response.
    async fn poll<T>(
        &self,
        client: &Client,
        find: impl AsyncFn(&VmSsh) -> Option<T>,
    ) -> Result<(VmSsh, T), ApiError> {
        let request =
            GetVmSsh { node: self.vm.node.to_owned(), uuid: self.vm.uuid.clone(), check: true };
        let guest = &self.guest;
        let mut last_seen_running = Instant::now();
        loop {
            // The error that is returned if this attempt is the last one.
            let (error, is_final) = match fetch_ssh(&request, client).await {
                Ok(ssh) if !ssh.has_network => {
                    let message = format!("{guest} has no network card");
                    let hint = format!(
                        "add one with `peerage guest set {guest} --add-net NETWORK`, then stop \
                         and start the VM"
                    );
                    return Err(ApiError::new(ErrorCode::Failed, message).hint(hint));
                }
                Ok(ssh) if !ssh.running => {
                    let message = format!("{guest} stopped before SSH answered");
                    let hint = format!("`peerage guest show {guest}` lists its events");
                    let error = ApiError::new(ErrorCode::Failed, message).hint(hint);
                    (error, last_seen_running.elapsed() >= LISTING_GRACE)
                }
                Ok(ssh) => {
                    last_seen_running = Instant::now();
                    match find(&ssh).await {
                        Some(found) => return Ok((ssh, found)),
                        None => (self.timeout_error(&ssh), false),
                    }
                }
                Err(mut error) => {
                    // The VM boots on while an agent restarts.
                    let is_final =
                        !is_transient(&error) && last_seen_running.elapsed() >= LISTING_GRACE;
                    error.message =
                        format!("{guest} was started, but cannot be observed: {}", error.message);
                    (error, is_final)
                }
            };
            if is_final || self.vm.started.elapsed() >= self.timeout {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the server accepts the key. Returns false if that cannot be checked.
    async fn for_key(&self, login: &Login) -> Result<bool, ApiError> {
        if login.jump_host.is_some() {
            return Ok(false);
        }
        let Some(key) = self.vm.key else { return Ok(false) };
        let Some(user) = &login.user else { return Ok(false) };

        let first_attempt = Instant::now();
        loop {
            let is_last =
                self.vm.started.elapsed() >= self.timeout || first_attempt.elapsed() >= KEY_TIMEOUT;
            match check_key(key, user, login.address).await {
                KeyCheck::Accepted => return Ok(true),
                KeyCheck::Impossible => return Ok(false),
                KeyCheck::Rejected | KeyCheck::Interrupted if !is_last => sleep(KEY_INTERVAL).await,
                KeyCheck::Rejected | KeyCheck::Interrupted => break,
            }
        }
        let guest = &self.guest;
        let address = login.address;
        let message = format!("SSH answers at {address}, but has not accepted the key for {user}");
        Err(ApiError::new(ErrorCode::Failed, message).hint(format!(
            "the VM keeps running: `peerage guest console {guest}` shows whether cloud-init has \
             run; then try `{}`",
            login.command
        )))
    }

    /// Says what was seen of a running VM in time, and what to do next.
    fn timeout_error(&self, ssh: &VmSsh) -> ApiError {
        let guest = &self.guest;
        let timeout = HumanDuration(self.timeout);
        let (message, advice) = match (ssh.addresses.is_empty(), &ssh.problem) {
            (true, Some(problem)) => (
                format!("the address of {guest} is unknown after {timeout}: {problem}"),
                "check the helper of its node with `peerage doctor`",
            ),
            (true, None) => (
                format!("{guest} has shown no address within {timeout}"),
                "check that it boots, and that its network has a DHCP server",
            ),
            (false, _) => (
                format!(
                    "{guest} has the address {}, but SSH has not answered there within {timeout}",
                    list_addresses(ssh)
                ),
                "check that it runs an SSH server, and that its node or this host has a route to it",
            ),
        };
        ApiError::new(ErrorCode::Failed, message).hint(format!(
            "{advice}. It keeps running: see `peerage guest console {guest}`, or wait again \
             with `peerage guest start {guest} --wait-ready`"
        ))
    }
}

async fn fetch_ssh(request: &GetVmSsh, client: &Client) -> Result<VmSsh, ApiError> {
    let mut ssh = client.call(request).await?;
    // Over HTTPS, this host is not the VM's node, even if that node has answered itself.
    ssh.forwarded |= client.server().is_some();
    Ok(ssh)
}

fn is_transient(error: &ApiError) -> bool {
    !matches!(
        error.code,
        ErrorCode::NotFound | ErrorCode::Forbidden | ErrorCode::Refused | ErrorCode::BadRequest
    )
}

/// Returns an address at which SSH answers, preferably one that this host reaches by itself.
async fn find_route(ssh: &VmSsh) -> Option<(IpAddr, SshRoute)> {
    for entry in &ssh.addresses {
        // `answers` is the result of the test by the VM's node.
        let is_worth_trying = match entry.answers {
            // Whatever answers this host at that address is not the VM.
            Some(false) => false,
            // Behind this host, the same address can belong to another VM.
            Some(true) => ssh.forwarded && !entry.behind_node,
            // The node has not tested it, as when a router is between the two.
            None => true,
        };
        if is_worth_trying && ssh_answers(SocketAddr::new(entry.address, SSH_PORT)).await {
            return Some((entry.address, SshRoute::Direct));
        }
    }
    let entry = ssh.addresses.iter().find(|entry| entry.answers == Some(true))?;
    Some((entry.address, if ssh.forwarded { SshRoute::ThroughNode } else { SshRoute::Direct }))
}

fn list_addresses(ssh: &VmSsh) -> String {
    let texts: Vec<String> = ssh.addresses.iter().map(|entry| entry.address.to_string()).collect();
    texts.join(", ")
}
