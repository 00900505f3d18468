//! Docker, and Podman, which speaks the same API (Docker Engine API, from version 1.24 on).

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use peerage_api::text::url_encoded;
use peerage_model::guests::{
    Action, Engine, GUESTS_MAX, Guest, Health, Kind, Manager, ManagerKind, Order, State, Taken,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::driver::{Driver, Trouble, time_ms};
use super::finding::Site;
use super::http::{Client, json};
use super::{processes, systemd};

/// The newest version of the API that this code was written for. The lower of this and the engine's is spoken.
const VERSION: (u32, u32) = (1, 52);

/// How long one container may take to be inspected, and how long a list goes on inspecting. One stuck container must not
/// hide the others.
const INSPECT_MAX: Duration = Duration::from_secs(1);

/// After how long a list asks a container again that has not answered.
const INSPECT_AGAIN: Duration = Duration::from_secs(30);

/// How many seconds a container has to end, where it says nothing else.
const STOP_SECONDS: u64 = 10;

/// How long one event may be, in bytes, and how many may wait.
const EVENT_BYTES_MAX: usize = 256 * 1024;
const EVENTS_MAX: usize = 1024;

/// The beginnings of the actions that change nothing that is listed. Health checks cause many of them.
const QUIET: [&str; 9] =
    ["exec", "health_status", "attach", "detach", "resize", "top", "archive", "copy", "export"];

/// The labels that name a manager. podman-compose names a unit that does not exist, so Compose comes first.
const MANAGERS: [(&str, ManagerKind); 4] = [
    ("com.docker.swarm.service.name", ManagerKind::Swarm),
    ("io.kubernetes.pod.name", ManagerKind::Kubernetes),
    ("com.docker.compose.project", ManagerKind::Compose),
    ("PODMAN_SYSTEMD_UNIT", ManagerKind::Systemd),
];

pub(super) struct Docker {
    site: Site,
    client: Client,
    /// What paths begin with, such as `/v1.41`.
    prefix: String,
    /// By id: the state in which a container was inspected, and what that told.
    inspected: BTreeMap<String, (String, Inspected)>,
    /// Whether the last list must be read again: it had no time to inspect all containers, or an inspection failed.
    is_behind: bool,
    /// The ids of the containers that events were about.
    events: Option<(mpsc::Receiver<String>, AbortOnDropHandle<()>)>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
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
struct Inspected {
    state: Process,
    config: Config,
    host_config: HostConfig,
    /// When the container failed to tell all this.
    #[serde(skip)]
    failed: Option<Instant>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Config {
    /// In seconds; below 0 for never.
    stop_timeout: Option<i64>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Process {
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
    restart_policy: Option<Policy>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Policy {
    name: String,
}

impl Docker {
    pub(super) fn new(site: &Site) -> Self {
        let (client, inspected) = (Client::new(site), BTreeMap::new());
        Self {
            site: site.clone(),
            client,
            prefix: String::new(),
            inspected,
            is_behind: false,
            events: None,
        }
    }

    async fn get<T: DeserializeOwned + Send + 'static>(
        &mut self,
        path: &str,
    ) -> Result<T, Trouble> {
        let mut answer =
            self.client.ask(Method::GET, &format!("{}{path}", self.prefix), "").await?;
        // An engine that has dropped our version speaks its own where a path names none.
        if answer.status() == StatusCode::BAD_REQUEST && !take(&mut self.prefix).is_empty() {
            answer = self.client.ask(Method::GET, path, "").await?;
        }
        json(accepted(answer)?).await
    }

    async fn inspect(&mut self, id: &str) -> Result<Inspected, Trouble> {
        self.get(&format!("/containers/{}/json", url_encoded(id, false))).await
    }

    /// The first process of a container, 0 where it is stopped; `None` where there is no such container.
    async fn pid_of(&mut self, name: &str) -> Result<Option<u32>, Trouble> {
        let path = format!("{}/containers/{}/json", self.prefix, url_encoded(name, false));
        match self.client.ask(Method::GET, &path, "").await? {
            answer if answer.status() == StatusCode::NOT_FOUND => Ok(None),
            answer => Ok(Some(json::<Inspected>(accepted(answer)?).await?.state.pid)),
        }
    }

    fn guest(&self, listed: Listed) -> Guest {
        let Listed { id, names, image, state, labels, network_settings } = listed;
        // A linked container has further names, with the name of the other in front.
        let names = names.iter().flatten().map(|name| name.trim_start_matches('/'));
        let name = names.min_by_key(|name| name.contains('/')).unwrap_or(&id);
        let name = self
            .site
            .owner
            .as_ref()
            .map_or_else(|| name.to_owned(), |user| format!("{name}@{user}"));
        // dockerd sends the event `die` before its list shows the end, and no event follows. The
        // inspection came after the list, and knows of the end.
        let later = self.inspected.get(&id).and_then(|(_, it)| it.state.status.clone());
        let runs = |word: &str| !state_of(word).is_off();
        let (word, network_settings) = match (state.unwrap_or_default(), later) {
            (listed, Some(inspected)) if runs(&listed) && !runs(&inspected) => (inspected, None),
            (listed, _) => (listed, network_settings),
        };
        let mut guest = Guest::new(
            self.site.source.engine,
            &id,
            &name,
            Kind::Container,
            state_of(&word),
            &word,
        );
        guest.image = image;
        guest.manager = MANAGERS.into_iter().find_map(|(label, kind)| {
            Some(Manager::new(kind, labels.as_ref()?.get(label).filter(|name| !name.is_empty())?))
        });
        let endpoints =
            network_settings.and_then(|it| it.networks).unwrap_or_default().into_values();
        for Endpoint { ipv4, ipv6, mac } in endpoints.flatten() {
            guest.addresses.extend(
                [ipv4, ipv6].iter().flatten().filter_map(|it| it.parse::<std::net::IpAddr>().ok()),
            );
            guest.macs.extend(mac);
        }
        let Some((_, Inspected { state, host_config, .. })) = self.inspected.get(&id) else {
            return guest;
        };
        let is_off = guest.state.is_off();
        guest.since_ms = time_ms(if is_off { &state.finished_at } else { &state.started_at });
        guest.pid = Some(state.pid).filter(|pid| *pid != 0 && !is_off);
        guest.is_transient = host_config.auto_remove;
        if let ("exited" | "stopped", Some(code)) = (word.as_str(), state.exit_code) {
            guest.word = format!("{word} ({code})");
        }
        let policy = host_config
            .restart_policy
            .as_ref()
            .filter(|it| !["", "no"].contains(&it.name.as_str()));
        guest.manager =
            guest.manager.or(policy.map(|it| Manager::new(ManagerKind::Autostart, &it.name)));
        guest
    }
}

impl Driver for Docker {
    async fn connect(&mut self) -> Result<(), Trouble> {
        let answer =
            self.client.ask(Method::GET, "/_ping", "").await.map_err(|trouble| {
                match (trouble.health, self.site.source.engine) {
                    (Health::Absent, Engine::Podman) if !self.site.is_configured => Trouble::new(
                        Health::Absent,
                        format!("{trouble}: `systemctl enable --now podman.socket`"),
                    ),
                    _ => trouble,
                }
            })?;
        let version =
            answer.headers().get("api-version").and_then(|it| it.to_str().ok()?.split_once('.'));
        let version =
            version.and_then(|(major, minor)| Some((major.parse().ok()?, minor.parse().ok()?)));
        let spoken = version.map(|theirs| VERSION.min(theirs));
        self.prefix = spoken.map(|(major, minor)| format!("/v{major}.{minor}")).unwrap_or_default();
        // Events were missed. A container whose process still runs has not changed.
        self.inspected.retain(|_, (_, inspected)| processes::exists(inspected.state.pid));
        accepted(answer).map(drop)
    }

    async fn follow(&mut self) -> Result<(), Trouble> {
        let (mut answer, mut connection) =
            self.client.open(Request::get(format!("{}/events", self.prefix))).await?;
        if answer.status() == StatusCode::BAD_REQUEST {
            (answer, connection) = self.client.open(Request::get("/events")).await?;
        }
        let (sender, ids) = mpsc::channel(EVENTS_MAX);
        let reading = tokio::spawn(async move {
            // An engine without events is listed anew after each break.
            if answer.status().is_success() {
                read_events(answer.into_body(), sender).await;
            }
            drop(connection);
        });
        self.events = Some((ids, AbortOnDropHandle::new(reading)));
        Ok(())
    }

    async fn list(&mut self) -> Result<Vec<Guest>, Trouble> {
        while let Some(id) = self.events.as_mut().and_then(|(ids, _)| ids.try_recv().ok()) {
            self.inspected.remove(&id);
        }
        let mut all: Vec<Listed> = self.get("/containers/json?all=1").await?;
        all.truncate(GUESTS_MAX + 1);
        let states: BTreeSet<_> =
            all.iter().map(|it| (&*it.id, it.state.as_deref().unwrap_or_default())).collect();
        self.inspected.retain(|id, (state, inspected)| {
            states.contains(&(id, state))
                && inspected.failed.is_none_or(|at| at.elapsed() < INSPECT_AGAIN)
        });
        let begun = Instant::now();
        self.is_behind = false;
        for (id, state) in states {
            if self.inspected.contains_key(id) {
                continue;
            }
            if self.events.is_some() && begun.elapsed() >= INSPECT_MAX {
                self.is_behind = true;
                break;
            }
            let inspected = timeout(INSPECT_MAX, self.inspect(id)).await.ok().and_then(Result::ok);
            // Only the inspection or a later list knows of a container that has just died.
            self.is_behind |= inspected.is_none();
            let failed = Inspected { failed: Some(Instant::now()), ..Inspected::default() };
            self.inspected.insert(id.to_owned(), (state.to_owned(), inspected.unwrap_or(failed)));
        }
        Ok(all.into_iter().map(|listed| self.guest(listed)).collect())
    }

    async fn changed(&mut self) -> bool {
        let Some((ids, _)) = self.events.as_mut().filter(|_| !self.is_behind) else {
            return self.is_behind;
        };
        ids.recv().await.map(|id| self.inspected.remove(&id)).is_some()
    }

    async fn ping(&mut self) -> Result<(), Trouble> {
        accepted(self.client.ask(Method::GET, "/_ping", "").await?).map(drop)
    }

    async fn disconnect(&mut self) {
        self.events = None;
        self.client.close();
    }
}

/// Starts or stops a container: through its unit where it has one, since systemd would undo it otherwise.
pub(super) async fn power(site: &Site, order: &Order) -> Result<Taken, Trouble> {
    let mut docker = Docker::new(site);
    docker.connect().await?;
    if let (Some(unit), Action::Start | Action::Stop | Action::Restart) =
        (&order.unit, order.action)
    {
        let name = order.name.split('@').next().unwrap_or_default();
        let pid = docker.pid_of(name).await?;
        if systemd::runs(site.source, unit, [name, &order.id], pid.filter(|pid| *pid != 0)).await? {
            let taken = systemd::act(site.source.user, unit, order.action).await?;
            // A container that somebody has started by hand outlives the stop of its unit.
            // Podman answers with an error while it removes a container, which has stopped then.
            let runs = |pid: Result<Option<_>, Trouble>| matches!(pid, Ok(Some(1..)));
            if order.action != Action::Stop || !runs(docker.pid_of(name).await) {
                return Ok(taken);
            }
        } else if pid.is_none() && order.id == order.name {
            return Ok(Taken::NoUnit);
        }
    }
    // Without a time, Podman kills a container at once for a restart.
    let ends = matches!(order.action, Action::Stop | Action::Restart);
    let Inspected { config, host_config, .. } =
        if ends { docker.inspect(&order.id).await? } else { Inspected::default() };
    let own = config.stop_timeout.map_or(Some(STOP_SECONDS), |seconds| u64::try_from(seconds).ok());
    let seconds = order.timeout_s.or(own).filter(|_| ends);
    let verb = if order.action == Action::Resume { "unpause" } else { order.action.word() };
    let query = seconds.map(|seconds| format!("?t={seconds}")).unwrap_or_default();
    let path =
        format!("{}/containers/{}/{verb}{query}", docker.prefix, url_encoded(&order.id, false));
    let (begun, answer) = (Instant::now(), docker.client.ask(Method::POST, &path, "").await?);
    if answer.status() != StatusCode::NOT_MODIFIED {
        accepted(answer)?;
    }
    // No exit code tells of a kill after a restart, or of a container that is removed.
    let has_code = order.action == Action::Stop && !host_config.auto_remove;
    let is_late = seconds.is_some_and(|seconds| begun.elapsed().as_secs() >= seconds);
    Ok(if is_late && !has_code { Taken::Killed } else { Taken::Done })
}

/// Passes on the id of each container that an event is about. An event may come in pieces.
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
            let is_news = !["image", "volume"].contains(&r#type.as_str())
                && !QUIET.iter().any(|quiet| action.starts_with(quiet));
            if is_news && ids.send(actor.id.chars().take(128).collect()).await.is_err() {
                return;
            }
        }
    }
}

/// The body of an answer that tells success; otherwise the engine's own words.
fn accepted(answer: Response<Bytes>) -> Result<Bytes, Trouble> {
    #[derive(Deserialize)]
    struct Refusal {
        message: String,
    }
    let (status, body) = (answer.status(), answer.into_body());
    if status.is_success() {
        return Ok(body);
    }
    let words = serde_json::from_slice(&body).map(|refusal: Refusal| refusal.message);
    let words = words
        .unwrap_or_else(|_| String::from_utf8_lossy(&body[..body.len().min(1024)]).into_owned());
    Err(Trouble::failed(format!("{} ({status})", words.trim())))
}

fn state_of(word: &str) -> State {
    match word {
        "running" => State::Running,
        "created" | "configured" | "initialized" | "exited" | "stopped" => State::Stopped,
        "restarting" => State::Starting,
        "removing" | "stopping" => State::Stopping,
        "paused" => State::Paused,
        "dead" => State::Crashed,
        _ => State::Unknown,
    }
}
