//! A mock dockerd on a Unix socket that can return stale data, hang and disconnect. Its containers
//! are only names and states.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::Agent;

/// The names of all VM and container engines that the agent supports.
const ENGINES: [&str; 8] =
    ["docker", "incus", "libvirt", "lxc", "machined", "podman", "pve", "qemu"];

/// Returns an agent configuration that enables only the given engines, at the given paths. All
/// others are turned off, so that this machine's real engines are not used.
pub fn engines_config(engine_paths: &[(&str, PathBuf)]) -> String {
    let line = |engine: &str| {
        let place = engine_paths.iter().find(|(named, _)| *named == engine);
        format!("{engine} = {:?}\n", place.map_or("off".into(), |(_, place)| place.clone()))
    };
    format!("[guests]\n{}", ENGINES.map(line).concat())
}

/// The failure mode of the mock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DockerdMode {
    /// The mock responds normally.
    #[default]
    Healthy,
    /// Never responds.
    Hung,
    /// Returns a container list of 100 MB.
    Flood,
    /// Returns a container list that is not JSON.
    InvalidJson,
    /// Closes the event stream in the middle of a line.
    CutEvents,
    /// Lists every container as running, as dockerd does just after a `die` event.
    StaleList,
    /// Lists every container as running, like [`StaleList`](Self::StaleList), until the first
    /// inspect request. That request fails, and the mock then responds normally.
    StaleUntilInspected,
}

/// A mock dockerd, stopped on drop.
#[derive(Debug)]
pub struct Dockerd {
    shared: Arc<Shared>,
    folder: TempDir,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The oldest and newest supported minor API versions.
    versions: (u32, u32),
    mode: DockerdMode,
    is_up: bool,
    containers: BTreeMap<String, Container>,
    /// The containers for which actions such as start and stop block until the test releases them.
    blocked_containers: BTreeSet<String>,
    requests: Vec<String>,
    actions: Vec<String>,
    connections: Vec<UnixStream>,
    subscribers: Vec<UnixStream>,
    /// A logical clock in seconds that advances with each change.
    time: u32,
}

#[derive(Debug)]
struct Container {
    number: u32,
    state: String,
    labels: Value,
    since: u32,
}

impl Container {
    fn id(&self) -> String {
        format!("{:08x}", self.number.wrapping_mul(2_654_435_769)).repeat(8)
    }
}

impl Dockerd {
    /// Starts a mock dockerd that supports API versions 1.12 to 1.41. The named containers are
    /// running, and were started in the given order.
    pub fn with_containers(names: &[&str]) -> Self {
        Self::with_api_versions((12, 41), names)
    }

    /// Starts a mock dockerd like [`with_containers`](Self::with_containers), for the given range
    /// of minor API versions.
    pub fn with_api_versions(versions: (u32, u32), names: &[&str]) -> Self {
        let folder = tempfile::Builder::new().prefix("peerage-test-").tempdir();
        let dockerd = Self {
            shared: Arc::default(),
            folder: folder.expect("a temporary folder can be made"),
        };
        dockerd.shared.lock().versions = versions;
        names.iter().for_each(|name| dockerd.create_container(name, json!({})));
        dockerd.start();
        dockerd
    }

    /// Returns the socket path.
    pub fn socket(&self) -> PathBuf {
        self.folder.path().join("docker.sock")
    }

    /// Creates an agent, not yet started, with this mock as its only engine.
    pub fn create_agent(&self, name: &str) -> Agent {
        Agent::new(name).with_config(&engines_config(&[("docker", self.socket())]))
    }

    /// Starts listening on the socket. It can be called again after [`stop`](Self::stop).
    pub fn start(&self) {
        let listener =
            UnixListener::bind(self.socket()).expect("a folder of the test takes a socket");
        let shared = self.shared.clone();
        shared.lock().is_up = true;
        thread::spawn(move || {
            for stream in
                listener.incoming().map_while(Result::ok).take_while(|_| shared.lock().is_up)
            {
                let shared = shared.clone();
                shared.lock().connections.extend(stream.try_clone());
                thread::spawn(move || {
                    let _ = shared.serve_connection(&stream);
                    let _ = stream.shutdown(Shutdown::Both);
                });
            }
        });
    }

