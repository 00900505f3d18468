//! In-process agents for the tests. Everything is real except the disk, which is in memory. They
//! connect over loopback.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use peerage_access::{Rights, SignIn};
use peerage_access_proto::{Caller, Process};
use peerage_api::Operation;
use peerage_apply::Programs;
use peerage_certs::WebCertificate;
use peerage_cli::Terminal;
use peerage_crdt::{Actor, Edit, Field, Limits, Path, Replica};
use peerage_engines::EnginePaths;
use peerage_guests::Guests;
use peerage_helper::HelperClient;
use peerage_host::clock::Clock;
use peerage_host::links::{LinkInputs, LinksHandle};
use peerage_inventory::Engine;
use peerage_mesh::Underlay;
use peerage_node::membership::node_meta::host::Sample;
use peerage_node::node::{KeyLocation, Node, OwnName};
use peerage_server::api::{self, ReplyShape, Serve, WebStatus};
use peerage_server::http::{self, Socket};
use peerage_store::{MemoryDisk, RecoveredState, Store};
use peerage_swim::isolation::Network;
use peerage_types::identity::Keypair;
use peerage_types::links::{Link, Priority};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{
    CliOutput, DEADLINE, Reply, build_http_request, run_cli_on_socket, send_and_read_reply,
    use_virtual_time, wait_until,
};
use crate::daemon::{AssembledAgent, HostEnv, assemble};

/// The configuration file that a test agent reports as the source of its address.
pub(super) const LAYER: &str = "/etc/peerage/peerage.toml";

/// The variants of a test agent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Variant {
    Plain,
    /// An agent whose host has a stopped LXC container named `web`.
    WithGuest,
}

/// An in-process agent under test, with the Unix socket on which it serves the API.
pub(super) struct Agent {
    pub(super) node: Arc<Node>,
    pub(super) socket: PathBuf,
    /// The HTTPS address.
    pub(super) web: SocketAddr,
    api_agent: api::Agent,
    clock: Clock,
    /// Cancelled on drop. It stops the tasks, such as the HTTPS server, that keep running while the
    /// Unix socket is closed.
    lifetime: CancellationToken,
    shutdown: CancellationToken,
    socket_server: Option<JoinHandle<()>>,
    /// The channel on which the node reports an identity reset, which would restart a real daemon.
    /// It is held only to keep the channel open.
    _identity_resets: mpsc::Receiver<()>,
    folder: tempfile::TempDir,
}

impl Agent {
    /// Starts a standalone agent.
    pub(super) async fn start() -> Self {
        Self::start_with_groups("/no/such/file".into()).await
    }

    /// Starts an agent on a host whose groups are in the file `groups`.
    pub(super) async fn start_with_groups(groups: PathBuf) -> Self {
        Self::start_named("pve-1", groups, Variant::Plain, Clock::start()).await
    }

    /// Starts an agent that has created the cluster `lab`.
    pub(super) async fn start_with_cluster() -> Self {
        let agent = Self::start().await;
        agent.run_cli_ok("create lab").await;
        agent
    }

    /// Switches the test to virtual time, then starts an agent that has created the cluster `lab`.
    /// Its wall clock, and that of each member added to it, follows the virtual time.
    pub(super) async fn start_with_cluster_in_virtual_time() -> Self {
        use_virtual_time();
        let clock = Clock::start_at(Clock::start().now().wall_ms);
        let agent = Self::start_named("pve-1", PathBuf::new(), Variant::Plain, clock).await;
        agent.run_cli_ok("create lab").await;
        agent
    }

    /// Starts two members of `lab`: `pve-1`, which created it, and `pve-2`. Each sees the other
    /// alive.
    pub(super) async fn start_pair() -> (Self, Self) {
        let first = Self::start_with_cluster().await;
        let second = first.add_member("pve-2").await;
        (first, second)
    }

    /// Starts another agent, joins it to this agent's cluster, and waits until both see all members
    /// as alive.
    pub(super) async fn add_member(&self, name: &str) -> Self {
        self.start_and_admit(name, Variant::Plain).await
    }

