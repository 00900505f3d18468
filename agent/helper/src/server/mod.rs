//! The helper's server: the root process that executes allowlisted requests.
//!
//! A connection carries one request, as a line of JSON. Each request reads the allowlist again, locks
//! the resource that it changes, and is dropped if the agent has disconnected while it waited. This
//! module serves files, commands and certificates, and its submodules the host, guests and VMs.

mod guest_requests;
mod host_requests;
mod pool_records;
mod storage_requests;
mod vm_requests;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, lchown};
use std::os::unix::net::UnixListener as Listener;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, bail};
use futures_util::FutureExt as _;
use peerage_base::descriptor::send_fd;
use peerage_base::task::spawn_blocking;
use peerage_certs_proto::DnsProvider;
use peerage_engines::EngineSite;
use peerage_helper_proto::{
    DnsChange, FilesOutcome, FilesRequest, HelperResponse, HostRequest, HostResponse,
    REQUEST_BYTES_MAX, Request, Text,
};
use peerage_inventory::Source;
use rustix::fs::Mode;
use rustix::process::umask;
use serde::Serialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{OwnedMutexGuard, Semaphore};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{info, warn};

use super::allowlist::Allowlist;
use super::exec::{RunOptions, run_command};
use super::install::{self, check_path_characters};
use super::job;
use crate::allowlist::guests::{self, EngineAccess};
use crate::allowlist_error::AllowlistError;
use crate::certs::deploy::{self, deploy_certificate};
use crate::certs::webroot::publish_challenge_response;
use crate::error::RequestError;
use crate::files::run_blocking;
use crate::host_config::SectionTarget;

/// Idle time after which a socket-activated process exits. systemd starts it again for the next
/// request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of concurrent requests; further ones wait. It is large enough for one request
/// from each of an agent's hooks, templates and storages.
const CONCURRENT_REQUESTS_MAX: usize = 512;

/// Maximum wait for an earlier request on the same storage to finish. It is bounded because that
/// request can be blocked in the kernel forever.
const STORAGE_LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Startup options of the helper.
#[derive(Debug, Clone)]
pub struct Options {
    /// Path of the allowlist.
    pub file: PathBuf,
    /// The socket to listen on. If `None`, systemd must pass a listening socket as standard input.
    pub socket: Option<PathBuf>,
}

/// Serves the agent's requests, as far as the allowlist permits them.
///
/// # Errors
/// If the helper cannot listen.
pub fn serve(options: Options) -> anyhow::Result<()> {
    // Whoever starts the helper, other programs must be able to enter the directories that it creates.
    umask(Mode::from_raw_mode(0o022));
    let (listener, idle_timeout) = match &options.socket {
        Some(socket) => {
            let listener = bind_socket(socket)
                .with_context(|| format!("cannot listen on {}", socket.display()))?;
            (listener, Duration::MAX)
        }
        None => (systemd_listener()?, IDLE_TIMEOUT),
    };
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(accept_requests(listener, HelperServer::new(options.file), idle_timeout))
}

/// Serves connections concurrently, until nothing has happened for `idle_timeout`.
async fn accept_requests(
    listener: Listener,
    server: Arc<HelperServer>,
    idle_timeout: Duration,
) -> anyhow::Result<()> {
    let listener = UnixListener::from_std(listener)?;
    let mut in_flight = JoinSet::new();
    loop {
        if in_flight.len() >= CONCURRENT_REQUESTS_MAX {
            in_flight.join_next().await;
            continue;
        }
        let accepted = timeout(idle_timeout, listener.accept()).await;
        while in_flight.try_join_next().is_some() {}
        match accepted {
            Ok(Ok((stream, _))) => _ = in_flight.spawn(server.clone().handle_connection(stream)),
            Ok(Err(error)) => {
                warn!("cannot accept a request: {error}");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            // Exit when idle. A request that arrives now stays queued on the socket, and
            // systemd starts a new process for it.
            Err(_) if in_flight.is_empty() && !job::is_running(&server.allowlist_path) => {
                return Ok(());
            }
            Err(_) => {}
        }
    }
}

/// Returns the listening socket that systemd passed as standard input.
fn systemd_listener() -> anyhow::Result<Listener> {
    let stdin = io::stdin();
    if !rustix::net::sockopt::socket_acceptconn(stdin.as_fd()).unwrap_or(false) {
        bail!(
            "systemd starts this command on demand (peerage-hands.socket); without systemd, pass \
             a socket path with --listen"
        );
    }
    Ok(stdin.as_fd().try_clone_to_owned()?.into())
}

/// Binds a socket and gives it the same owner as its directory.
fn bind_socket(socket: &Path) -> io::Result<Listener> {
    match fs::remove_file(socket) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        removed => removed?,
    }
    // Set the socket's mode through the umask. It is then correct from the start, and there is no
    // later `chmod` that could be redirected to another file.
    let mask = umask(Mode::from_raw_mode(0o177));
    let listener = Listener::bind(socket);
    umask(mask);
    let listener = listener?;
    let folder = socket.parent().filter(|folder| !folder.as_os_str().is_empty());
    let owner = fs::metadata(folder.unwrap_or(Path::new(".")))?;
    lchown(socket, Some(owner.uid()), Some(owner.gid()))?;
    Ok(listener)
}

