//! The helper's server: the root process that executes allowlisted requests.

mod guest_requests;
mod host_requests;
mod pool_records;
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
    FilesOutcome, FilesRequest, HelperResponse, HostRequest, HostResponse, REQUEST_BYTES_MAX,
    Request,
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

use self::pool_records::remove_pools_except;
use super::allowlist::Allowlist;
use super::exec::{RunOptions, run_command};
use super::install::{self, check_path_characters};
use super::job;
use crate::allowlist::guests;
use crate::allowlist::guests::EngineAccess;
use crate::allowlist_error::AllowlistError;
use crate::certs::{deploy, webroot};
use crate::error::RequestError;
use crate::files::run_blocking;
use crate::storage::mount::{ManagedMount, reload_systemd};
use crate::units::boot_volumes;

/// Idle time after which a socket-activated process exits. systemd starts it again for the next
/// request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for reading a request.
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
    let (listener, idle) = match &options.socket {
        Some(socket) => {
            let listener = bind_socket(socket)
                .with_context(|| format!("cannot listen on {}", socket.display()))?;
            (listener, None)
        }
        None => (systemd_listener()?, Some(IDLE_TIMEOUT)),
    };
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let listener = UnixListener::from_std(listener)?;
        let server = HelperServer::new(options.file);
        let mut in_flight = JoinSet::new();
        loop {
            if in_flight.len() >= CONCURRENT_REQUESTS_MAX {
                in_flight.join_next().await;
                continue;
            }
            let next = timeout(idle.unwrap_or(Duration::MAX), listener.accept());
            let next = next.await;
            while in_flight.try_join_next().is_some() {}
            match next {
                Ok(Ok((stream, _))) => {
                    drop(in_flight.spawn(server.clone().handle_connection(stream)))
                }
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
    })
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
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(error);
        }
        _ => {}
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

