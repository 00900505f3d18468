//! Bulk connections.

use quinn::{RecvStream, SendStream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

use super::*;
use crate::wire::mtu::JUMBO_PAYLOAD_BYTES;

/// Two members with a bulk connection.
struct BulkPair {
    network: TestMeshNetwork,
    dialler: Node,
    listener: Node,
    dialled: BulkConnection,
    accepted: BulkConnection,
    /// Keeps other tests off the listener's TCP port. It does not listen, so the mesh can.
    reserved_port: TcpSocket,
}

impl BulkPair {
    /// Connects two members over a path that drops UDP payloads beyond `mtu`.
    async fn connect(mtu: usize) -> Self {
        let (network, [dialler]) = start_members();
        let start_with_free_tcp_port = |number| {
            let node = network.start_member(number);
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_reuseaddr(true).unwrap();
            socket.bind(node.address()).ok()?;
            Some((node, socket))
        };
        // Another program may have the TCP port with the number of a member's UDP port.
        let member_numbers = 2..100;
        let mut started = member_numbers.filter_map(start_with_free_tcp_port);
        let (mut listener, reserved_port) = started.next().expect("a TCP port is free");
        network.faults.limit_mtu_one_way(dialler.address(), listener.address(), mtu);

        let dial = dialler.mesh.dial_bulk(listener.id, BulkRoute::Direct);
        let dialled = with_timeout(dial).await.unwrap();
        let accepted = with_timeout(listener.bulk.recv()).await.unwrap();
        Self { network, dialler, listener, dialled, accepted, reserved_port }
    }

    /// Opens a stream, and returns the dialler's and the listener's end.
    async fn open_stream(&self) -> [(SendStream, RecvStream); 2] {
        let mut opened = self.dialled.connection.open_bi().await.unwrap();
        opened.0.write_u8(0).await.unwrap();
        let mut accepted = with_timeout(self.accepted.connection.accept_bi()).await.unwrap();
        accepted.1.read_u8().await.unwrap();
        [opened, accepted]
    }

    /// Negotiates a new stream, and sends a byte over the agreed path. Returns the dialler's result.
    async fn negotiate(&self) -> DataPath {
        let [mut opened, mut accepted] = self.open_stream().await;
        let dialler = self.dialled.tcp_upgrade.as_ref().unwrap();
        let listener = self.accepted.tcp_upgrade.as_ref().unwrap();
        let exchange = async {
            let mut paths = tokio::try_join!(
                dialler.negotiate(&mut opened.0, &mut opened.1),
                listener.negotiate(&mut accepted.0, &mut accepted.1)
            )?;
            let byte = match &mut paths {
                (DataPath::Tcp(near), DataPath::Tcp(far)) => {
                    near.write_u8(7).await?;
                    near.flush().await?;
                    far.read_u8().await?
                }
                (DataPath::Quic(_), DataPath::Quic(None)) => {
                    opened.0.write_u8(7).await?;
                    accepted.1.read_u8().await?
                }
                paths => panic!("the ends disagree: {paths:?}"),
            };
            assert_eq!(byte, 7);
            io::Result::Ok(paths.0)
        };
        with_timeout(exchange).await.unwrap()
    }

    /// Sends 512 KiB over QUIC.
    async fn transfer(&self) {
        let [(mut send, _), (_, mut recv)] = self.open_stream().await;
        let mut data = vec![1; 512 << 10];
        with_timeout(send.write_all(&data)).await.unwrap();
        with_timeout(recv.read_exact(&mut data)).await.unwrap();
    }

    fn mtu(&self) -> u16 {
        self.dialled.connection.stats().path.current_mtu
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_streams_move_to_tcp_and_the_port_is_closed_again() {
    let pair = BulkPair::connect(usize::MAX).await;
    let paths = tokio::join!(pair.negotiate(), pair.negotiate());
    assert!(matches!(paths, (DataPath::Tcp(_), DataPath::Tcp(_))), "{paths:?}");
    let error = TcpStream::connect(pair.listener.address()).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
}

#[tokio::test(start_paused = true)]
async fn streams_stay_on_quic_if_another_program_has_the_tcp_port() {
    let mut pair = BulkPair::connect(usize::MAX).await;
    let port = std::mem::replace(&mut pair.reserved_port, TcpSocket::new_v4().unwrap());
    let _other_program = port.listen(1).unwrap();
    let path = pair.negotiate().await;
    let DataPath::Quic(Some(fallback)) = path else { panic!("{path:?}") };
    assert!(matches!(fallback.error, TcpError::NotListening), "{fallback:?}");
    assert!(matches!(pair.negotiate().await, DataPath::Quic(None)), "it is reported once");
}

#[tokio::test(start_paused = true)]
async fn tcp_connection_with_another_key_is_rejected() {
    let mut pair = BulkPair::connect(usize::MAX).await;
    let other_key = tls::Identity::new(&Keypair::from_seed([200; 32])).unwrap();
    pair.dialled.tcp_upgrade = Some(Arc::new(TcpUpgrade::new(
        pair.listener.id,
        pair.dialled.connection.clone(),
        other_key,
        pair.dialler.address(),
        Arc::default(),
    )));
    let path = pair.negotiate().await;
    let DataPath::Quic(Some(fallback)) = path else { panic!("{path:?}") };
    assert!(matches!(fallback.error, TcpError::Io(_)), "{fallback:?}");
}

/// quinn 1457: ten jumbo packets did not fit into one system call.
#[tokio::test(start_paused = true)]
async fn jumbo_frames_are_used_until_the_path_narrows() {
    let pair = BulkPair::connect(usize::MAX).await;
    wait_until("jumbo frames are used", || pair.mtu() > JUMBO_PAYLOAD_BYTES - 100).await;
    pair.transfer().await;
    pair.transfer().await;
    assert!(pair.mtu() > JUMBO_PAYLOAD_BYTES - 100, "{}", pair.mtu());

    pair.network.faults.limit_mtu_one_way(pair.dialler.address(), pair.listener.address(), 1472);
    pair.transfer().await;
    assert!(pair.mtu() <= 1472, "{}", pair.mtu());
}

#[tokio::test(start_paused = true)]
async fn narrow_path_behind_a_jumbo_route_gets_packets_that_fit() {
    let pair = BulkPair::connect(1472).await;
    pair.transfer().await;
    wait_until("the size is found", || (1400..=1472).contains(&pair.mtu())).await;
}

#[tokio::test(start_paused = true)]
async fn bulk_connection_is_separate_from_the_pooled_one() {
    let (_network, [a, mut b]) = start_members();
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    let dialled = with_timeout(a.mesh.dial_bulk(b.id, BulkRoute::Direct)).await.unwrap();
    let accepted = with_timeout(b.bulk.recv()).await.unwrap();
    assert_eq!(accepted.peer, a.id);

    // The receiver reads nothing, so this needs the window of a bulk connection.
    let (mut send, _recv) = dialled.connection.open_bi().await.unwrap();
    with_timeout(send.write_all(&vec![0; 3 << 20])).await.unwrap();
    dialled.connection.close(0u32.into(), b"");
    with_timeout(accepted.connection.closed()).await;
    assert!(a.mesh.is_connected(b.id) && b.mesh.is_connected(a.id));
}

#[tokio::test(start_paused = true)]
async fn bulk_connection_needs_a_member_and_a_permitted_address() {
    let (network, [mut a, b]) = start_members();
    let non_member = network.start_non_member(9);
    let error = with_timeout(non_member.mesh.dial_bulk(a.id, BulkRoute::Direct)).await.unwrap_err();
    assert!(matches!(error, DialError::Refused(_)), "{error:?}");

    with_timeout(b.mesh.connect(a.id)).await.unwrap();
    let elsewhere = [non_member.address().into()];
    let error =
        with_timeout(b.mesh.dial_bulk(a.id, BulkRoute::Only(&elsewhere))).await.unwrap_err();
    assert!(a.bulk.try_recv().is_err(), "{error:?}");
}
