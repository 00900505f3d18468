//! Driver for Docker and Podman, which implement the same API (Docker Engine API 1.24 and later).

mod exec;
mod isolation;
mod logs;
mod operations;
mod power;
mod read_ahead;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use peerage_api::text::url_encoded;
use peerage_base::task::spawn;
use peerage_inventory::{Engine, GUESTS_MAX, Guest, Health, Kind, Manager, ManagerKind, State};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

pub(super) use self::operations::DockerEngine;
use super::discovery::EngineSite;
use super::driver::{Driver, EngineError, parse_time_ms};
use super::http::{EngineHttpClient, parse_json};
use super::processes;

/// Newest API version that this code supports. The lower of this and the engine's version is used.
const VERSION: (u32, u32) = (1, 52);

/// Timeout for inspecting one container, and the time budget for all inspections of one listing.
/// One stuck container must not hide the others.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before a failed inspection is retried.
const INSPECT_RETRY_DELAY: Duration = Duration::from_secs(30);

/// How long a subscription waits for the headers of the event stream. Podman 5.1 and 5.2 send them
/// only with the first event.
const EVENT_HEADERS_WAIT: Duration = Duration::from_secs(1);

/// Maximum size of one message in the engine's event stream, in bytes.
const EVENT_BYTES_MAX: usize = 256 * 1024;
const EVENTS_MAX: usize = 1024;

/// Prefixes of event actions that do not affect the listing. Health checks generate many of them.
const IGNORED_ACTIONS: [&str; 9] =
    ["exec", "health_status", "attach", "detach", "resize", "top", "archive", "copy", "export"];

/// Container labels that identify the tool that manages a container. Compose is checked before
/// systemd, because podman-compose sets a systemd label for a unit that does not exist.
const MANAGERS: [(&str, ManagerKind); 4] = [
    ("com.docker.swarm.service.name", ManagerKind::Swarm),
    ("io.kubernetes.pod.name", ManagerKind::Kubernetes),
    ("com.docker.compose.project", ManagerKind::Compose),
    ("PODMAN_SYSTEMD_UNIT", ManagerKind::Systemd),
];

pub(super) struct Docker {
    site: EngineSite,
    client: EngineHttpClient,
    /// The API version prefix of request paths, such as `/v1.41`.
    prefix: String,
    /// Whether the engine is Podman, which can also be behind Docker's socket.
    is_podman: bool,
    /// The cached results of `inspect`, by container id.
    inspections: BTreeMap<String, Inspection>,
    /// Whether the listing must be repeated, because it ran out of time or an inspection failed.
    needs_relist: bool,
    /// The ids of containers that had an event, and the task that reads them.
    events: Option<(mpsc::Receiver<String>, AbortOnDropHandle<()>)>,
}