    /// Adds a member like [`add_member`](Self::add_member), but the new agent has a stopped
    /// guest, `lxc:web`.
    pub(super) async fn add_member_with_guest(&self, name: &str) -> Self {
        self.start_and_admit(name, Variant::WithGuest).await
    }

    async fn start_and_admit(&self, name: &str, variant: Variant) -> Self {
        let clock = if self.clock.is_simulated() { self.clock } else { Clock::start() };
        let joiner = Self::start_named(name, PathBuf::new(), variant, clock).await;
        let token = self.run_cli_ok("invite").await.out;
        joiner.run_cli_ok(&format!("join {}", token.trim())).await;
        let members = joiner.node.membership().unwrap().roster().count();
        for agent in [self, &joiner] {
            agent.wait_for_members(members, "alive").await;
        }
        joiner
    }

    async fn start_named(name: &str, groups: PathBuf, variant: Variant, clock: Clock) -> Self {
        let folder = tempfile::tempdir().unwrap();
        // Make the directory accessible to all, so that tests can connect to the socket as another
        // user.
        std::fs::set_permissions(folder.path(), PermissionsExt::from_mode(0o755)).unwrap();
        let (replaced, renewals) = mpsc::channel(1);
        let key_location = KeyLocation { folder: folder.path().to_owned(), replaced };
        let (AssembledAgent { node, calls, dispatches, challenges, inquiries, .. }, links, store) =
            assemble_in_memory(name, key_location, clock).await;
        let rights = Rights::new(node.clone(), "peerage".into(), groups);
        let source =
            peerage_certs::Source::Own(Box::new(|| vec!["localhost".into(), "127.0.0.1".into()]));
        let certificate = WebCertificate::new(source, None, store, clock);
        let listener = http::bind_web((Ipv4Addr::LOCALHOST, 0).into()).await.unwrap();
        let web = listener.local_addr().unwrap();
        let web_status = WebStatus::Serving { address: web, certificate: certificate.clone() };
        let sign_in = SignIn::new(node.clone(), rights);
        let helper = HelperClient::at(folder.path().join("helper.sock"));
        let programs = Programs::new(None, None, helper.clone(), folder.path());
        let mut engine_paths: EnginePaths = Engine::ALL.map(|engine| (engine, None)).into();
        if variant == Variant::WithGuest {
            std::fs::create_dir_all(folder.path().join("lxc/web")).unwrap();
            std::fs::write(folder.path().join("lxc/web/config"), "").unwrap();
            engine_paths.insert(Engine::Lxc, Some(folder.path().join("lxc")));
        }
        let guests =
            Guests::spawn(node.clone(), engine_paths, helper.clone(), folder.path(), inquiries);
        let certs = peerage_certs::Certs::spawn(
            node.clone(),
            helper,
            folder.path(),
            certificate.clone(),
            challenges,
        );
        let served = api::Agent::new(
            node.clone(),
            links,
            sign_in,
            web_status,
            programs.clone(),
            certs,
            guests,
        );
        let meter = peerage_server::monitoring::meter(served.clone());
        programs.start(&node, served.sign_in().rights(), meter, dispatches);
        let whole_life = CancellationToken::new();
        let pages = peerage_web::pages(served.clone());
        let router = http::router(served.clone(), pages, whole_life.clone());
        tokio::spawn(http::serve_calls(calls, router.clone(), whole_life.clone()));
        let proxies = [].into();
        let listening = http::Web { offers_http2: true, listener, certificate, proxies };
        let guarded =
            http::with_security_layers(router, &["https://dc.example.org".to_owned()]).unwrap();
        tokio::spawn(http::serve_web(listening, Vec::new(), guarded, whole_life.clone()));
        let mut agent = Self {
            api_agent: served,
            clock,
            node,
            web,
            socket: folder.path().join("peerage.sock"),
            lifetime: whole_life,
            shutdown: CancellationToken::new(),
            socket_server: None,
            _identity_resets: renewals,
            folder,
        };
        agent.open_socket().await;
        agent
    }

