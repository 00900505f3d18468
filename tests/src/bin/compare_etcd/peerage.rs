//! The peerage side of the comparison with etcd. It runs the agents with the test harness.

use std::io;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Method, Request};
use peerage_api::settings::Document;
use peerage_api::settings::apply::ApplyDocuments;
use peerage_tests::Fleet;
use peerage_tests::client::take_event;
use serde_json::{Value, json};

use crate::connection::{Connection, WatchStream};
use crate::side::{Client, StoreUnderTest};

/// The document field in which the benchmark stores the value of a key.
const FIELD: &str = "text";

/// A peerage cluster.
pub(crate) struct Peerage(Fleet);

impl Peerage {
    /// Creates a cluster of `nodes` nodes.
    pub(crate) fn start_cluster(nodes: usize) -> Self {
        Self(Fleet::create(nodes))
    }
}

impl StoreUnderTest for Peerage {
    type Client = PeerageClient;

    fn node_count(&self) -> usize {
        self.0.len()
    }

    async fn connect_client(&self, node: usize) -> io::Result<PeerageClient> {
        Connection::connect_unix(&self.0[node].socket()).await.map(PeerageClient)
    }

    async fn node_to_kill(&self) -> usize {
        self.node_count() - 1
    }

    fn kill_node(&mut self, node: usize) {
        self.0[node].kill();
    }

    fn start_node(&mut self, node: usize) {
        self.0[node].spawn();
    }

    fn pid(&self, node: usize) -> u32 {
        self.0[node].pid()
    }
}

/// An API client of one agent.
pub(crate) struct PeerageClient(Connection);

impl PeerageClient {
    async fn call(&mut self, method: Method, path: &str, body: Vec<u8>) -> io::Result<Value> {
        let response = self.0.send(build_request(method, path, body)).await?;
        let status = response.status();
        let body = response.into_body().collect().await.map_err(io::Error::other)?.to_bytes();
        if !status.is_success() {
            return Err(io::Error::other(format!("{status}: {}", String::from_utf8_lossy(&body))));
        }
        Ok(serde_json::from_slice(&body)?)
    }

    async fn set_value(&mut self, key: &str, value: &str, query: &str) {
        let body = json!({"set": {FIELD: value}});
        let path = format!("settings/{key}{query}");
        self.call(Method::PATCH, &path, body.to_string().into()).await.expect("it writes");
    }
}

impl Client for PeerageClient {
    async fn write(&mut self, key: &str, value: &str) {
        self.set_value(key, value, "").await;
    }

    async fn write_many(&mut self, documents: Vec<(String, String)>) {
        let document = |(path, text): (String, String)| Document {
            path,
            fields: [(FIELD.into(), text.into())].into(),
            ..Document::default()
        };
        let request = ApplyDocuments {
            documents: documents.into_iter().map(document).collect(),
            ..ApplyDocuments::default()
        };
        let body = serde_json::to_vec(&request).expect("it has a form in JSON");
        self.call(Method::POST, "apply", body).await.expect("it writes");
    }

    async fn write_and_wait_for_all(&mut self, key: &str, value: &str) -> bool {
        self.set_value(key, value, "?wait=all").await;
        true
    }

    async fn fingerprint(&mut self) -> io::Result<String> {
        let status = self.call(Method::GET, "status", Vec::new()).await?;
        Ok(status["settings"]["digest"].to_string())
    }

    async fn watch(mut self, key: &str) -> WatchStream {
        let request = build_request(Method::GET, &format!("watch?prefix={key}"), Vec::new());
        let body = self.0.send(request).await.expect("the watch starts").into_body();
        WatchStream { _connection: self.0, body, pending: Vec::new(), parse: parse_watch_event }
    }
}

fn build_request(method: Method, path: &str, body: Vec<u8>) -> Request<Full<Bytes>> {
    let request = Request::builder().method(method).uri(format!("/api/v1/{path}"));
    let request = request.header("Host", "peerage").header("Content-Type", "application/json");
    request.body(Full::from(body)).expect("it is a request")
}

/// Removes the next watch event from the buffer, and returns the sequence number that it reports as
/// written.
fn parse_watch_event(pending: &mut Vec<u8>) -> Option<Vec<u64>> {
    let event = take_event(pending)?;
    let number = event.data["set"][FIELD].as_str().and_then(|text| text.parse().ok());
    Some(number.into_iter().collect())
}