#[derive(Debug)]
pub(super) struct HelperServer {
    allowlist_path: PathBuf,
    /// One lock per directory, command or other resource, which serializes the requests that use
    /// it.
    locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// One permit for each open console.
    consoles: Semaphore,
    /// One permit for each worker for VMs.
    vm_workers: Semaphore,
}

impl HelperServer {
    pub(super) fn new(file: PathBuf) -> Arc<Self> {
        let consoles = Semaphore::new(guest_requests::CONSOLES_MAX);
        let vm_workers = Semaphore::new(vm_requests::WORKERS_MAX);
        Arc::new(Self { allowlist_path: file, locks: Mutex::default(), consoles, vm_workers })
    }

    /// Handles one connection, which carries one request.
    pub(super) async fn handle_connection(self: Arc<Self>, mut stream: UnixStream) {
        let line = match read_request_line(&mut stream).await {
            Ok(line) => line,
            Err(error) => {
                return respond(&mut stream, &HelperResponse::Failed(log_failure(error))).await;
            }
        };

        // Each family of requests has a type of its own. The first that can parse the line serves it.
        if let Ok(request) = serde_json::from_slice::<FilesRequest>(&line) {
            return match self.execute_files_request(request, &stream).await {
                Ok(outcome) => respond(&mut stream, &outcome).await,
                Err(why) => respond(&mut stream, &HelperResponse::Failed(why.to_string())).await,
            };
        }
        if let Ok(request) = serde_json::from_slice::<HostRequest>(&line) {
            let outcome = self.execute_host_request(request, &mut stream).await;
            let response = outcome.unwrap_or_else(|error| HostResponse::Failed(log_failure(error)));
            return respond(&mut stream, &response).await;
        }
        if let Ok(guest_request) = serde_json::from_slice(&line) {
            return self.serve_guest_request(guest_request, stream).await;
        }
        let response = match serde_json::from_slice(&line) {
            Ok(Request::Guests { source, place }) => {
                return self.stream_guests(source, place, stream).await;
            }
            Ok(request) => {
                let is_command = matches!(request, Request::Run { .. });
                match self.execute_request(request, &mut stream).await {
                    Ok(response) => response,
                    Err(error) if is_command => {
                        HelperResponse::CommandFailed(log_failure(error).into())
                    }
                    Err(error) => HelperResponse::Failed(log_failure(error)),
                }
            }
            Err(error) => {
                let why = format!("the request cannot be parsed: {error}");
                HelperResponse::Failed(log_failure(RequestError::Invalid(why)))
            }
        };
        respond(&mut stream, &response).await;
    }

    /// Streams an engine's reports for as long as the allowlist permits it.
    async fn stream_guests(&self, source: Source, place: Option<PathBuf>, mut stream: UnixStream) {
        match self.authorize_engine(EngineAccess::List, source, place.clone()).await {
            Ok(site) => {
                guests::stream_reports(&site, &mut stream, || {
                    self.authorize_engine(EngineAccess::List, source, place.clone())
                        .map(|site| site.is_ok())
                })
                .await;
            }
            // Not logged, because the agent displays this error and keeps retrying.
            Err(error) => respond(&mut stream, &HelperResponse::Failed(error.to_string())).await,
        }
    }

    async fn read_allowlist(&self) -> Result<Allowlist, AllowlistError> {
        let file = self.allowlist_path.clone();
        let read = spawn_blocking(move || Allowlist::read(&file));
        read.await.map_err(|error| AllowlistError::Invalid(error.to_string()))?
    }

    async fn execute_files_request(
        &self,
        request: FilesRequest,
        stream: &UnixStream,
    ) -> Result<FilesOutcome, RequestError> {
        let allowlist = self.read_allowlist().await.inspect_err(|why| warn!("not done: {why}"))?;
        let (files, is_dry_run) = match request {
            FilesRequest::InstallFiles(files) => (files, false),
            FilesRequest::CompareFiles(files) => (files, true),
        };
        // This only finds the directories. `install_files` checks whether they allow secrets.
        let has_secrets = false;
        // Locks are taken in sorted order, so that two requests cannot deadlock.
        let folders = files
            .iter()
            .filter_map(|entry| allowlist.dir_containing(&entry.file.path, has_secrets).ok());
        let mut locks = Vec::new();
        for folder in BTreeSet::from_iter(folders.map(|folder| &folder.path)) {
            locks.push(self.lock_dir(folder).await);
        }
        check_connected(stream, "the requesting agent has disconnected")?;
        Ok(install::install_files(&allowlist, files, is_dry_run).await)
    }