    /// Opens the socket, or reopens it after [`close_socket`](Self::close_socket).
    pub(super) async fn open_socket(&mut self) {
        self.shutdown = CancellationToken::new();
        let socket = Socket::bind(&self.socket).await.unwrap();
        let pages = peerage_web::pages(self.api_agent.clone());
        let router = http::router(self.api_agent.clone(), pages, self.shutdown.clone());
        let serving = http::serve(socket, router, self.shutdown.clone());
        self.socket_server = Some(tokio::spawn(serving));
    }

    /// Closes the socket like a stopping agent. The node keeps running.
    pub(super) async fn close_socket(&mut self) {
        self.shutdown.cancel();
        let serving = self.socket_server.take().expect("it is served before it hangs up");
        tokio::time::timeout(DEADLINE, serving).await.expect("it stops in time").unwrap();
    }

    /// Stops the agent gracefully.
    pub(super) async fn stop(mut self) {
        self.close_socket().await;
        self.node.stop().await;
    }

    /// Calls an operation directly as root, bypassing the socket.
    pub(super) async fn call_as_root<O>(&self, operation: O) -> api::Reply<O>
    where
        O: Operation<Answer: ReplyShape>,
        api::Agent: Serve<O>,
    {
        let root = Process { uid: 0, gid: 0, user: None, groups: Vec::new(), session: None };
        self.api_agent.serve(&Caller::Process(root), operation).await.unwrap()
    }

    /// Creates a conflict on a field by merging a concurrent write signed by `other`.
    pub(super) async fn inject_conflict(
        &self,
        other: &Self,
        path: &str,
        field: &str,
        value: Value,
    ) {
        let membership = self.node.membership().unwrap();
        let key = other.node.key().clone();
        let mut apart = Replica::new(membership.datacenter, key, Limits::default());
        let set = [(Field::named(field).unwrap(), value)].into();
        let edit = Edit { set, ..Edit::default() };
        let path = Path::setting(path).unwrap();
        let actor = Actor { who: "root".into(), via: "socket".into() };
        let (_, outputs) =
            apart.write(&path, edit, actor, rand::random(), other.node.now()).unwrap();
        assert!(membership.replica.merge(outputs.send, true).await.unwrap());
    }

