//! A byte stream that continues on a new connection when its connection breaks.
//!
//! The mesh replaces a connection after a second without acknowledgements, and whenever it finds a
//! better path. That must not end a shell. Each side therefore keeps what it has sent until the
//! other has counted it, as in XMPP's stream management (XEP-0198).
//!
//! A connection starts with each side's count of received bytes, as a big-endian `u64`. Frames
//! follow: the current count, a `u16` length, and the data. The length [`END`] ends the stream.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Buf as _, BytesMut};
use peerage_api::duplex::WINDOW_BYTES;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, DuplexStream,
    ReadHalf, WriteHalf,
};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::endpoint::CHUNK_BYTES;
use super::traffic::Traffic;

/// How long a stream waits for a new connection.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum data in a frame.
const FRAME_BYTES: usize = 2 * CHUNK_BYTES;

/// A side that has no data reports its count after this many bytes.
const REPORT_BYTES: u64 = WINDOW_BYTES as u64 / 4;

const END: u16 = u16::MAX;

/// The two directions of a connection.
pub type Connection = (Box<dyn AsyncRead + Send + Unpin>, Box<dyn AsyncWrite + Send + Unpin>);

/// Provides the connections of one stream.
#[async_trait]
pub trait Reconnect: Send + 'static {
    /// Returns the next connection, or `None` if the peer has lost the stream. While the current
    /// one is not known to be broken, only the side that accepts connections returns one.
    async fn next_connection(&mut self, is_broken: bool) -> Option<Connection>;
}

/// Starts a stream on its first connection. It ends once either side has dropped it.
pub fn resumable(
    mut connection: Connection,
    mut source: impl Reconnect,
    traffic: Traffic,
) -> DuplexStream {
    let window = traffic.window_bytes();
    let (stream, pipe) = tokio::io::duplex(window / 4);
    let (from_user, mut to_user) = tokio::io::split(pipe);
    let mut outbox =
        Outbox { from_user, unconfirmed: BytesMut::new(), offset: 0, window, has_ended: false };
    let counts = Counts::default();
    tokio::spawn(async move {
        loop {
            let next = tokio::select! {
                result = transfer(connection, &mut outbox, &mut to_user, &counts) => match result {
                    Err(error) if error.kind() != io::ErrorKind::InvalidData => {
                        let is_broken = true;
                        timeout(RESUME_TIMEOUT, source.next_connection(is_broken)).await.ok().flatten()
                    }
                    // The stream has ended, or the peer has sent an impossible count.
                    _ => None,
                },
                // The peer may replace a connection that still seems to work here.
                next = source.next_connection(false) => next,
            };
            let Some(next) = next else { return };
            connection = next;
        }
    });
    stream
}

#[derive(Default)]
struct Counts {
    /// The bytes that this side has received.
    received: AtomicU64,
    /// The bytes that the peer has received.
    confirmed: AtomicU64,
    changed: Notify,
}

struct Outbox {
    from_user: ReadHalf<DuplexStream>,
    unconfirmed: BytesMut,
    /// The position of `unconfirmed` in the stream.
    offset: u64,
    /// The size of `unconfirmed` at which the user must wait.
    window: usize,
    has_ended: bool,
}

/// Uses one connection until the stream ends. Cancel-safe.
async fn transfer(
    (reader, mut writer): Connection,
    outbox: &mut Outbox,
    to_user: &mut WriteHalf<DuplexStream>,
    counts: &Counts,
) -> io::Result<()> {
    let mut reader = BufReader::new(reader);
    let reported = counts.received.load(Ordering::Relaxed);
    writer.write_u64(reported).await?;
    let position = reader.read_u64().await?;
    counts.confirmed.store(position, Ordering::Relaxed);
    let result = tokio::select! {
        biased;
        result = receive(reader, to_user, counts) => result,
        result = outbox.send(writer, position, reported, counts) => result,
    };
    match result {
        Err(error) if outbox.has_ended && error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
        result => result,
    }
}

async fn receive(
    mut reader: impl AsyncRead + Unpin,
    to_user: &mut WriteHalf<DuplexStream>,
    counts: &Counts,
) -> io::Result<()> {
    loop {
        counts.confirmed.store(reader.read_u64().await?, Ordering::Relaxed);
        let mut data = match reader.read_u16().await? {
            END => return Ok(()),
            length => BytesMut::zeroed(length.into()),
        };
        reader.read_exact(&mut data).await?;
        while !data.is_empty() {
            // Once the user has dropped the stream, data is discarded.
            let written = to_user.write(&data).await.unwrap_or(data.len());
            data.advance(written);
            counts.received.fetch_add(written as u64, Ordering::Relaxed);
        }
        counts.changed.notify_one();
    }
}

