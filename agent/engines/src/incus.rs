//! Driver for Incus and LXD, which implement the same REST API.

pub(crate) mod admin;
mod exec;
mod migration;
mod operations;
pub(crate) mod pool_mount;
mod snapshots;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::{CONNECTION, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use peerage_api::text::url_encoded;
use peerage_base::task::spawn;
use peerage_guest::vm::TEMPLATE_STATUS;
use peerage_guest::vm::container::{INSTANCE_PREFIX, NAME_KEY, PROJECT, STARTUP_KEY, TEMPLATE_KEY};
use peerage_inventory::{
    Engine, GUESTS_MAX, Guest, GuestSize, Kind, Manager, ManagerKind, PveDetails, State,
    is_container_uuid, machine_id_hash,
};
use peerage_monitor_proto::logs::{LogPage, LogQuery};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

pub(super) use self::operations::IncusEngine;
use super::discovery::EngineSite;
use super::driver::{Driver, EngineError, parse_time_ms};
use super::http::{self, BodyPart, EngineHttpClient};
use super::processes;

/// Timeout for one instance's state request, and the time budget for all such requests of one
/// listing. One unresponsive VM must not hide the others.
const STATE_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before an instance's state is fetched again. Applies to VMs, whose addresses appear some
/// time after they start, and to instances that did not respond.
const STATE_REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Maximum number of state requests that are repeated in the background, and the pause before each.
const RETRIES_MAX: usize = 8;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The id of an instance, and when it was started.
type RunKey = (String, Option<u64>);

/// The opcodes of WebSocket frames (RFC 6455, section 5.2).
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

pub(super) struct Incus {
    site: EngineSite,
    client: EngineHttpClient,
    /// This host's name in an Incus cluster. Used to filter the listing, which includes the
    /// instances of all cluster members.
    location: Option<String>,
    /// The cached state of each running instance and when it was fetched.
    instance_states: BTreeMap<RunKey, (InstanceState, Instant)>,
    /// The state requests that have failed or were too slow for a listing, and get more time.
    retries: JoinSet<(RunKey, Option<InstanceState>)>,
    needs_relist: bool,
    events: Option<(Arc<Notify>, AbortOnDropHandle<()>)>,
}

#[derive(Deserialize)]
struct Envelope<T> {
    metadata: Option<T>,
    #[serde(default)]
    error: String,
    #[serde(default)]
    operation: String,
}

impl<T> Envelope<T> {
    /// Returns the URL path of the background operation that the request has started.
    fn operation_path(&self) -> String {
        let id = self.operation.rsplit('/').next().and_then(|id| id.split('?').next());
        format!("/1.0/operations/{}", url_encoded(id.unwrap_or_default(), false))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Server {
    environment: Environment,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Environment {
    server_name: String,
    server_clustered: bool,
}

#[derive(Deserialize)]
struct Instance {
    name: String,
    project: Option<String>,
    r#type: Option<String>,
    status: String,
    status_code: u32,
    location: Option<String>,
    ephemeral: Option<bool>,
    last_used_at: Option<String>,
    config: Option<BTreeMap<String, String>>,
    /// `config`, merged with that of the instance's profiles.
    expanded_config: Option<BTreeMap<String, String>>,
    devices: Option<BTreeMap<String, BTreeMap<String, String>>>,
}

impl Instance {
    /// Splits the name of an instance that peerage has created into a prefix and a container's UUID.
    /// With another prefix than [`INSTANCE_PREFIX`], it is a worker's unfinished or temporary copy.
    fn created_as(&self) -> Option<(&str, &str)> {
        let (prefix, uuid) = self.name.split_at(self.name.find('-')? + 1);
        (self.project.as_deref() == Some(PROJECT) && is_container_uuid(uuid))
            .then_some((prefix, uuid))
    }

    /// Returns whether a boolean key is set, in any of the spellings of Incus's `util.IsTrue`.
    fn is_enabled(&self, key: &str) -> bool {
        let Some(config) = self.expanded_config.as_ref().or(self.config.as_ref()) else {
            return false;
        };
        let Some(value) = config.get(key) else { return false };
        ["true", "1", "yes", "on"].iter().any(|word| value.eq_ignore_ascii_case(word))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct InstanceState {
    pid: i64,
    network: Option<BTreeMap<String, Interface>>,
}

impl InstanceState {
    fn apply_to(&self, guest: &mut Guest) {
        guest.pid = u32::try_from(self.pid).ok().filter(|pid| *pid != 0);
        // Take the addresses from Incus only for VMs and containers whose process is not
        // visible. Those of other containers are read from `/proc`.
        if guest.kind == Kind::Vm || !guest.pid.is_some_and(processes::process_exists) {
            let interfaces = self.network.iter().flat_map(BTreeMap::values);
            let addresses = interfaces.flat_map(|interface| interface.addresses.iter().flatten());
            let global = addresses.filter(|address| address.scope == "global");
            guest.addresses = global.filter_map(|address| address.address.parse().ok()).collect();
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Interface {
    addresses: Option<Vec<Address>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Address {
    address: String,
    scope: String,
}

impl Incus {
    pub(super) fn new(site: &EngineSite) -> Self {
        Self {
            site: site.clone(),
            client: EngineHttpClient::new(site),
            retries: JoinSet::new(),
            location: None,
            instance_states: BTreeMap::new(),
            needs_relist: false,
            events: None,
        }
    }

    async fn request<T: DeserializeOwned + Send + 'static>(
        &mut self,
        method: Method,
        path: &str,
        body: &str,
    ) -> Result<Envelope<T>, EngineError> {
        let response = self.client.request(method, path, body).await?;
        let status = response.status();
        if status.is_success() {
            return http::parse_json(response.into_body()).await;
        }
        let refusal = http::parse_json::<Envelope<IgnoredAny>>(response.into_body()).await;
        let why = refusal.map(|refusal| refusal.error).unwrap_or_default();
        Err(EngineError::failed(format!("{} ({status})", why)))
    }

    /// Adds the process IDs and addresses of the running guests, from the cache or, for as long as
    /// [`STATE_TIMEOUT`] allows, from the engine.
    async fn add_states(&mut self, guests: &mut [Guest]) {
        let mut cache = std::mem::take(&mut self.instance_states);
        let begun = Instant::now();
        self.needs_relist = false;
        for guest in guests {
            if !matches!(guest.state, State::Running | State::Paused) {
                continue;
            }
            let key = (guest.id.clone(), guest.since_ms);
            let cached = cache.remove(&key);
            let is_outdated = cached.as_ref().is_some_and(|(state, at)| {
                (guest.kind == Kind::Vm || state.pid == 0) && at.elapsed() >= STATE_REFRESH_INTERVAL
            });
            let is_out_of_time = begun.elapsed() >= STATE_TIMEOUT;
            let (state, fetched_at) = match cached {
                Some(cached) if !is_outdated || is_out_of_time => cached,
                None if is_out_of_time => {
                    self.needs_relist = true;
                    continue;
                }
                _ => (self.fetch_state(&key).await, Instant::now()),
            };
            state.apply_to(guest);
            self.instance_states.insert(key, (state, fetched_at));
        }
    }

    /// Fetches a state. If that fails, returns an empty one and retries in the background.
    async fn fetch_state(&mut self, key: &RunKey) -> InstanceState {
        if let Ok(Ok(state)) = timeout(STATE_TIMEOUT, self.get_metadata(&state_path(&key.0))).await
        {
            return state;
        }
        self.retry_state(key.clone());
        InstanceState::default()
    }

    /// Fetches a state again. Without it a guest has no process ID, and so no load and no addresses.
    fn retry_state(&mut self, key: RunKey) {
        if self.retries.len() >= RETRIES_MAX {
            return;
        }
        let mut incus = Self::new(&self.site);
        self.retries.spawn(async move {
            let fetch = async {
                loop {
                    sleep(RETRY_DELAY).await;
                    if let Ok(state) = incus.get_metadata(&state_path(&key.0)).await {
                        return state;
                    }
                }
            };
            let state = timeout(STATE_REFRESH_INTERVAL, fetch).await.ok();
            (key, state)
        });
    }

    /// Sends a request that starts a background operation, and waits for that.
    async fn run_operation(
        &mut self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<(), EngineError> {
        #[derive(Deserialize)]
        struct Operation {
            #[serde(default)]
            err: String,
        }
        let begun = self.request::<IgnoredAny>(method, path, &body.to_string()).await?;
        let Operation { err } =
            self.get_metadata(&format!("{}/wait", begun.operation_path())).await?;
        if err.is_empty() { Ok(()) } else { Err(EngineError::failed(err)) }
    }

    async fn get_metadata<T: DeserializeOwned + Send + 'static>(
        &mut self,
        path: &str,
    ) -> Result<T, EngineError> {
        let envelope = self.request(Method::GET, path, "").await?;
        envelope.metadata.ok_or_else(|| {
            EngineError::failed(format!("its response is empty: {}", envelope.error))
        })
    }
}

impl Driver for Incus {
    async fn connect(&mut self) -> Result<(), EngineError> {
        let Server { environment } = self.get_metadata("/1.0").await?;
        self.location = environment.server_clustered.then_some(environment.server_name);
        Ok(())
    }

    async fn subscribe(&mut self) -> Result<(), EngineError> {
        let request = Request::get("/1.0/events?type=lifecycle&all-projects=true")
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, "websocket")
            .header(SEC_WEBSOCKET_VERSION, "13")
            .header(SEC_WEBSOCKET_KEY, data_encoding::BASE64.encode(&rand::random::<[u8; 16]>()));
        let (response, _connection) = self.client.open_stream(request).await?;
        let socket = hyper::upgrade::on(response).await;
        let changed = Arc::new(Notify::new());
        let notifier = changed.clone();
        let reading = spawn(async move {
            // If the engine has no event stream, this task ends at once. The watcher then polls,
            // listing the guests after each reconnect.
            if let Ok(socket) = socket {
                let _ = read_events(TokioIo::new(socket), &notifier).await;
            }
        });
        self.events = Some((changed, AbortOnDropHandle::new(reading)));
        Ok(())
    }

    async fn list_guests(&mut self) -> Result<Vec<Guest>, EngineError> {
        // The server can join a cluster, or get another name in it, while it stays connected.
        self.connect().await?;
        let mut instances: Vec<Instance> =
            self.get_metadata("/1.0/instances?recursion=1&all-projects=true").await?;
        instances.retain(|instance| {
            let is_local = self.location.is_none() || instance.location == self.location;
            is_local && instance.created_as().is_none_or(|(prefix, _)| prefix == INSTANCE_PREFIX)
        });
        let mut guests: Vec<Guest> =
            instances.into_iter().take(GUESTS_MAX + 1).map(to_guest).collect();
        self.add_states(&mut guests).await;
        Ok(guests)
    }

    async fn wait_for_change(&mut self) -> bool {
        if self.needs_relist {
            return true;
        }
        let Some((changed, reading)) = &mut self.events else { return false };
        tokio::select! {
            () = changed.notified() => true,
            Some(Ok((key, state))) = self.retries.join_next() => {
                self.instance_states.extend(state.map(|state| (key, (state, Instant::now()))));
                true
            }
            _ = reading => false,
        }
    }

    async fn ping(&mut self) -> Result<(), EngineError> {
        self.get_metadata::<IgnoredAny>("/").await.map(drop)
    }

    async fn disconnect(&mut self) {
        self.events = None;
        self.client.close();
    }
}

/// Reads the end of an instance's console. For a VM, Incus sends all that it has ever written.
async fn read_console_log(
    site: &EngineSite,
    id: &str,
    query: &LogQuery,
) -> Result<LogPage, EngineError> {
    const BYTES_MAX: usize = 1 << 20;
    let path = instance_path(id, "/console");
    let (response, offset) =
        EngineHttpClient::new(site).get_part(&path, BodyPart::End, BYTES_MAX).await?;
    if !response.status().is_success() {
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let why = body["error"].as_str().unwrap_or_default();
        return Err(EngineError::failed(format!("{} ({})", why, response.status())));
    }
    Ok(LogPage::from_buffer(response.body(), offset, query, |_| None))
}

fn state_path(id: &str) -> String {
    instance_path(id, "/state")
}

fn instance_path(id: &str, suffix: &str) -> String {
    if is_container_uuid(id) {
        return format!("/1.0/instances/{INSTANCE_PREFIX}{id}{suffix}?project={PROJECT}");
    }
    let (name, project) = id.split_once('@').unwrap_or((id, "default"));
    let name = url_encoded(name, false);
    format!("/1.0/instances/{name}{suffix}?project={}", url_encoded(project, false))
}

fn to_guest(instance: Instance) -> Guest {
    // The values of `StatusCode` in Incus's API.
    const STOPPED: u32 = 102;
    const RUNNING: u32 = 103;
    const STARTING: u32 = 106;
    const STOPPING: u32 = 107;
    const ABORTING: u32 = 108;
    const FREEZING: u32 = 109;
    const FROZEN: u32 = 110;
    const ERROR: u32 = 112;
    const READY: u32 = 113;

    let starts_at_boot = instance.is_enabled("boot.autostart");
    let is_template = instance.is_enabled(TEMPLATE_KEY);
    let uuid = instance.created_as().map(|(_, uuid)| uuid.to_owned());
    let name = match instance.project.as_deref() {
        None | Some("" | "default") => instance.name,
        Some(project) => format!("{}@{project}", instance.name),
    };
    let is_vm = instance.r#type.as_deref() == Some("virtual-machine");
    let kind = if is_vm { Kind::Vm } else { Kind::Container };
    let state = match instance.status_code {
        STOPPED => State::Stopped,
        RUNNING | READY => State::Running,
        STARTING => State::Starting,
        STOPPING | ABORTING => State::Stopping,
        // `ERROR` means that QEMU lives, but is halted or does not respond (`statusCode` in
        // Incus's `driver_qemu.go`).
        FREEZING | FROZEN | ERROR => State::Paused,
        _ => State::Unknown,
    };
    // The engine has a key only for an address that it has chosen itself.
    let devices = instance.devices.into_iter().flatten();
    let fixed_macs = devices.filter_map(|(_, mut device)| device.remove("hwaddr"));
    let config = instance.expanded_config.or(instance.config).unwrap_or_default();
    let chosen_macs = config.iter().filter(|(key, _)| key.ends_with(".hwaddr"));
    let started_ms = instance.last_used_at.as_deref().and_then(parse_time_ms);

    let mut guest = Guest {
        since_ms: if state.is_off() { None } else { started_ms },
        macs: chosen_macs.map(|(_, mac)| mac.clone()).chain(fixed_macs).collect(),
        image: config.get("image.description").cloned(),
        manager: starts_at_boot.then(|| Manager::new(ManagerKind::Autostart, "")),
        machine: config.get("volatile.uuid").and_then(|uuid| machine_id_hash(uuid)),
        is_transient: instance.ephemeral == Some(true),
        ..Guest::new(Engine::Incus, &name, &name, kind, state, &instance.status)
    };
    if let Some(uuid) = uuid {
        guest.id = uuid;
        guest.name = config.get(NAME_KEY).cloned().unwrap_or(name);
        guest.pve = config.get(STARTUP_KEY).map(|text| PveDetails::new(None, text));
        let cores = config.get("limits.cpu").and_then(|cores| cores.parse().ok());
        let memory = config.get("limits.memory").and_then(|bytes| bytes.parse().ok());
        guest.size = cores.zip(memory).map(|(cores, memory)| GuestSize(cores, memory));
        if is_template && state.is_off() {
            TEMPLATE_STATUS.clone_into(&mut guest.word);
        }
    }
    guest
}

/// Reads the WebSocket event stream, signals `changed` for each data frame, and replies to pings.
/// The content of an event is ignored, because the guests are listed again.
async fn read_events(
    mut socket: impl AsyncRead + AsyncWrite + Unpin,
    changed: &Notify,
) -> io::Result<()> {
    loop {
        let opcode = socket.read_u8().await? & 0x0f;
        // 126 and 127 announce that a 16-bit or a 64-bit length follows.
        let short_length = socket.read_u8().await? & 0x7f;
        let length = match short_length {
            126 => socket.read_u16().await?.into(),
            127 => socket.read_u64().await?,
            _ => short_length.into(),
        };
        match opcode {
            CLOSE => return Ok(()),
            PING if short_length < 126 => {
                // A client masks its frames. A key of zeros leaves the bytes as they are.
                const FIN: u8 = 0x80;
                const MASKED: u8 = 0x80;
                let mut pong = vec![FIN | PONG, MASKED | short_length, 0, 0, 0, 0];
                (&mut socket).take(length).read_to_end(&mut pong).await?;
                socket.write_all(&pong).await?;
            }
            _ => {
                tokio::io::copy(&mut (&mut socket).take(length), &mut tokio::io::sink()).await?;
                changed.notify_one();
            }
        }
    }
}