    /// Waits until the agent sees `count` members in `state`.
    pub(super) async fn wait_for_members(&self, count: usize, state: &str) {
        let seen = async {
            loop {
                let status = self.run_cli_ok("status --json").await.json();
                if status["members"][state] == count {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let seen = tokio::time::timeout(DEADLINE, seen).await;
        seen.unwrap_or_else(|_| panic!("never: {count} {state}"));
    }

    /// Waits until this agent has the same access-control state as `other`.
    pub(super) async fn wait_for_access_sync(&self, other: &Self) {
        let access =
            |agent: &Self| agent.node.membership().unwrap().replica.views().borrow().access.clone();
        wait_until("both know the same rights", || access(self) == access(other)).await;
    }

    /// Waits until `count` clients are watching the settings. The agent's own internal watcher is
    /// not counted.
    pub(super) async fn wait_for_watchers(&self, count: usize) {
        wait_until("the watchers are there", || {
            self.node.changes().subscriber_count() == count + 1
        })
        .await;
    }

    /// Returns the agent's temporary directory, which is removed with it.
    pub(super) fn folder(&self) -> &std::path::Path {
        self.folder.path()
    }

    /// Runs a command with empty stdin and asserts that it succeeds.
    pub(super) async fn run_cli_ok(&self, command_line: &str) -> CliOutput {
        let output = self.run_cli(command_line).await;
        assert_eq!(output.exit, peerage_api::Exit::Done, "{command_line}: {output:?}");
        output
    }

    /// Runs a command with empty stdin.
    pub(super) async fn run_cli(&self, command_line: &str) -> CliOutput {
        self.run_cli_with_input(command_line, "", Terminal::default()).await
    }

    /// Runs a command. Arguments are split at spaces.
    pub(super) async fn run_cli_with_input(
        &self,
        command_line: &str,
        input: &str,
        terminal: Terminal,
    ) -> CliOutput {
        let command_line: Vec<&str> =
            command_line.split(' ').filter(|word| !word.is_empty()).collect();
        // An unoptimized test has a copy of this future on its stack for each command.
        Box::pin(run_cli_on_socket(&self.socket, &command_line, input, terminal)).await
    }

    /// Sends raw bytes and reads the whole response.
    pub(super) async fn send_raw_request(&self, request: impl Into<Vec<u8>>) -> Reply {
        let socket = self.socket.clone();
        let request = request.into();
        let exchange = move || send_and_read_reply(UnixStream::connect(socket).unwrap(), &request);
        tokio::task::spawn_blocking(exchange).await.unwrap()
    }

    /// Sends an HTTP request over the Unix socket and returns the response. `line` is the method
    /// and path, and `body` can be empty.
    pub(super) async fn request(&self, line: &str, body: &str) -> Reply {
        self.send_raw_request(build_http_request(line, &[], body)).await
    }

    /// Sends a request and returns the response status. Uses no blocking thread, which would stall
    /// tokio's paused clock.
    pub(super) async fn request_status(&self, line_and_body: &str) -> u16 {
        let mut words = line_and_body.splitn(3, ' ');
        let line = [words.next(), words.next()].map(Option::unwrap_or_default).join(" ");
        let request = build_http_request(&line, &[], words.next().unwrap_or_default());
        let mut stream = tokio::net::UnixStream::connect(&self.socket).await.unwrap();
        stream.write_all(&request).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or_default()
    }

    /// Opens a stream and reads up to its first event id. The stream stays open.
    pub(super) async fn open_stream(&self, line: &str) -> UnixStream {
        let socket = self.socket.clone();
        let request = build_http_request(line, &[], "");
        let open = move || {
            let mut stream = UnixStream::connect(socket).unwrap();
            stream.set_read_timeout(Some(DEADLINE)).unwrap();
            stream.write_all(&request).unwrap();
            let mut text = Vec::new();
            let mut piece = [0; 256];
            while !text.windows(4).any(|bytes| bytes == b"id: ") {
                let length = stream.read(&mut piece).unwrap();
                assert!(length > 0, "{:?}", String::from_utf8_lossy(&text));
                text.extend_from_slice(&piece[..length]);
            }
            stream
        };
        tokio::task::spawn_blocking(open).await.unwrap()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.shutdown.cancel();
        self.lifetime.cancel();
    }
}

/// Assembles an agent like the daemon does, on an in-memory disk and a loopback port.
async fn assemble_in_memory(
    name: &str,
    key_location: KeyLocation,
    clock: Clock,
) -> (AssembledAgent, LinksHandle, Store) {
    let backups = key_location.folder.join("backup");
    let (store, owner) = Store::with_disk(MemoryDisk::default(), backups);
    tokio::spawn(owner.serve(|| Duration::ZERO));
    let underlay = Underlay::bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let bound = underlay.local_address().unwrap();
    let address: SocketAddr = bound;
    let link = Link {
        address: address.to_string().parse().unwrap(),
        priority: Priority::default(),
        name: None,
    };
    let configured = Some((vec![link], LAYER.to_owned()));
    let link_sources = LinkInputs { configured, kept: None, bound };
    let links = LinksHandle::spawn(link_sources, store.clone(), clock);
    let env = HostEnv {
        connections: peerage_swim::overlay::ACTIVE_VIEW_MAX,
        key: Keypair::from_seed(rand::random()),
        name: OwnName::Given(name.parse().unwrap()),
        addresses: links.addresses(),
        clock,
        look: Sample::default,
        network: Network::default,
        underlay,
        bind: Arc::new(Underlay::bind),
        store: store.clone(),
        image: RecoveredState::default(),
        key_place: Some(key_location),
    };
    (assemble(env).await.unwrap(), links, store)
}
