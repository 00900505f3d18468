//! A simulated host that floods an agent with unauthenticated connections, from any number of
//! source addresses.

use std::cell::Cell;
use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use peerage_cluster::admission::exchange::JoinerFrame;
use peerage_cluster::admission::verdict::JoinRequest;
use peerage_cluster::wire::{CloseCode, WIRE_VERSION};
use peerage_mesh::{ClosedGate, Mesh, Router, write_frame};
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use quinn::{Connection, ConnectionError};
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::Cluster;
use crate::host::PORT;
use crate::wire::socket_binder;

/// The primary address of the attacker's host. The source addresses follow it.
const ATTACKER_IP: Ipv4Addr = Ipv4Addr::new(10, 66, 0, 1);

/// Maximum size of the response to a forged request.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// What the attacker does with each connection.
#[derive(Debug, Clone, Copy)]
pub(crate) enum FloodKind {
    /// Holds it open without sending anything.
    Silence,
    /// Closes it at once.
    Handshakes,
    /// Sends a join request with a forged invitation.
    ForgedInvitations,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Flood {
    pub(crate) kind: FloodKind,
    /// Number of source addresses.
    pub(crate) sources: u32,
    /// Number of concurrent dialers, spread evenly over the sources.
    pub(crate) dialers: usize,
    /// Mean delay before each dial. It bounds the CPU cost, since dialing takes no virtual time.
    pub(crate) pause: Duration,
}

/// The victim's reactions to a flood, as the attacker sees them.
#[derive(Debug, Default)]
pub(crate) struct FloodCounters {
    /// Dials that failed, and connections that were closed for lack of a slot.
    pub(crate) rejected: Cell<u64>,
    /// Forged requests that were answered.
    pub(crate) answered: Cell<u64>,
}

impl Cluster {
    /// Starts a flood against `victim` that lasts until the end of the test.
    pub(crate) fn start_flood(&mut self, flood: Flood, victim: usize) -> Rc<FloodCounters> {
        let sources: Vec<Ipv4Addr> =
            (1..=flood.sources).map(|n| (ATTACKER_IP.to_bits() + n).into()).collect();
        sources.iter().for_each(|ip| self.medium().routes().add_alias(ATTACKER_IP, *ip));
        let bind = socket_binder(self.medium(), ATTACKER_IP);
        let victim = (self.hosts[victim].id(), SocketAddr::from((self.hosts[victim].ip(), PORT)));
        let counters = Rc::<FloodCounters>::default();
        let shared = counters.clone();
        self.add_foreign_host(ATTACKER_IP, async move {
            let mut meshes = Vec::new();
            for ip in sources {
                let (key, underlay) = (Keypair::from_seed(rand::random()), bind((ip, 0).into())?);
                let no_addresses = |_: NodeId| Vec::new();
                meshes.push(Mesh::start(&key, underlay, ClosedGate, no_addresses, Router::new())?);
            }
            for mesh in meshes.iter().cycle().take(flood.dialers) {
                spawn_local(run_dialer(flood, mesh.clone(), victim, shared.clone()));
            }
            pending().await
        });
        counters
    }
}

async fn run_dialer(
    flood: Flood,
    mesh: Mesh,
    (victim, address): (NodeId, SocketAddr),
    counters: Rc<FloodCounters>,
) {
    loop {
        sleep(flood.pause.mul_f64(rand::random_range(0.0..2.0))).await;
        let Ok(connection) = mesh.dial_join(victim, &[address.into()]).await else {
            counters.rejected.update(|count| count + 1);
            continue;
        };
        match flood.kind {
            FloodKind::Silence => drop(connection.closed().await),
            FloodKind::Handshakes => {}
            FloodKind::ForgedInvitations => {
                let is_answered = send_forged_request(&connection).await.is_some();
                counters.answered.update(|count| count + u64::from(is_answered));
            }
        }
        if let Some(ConnectionError::ApplicationClosed(close)) = connection.close_reason()
            && close.error_code == CloseCode::Busy.number().into()
        {
            counters.rejected.update(|count| count + 1);
        }
        connection.close(0_u32.into(), b"done");
    }
}

/// Sends a join request with a forged invitation, and returns the response if there is one.
async fn send_forged_request(connection: &Connection) -> Option<Vec<u8>> {
    let request = JoinRequest {
        terms: vec![7; 200],
        terms_signature: vec![7; 64],
        proof: vec![7; 64],
        name: "stranger".into(),
        addresses: vec![SocketAddr::from((ATTACKER_IP, PORT)).into()],
        version: "1.0".into(),
        wire_version: WIRE_VERSION,
        wire_version_oldest: WIRE_VERSION,
        wall_ms: 1_800_000_000_000,
        replace: false,
        only_looks: false,
    };
    let (mut send, mut recv) = connection.open_bi().await.ok()?;
    write_frame(&mut send, &JoinerFrame::Request(request).encode(), usize::MAX).await.ok()?;
    recv.read_to_end(RESPONSE_BYTES_MAX).await.ok().filter(|response| !response.is_empty())
}
