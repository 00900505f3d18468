//! What leaves for members: datagrams of the failure detector, messages of the vitals and pushes of
//! the replica, each carried by the mesh. None of it waits for a peer.

use std::time::Duration;

use bytes::Bytes;
use peerage_cluster::wire::StreamKind;
use peerage_mesh::Mesh;
use peerage_types::id::NodeId;

use super::liveness::Datagrams;
use super::vitals::Messages;
use crate::replica::sync::Outbox;

/// The mesh as the outbox of pushes.
pub(super) struct MeshOutbox(pub(super) Mesh);

impl Outbox for MeshOutbox {
    fn enqueue(&self, peer: NodeId, frame: Bytes) {
        self.0.push(peer, frame);
    }
}

/// The mesh as the carrier of the failure detector's datagrams.
pub(super) struct MeshDatagrams(pub(super) Mesh);

impl Datagrams for MeshDatagrams {
    fn send_datagram(&self, node: NodeId, datagram: Bytes) {
        self.0.send_datagram(node, datagram);
    }

    fn send_beat(&self, node: NodeId, datagram: Bytes) {
        self.0.send_unwatched(node, datagram);
    }

    fn confirmations(&self, node: NodeId) -> Option<(u64, Duration)> {
        self.0.confirmations(node)
    }
}

/// The mesh as the carrier of vitals.
pub(super) struct MeshMessages(pub(super) Mesh);

impl Messages for MeshMessages {
    fn send_message(&self, node: NodeId, message: Bytes) {
        self.0.send_message(node, StreamKind::Vitals, message);
    }

    fn has_time(&self) -> bool {
        // The choice is random: vitals count their rounds, and if this counted too, the two counts
        // could skip the same kind of round for ever.
        rand::random_range(0..self.0.lateness()) == 0
    }
}
