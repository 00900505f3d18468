//! A host with scripted workers, and with as much of libvirt's remote_protocol.x as listing
//! domains and their statistics takes. It sends no events, so only a new listing shows a change.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use data_encoding::HEXLOWER;
use peerage_base::descriptor::send_fd;
use peerage_tests::Agent;
use peerage_tests::programs::dockerd::engines_config;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::{Builder, Runtime};

/// Procedure numbers, and a flag of `LIST`.
const GET_XML: u32 = 14;
const GET_INFO: u32 = 16;
const GET_STATE: u32 = 212;
const LIST: u32 = 273;
const GET_ALL_STATS: u32 = 344;
const AUTOSTART: u32 = 1 << 10;

/// The name of every backup.
pub(super) const BACKUP_NAME: &str = "2027-01-01T000000Z-00000000";

/// What the workers do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum WorkerMode {
    #[default]
    Succeed,
    /// A job runs until it is cancelled.
    AwaitCancellation,
    /// A job does its work, but sends no result.
    Die,
    /// Reads never end.
    Hang,
}

#[derive(Default)]
pub(super) struct HostState {
    pub(super) mode: WorkerMode,
    /// What the helper says that it allows. Without this, it fails to answer.
    pub(super) capabilities: Option<Vec<&'static str>>,
    /// Why the host cannot be described.
    pub(super) libvirt_error: Option<&'static str>,
    /// Why a migration from this host fails. The mock's worker does not wait for the target's.
    pub(super) migration_error: Option<&'static str>,
    /// What each job warns of.
    pub(super) warning: Option<&'static str>,
    pub(super) free_gib: u64,
    /// Whether its storages are full.
    pub(super) is_full: bool,
    pub(super) images: Vec<&'static str>,
    pub(super) problems: Vec<&'static str>,
    /// The `request` and `context` of each worker.
    pub(super) workers: Vec<Value>,
    pub(super) vms: BTreeMap<String, Value>,
    pub(super) backups: Vec<Value>,
    /// The owner records on each storage.
    pub(super) records: Vec<Value>,
    removed: Vec<String>,
}

type Shared = Arc<Mutex<HostState>>;

pub(super) struct MockHost {
    state: Shared,
    _runtime: Runtime,
}

impl MockHost {
    /// Returns an agent that has not started yet, and its host.
    pub(super) fn with_agent(name: &str) -> (Agent, Self) {
        let (agent, state) = (Agent::new(name), Shared::default());
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        for (socket, is_helper) in [("helper.sock", true), ("libvirt.sock", false)] {
            let (_context, state) = (runtime.enter(), state.clone());
            let listener = UnixListener::bind(agent.temp_file_path(socket)).unwrap();
            runtime.spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    match is_helper {
                        true => tokio::spawn(serve_helper(stream, state.clone())),
                        false => tokio::spawn(serve_libvirt(stream, state.clone())),
                    };
                }
            });
        }
        let config = engines_config(&[("libvirt", agent.temp_file_path("libvirt.sock"))]);
        (agent.with_config(&config), Self { state, _runtime: runtime })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, HostState> {
        self.state.lock().unwrap()
    }
}

async fn send(stream: &mut UnixStream, message: Value) -> io::Result<()> {
    stream.write_all(format!("{message}\n").as_bytes()).await
}

async fn serve_helper(mut stream: UnixStream, state: Shared) -> io::Result<()> {
    let mut line = String::new();
    BufReader::new(&mut stream).read_line(&mut line).await?;
    let request: Value = serde_json::from_str(&line)?;
    let work = &request["vm"]["request"];
    let is_migration = work["send"].is_object() || work["receive"].is_string();
    let response = match request["activate_directory"]["id"].as_str() {
        Some("broken") => json!({"failed": "its server is down"}),
        Some(_) if state.lock().unwrap().is_full => json!({"active": {"total": 100, "used": 100}}),
        Some(id) => json!({"active": {"total": if id == "roomy" { 900 } else { 100 }, "used": 1}}),
        None if request["check_storage_type"].is_string() => json!("allowed"),
        None if request == "list_capabilities" => state.lock().unwrap().list_capabilities(),
        None if request["vm"].is_object() && state.lock().unwrap().denies("vms") => {
            json!({"failed": "the host does not allow VMs"})
        }
        None if is_migration && state.lock().unwrap().denies("migration") => {
            json!({"failed": "the host does not allow migrations"})
        }
        None if request["vm"].is_object() => {
            let (ours, theirs) = UnixStream::pair()?;
            send_fd(&stream, theirs.into_std()?.into()).await?;
            tokio::spawn(run_worker(ours, request["vm"].clone(), state));
            json!({"Ok": null})
        }
        None => json!({"failed": "the mock cannot do this"}),
    };
    send(&mut stream, response).await
}