    async fn execute_request(
        &self,
        request: Request,
        stream: &mut UnixStream,
    ) -> Result<HelperResponse, RequestError> {
        let allowlist = self.read_allowlist().await?;
        let changed = match request {
            Request::Run { command, input, has_secrets, loads } => {
                let options = RunOptions { input: &input, has_secrets, ..RunOptions::default() };
                return self.run_listed_command(&allowlist, &command, loads, options, stream).await;
            }
            Request::Follow { section, texts, is_known } => {
                let Some(target) = allowlist.section_target(&section).cloned() else {
                    return Ok(HelperResponse::Off);
                };
                self.apply_section(&section, target, texts, is_known).await?
            }
            Request::Mounts | Request::Unmount { .. } if allowlist.storage.is_none() => {
                return Ok(HelperResponse::Off);
            }
            // This only asks whether storages are enabled.
            Request::Mounts => false,
            Request::Mount { id, storage } => {
                let request = HostRequest::ActivateDirectory { id, storage, libvirt: false };
                if self.execute_host_request(request, stream).await? == HostResponse::NotAllowed {
                    return Ok(HelperResponse::Off);
                }
                true
            }
            Request::Unmount { but } => self.remove_storages_except(but, stream).await?,
            Request::Deploy(cert) => {
                check_path_characters(&cert.folder)?;
                let link = cert.folder.join(deploy::CURRENT);
                let has_secrets = true;
                let folder = allowlist.dir_containing(&link, has_secrets)?.path.clone();
                let _lock = self.lock_dir(&folder).await;
                run_blocking(cert.folder.clone(), move |_| deploy_certificate(&folder, &cert))
                    .await?
            }
            Request::Listen => {
                let passed = send_fd(stream, allowlist.http01_port()?.open_listener()?).await;
                passed.map_err(|error| {
                    io::Error::other(format!("the socket cannot be passed: {error}"))
                })?;
                true
            }
            Request::Webroot { root, token, text } => {
                let webroot = allowlist.find_webroot(&root)?.clone();
                let _lock = self.lock_dir(&webroot).await;
                run_blocking(root, move |_| publish_challenge_response(&webroot, &token, text))
                    .await?
            }
            Request::Dns(change) => return self.change_dns(&allowlist, &change, stream).await,
            // `handle_connection` serves this itself.
            Request::Guests { .. } => {
                return Err(RequestError::Invalid(
                    "the engine returned more than one list of guests".into(),
                ));
            }
        };
        Ok(HelperResponse::Done { changed })
    }

    /// Runs an allowlisted command. `loads` is a file that it makes a service load.
    async fn run_listed_command(
        &self,
        allowlist: &Allowlist,
        command: &str,
        loads: Option<PathBuf>,
        options: RunOptions<'_>,
        stream: &UnixStream,
    ) -> Result<HelperResponse, RequestError> {
        let definition = allowlist.find_command(command)?;
        let _lock = self.lock_resource(format!("command {command}")).await;
        let has_secrets = false;
        // While this is held, the directory has no new file that its check has yet to accept.
        let _folder_lock = match loads {
            Some(file) => {
                Some(self.lock_dir(&allowlist.dir_containing(&file, has_secrets)?.path).await)
            }
            None => None,
        };
        check_connected(stream, &format!("{command}: the requesting agent has disconnected"))?;
        match run_command(command, definition, options).await {
            Ok(_) => Ok(HelperResponse::Done { changed: true }),
            Err(error) => Ok(HelperResponse::CommandFailed(error)),
        }
    }

    /// Writes a section's texts to the host, and returns whether that changed anything. Its command
    /// runs unless the texts were in place and are known to have been applied.
    async fn apply_section(
        &self,
        section: &str,
        target: SectionTarget,
        texts: Vec<Text>,
        is_known: bool,
    ) -> Result<bool, RequestError> {
        let _lock = self.lock_resource(format!("section {section}")).await;
        let command = target.post_change_command();
        let changed = run_blocking(section, move |_| target.write_texts(&texts)).await?;
        if let Some(command) = command
            && (changed || !is_known)
        {
            run_command(&format!("of {section}"), &command, RunOptions::default()).await?;
        }
        if changed {
            info!("applied {section} to this host");
        }
        Ok(changed)
    }

