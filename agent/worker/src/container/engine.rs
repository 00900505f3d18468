//! A blocking connection to Incus or LXD, for the instances of peerage's project.
//!
//! Each change of an instance is logged here. The instance's name has the UUID of its container.

use std::cell::OnceCell;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;

use peerage_guest::vm::VmId;
use peerage_guest::vm::container::PROJECT;
use peerage_vm::container::{IdMap, InstanceConfig};
use peerage_vm::{Result, fail};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tracing::info;

use crate::error::AtPath as _;
use crate::system::HostSystem;
use crate::system::incus::{CALL_TIMEOUT, IncusApi, failed};

/// How long one request waits for a background operation, in seconds.
const WAIT_SECONDS: u32 = 60;

/// The status codes of instances and operations. Those from `SUCCESS` on are final.
const STOPPED: u32 = 102;
const FROZEN: u32 = 110;
const SUCCESS: u32 = 200;

pub(crate) struct Engine {
    pub(super) api: Box<dyn IncusApi>,
    server: OnceCell<Server>,
}

/// What the engine says of itself.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Server {
    pub(super) server_pid: u32,
    server_clustered: bool,
}

/// An instance, or a snapshot of one.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Instance {
    architecture: String,
    status_code: u32,
    /// When it was last started.
    pub(super) last_used_at: String,
    #[serde(flatten)]
    pub(super) settings: InstanceConfig,
}

#[derive(Deserialize)]
struct Operation {
    id: String,
    class: String,
    status_code: u32,
    err: String,
    resources: Value,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Power {
    Start,
    /// A shutdown, which fails after this many seconds.
    ShutDown(u16),
    Kill,
    Freeze,
    Thaw,
}

impl Instance {
    pub(crate) fn is_stopped(&self) -> bool {
        self.status_code == STOPPED
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.status_code == FROZEN
    }

    /// Returns the ID map in one of the `volatile` keys.
    pub(super) fn id_map(&self, key: &str) -> Result<IdMap> {
        match self.settings.config.get(key) {
            Some(text) => serde_json::from_str(text).at(key),
            None => Ok(IdMap::default()),
        }
    }
}

impl Engine {
    pub(super) fn new(system: &dyn HostSystem) -> Result<Self> {
        Ok(Self { api: system.incus()?, server: OnceCell::new() })
    }

    /// Returns what the engine says of itself, after checking that it can have containers.
    pub(super) fn server(&self) -> Result<&Server> {
        if let Some(server) = self.server.get() {
            return Ok(server);
        }
        let info: Value = self.get("/1.0")?.unwrap_or_default();
        let server = Server::deserialize(&info["environment"]).at("Incus")?;
        if server.server_clustered {
            fail!(
                Refused,
                "this node's Incus or LXD is in a cluster of its own, and peerage creates \
                 containers only in a standalone one: choose another node"
            );
        }
        Ok(self.server.get_or_init(|| server))
    }

    /// Reads an object, if it exists.
    pub(super) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>> {
        let Some(answer) = self.api.call("GET", path, &Value::Null)? else { return Ok(None) };
        serde_json::from_value(answer.metadata).at(path)
    }

    /// Sends a request, and waits for the operation that it starts.
    pub(super) fn run(&self, method: &str, path: &str, body: &Value) -> Result<()> {
        match self.api.call(method, path, body)? {
            Some(answer) if !answer.operation.is_empty() => self.finish(&answer.operation),
            _ => Ok(()),
        }
    }

    /// Waits for the operation at this path, and returns its result.
    pub(super) fn finish(&self, path: &str) -> Result<()> {
        match self.wait(last_segment(path))? {
            Some(operation) if operation.status_code == SUCCESS => Ok(()),
            Some(operation) => Err(failed(&operation.err)),
            None => fail!(Failed, "Incus or LXD was restarted during the operation"),
        }
    }

    /// Returns an operation once it has ended, unless the engine has forgotten it.
    fn wait(&self, id: &str) -> Result<Option<Operation>> {
        let path = format!("/1.0/operations/{id}");
        loop {
            // Some versions answer a timeout or a failure with an error, so only the operation
            // itself shows its state.
            let _ =
                self.api.call("GET", &format!("{path}/wait?timeout={WAIT_SECONDS}"), &Value::Null);
            match self.get::<Operation>(&path)? {
                Some(operation) if operation.status_code < SUCCESS => {}
                operation => return Ok(operation),
            }
        }
    }

    /// Waits for what a dead worker has asked of the instances of a container.
    pub(crate) fn wait_until_idle(&self, container: &VmId) -> Result<()> {
        let path = format!("/1.0/operations?recursion=1&project={PROJECT}");
        let by_status: Value = self.get(&path)?.unwrap_or_default();
        for status in ["pending", "running"] {
            for operation in Vec::<Operation>::deserialize(&by_status[status]).unwrap_or_default() {
                // A console is an operation too, of another class.
                if operation.class == "task"
                    && operation.resources.to_string().contains(container.as_str())
                {
                    self.wait(&operation.id)?;
                }
            }
        }
        Ok(())
    }

