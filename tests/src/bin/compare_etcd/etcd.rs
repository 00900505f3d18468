//! The etcd side of the comparison: servers with default settings, accessed over gRPC.

use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming};
use peerage_tests::agent::kill_on_parent_exit;
use peerage_tests::wait::{LATER, eventually};
use prost::Message;
use tempfile::TempDir;

use crate::connection::{Connection, WatchStream};
use crate::side::{Client, StoreUnderTest};

/// An etcd cluster.
pub(crate) struct Etcd {
    members: Vec<Member>,
    /// The directory for the members' data and logs.
    folder: TempDir,
}

struct Member {
    client_port: u16,
    peer_port: u16,
    child: Option<Child>,
}

/// Returns the first line of `etcd --version`.
pub(crate) fn etcd_version() -> io::Result<String> {
    let output = Command::new("etcd").arg("--version").output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    Ok(text.lines().next().unwrap_or_default().replace("Version: ", ""))
}

impl Etcd {
    /// Starts a cluster of `nodes` members and waits until it accepts writes.
    pub(crate) fn start_cluster(nodes: usize) -> Self {
        let mut ports = free_ports(2 * nodes).into_iter();
        let mut port = || ports.next().expect("there are enough");
        let member = |_| Member { client_port: port(), peer_port: port(), child: None };
        let folder = tempfile::Builder::new().prefix("beside-etcd-").tempdir();
        let folder = folder.expect("a temporary folder can be made");
        let mut etcd = Self { members: (0..nodes).map(member).collect(), folder };
        (0..nodes).for_each(|node| etcd.start_node(node));
        for node in 0..nodes {
            eventually("a member is ready", LATER, || etcd.check_health(node));
        }
        etcd
    }

    /// Checks an etcd member's health endpoint, which succeeds once the member knows a leader.
    fn check_health(&self, node: usize) -> Result<(), String> {
        let endpoint = format!("http://127.0.0.1:{}/health", self.members[node].client_port);
        let output = Command::new("curl").args(["-s", &endpoint]).output();
        let output = output.map_err(|error| format!("curl: {error}"))?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if text.contains("true") { Ok(()) } else { Err(text) }
    }
}

impl StoreUnderTest for Etcd {
    type Client = EtcdClient;

    fn node_count(&self) -> usize {
        self.members.len()
    }

    async fn connect_client(&self, node: usize) -> io::Result<EtcdClient> {
        Connection::connect_tcp(self.members[node].client_port).await.map(EtcdClient)
    }

    async fn node_to_kill(&self) -> usize {
        for node in 0..self.node_count() {
            let mut client = self.connect_client(node).await.expect("it responds");
            let status: Status = client.call("Maintenance/Status", &()).await.expect("it responds");
            if status.header.is_some_and(|header| header.member != status.leader) {
                return node;
            }
        }
        panic!("of several members one leads")
    }

    fn kill_node(&mut self, node: usize) {
        if let Some(mut child) = self.members[node].child.take() {
            child.kill().expect("a child can be killed");
            child.wait().expect("a child can be waited for");
        }
    }

    fn start_node(&mut self, node: usize) {
        let named = |(node, member): (usize, &Member)| {
            format!("etcd-{node}=http://127.0.0.1:{}", member.peer_port)
        };
        let cluster: Vec<_> = self.members.iter().enumerate().map(named).collect();
        let Member { client_port, peer_port, .. } = self.members[node];
        let [client, peer] =
            [client_port, peer_port].map(|port| format!("http://127.0.0.1:{port}"));
        let name = format!("etcd-{node}");
        let log = self.folder.path().join(format!("{name}.log"));
        let log = File::options().create(true).append(true).open(log);
        let mut command = Command::new("etcd");
        command
            .arg("--data-dir")
            .arg(self.folder.path().join(&name))
            .args(["--name", &name, "--initial-cluster", &cluster.join(",")])
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.expect("a log can be opened"));
        kill_on_parent_exit(&mut command);
        self.members[node].child = Some(command.spawn().expect("etcd starts"));
    }

    fn pid(&self, node: usize) -> u32 {
        self.members[node].child.as_ref().expect("the member runs").id()
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        (0..self.members.len()).for_each(|node| self.kill_node(node));
    }
}

/// A gRPC client of one member.
pub(crate) struct EtcdClient(Connection);

impl EtcdClient {
    /// Calls an etcd method and waits for the response.
    async fn call<A: Message + Default>(
        &mut self,
        method: &str,
        message: &impl Message,
    ) -> io::Result<A> {
        let body = self.send_grpc_request(method, message).await?.into_body().collect().await;
        let body = body.map_err(io::Error::other)?;
        let status = body.trailers().and_then(|trailers| trailers.get("grpc-status")).cloned();
        let mut bytes = body.to_bytes().to_vec();
        match take_grpc_message(&mut bytes) {
            Some(answer) if status.is_some_and(|status| status == "0") => Ok(answer),
            _ => Err(io::Error::other(format!("{method} failed"))),
        }
    }