/// State shared by all requests.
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
        let line = read_request_line(&mut stream).await;
        if let Some(request) = line.as_ref().ok().and_then(|line| serde_json::from_slice(line).ok())
        {
            return match self.execute_files_request(request, &stream).await {
                Ok(outcome) => respond(&mut stream, &outcome).await,
                Err(why) => respond(&mut stream, &HelperResponse::Failed(why.to_string())).await,
            };
        }
        if let Some(request) = line.as_ref().ok().and_then(|line| serde_json::from_slice(line).ok())
        {
            let outcome = self.execute_host_request(request, &mut stream).await;
            let response = outcome.unwrap_or_else(|error| HostResponse::Failed(log_failure(error)));
            return respond(&mut stream, &response).await;
        }
        if let Some(request) = line.as_ref().ok().and_then(|line| serde_json::from_slice(line).ok())
        {
            return self.serve_guest_request(request, stream).await;
        }
        let request = line.and_then(|line| {
            serde_json::from_slice(&line).map_err(|error| {
                RequestError::Invalid(format!("the request cannot be parsed: {error}"))
            })
        });
        let response = match request {
            Ok(Request::Guests { source, place }) => {
                return self.stream_guests(source, place, stream).await;
            }
            Ok(request @ Request::Run { .. }) => {
                let outcome = self.execute_request(request, &mut stream).await;
                outcome.unwrap_or_else(|error| {
                    HelperResponse::CommandFailed(log_failure(error).into())
                })
            }
            Ok(request) => {
                let outcome = self.execute_request(request, &mut stream).await;
                outcome.unwrap_or_else(|error| HelperResponse::Failed(log_failure(error)))
            }
            Err(error) => HelperResponse::Failed(log_failure(error)),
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
        // Locks are taken in sorted order, so that two requests cannot deadlock.
        let folders =
            files.iter().filter_map(|entry| allowlist.dir_containing(&entry.file.path, false).ok());
        let mut locks = Vec::new();
        for folder in BTreeSet::from_iter(folders.map(|folder| &folder.path)) {
            locks.push(self.lock_dir(folder).await);
        }
        if has_hung_up(stream) {
            return Err(RequestError::Disconnected("the requesting agent has disconnected".into()));
        }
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
                let listed = allowlist.find_command(&command)?;
                let _lock = self.lock_resource(format!("command {command}")).await;
                let _folder = match loads {
                    Some(file) => {
                        Some(self.lock_dir(&allowlist.dir_containing(&file, false)?.path).await)
                    }
                    None => None,
                };
                if has_hung_up(stream) {
                    return Err(RequestError::Disconnected(format!(
                        "{command}: the requesting agent has disconnected"
                    )));
                }
                let with = RunOptions { input: &input, has_secrets, ..RunOptions::default() };
                if let Err(error) = run_command(&command, listed, with).await {
                    return Ok(HelperResponse::CommandFailed(error));
                }
                true
            }
            Request::Follow { section, texts, is_known } => {
                let Some(follow) = allowlist.section_target(&section).cloned() else {
                    return Ok(HelperResponse::Off);
                };
                let _lock = self.lock_resource(format!("section {section}")).await;
                let command = follow.post_change_command();
                let changed = run_blocking(&section, move |_| follow.write_texts(&texts)).await?;
                if let Some(command) = command.filter(|_| changed || !is_known) {
                    run_command(&format!("of {section}"), &command, RunOptions::default()).await?;
                }
                if changed {
                    info!("applied {section} to this host");
                }
                changed
            }
            Request::Mounts | Request::Unmount { .. } if allowlist.storage.is_none() => {
                return Ok(HelperResponse::Off);
            }
            Request::Mounts => false,
            Request::Mount { id, storage } => {
                let request = HostRequest::ActivateDirectory { id, storage, libvirt: false };
                if self.execute_host_request(request, stream).await? == HostResponse::NotAllowed {
                    return Ok(HelperResponse::Off);
                }
                true
            }
            Request::Unmount { but } => {
                let mut outcome = remove_pools_except(&but).await.map(|()| false);
                if boot_volumes::is_supported(&self.allowlist_path) {
                    outcome = boot_volumes::forget_except(&but)
                        .await
                        .map_err(RequestError::from)
                        .and(outcome);
                    outcome = host_requests::remove_ceph_keys_except(&but).await.and(outcome);
                }
                let mut needs_reload = false;
                for gone in ManagedMount::list_except(but).await? {
                    let taking = async {
                        let _lock = self.lock_storage(&gone.path, stream).await?;
                        gone.unmount_and_clean_up().await.map_err(RequestError::from)
                    };
                    // A busy mount must not block the others.
                    let taken = taking.await;
                    needs_reload |= taken.is_ok();
                    outcome = outcome.and(taken.map(|()| true));
                }
                if needs_reload {
                    reload_systemd().await?;
                }
                outcome?
            }
            Request::Deploy(cert) => {
                check_path_characters(&cert.folder)?;
                let link = cert.folder.join(deploy::CURRENT);
                let listed = allowlist.dir_containing(&link, true)?.path.clone();
                let _lock = self.lock_dir(&listed).await;
                run_blocking(cert.folder.clone(), move |_| {
                    deploy::deploy_certificate(&listed, &cert)
                })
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
                let listed = allowlist.find_webroot(&root)?.clone();
                let _lock = self.lock_dir(&listed).await;
                run_blocking(root, move |_| {
                    webroot::publish_challenge_response(&listed, &token, text)
                })
                .await?
            }
            Request::Dns(change) => {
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
                if change.is_added && has_hung_up(stream) {
                    return Err(RequestError::Disconnected(format!(
                        "dns.{}: the requesting agent has disconnected",
                        change.hook
                    )));
                }
                hook.apply_change(&change).await?
            }
            Request::Guests { .. } => {
                return Err(RequestError::Invalid(
                    "the engine returned more than one list of guests".into(),
                ));
            }
        };
        Ok(HelperResponse::Done { changed })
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
        match timeout(STORAGE_LOCK_TIMEOUT, self.lock_resource(format!("storage {path}"))).await {
            Ok(_) if has_hung_up(stream) => Err(RequestError::Disconnected(format!(
                "{path}: the requesting agent has disconnected"
            ))),
            Ok(lock) => Ok(lock),
            Err(_) => Err(RequestError::TimedOut(format!("{path} does not answer"))),
        }
    }

    /// Acquires the lock with this key.
    async fn lock_resource(&self, key: String) -> ResourceLock {
        let lock = self
            .locks
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(key)
            .or_default()
            .clone();
        lock.lock_owned().await
    }
}

type ResourceLock = OwnedMutexGuard<()>;

/// Returns whether the agent has disconnected. Its request is then dropped, because a restarted
/// agent can send it again.
fn has_hung_up(stream: &UnixStream) -> bool {
    matches!(stream.try_read(&mut [0]), Ok(0))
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

/// Reads a request from an authorized caller: root, or the owner of the socket.
async fn read_request_line(stream: &mut UnixStream) -> Result<Vec<u8>, RequestError> {
    let caller = stream.peer_cred()?.uid();
    let own = rustix::process::geteuid().as_raw();
    let address = stream.local_addr().ok();
    let socket = address.as_ref().and_then(|address| address.as_pathname()).map(fs::metadata);
    let agent = socket.and_then(Result::ok).map(|socket| socket.uid());
    if caller != 0 && caller != own && Some(caller) != agent {
        return Err(AllowlistError::NotAllowed(format!(
            "the user {caller} is not the user that runs the agent"
        ))
        .into());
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