async fn run_worker(mut socket: UnixStream, input: Value, state: Shared) -> io::Result<()> {
    let (request, context) = (&input["request"], &input["context"]);
    if request["ownership"]["check"].is_object() {
        let report = json!({"groups": [], "former_nodes": [], "findings": []});
        return send(&mut socket, json!({"done": {"Ok": {"owners": report}}})).await;
    }
    // The agent asks at any time, so this request is not among those that the tests count.
    if request == "observe_host" {
        return send(&mut socket, json!({"done": {"Ok": {"observed": {"vms": {}}}}})).await;
    }
    let is_job = context["is_dry_run"] == false && request.is_object() && request["show"].is_null();
    let mode = state.lock().unwrap().mode;
    state.lock().unwrap().workers.push(input.clone());
    send(&mut socket, json!({"progress": [1, 4]})).await?;
    send(&mut socket, json!({"output": "copying disk0"})).await?;
    let warning = state.lock().unwrap().warning;
    if let Some(warning) = warning.filter(|_| is_job) {
        send(&mut socket, json!({"output": format!("warning: {warning}")})).await?;
    }
    let result = match mode {
        WorkerMode::Hang => std::future::pending().await,
        WorkerMode::AwaitCancellation if is_job => {
            socket.read_to_end(&mut Vec::new()).await?;
            Err(json!({"kind": "cancelled", "message": "it was undone"}))
        }
        _ => state.lock().unwrap().execute(request, context, is_job),
    };
    if mode == WorkerMode::Die && is_job {
        return Ok(());
    }
    send(&mut socket, json!({"done": result})).await
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

impl HostState {
    fn list_capabilities(&self) -> Value {
        let Some(names) = &self.capabilities else {
            return json!({"failed": "the mock cannot do this"});
        };
        json!({"capabilities": Value::from_iter(names.iter().map(|name| (*name, true)))})
    }

    fn denies(&self, capability: &str) -> bool {
        self.capabilities.as_ref().is_some_and(|names| !names.contains(&capability))
    }

    fn list_images(&self, storage: &str) -> Value {
        let prefix = format!("{storage}/");
        let names = self.images.iter().filter_map(|image| image.strip_prefix(&prefix));
        let describe = |name| json!({"name": name, "format": "raw", "size": 1, "virtual_size": 1, "modified_ms": 0, "used_by": 0});
        json!({"images": Vec::from_iter(names.map(describe))})
    }

    /// Returns a keyboard, and a GPU that every VM has.
    fn list_devices(&self) -> Value {
        let user = |vm: &Value| json!({"id": vm["id"], "name": vm["name"], "attached": true});
        let gpu = json!({
            "name": "gpu", "kind": "pci", "selector": "0000:01:00", "description": "", "in_use": true,
            "vms": Vec::from_iter(self.vms.values().map(user)),
        });
        let keyboard =
            json!({"port": "1-1", "id": "413c:2003", "description": "Keyboard", "names": []});
        json!({"devices": {"missing": [], "named": [gpu], "pci": [], "usb": [keyboard]}})
    }

    fn execute(&mut self, request: &Value, context: &Value, is_job: bool) -> Result<Value, Value> {
        if request == "list_devices" {
            return Ok(self.list_devices());
        }
        if request["import"].is_object() {
            return Ok(json!({"archives": []}));
        }
        if request == "list_usage" {
            return Ok(json!({"usage": []}));
        }
        if let Some(message) = self.libvirt_error.filter(|_| request == "describe_host") {
            return Err(json!({"kind": "failed", "message": message}));
        }
        if let Some(message) = self.migration_error.filter(|_| request["send"].is_object()) {
            return Err(json!({"kind": "failed", "message": message}));
        }
        if let Some(storage) = request["list_all_images"].as_str() {
            return Ok(self.list_images(storage));
        }
        // The wording is that of `check_unclaimed` in the worker.
        if let Some(image) = request["remove_image"].as_str()
            && let Some((id, _)) = self.vms.iter().find(|(_, vm)| vm["iso"] == image)
        {
            let message = format!(
                "/mnt/{image} is used by {}/{id}: remove each linked clone, or eject the CD; if \
                 that guest is gone for good, see `peerage guide images`",
                context["node"].as_str().unwrap()
            );
            return Err(json!({"kind": "refused", "message": message}));
        }
        if let Some(name) = request["import_image"]["name"].as_str().filter(|_| !is_job) {
            let image =
                json!({"name": name, "size": 0, "virtual_size": 0, "modified_ms": 0, "used_by": 0});
            return Ok(json!({"image": image}));
        }
        for (field, limit) in [("cores", 64), ("memory", 1 << 40)] {
            if request["create"][1][field].as_u64() > Some(limit) {
                let message = format!("the host has less {field}");
                return Err(json!({"kind": "invalid", "message": message, "field": field}));
            }
        }
        if request == "list_migrations" {
            return Ok(json!({"migrations": []}));
        }
        if request["backup"].is_object() {
            return Ok(self.execute_backup(&request["backup"], context, is_job));
        }
        if request["ownership"]["list"].is_string() {
            return Ok(json!({"stored_vms": self.records}));
        }
        if let Some(name) = request["ownership"]["take_over"]["vm"]["name"].as_str() {
            let mut vm = new_vm(name, &json!({"start": false, "onboot": false}));
            vm["id"] = request["ownership"]["take_over"]["vm"]["id"].clone();
            if is_job {
                self.vms.insert(vm["id"].as_str().unwrap().to_owned(), vm.clone());
            }
            return Ok(json!({"vm": vm}));
        }
        if request["send"].is_object() || request["receive"].is_string() {
            return Ok(json!({"checked": {"checks": []}}));
        }
        let Some((kind, arguments)) = request.as_object().and_then(|it| it.iter().next()) else {
            return Ok(match request == "recover" {
                true => {
                    json!({"recovered": {"removed": self.removed, "problems": self.problems, "is_busy": false}})
                }
                false => json!({"host": {
                    "kvm": true, "free_memory": self.free_gib << 30, "max_memory": 1, "max_cores": 1,
                    "cpus": [], "networks": ["backend", "br0", "br1"], "devices": ["gpu"],
                    "storages": Vec::from_iter(items(&context["storages"]).map(|it| &it["id"])),
                }}),
            });
        };
        let missing =
            |what: &str| json!({"kind": "not_found", "message": format!("there is no {what}")});
        let first = arguments.as_str().or(arguments[0].as_str()).unwrap();
        let is_expected =
            |image: &str| items(&context["expected_images"]).any(|other| other["image"] == image);
        let mut vm = match (kind.as_str(), arguments[1]["image"].as_str()) {
            (_, Some(image)) if !self.images.contains(&image) && !is_expected(image) => {
                return Err(missing(image));
            }
            ("create", _) => new_vm(first, &arguments[1]),
            _ => self.vms.get(first).cloned().ok_or_else(|| missing(first))?,
        };
        // The size that a test has a change or a rollback end with.
        if kind.starts_with("change") {
            for (field, value) in vm["next"].as_object().cloned().unwrap_or_default() {
                vm[field] = value;
            }
        }
        match kind.as_str() {
            "change_snapshots" => vm["nets"][0]["tag"] = json!(7),
            "clone" => {
                (vm["id"], vm["name"], vm["onboot"]) =
                    (new_id(), arguments[1].clone(), json!(false))
            }
            "change" if arguments[1]["onboot"] == true => vm["onboot"] = json!(true),
            _ => {}
        }
        if is_job && kind == "remove" {
            self.removed.extend(self.vms.remove_entry(first).map(|(id, _)| id));
        } else if is_job {
            self.vms.insert(vm["id"].as_str().unwrap().to_owned(), vm.clone());
        }
        Ok(json!({"vm": vm}))
    }

    fn execute_backup(&mut self, request: &Value, context: &Value, is_job: bool) -> Value {
        if let Some(id) = request["restore_from"][0]["uuid"].as_str() {
            return json!({"vm": self.vms[id]});
        }
        if let Some(id) = request["restore"][0]["uuid"].as_str() {
            let mut vm = self.vms[id].clone();
            vm["name"] = request["restore"][1]["name"].clone();
            if context["new_id"].is_string() {
                vm["id"] = context["new_id"].clone();
            }
            if is_job && vm["name"].is_string() {
                self.vms.insert(vm["id"].as_str().unwrap().to_owned(), vm.clone());
            }
            return json!({"vm": vm});
        }
        let order = &request["create"];
        let Some(id) = order["vm"].as_str().filter(|_| is_job) else {
            return json!({"backups": {"backups": self.backups, "is_partial": false}});
        };
        self.backups.push(json!({
            "storage": order["storage"], "uuid": id, "backup": BACKUP_NAME, "name": self.vms[id]["name"],
            "time_ms": peerage_tests::acme::now_ms(), "cluster": context["cluster"], "node": context["node"],
            "node_id": context["node_id"], "consistency": "stopped", "size": 1,
        }));
        json!({"backups": {"backups": [self.backups.last()], "created": BACKUP_NAME, "is_partial": false}})
    }

    fn call_libvirt(&self, procedure: u32, arguments: &[u8]) -> Vec<u8> {
        let uuid = |id: &str| HEXLOWER.decode(id.replace('-', "").as_bytes()).unwrap();
        if procedure == LIST {
            let flags = read_word(&arguments[4..]);
            let listed = self
                .vms
                .iter()
                .filter(|(_, vm)| flags == 0 || flags == AUTOSTART && vm["onboot"] == true);
            let listed = Vec::from_iter(listed.map(|(id, vm)| {
                [encode_text(vm["name"].as_str().unwrap()), uuid(id), vec![0; 4]].concat()
            }));
            return [encode_words(&[listed.len() as u32]), listed.concat()].concat();
        }
        if procedure == GET_ALL_STATS {
            let running = self.vms.iter().filter(|(_, vm)| vm["running"] == true);
            let records = Vec::from_iter(running.map(|(id, vm)| {
                let domain = [encode_text(vm["name"].as_str().unwrap()), uuid(id), vec![0; 4]];
                [domain.concat(), encode_statistics()].concat()
            }));
            return [encode_words(&[records.len() as u32]), records.concat()].concat();
        }
        let named = self.vms.iter().find(|(id, _)| arguments.windows(16).any(|it| it == uuid(id)));
        match (procedure, named) {
            (GET_XML, Some((_, vm))) if vm["name"] == "template" => {
                encode_text("<peerage:template />")
            }
            (GET_XML, Some((_, vm))) => {
                encode_text(&format!("<mac address='{MAC}'/>\n").repeat(items(&vm["nets"]).count()))
            }
            // The state, the largest and the current memory, the cores and the CPU time.
            (GET_INFO, Some(_)) => encode_words(&[1, 0, MEMORY_KIB, 0, MEMORY_KIB, 2, 0, 0]),
            (GET_STATE, Some((_, vm))) if vm["crashed"] == true => encode_words(&[5, 3]),
            (GET_STATE, Some((_, vm))) => {
                encode_words(&[if vm["running"] == true { 1 } else { 5 }, 0])
            }
            _ => encode_words(&[0, 0]),
        }
    }
}

const MAC: &str = "bc:24:11:00:00:01";

const MEMORY_KIB: u32 = 512 << 10;

/// Encodes the typed parameters of a guest that has no devices, and uses 85 MiB.
fn encode_statistics() -> Vec<u8> {
    const UNSIGNED_64: u32 = 4;
    let fields = [
        ("balloon.current", MEMORY_KIB),
        ("balloon.available", 485 << 10),
        ("balloon.usable", 400 << 10),
        ("balloon.last-update", (peerage_tests::acme::now_ms() / 1000) as u32),
        ("block.count", 0),
        ("net.count", 0),
    ];
    let mut bytes = encode_words(&[fields.len() as u32]);
    for (name, value) in fields {
        bytes.extend(encode_text(name));
        bytes.extend(encode_words(&[UNSIGNED_64, 0, value]));
    }
    bytes
}

fn new_id() -> Value {
    json!(format!("{:08x}-0000-4000-8000-000000000000", rand::random::<u32>()))
}

fn new_vm(name: &str, options: &Value) -> Value {
    let disk = |it: &Value| json!({"name": "disk0", "storage": it["storage"], "path": "/", "size": 1, "detached": false});
    let net = |it: &Value| json!({"name": "net0", "network": it["network"], "mac": MAC});
    let device = |device: &Value| json!({"name": device["name"], "kind": "pci", "pcie": true, "rombar": true, "x_vga": false});
    json!({
        "devices": Vec::from_iter(items(&options["devices"]).map(device)),
        "id": new_id(), "name": name, "running": options["start"], "memory": 1, "cores": 1,
        "cpu": "Westmere", "machine": "q35", "kvm": true, "os": "linux", "firmware": "bios",
        "disks": Vec::from_iter(items(&options["disks"]).map(disk)), "iso": options["iso"],
        "nets": Vec::from_iter(items(&options["nets"]).map(net)), "onboot": options["onboot"],
        "tpm": options["os"] == "windows", "boot": [], "protection": false, "template": false, "pending": [], "warnings": [],
    })
}

async fn serve_libvirt(mut stream: UnixStream, state: Shared) -> io::Result<()> {
    loop {
        let mut call = vec![0; stream.read_u32().await? as usize - 4];
        stream.read_exact(&mut call).await?;
        let [program, procedure, serial] = [0, 8, 16].map(|at| read_word(&call[at..]));
        let body = state.lock().unwrap().call_libvirt(procedure, &call[24..]);
        let head = encode_words(&[28 + body.len() as u32, program, 1, procedure, 1, serial, 0]);
        stream.write_all(&[head, body].concat()).await?;
    }
}

fn read_word(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(*bytes.first_chunk().unwrap())
}

fn encode_words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|it| it.to_be_bytes()).collect()
}

fn encode_text(text: &str) -> Vec<u8> {
    let mut bytes = [&encode_words(&[text.len() as u32]), text.as_bytes()].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}