    /// Closes all connections and removes the socket.
    pub fn stop(&self) {
        self.update_state(|state| state.is_up = false);
        let _ = UnixStream::connect(self.socket());
        let _ = std::fs::remove_file(self.socket());
        self.update_state(|state| {
            state.connections.drain(..).for_each(|it| drop(it.shutdown(Shutdown::Both)))
        });
    }

    /// Sets the failure mode.
    pub fn set_mode(&self, mode: DockerdMode) {
        self.update_state(|state| {
            state.mode = mode;
            state.emit_event("", "update");
        });
    }

    /// Creates a running container with a new ID, replacing any of the same name. The label
    /// `refuses` makes every action fail with that message, and `pid` sets the process ID.
    pub fn create_container(&self, name: &str, labels: Value) {
        self.update_state(|state| {
            let container =
                Container { number: state.time + 1, state: String::new(), labels, since: 0 };
            state.containers.insert(name.to_owned(), container);
            state.set_container_state(name, "running");
        });
    }

    /// Removes a container without going through the agent.
    pub fn remove_container(&self, name: &str) {
        self.update_state(|state| {
            let container = state.containers.remove(name).expect("the test has made it");
            state.emit_event(&container.id(), "destroy");
        });
    }

    /// Changes a container's state without going through the agent.
    pub fn set_container_state(&self, name: &str, to: &str) {
        self.update_state(|state| state.set_container_state(name, to));
    }

    /// Makes requests to start, stop or otherwise act on a container block, or releases them.
    pub fn set_actions_blocked(&self, name: &str, is_blocked: bool) {
        self.update_state(|state| {
            state.blocked_containers.remove(name);
            state.blocked_containers.extend(is_blocked.then(|| name.to_owned()));
        });
    }

    /// Returns the requested actions in order, such as `stop web`.
    pub fn requested_actions(&self) -> Vec<String> {
        self.shared.lock().actions.clone()
    }

    /// Returns the requested paths in order.
    pub fn requested_paths(&self) -> Vec<String> {
        self.shared.lock().requests.clone()
    }

    fn update_state(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.shared.lock());
        self.shared.changed.notify_all();
    }
}

impl Drop for Dockerd {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics with it")
    }

    fn wait_until<'s>(
        &self,
        state: MutexGuard<'s, State>,
        condition: impl Fn(&State) -> bool,
    ) -> MutexGuard<'s, State> {
        self.changed
            .wait_while(state, |state| state.is_up && !condition(state))
            .expect("nobody panics with it")
    }

    fn serve_connection(&self, mut stream: &UnixStream) -> io::Result<()> {
        let mut lines = BufReader::new(stream).lines();
        while let Some(first) = lines.next().transpose()? {
            while !lines.next().transpose()?.unwrap_or_default().is_empty() {}
            let path = first.split(' ').nth(1).unwrap_or_default();
            let mut state = self.wait_until(self.lock(), |state| state.mode != DockerdMode::Hung);
            state.requests.push(path.to_owned());
            let (oldest, newest) = state.versions;
            let named = path.strip_prefix("/v1.").and_then(|rest| rest.split_once('/'));
            let (version, path) =
                named.map_or((newest, &path[1..]), |(it, rest)| (it.parse().unwrap_or(0), rest));
            let parts: Vec<&str> = path.split('?').next().unwrap_or_default().split('/').collect();
            let (status, body) = match parts[..] {
                _ if !(oldest..=newest).contains(&version) => {
                    (400, json!({"message": "wrong version"}).to_string())
                }
                ["_ping"] => (200, "OK".to_owned()),
                ["events"] => {
                    stream.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")?;
                    state.subscribers.push(stream.try_clone()?);
                    continue;
                }
                ["containers", "json"] if state.mode == DockerdMode::Flood => {
                    drop(state);
                    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 100000000\r\n\r\n")?;
                    return (0..100).try_for_each(|_| stream.write_all(&vec![b' '; 1_000_000]));
                }
                ["containers", "json"] if state.mode == DockerdMode::InvalidJson => {
                    (200, "<html>".to_owned())
                }
                ["containers", "json"] => (200, state.container_list_json().to_string()),
                ["containers", _, "json"] if state.mode == DockerdMode::StaleUntilInspected => {
                    state.mode = DockerdMode::Healthy;
                    (500, json!({"message": "not now"}).to_string())
                }
                ["containers", id, verb] => {
                    match state.containers.iter().find(|(_, it)| it.id() == id) {
                        None => (404, json!({"message": "No such container"}).to_string()),
                        Some((_, container)) if verb == "json" => {
                            (200, inspect_json(container).to_string())
                        }
                        Some((name, _)) if verb == "logs" => {
                            let mut lines = vec![format!("\x1b[2J<b>{name}</b> started")];
                            lines.extend(state.actions.iter().cloned());
                            let line =
                                |(at, text)| format!("2026-01-02T03:04:05.{at:09}Z {text}\n");
                            (200, lines.into_iter().enumerate().map(line).collect())
                        }
                        Some((name, _)) => {
                            let name = name.clone();
                            state.actions.push(format!("{verb} {name}"));
                            state = self.wait_until(state, |state| {
                                !state.blocked_containers.contains(&name)
                            });
                            state.apply_action(&name, verb)
                        }
                    }
                }
                _ => (404, json!({"message": "page not found"}).to_string()),
            };
            drop(state);
            let head = format!(
                "HTTP/1.1 {status} X\r\nApi-Version: 1.{newest}\r\nContent-Length: {}",
                body.len()
            );
            stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
        }
        Ok(())
    }
}