struct Inspection {
    /// The container's state in the listing that has led to the inspection.
    listed_state: String,
    /// Empty if the inspection has failed.
    details: ContainerDetails,
    failed_at: Option<Instant>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerSummary {
    id: String,
    names: Option<Vec<String>>,
    image: Option<String>,
    state: Option<String>,
    labels: Option<BTreeMap<String, String>>,
    network_settings: Option<Networks>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Networks {
    networks: Option<BTreeMap<String, Option<Endpoint>>>,
}

#[derive(Deserialize)]
struct Endpoint {
    #[serde(rename = "IPAddress")]
    ipv4: Option<String>,
    #[serde(rename = "GlobalIPv6Address")]
    ipv6: Option<String>,
    #[serde(rename = "MacAddress")]
    mac: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ContainerDetails {
    state: ContainerState,
    config: ContainerConfig,
    host_config: HostConfig,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ContainerConfig {
    /// The container's stop timeout in seconds. A negative value means no timeout.
    stop_timeout: Option<i64>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ContainerState {
    status: Option<String>,
    pid: u32,
    exit_code: Option<i64>,
    started_at: String,
    finished_at: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HostConfig {
    auto_remove: bool,
    restart_policy: Option<DockerRestartPolicy>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct DockerRestartPolicy {
    name: String,
}

impl ContainerDetails {
    /// Adds what a listing lacks to a guest whose state the engine calls `word`.
    fn apply_to(&self, guest: &mut Guest, word: &str) {
        let Self { state, host_config, .. } = self;
        let is_off = guest.state.is_off();
        guest.since_ms = parse_time_ms(if is_off { &state.finished_at } else { &state.started_at });
        guest.pid = Some(state.pid).filter(|pid| *pid != 0 && !is_off);
        guest.is_transient = host_config.auto_remove;
        if let ("exited" | "stopped", Some(code)) = (word, state.exit_code) {
            guest.word = format!("{word} ({code})");
        }
        if let Some(policy) = &host_config.restart_policy
            && !["", "no"].contains(&policy.name.as_str())
        {
            guest.manager.get_or_insert_with(|| Manager::new(ManagerKind::Autostart, &policy.name));
        }
    }
}

impl Docker {
    pub(super) fn new(site: &EngineSite) -> Self {
        Self {
            site: site.clone(),
            client: EngineHttpClient::new(site),
            prefix: String::new(),
            is_podman: false,
            inspections: BTreeMap::new(),
            needs_relist: false,
            events: None,
        }
    }

    async fn get_json<T: DeserializeOwned + Send + 'static>(
        &mut self,
        path: &str,
    ) -> Result<T, EngineError> {
        let mut response =
            self.client.request(Method::GET, &format!("{}{path}", self.prefix), "").await?;
        // If the engine no longer supports our API version, retry without a version prefix. The
        // engine then uses its own version.
        if response.status() == StatusCode::BAD_REQUEST && !self.prefix.is_empty() {
            self.prefix.clear();
            response = self.client.request(Method::GET, path, "").await?;
        }
        parse_json(success_body(response)?).await
    }

    async fn inspect<T: DeserializeOwned + Send + 'static>(
        &mut self,
        id: &str,
    ) -> Result<T, EngineError> {
        self.get_json(&format!("/containers/{}/json", url_encoded(id, false))).await
    }

    /// Inspects the listed containers that have no current inspection, within [`INSPECT_TIMEOUT`].
    async fn update_inspections(&mut self, containers: &[ContainerSummary]) {
        let states: BTreeSet<_> = containers
            .iter()
            .map(|container| (&*container.id, container.state.as_deref().unwrap_or_default()))
            .collect();
        self.inspections.retain(|id, Inspection { listed_state, failed_at, .. }| {
            states.contains(&(id, listed_state))
                && failed_at.is_none_or(|at| at.elapsed() < INSPECT_RETRY_DELAY)
        });

        let begun = Instant::now();
        self.needs_relist = false;
        for (id, state) in states {
            if self.inspections.contains_key(id) {
                continue;
            }
            if self.events.is_some() && begun.elapsed() >= INSPECT_TIMEOUT {
                self.needs_relist = true;
                break;
            }
            let (details, failed_at) = match timeout(INSPECT_TIMEOUT, self.inspect(id)).await {
                Ok(Ok(details)) => (details, None),
                _ => (ContainerDetails::default(), Some(Instant::now())),
            };
            // List again if the inspection failed, because the container could have just died
            // without the listing showing it.
            self.needs_relist |= failed_at.is_some();
            let inspection = Inspection { listed_state: state.to_owned(), details, failed_at };
            self.inspections.insert(id.to_owned(), inspection);
        }
    }

    /// Returns the pid of a container's init process: 0 if it is stopped, `None` if there is no
    /// such container.
    async fn pid_of(&mut self, name: &str) -> Result<Option<u32>, EngineError> {
        let path = format!("{}/containers/{}/json", self.prefix, url_encoded(name, false));
        let response = self.client.request(Method::GET, &path, "").await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let details: ContainerDetails = parse_json(success_body(response)?).await?;
        Ok(Some(details.state.pid))
    }

    fn to_guest(&self, listed: ContainerSummary) -> Guest {
        let ContainerSummary { id, names, image, state, labels, mut network_settings } = listed;
        let details = self.inspections.get(&id).map(|inspection| &inspection.details);
        // A linked container has extra names, prefixed with the other container's name.
        let names = names.iter().flatten().map(|name| name.trim_start_matches('/'));
        let name = names.min_by_key(|name| name.contains('/')).unwrap_or(&id);
        let name = match &self.site.owner {
            Some(user) => format!("{name}@{user}"),
            None => name.to_owned(),
        };

        // Prefer the inspected state, which is newer than the listed one. dockerd sends the `die`
        // event before its list shows the exit, and no further event follows.
        let mut word = state.unwrap_or_default();
        if let Some(inspected) = details.and_then(|details| details.state.status.as_ref())
            && !parse_container_state(&word).is_off()
            && parse_container_state(inspected).is_off()
        {
            word.clone_from(inspected);
            network_settings = None;
        }

        let state = parse_container_state(&word);
        let mut guest =
            Guest::new(self.site.source.engine, &id, &name, Kind::Container, state, &word);
        guest.image = image;
        guest.manager = MANAGERS.into_iter().find_map(|(label, kind)| {
            Some(Manager::new(kind, labels.as_ref()?.get(label).filter(|name| !name.is_empty())?))
        });
        let networks = network_settings.and_then(|settings| settings.networks).unwrap_or_default();
        for Endpoint { ipv4, ipv6, mac } in networks.into_values().flatten() {
            for address in [ipv4, ipv6].into_iter().flatten() {
                guest.addresses.extend(address.parse::<IpAddr>());
            }
            guest.macs.extend(mac);
        }
        if let Some(details) = details {
            details.apply_to(&mut guest, &word);
        }
        guest
    }
}

impl Driver for Docker {
    async fn connect(&mut self) -> Result<(), EngineError> {
        let is_podman_socket = self.site.source.engine == Engine::Podman;
        let response = match self.client.request(Method::GET, "/_ping", "").await {
            Err(error)
                if error.health == Health::Absent
                    && is_podman_socket
                    && !self.site.is_configured =>
            {
                let why = format!("{error}: `systemctl enable --now podman.socket`");
                return Err(EngineError::new(Health::Absent, why));
            }
            result => result?,
        };
        self.is_podman = is_podman_socket || response.headers().contains_key("libpod-api-version");
        self.prefix = negotiate_prefix(&response).unwrap_or_default();
        // Events may have been missed. Keep only inspections of containers whose process still
        // runs.
        self.inspections
            .retain(|_, inspection| processes::process_exists(inspection.details.state.pid));
        success_body(response).map(drop)
    }

    async fn subscribe(&mut self) -> Result<(), EngineError> {
        let client = EngineHttpClient::new(&self.site);
        let path = format!("{}/events", self.prefix);
        let (sender, ids) = mpsc::channel(EVENTS_MAX);
        let (on_opened, opened) = oneshot::channel();
        let reading = spawn(async move {
            let opening = async {
                let stream = client.open_stream(Request::get(path)).await?;
                // As in `get_json`, retry without the version prefix.
                match stream.0.status() {
                    StatusCode::BAD_REQUEST => client.open_stream(Request::get("/events")).await,
                    _ => Ok(stream),
                }
            };
            let stream = opening.await;
            let _ = on_opened.send(stream.as_ref().map(drop).map_err(Clone::clone));
            // If the engine has no event stream, this task ends at once. The watcher then polls,
            // listing the guests after each reconnect.
            if let Ok((response, _connection)) = stream
                && response.status().is_success()
            {
                read_events(response.into_body(), sender).await;
            }
        });
        self.events = Some((ids, AbortOnDropHandle::new(reading)));
        match timeout(EVENT_HEADERS_WAIT, opened).await {
            Ok(Ok(result)) => result,
            // Late headers are not an error: the task keeps waiting for them.
            _ => Ok(()),
        }
    }

    async fn list_guests(&mut self) -> Result<Vec<Guest>, EngineError> {
        while let Some(id) = self.events.as_mut().and_then(|(ids, _)| ids.try_recv().ok()) {
            self.inspections.remove(&id);
        }
        let mut containers: Vec<ContainerSummary> = self.get_json("/containers/json?all=1").await?;
        containers.truncate(GUESTS_MAX + 1);
        self.update_inspections(&containers).await;
        Ok(containers.into_iter().map(|listed| self.to_guest(listed)).collect())
    }

    async fn wait_for_change(&mut self) -> bool {
        if self.needs_relist {
            return true;
        }
        let Some((ids, _)) = &mut self.events else { return false };
        let Some(id) = ids.recv().await else { return false };
        self.inspections.remove(&id);
        true
    }

    async fn ping(&mut self) -> Result<(), EngineError> {
        success_body(self.client.request(Method::GET, "/_ping", "").await?).map(drop)
    }

    async fn disconnect(&mut self) {
        self.events = None;
        self.client.close();
    }
}

/// Returns the path prefix of the newest API version that both sides support.
fn negotiate_prefix(ping: &Response<Bytes>) -> Option<String> {
    let (major, minor) = ping.headers().get("api-version")?.to_str().ok()?.split_once('.')?;
    let (major, minor) = VERSION.min((major.parse().ok()?, minor.parse().ok()?));
    Some(format!("/v{major}.{minor}"))
}

/// Sends the container id of each relevant event. An event may span several frames.
async fn read_events(mut body: Incoming, ids: mpsc::Sender<String>) {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "PascalCase")]
    struct Event {
        r#type: String,
        action: String,
        actor: Actor,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Actor {
        #[serde(rename = "ID")]
        id: String,
    }

    let mut line = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        for piece in frame.into_data().unwrap_or_default().split_inclusive(|byte| *byte == b'\n') {
            line.extend(piece);
            if line.len() > EVENT_BYTES_MAX {
                return;
            }
            if !line.ends_with(b"\n") {
                continue;
            }
            let Event { r#type, action, actor } =
                serde_json::from_slice(&take(&mut line)).unwrap_or_default();
            let is_relevant = !["image", "volume"].contains(&r#type.as_str())
                && !IGNORED_ACTIONS.iter().any(|ignored| action.starts_with(ignored));
            if is_relevant && ids.send(actor.id.chars().take(128).collect()).await.is_err() {
                return;
            }
        }
    }
}

/// Returns the body of a successful response, or the engine's error message.
fn success_body(response: Response<Bytes>) -> Result<Bytes, EngineError> {
    #[derive(Deserialize)]
    struct DockerErrorBody {
        message: String,
    }
    let status = response.status();
    let body = response.into_body();
    if status.is_success() {
        return Ok(body);
    }
    let message = serde_json::from_slice(&body).map(|refusal: DockerErrorBody| refusal.message);
    let message = message
        .unwrap_or_else(|_| String::from_utf8_lossy(&body[..body.len().min(1024)]).into_owned());
    Err(EngineError::failed(format!("{} ({status})", message.trim())))
}

fn parse_container_state(status: &str) -> State {
    match status {
        "running" => State::Running,
        "created" | "configured" | "initialized" | "exited" | "stopped" => State::Stopped,
        "restarting" => State::Starting,
        "removing" | "stopping" => State::Stopping,
        "paused" => State::Paused,
        "dead" => State::Crashed,
        _ => State::Unknown,
    }
}
