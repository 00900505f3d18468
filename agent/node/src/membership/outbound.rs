//! The adapter that sends the failure detector's datagrams, node metadata and replica pushes over
//! the mesh. It never waits for a peer.

use std::time::Duration;

use bytes::Bytes;
use peerage_cluster::wire::StreamKind;
use peerage_mesh::Mesh;
use peerage_types::id::NodeId;

use super::liveness::Datagrams;
use super::node_meta::NodeMetaTransport;
use crate::replica::sync::Outbox;

pub(super) struct MeshTransport(pub(super) Mesh);

impl Outbox for MeshTransport {
    fn enqueue(&self, peer: NodeId, frame: Bytes) {
        self.0.push(peer, frame);
    }
}

impl Datagrams for MeshTransport {
    fn send_datagram(&self, node: NodeId, datagram: Bytes) {
        self.0.send_datagram(node, datagram);
    }

    fn send_heartbeat(&self, node: NodeId, datagram: Bytes) {
        self.0.send_unwatched(node, datagram);
    }

    fn confirmations(&self, node: NodeId) -> Option<(u64, Duration)> {
        self.0.confirmations(node)
    }
}

impl NodeMetaTransport for MeshTransport {
    fn send_message(&self, node: NodeId, message: Bytes) {
        self.0.send_message(node, StreamKind::Vitals, message);
    }

    fn has_time(&self) -> bool {
        // A slow host skips rounds at random. Skipping every n-th round could fall in step with the
        // metadata task's own round counter, and always skip the same kind of round.
        rand::random_range(0..self.0.lateness()) == 0
    }
}