    /// Reads an instance, or with `INSTANCE/SNAPSHOT` a snapshot.
    pub(crate) fn instance(&self, name: &str) -> Result<Option<Instance>> {
        self.get(&instance_or_snapshot_path(name))
    }

    /// Like [`instance`](Self::instance), for one that must exist.
    pub(crate) fn require(&self, name: &str) -> Result<Instance> {
        match self.instance(name)? {
            Some(instance) => Ok(instance),
            None => fail!(
                Refused,
                "Incus or LXD no longer has the instance {name}: restore the container in place \
                 from a backup, or remove it"
            ),
        }
    }

    /// Creates an instance from the engine's `source`.
    pub(super) fn create(
        &self,
        name: &str,
        settings: &InstanceConfig,
        source: &Value,
    ) -> Result<()> {
        let body = json!({
            "name": name,
            "type": "container",
            "profiles": [],
            "config": settings.config,
            "devices": settings.devices,
            "source": source,
        });
        info!(instance = name, "creating the instance");
        self.run("POST", &format!("/1.0/instances?project={PROJECT}"), &body)
    }

    /// Replaces the whole configuration of an instance. `description` shows in the engine's lists.
    pub(super) fn update(
        &self,
        name: &str,
        actual: &Instance,
        mut settings: InstanceConfig,
        description: &str,
    ) -> Result<()> {
        settings.keep_state_of(&actual.settings);
        let body = json!({
            "architecture": actual.architecture,
            "description": description,
            "profiles": [],
            "config": settings.config,
            "devices": settings.devices,
        });
        info!(instance = name, "configuring the instance");
        self.run("PUT", &instance_path(name, ""), &body)
    }

    pub(super) fn rename(&self, name: &str, new_name: &str) -> Result<()> {
        info!(instance = name, new_name, "renaming the instance");
        self.run("POST", &instance_path(name, ""), &json!({"name": new_name}))
    }

    /// Deletes an instance or a snapshot with its data, if it exists.
    pub(super) fn delete(&self, name: &str) -> Result<()> {
        if self.instance(name)?.is_none() {
            return Ok(());
        }
        info!(instance = name, "deleting the instance or the snapshot");
        self.run("DELETE", &instance_or_snapshot_path(name), &Value::Null)
    }

    pub(crate) fn power(&self, name: &str, power: Power) -> Result<()> {
        let body = match power {
            Power::Start => json!({"action": "start"}),
            Power::ShutDown(seconds) => json!({"action": "stop", "timeout": seconds}),
            Power::Kill => json!({"action": "stop", "force": true}),
            Power::Freeze => json!({"action": "freeze", "timeout": -1}),
            Power::Thaw => json!({"action": "unfreeze", "timeout": -1}),
        };
        info!(instance = name, ?power, "changing the state of the instance");
        self.run("PUT", &instance_path(name, "/state"), &body)
    }

    /// Returns the names of an instance's snapshots, the oldest first.
    pub(crate) fn snapshots(&self, name: &str) -> Result<Vec<String>> {
        let paths: Vec<String> = self.get(&instance_path(name, "/snapshots"))?.unwrap_or_default();
        Ok(paths.iter().map(|path| last_segment(path).to_owned()).collect())
    }

    pub(crate) fn take_snapshot(&self, name: &str, snapshot: &str) -> Result<()> {
        info!(instance = name, snapshot, "taking the snapshot");
        self.run("POST", &instance_path(name, "/snapshots"), &json!({"name": snapshot}))
    }

    pub(super) fn restore_snapshot(&self, name: &str, snapshot: &str) -> Result<()> {
        info!(instance = name, snapshot, "rolling back to the snapshot");
        self.run("PUT", &instance_path(name, ""), &json!({"restore": snapshot}))
    }

    /// Sends a request that is not JSON, on a connection of its own. `head` has its first line and
    /// its headers. Returns the connection, and the lines of the response's head.
    pub(super) fn send_raw(&self, head: &str, body: &[u8]) -> Result<(UnixStream, Vec<String>)> {
        let socket = self.api.socket()?;
        let mut stream = UnixStream::connect(socket).at(socket.display())?;
        stream.set_read_timeout(Some(CALL_TIMEOUT)).at(socket.display())?;
        let length = body.len();
        let request_head = format!("{head}\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n");
        stream.write_all(&[request_head.as_bytes(), body].concat()).at(socket.display())?;

        let mut lines = BufReader::new(&stream).lines().map_while(std::io::Result::ok);
        let response_head: Vec<String> =
            lines.by_ref().take_while(|line| !line.is_empty()).collect();
        let status =
            response_head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
        // 1xx answers a request to upgrade the connection.
        if !status.starts_with(['1', '2']) {
            return Err(failed(&lines.next().unwrap_or_default()));
        }
        Ok((stream, response_head))
    }
}

/// Returns the name at the end of a URL's path, without the query.
fn last_segment(url: &str) -> &str {
    let path = url.split('?').next().unwrap_or(url);
    path.rsplit('/').next().unwrap_or(path)
}

fn instance_or_snapshot_path(name: &str) -> String {
    instance_path(&name.replace('/', "/snapshots/"), "")
}

pub(super) fn instance_path(name: &str, suffix: &str) -> String {
    format!("/1.0/instances/{name}{suffix}?project={PROJECT}")
}