impl Outbox {
    /// Sends the stream from `position` on. `reported` is the last count sent to the peer.
    async fn send(
        &mut self,
        mut writer: impl AsyncWrite + Unpin,
        mut position: u64,
        mut reported: u64,
        counts: &Counts,
    ) -> io::Result<()> {
        loop {
            // Drop what the peer has confirmed. It cannot have received what was never sent.
            let confirmed = counts.confirmed.load(Ordering::Relaxed);
            let is_plausible = (self.offset..=position).contains(&confirmed)
                && position - self.offset <= self.unconfirmed.len() as u64;
            if !is_plausible {
                return Err(io::ErrorKind::InvalidData.into());
            }
            self.unconfirmed.advance((confirmed - self.offset) as usize);
            self.offset = confirmed;

            let unsent = &self.unconfirmed[(position - self.offset) as usize..];
            let received = counts.received.load(Ordering::Relaxed);
            let data = &unsent[..unsent.len().min(FRAME_BYTES)];
            let frame =
                |length: u16| [&received.to_be_bytes()[..], &length.to_be_bytes(), data].concat();
            if !data.is_empty() || received - reported >= REPORT_BYTES {
                writer.write_all(&frame(data.len() as u16)).await?;
                position += data.len() as u64;
                reported = received;
            } else if self.has_ended {
                writer.write_all(&frame(END)).await?;
                // The peer closes the connection when it has read this.
                sleep(RESUME_TIMEOUT).await;
                return Ok(());
            } else {
                self.unconfirmed.reserve(FRAME_BYTES);
                let can_read = self.unconfirmed.len() < self.window;
                tokio::select! {
                    read = self.from_user.read_buf(&mut self.unconfirmed), if can_read => self.has_ended = read? == 0,
                    () = counts.changed.notified() => {}
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[async_trait]
    impl Reconnect for mpsc::Receiver<Connection> {
        async fn next_connection(&mut self, is_broken: bool) -> Option<Connection> {
            if is_broken { self.recv().await } else { std::future::pending().await }
        }
    }

    /// Returns both ends of a connection that breaks after so many bytes in either direction.
    fn connection_pair(bytes: u64) -> [Connection; 2] {
        <[_; 2]>::from(tokio::io::duplex(4096)).map(|end| {
            let (reader, writer) = tokio::io::split(end);
            (Box::new(reader.take(bytes)) as _, Box::new(writer) as _)
        })
    }

    #[tokio::test(start_paused = true)]
    async fn data_arrives_once_and_in_order_wherever_connections_break() {
        let (to_a, for_a) = mpsc::channel(1);
        let (to_b, for_b) = mpsc::channel(1);
        let [a, b] = connection_pair(3);
        tokio::spawn(async move {
            for bytes in [0, 8, 17, 40_000, 32_786, 99_991, 300_000].into_iter().cycle() {
                let [a, b] = connection_pair(bytes);
                to_a.send(a).await.and(to_b.send(b).await).ok()?;
            }
            Some(())
        });
        let mut a = resumable(a, for_a, Traffic::Interactive);
        let mut b = resumable(b, for_b, Traffic::Interactive);
        let data = Vec::from_iter((0..1_000_000_u32).map(|n| (n % 251) as u8));
        let exchange = async |stream: &mut DuplexStream| {
            let (mut reader, mut writer) = tokio::io::split(stream);
            let mut received = vec![0; data.len()];
            tokio::try_join!(writer.write_all(&data), reader.read_exact(&mut received)).unwrap();
            assert!(received == data);
        };
        timeout(RESUME_TIMEOUT, async { tokio::join!(exchange(&mut a), exchange(&mut b)) })
            .await
            .unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn stream_ends_on_an_impossible_count_or_without_a_new_connection() {
        for (bytes, count, is_immediate) in
            [(u64::MAX, 1, true), (u64::MAX, u64::MAX, true), (8, 0, false)]
        {
            let (_sender, source) = mpsc::channel(1);
            let [ours, mut theirs] = connection_pair(bytes);
            theirs.1.write_u64(count).await.unwrap();
            let mut stream = resumable(ours, source, Traffic::Interactive);
            assert_eq!(timeout(RESUME_TIMEOUT / 2, stream.read_u8()).await.is_ok(), is_immediate);
            assert!(timeout(RESUME_TIMEOUT, stream.read_u8()).await.unwrap().is_err());
        }
    }
}