impl State {
    fn container_list_json(&self) -> Value {
        let listed = |(name, container): (&String, &Container)| {
            let [.., high, low] = container.number.to_be_bytes();
            let network = json!({"IPAddress": format!("172.17.{high}.{low}"), "MacAddress": format!("02:42:ac:11:{high:02x}:{low:02x}")});
            let is_stale =
                matches!(self.mode, DockerdMode::StaleList | DockerdMode::StaleUntilInspected);
            let state = if is_stale { "running" } else { &container.state };
            json!({
                "Id": container.id(), "Names": [format!("/{name}")], "Image": "registry.example.org/shop/app:2.8",
                "State": state, "Labels": container.labels, "NetworkSettings": {"Networks": {"bridge": network}},
            })
        };
        self.containers.iter().map(listed).collect()
    }

    fn apply_action(&mut self, name: &str, verb: &str) -> (u32, String) {
        if let Some(refusal) = self.containers[name].labels["refuses"].as_str() {
            return (500, json!({"message": refusal}).to_string());
        }
        let to = match verb {
            "stop" | "kill" => "exited",
            "pause" => "paused",
            _ => "running",
        };
        self.set_container_state(name, to);
        (204, String::new())
    }

    fn set_container_state(&mut self, name: &str, to: &str) {
        self.time += 1;
        let container = self.containers.get_mut(name).expect("the test has made it");
        (container.state, container.since) = (to.to_owned(), self.time);
        let id = container.id();
        self.emit_event(&id, to);
    }

    /// Sends a container event to all subscribers. It is split across two HTTP chunks, to test the
    /// agent's parser.
    fn emit_event(&mut self, id: &str, action: &str) {
        let line =
            json!({"Type": "container", "Action": action, "Actor": {"ID": id}}).to_string() + "\n";
        let [first, second] =
            <[&str; 2]>::from(line.split_at(20)).map(|it| format!("{:x}\r\n{it}\r\n", it.len()));
        let mode = self.mode;
        self.subscribers.retain(|mut follower| match mode {
            DockerdMode::Hung => true,
            DockerdMode::CutEvents => follower
                .write_all(first.as_bytes())
                .and_then(|()| follower.shutdown(Shutdown::Both))
                .is_err(),
            _ => follower
                .write_all(first.as_bytes())
                .and_then(|()| follower.write_all(second.as_bytes()))
                .is_ok(),
        });
    }
}

fn inspect_json(Container { state, since, labels, .. }: &Container) -> Value {
    let at = format!("2026-01-01T{:02}:{:02}:{:02}Z", since / 3600, since / 60 % 60, since % 60);
    json!({"State": {"Status": state, "StartedAt": at, "FinishedAt": at, "ExitCode": 0, "Pid": labels["pid"].as_str().and_then(|pid| pid.parse::<u32>().ok()).unwrap_or(0)}})
}
