//! A minimal client for Serf's RPC protocol: MessagePack over TCP, with a header and a body per
//! request.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use peerage_tests::netlab::Namespace;
use rmp_serde::decode::{Error, ReadReader};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

/// The RPC address of an agent on its host.
pub(crate) const ADDRESS: ([u8; 4], u16) = ([127, 0, 0, 1], 7373);

/// The version of the protocol.
const VERSION: u32 = 1;

/// Timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// An RPC connection to a Serf agent.
pub(crate) struct Rpc {
    requests: TcpStream,
    responses: rmp_serde::Deserializer<ReadReader<BufReader<TcpStream>>>,
    sequence_number: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Request<'a> {
    command: &'a str,
    seq: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SerfResponseHeader {
    error: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Handshake {
    version: u32,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Join<'a> {
    existing: [&'a str; 1],
    replay: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct UserEvent<'a> {
    name: &'a str,
    payload: &'a str,
    coalesce: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Stream<'a> {
    r#type: &'a str,
}

#[derive(Deserialize)]
struct Stats {
    serf: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SerfEvent {
    name: String,
}

impl Rpc {
    /// Connects to the Serf agent on a host and performs the handshake.
    pub(crate) fn open(host: &Namespace) -> io::Result<Self> {
        let address = SocketAddr::from(ADDRESS);
        let requests = host.run_inside(|| TcpStream::connect(address))?;
        requests.set_nodelay(true)?;
        requests.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let answers = rmp_serde::Deserializer::new(BufReader::new(requests.try_clone()?));
        let mut rpc = Self { requests, responses: answers, sequence_number: 0 };
        rpc.call("handshake", &Handshake { version: VERSION })?;
        Ok(rpc)
    }

    /// Makes the agent join the cluster of the Serf agent at `address`.
    pub(crate) fn join(&mut self, address: &str) -> io::Result<()> {
        self.call("join", &Join { existing: [address], replay: false })?;
        self.read_message::<IgnoredAny>().map(drop)
    }

    /// Returns the number of members that have neither failed nor left.
    pub(crate) fn live_member_count(&mut self) -> io::Result<usize> {
        self.write_header("stats")?;
        self.read_header()?;
        let stats: Stats = self.read_message()?;
        let count = |name: &str| stats.serf.get(name).and_then(|text| text.parse::<usize>().ok());
        let [members, failed, left] = ["members", "failed", "left"].map(count);
        let gone = failed.zip(left).map(|(failed, left)| failed + left);
        let present = members.zip(gone).map(|(members, gone)| members.saturating_sub(gone));
        present.ok_or_else(|| malformed_error("statistics without the members"))
    }

    /// Broadcasts a user event immediately, without coalescing.
    pub(crate) fn broadcast_event(&mut self, name: &str, payload: &str) -> io::Result<()> {
        self.call("event", &UserEvent { name, payload, coalesce: false })
    }

    /// Leaves the cluster and shuts the agent down.
    pub(crate) fn leave(&mut self) -> io::Result<()> {
        self.write_header("leave")?;
        self.read_header()
    }

    /// Subscribes to user events.
    pub(crate) fn follow_events(&mut self) -> io::Result<()> {
        self.call("stream", &Stream { r#type: "user" })
    }

    /// Returns the name of the next event of the subscription.
    pub(crate) fn next_event(&mut self, timeout: Duration) -> io::Result<String> {
        self.requests.set_read_timeout(Some(timeout))?;
        self.read_header()?;
        Ok(self.read_message::<SerfEvent>()?.name)
    }

    fn call(&mut self, command: &str, body: &impl Serialize) -> io::Result<()> {
        self.write_header(command)?;
        self.write_message(body)?;
        self.read_header()
    }

    fn write_header(&mut self, command: &str) -> io::Result<()> {
        self.sequence_number += 1;
        self.write_message(&Request { command, seq: self.sequence_number })
    }

    fn write_message(&mut self, what: &impl Serialize) -> io::Result<()> {
        let bytes = rmp_serde::to_vec_named(what).map_err(io::Error::other)?;
        self.requests.write_all(&bytes)
    }

    /// Reads a response header and returns its error, if any.
    fn read_header(&mut self) -> io::Result<()> {
        let SerfResponseHeader { error } = self.read_message()?;
        if error.is_empty() { Ok(()) } else { Err(io::Error::other(error)) }
    }

    fn read_message<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        T::deserialize(&mut self.responses).map_err(|error| match error {
            Error::InvalidMarkerRead(error) | Error::InvalidDataRead(error) => error,
            other => malformed_error(&other.to_string()),
        })
    }
}

fn malformed_error(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("not Serf's RPC: {what}"))
}