    async fn send_grpc_request(
        &mut self,
        method: &str,
        message: &impl Message,
    ) -> io::Result<Response<Incoming>> {
        // A gRPC message is prefixed with a compression flag byte and its length.
        let mut body = vec![0; 5];
        message.encode(&mut body).expect("it grows");
        let length = body.len() - 5;
        body[1..5].copy_from_slice(&(length as u32).to_be_bytes());
        let request = Request::post(format!("http://localhost/etcdserverpb.{method}"))
            .header("Content-Type", "application/grpc")
            .header("TE", "trailers")
            .body(Full::new(Bytes::from(body)))
            .expect("it is a request");
        self.0.send(request).await
    }
}

impl Client for EtcdClient {
    async fn write(&mut self, key: &str, value: &str) {
        self.call::<EtcdResponse>("KV/Put", &Put::new(key, value)).await.expect("it writes");
    }

    async fn write_many(&mut self, documents: Vec<(String, String)>) {
        let put = |(key, value): &(String, String)| Operation { put: Some(Put::new(key, value)) };
        let transaction = Transaction { operations: documents.iter().map(put).collect() };
        self.call::<EtcdResponse>("KV/Txn", &transaction).await.expect("it writes");
    }

    async fn write_and_wait_for_all(&mut self, _key: &str, _value: &str) -> bool {
        false
    }

    async fn fingerprint(&mut self) -> io::Result<String> {
        // A serializable read, which the member serves from its local state.
        let message = Range { key: b"bench".to_vec(), local: true };
        let answer: EtcdResponse = self.call("KV/Range", &message).await?;
        Ok(answer.header.unwrap_or_default().revision.to_string())
    }

    async fn watch(mut self, key: &str) -> WatchStream {
        let create = Some(Range { key: key.as_bytes().to_vec(), local: false });
        let answer = self.send_grpc_request("Watch/Watch", &WatchRequest { create }).await;
        let body = answer.expect("the watch starts").into_body();
        WatchStream { _connection: self.0, body, pending: Vec::new(), parse: parse_watch_message }
    }
}

/// Removes the next watch message from the buffer, and returns the sequence numbers that it reports
/// as written.
fn parse_watch_message(pending: &mut Vec<u8>) -> Option<Vec<u64>> {
    let response: EtcdWatchResponse = take_grpc_message(pending)?;
    let pairs = response.events.into_iter().filter_map(|event| event.pair);
    let numbers = pairs.filter_map(|pair| String::from_utf8(pair.value).ok()?.parse().ok());
    Some(numbers.collect())
}

/// Removes the first complete gRPC message from the buffer and decodes it.
fn take_grpc_message<M: Message + Default>(pending: &mut Vec<u8>) -> Option<M> {
    let length = pending.get(1..5)?.try_into().map(u32::from_be_bytes).ok()? as usize;
    let message = M::decode(pending.get(5..5 + length)?).expect("etcd sends what it says");
    pending.drain(..5 + length);
    Some(message)
}

/// Returns `count` unused TCP ports. They are chosen in advance, because each etcd member needs the
/// ports of all members before it starts.
fn free_ports(count: usize) -> Vec<u16> {
    let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
    let port = |listener: io::Result<TcpListener>| listener.and_then(|l| l.local_addr());
    listeners.into_iter().map(|listener| port(listener).expect("a port is free").port()).collect()
}

// etcd's protobuf messages, reduced to the fields used here.

#[derive(Clone, PartialEq, Message)]
struct Put {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

impl Put {
    fn new(key: &str, value: &str) -> Self {
        Self { key: key.as_bytes().to_vec(), value: value.as_bytes().to_vec() }
    }
}

#[derive(Clone, PartialEq, Message)]
struct Operation {
    #[prost(message, optional, tag = "2")]
    put: Option<Put>,
}

#[derive(Clone, PartialEq, Message)]
struct Transaction {
    #[prost(message, repeated, tag = "2")]
    operations: Vec<Operation>,
}

#[derive(Clone, PartialEq, Message)]
struct Range {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    /// etcd's `serializable` flag: the member answers from its local state.
    #[prost(bool, tag = "7")]
    local: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Header {
    /// The ID of the responding member.
    #[prost(uint64, tag = "2")]
    member: u64,
    /// How many transactions the member has applied.
    #[prost(int64, tag = "3")]
    revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct EtcdResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
}

#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<Range>,
}

#[derive(Clone, PartialEq, Message)]
struct EtcdWatchResponse {
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

#[derive(Clone, PartialEq, Message)]
struct Event {
    #[prost(message, optional, tag = "2")]
    pair: Option<Pair>,
}

#[derive(Clone, PartialEq, Message)]
struct Pair {
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}