    async fn change_dns(
        &self,
        allowlist: &Allowlist,
        change: &DnsChange,
        stream: &UnixStream,
    ) -> Result<HelperResponse, RequestError> {
        let hook = match allowlist.find_dns_hook(&change.hook) {
            // The agent then uses its built-in provider.
            Err(_) if DnsProvider::from_name(&change.hook).is_some() => {
                return Ok(HelperResponse::Off);
            }
            hook => hook?,
        };
        // Serialize calls of a hook. Many hooks read and rewrite a whole record or zone, so
        // concurrent calls would lose a value.
        let _lock = self.lock_resource(format!("dns {}", change.hook)).await;
        if change.is_added {
            let message = format!("dns.{}: the requesting agent has disconnected", change.hook);
            check_connected(stream, &message)?;
        }
        Ok(HelperResponse::Done { changed: hook.apply_change(change).await? })
    }

    /// Returns an engine if the current allowlist permits this access.
    async fn authorize_engine(
        &self,
        access: EngineAccess,
        source: Source,
        configured_path: Option<PathBuf>,
    ) -> Result<EngineSite, AllowlistError> {
        let file = self.allowlist_path.clone();
        let site = spawn_blocking(move || {
            Allowlist::read(&file)?.find_engine(access, source, configured_path.as_deref())
        });
        site.await.map_err(|error| AllowlistError::Invalid(error.to_string()))?
    }

    async fn lock_dir(&self, folder: &Path) -> ResourceLock {
        self.lock_resource(format!("folder {}", folder.display())).await
    }

    async fn lock_storage(
        &self,
        path: &str,
        stream: &UnixStream,
    ) -> Result<ResourceLock, RequestError> {
        let locking = self.lock_resource(format!("storage {path}"));
        let Ok(lock) = timeout(STORAGE_LOCK_TIMEOUT, locking).await else {
            return Err(RequestError::TimedOut(format!("{path} does not answer")));
        };
        check_connected(stream, &format!("{path}: the requesting agent has disconnected"))?;
        Ok(lock)
    }

    async fn lock_resource(&self, key: String) -> ResourceLock {
        let lock = {
            let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
            locks.entry(key).or_default().clone()
        };
        lock.lock_owned().await
    }
}

type ResourceLock = OwnedMutexGuard<()>;

/// Fails with `message` if the agent has disconnected. Its request is then dropped, because a
/// restarted agent can send it again.
fn check_connected(stream: &UnixStream, message: &str) -> Result<(), RequestError> {
    match stream.try_read(&mut [0]) {
        Ok(0) => Err(RequestError::Disconnected(message.to_owned())),
        _ => Ok(()),
    }
}

/// Logs why a request has failed, and returns that as the text of the response.
fn log_failure(why: RequestError) -> String {
    warn!("not done: {why}");
    why.to_string()
}

async fn respond(stream: &mut UnixStream, response: &impl Serialize) {
    let mut line = serde_json::to_vec(response).unwrap_or_default();
    line.push(b'\n');
    // Ignore write errors. If the agent has restarted in the meantime, it repeats the request.
    let _ = stream.write_all(&line).await;
}

fn socket_owner(stream: &UnixStream) -> Option<u32> {
    let address = stream.local_addr().ok()?;
    Some(fs::metadata(address.as_pathname()?).ok()?.uid())
}

/// Reads a request from an authorized caller: root, the helper's user, or the socket's owner.
async fn read_request_line(stream: &mut UnixStream) -> Result<Vec<u8>, RequestError> {
    let caller = stream.peer_cred()?.uid();
    let helper_uid = rustix::process::geteuid().as_raw();
    let is_authorized = caller == 0 || caller == helper_uid || Some(caller) == socket_owner(stream);
    if !is_authorized {
        let why = format!("the user {caller} is not the user that runs the agent");
        return Err(AllowlistError::NotAllowed(why).into());
    }

    let mut line = Vec::new();
    let mut reader = BufReader::new(stream).take(REQUEST_BYTES_MAX + 1);
    match timeout(READ_TIMEOUT, reader.read_until(b'\n', &mut line)).await {
        Ok(Ok(_)) if line.len() as u64 > REQUEST_BYTES_MAX => Err(RequestError::Invalid(format!(
            "the request is longer than {REQUEST_BYTES_MAX} bytes"
        ))),
        Ok(Ok(_)) => Ok(line),
        Ok(Err(error)) => {
            Err(RequestError::Invalid(format!("the request did not arrive: {error}")))
        }
        Err(_) => Err(RequestError::TimedOut(format!(
            "the request did not arrive within {} s",
            READ_TIMEOUT.as_secs()
        ))),
    }
}
