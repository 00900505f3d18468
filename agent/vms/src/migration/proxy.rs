//! Copies a data connection between a Unix socket and the other node, over TCP or a QUIC stream.
//!
//! The data of a migration passes through here, so this is also where its bandwidth is limited.

use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use peerage_mesh::{DataPath, TcpDataStream, TcpFallback, TcpUpgrade};
use peerage_types::token_bucket::{RateLimit, TokenBucket};
use quinn::{RecvStream, SendStream};
use rustix::net::sockopt::set_socket_send_buffer_size;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

/// The most that is read from a socket at once.
const READ_BYTES: usize = 256 << 10;

/// The smallest read size that a bandwidth limit can cause.
const READ_BYTES_MIN: usize = 1024;

/// The most packets whose data is written to a socket at once.
const CHUNKS_MAX: usize = 256;

/// The send buffer of the socket to QEMU, in bytes.
const SOCKET_BUFFER_BYTES: usize = 1 << 20;

/// How much of a second's allowance a limited transfer may send at once.
const BURST_SECONDS: f64 = 0.02;

/// Counts the bytes that all data connections of a migration send, and limits their rate.
pub(super) struct Meter {
    sent: AtomicU64,
    /// The origin of the times that the token bucket is given.
    start: Instant,
    is_limit_lifted: AtomicBool,
    limit: Option<(RateLimit, Mutex<TokenBucket>)>,
}

impl Meter {
    pub(super) fn new(kibibytes_per_second: Option<u64>) -> Self {
        let limit = kibibytes_per_second.map(|kibibytes| {
            let per_second = kibibytes as f64 * 1024.0;
            let limit = RateLimit { per_second, burst: per_second * BURST_SECONDS };
            (limit, Mutex::new(TokenBucket::full(limit, Duration::ZERO)))
        });
        Self {
            sent: AtomicU64::new(0),
            start: Instant::now(),
            is_limit_lifted: AtomicBool::new(false),
            limit,
        }
    }

    pub(super) fn unlimited() -> Self {
        Self::new(None)
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Stops limiting the rate. The source calls this when the VM is paused, because sending the
    /// buffered data slowly would prolong the downtime.
    pub(super) fn lift_limit(&self) {
        self.is_limit_lifted.store(true, Ordering::Relaxed);
    }

    /// Returns how many bytes to read at once. With a limit, that is about one burst.
    fn read_size(&self) -> usize {
        match &self.limit {
            Some((limit, _)) => (limit.burst as usize).clamp(READ_BYTES_MIN, READ_BYTES),
            None => READ_BYTES,
        }
    }

    /// Counts the bytes that were just sent, and waits until they are within the limit.
    async fn throttle(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
        let Some((limit, bucket)) = &self.limit else { return };
        if self.is_limit_lifted.load(Ordering::Relaxed) {
            return;
        }

        let wait = {
            let mut bucket = bucket.lock().unwrap_or_else(PoisonError::into_inner);
            bucket.refill(*limit, self.start.elapsed());
            bucket.take_with_debt(bytes);
            bucket.wait(*limit)
        };
        if !wait.is_zero() {
            sleep(wait).await;
        }
    }
}

/// Copies in both directions, until both have ended or one has failed. Calls `on_fallback` if TCP
/// was tried in vain.
pub(super) async fn copy(
    socket: OwnedFd,
    (mut send, mut recv): (SendStream, RecvStream),
    upgrade: Option<&TcpUpgrade>,
    meter: &Meter,
    on_fallback: impl FnOnce(TcpFallback),
) -> io::Result<()> {
    // A smaller buffer only costs more system calls.
    let _ = set_socket_send_buffer_size(&socket, SOCKET_BUFFER_BYTES);
    let socket = std::os::unix::net::UnixStream::from(socket);
    socket.set_nonblocking(true)?;
    let mut socket = UnixStream::from_std(socket)?;

    if let Some(upgrade) = upgrade {
        match upgrade.negotiate(&mut send, &mut recv).await? {
            DataPath::Tcp(stream) => {
                return tokio::select! {
                    result = copy_over_tcp(socket, *stream, meter) => result,
                    error = upgrade.closed() => Err(error),
                };
            }
            DataPath::Quic(Some(fallback)) => on_fallback(fallback),
            DataPath::Quic(None) => {}
        }
    }
    let (reader, writer) = socket.split();
    tokio::try_join!(send_over_quic(reader, send, meter), receive_over_quic(recv, writer)).map(drop)
}

async fn copy_over_tcp(
    mut socket: UnixStream,
    stream: TcpDataStream,
    meter: &Meter,
) -> io::Result<()> {
    let (socket_reader, socket_writer) = socket.split();
    let (stream_reader, stream_writer) = tokio::io::split(stream);
    // As with QUIC, only what is sent counts.
    let uncounted = Meter::unlimited();
    let send = copy_in_batches(socket_reader, stream_writer, meter);
    let receive = copy_in_batches(stream_reader, socket_writer, &uncounted);
    tokio::try_join!(send, receive).map(drop)
}

/// Copies one direction to its end. Each write has all that could be read without waiting, because
/// TLS returns one record of 16 KiB at a time, and each write to a socket may wake its reader.
async fn copy_in_batches(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    meter: &Meter,
) -> io::Result<()> {
    let mut buffer = vec![0; meter.read_size()];
    loop {
        let mut length = reader.read(&mut buffer).await?;
        if length == 0 {
            return writer.shutdown().await;
        }
        let mut failure = None;
        while length < buffer.len() && failure.is_none() {
            match reader.read(&mut buffer[length..]).now_or_never() {
                // The next read sees the end of the stream again.
                None | Some(Ok(0)) => break,
                Some(Ok(more)) => length += more,
                Some(Err(error)) => failure = Some(error),
            }
        }

        writer.write_all(&buffer[..length]).await?;
        writer.flush().await?;
        if let Some(error) = failure {
            return Err(error);
        }
        meter.throttle(length).await;
        yield_now().await;
    }
}

async fn send_over_quic(
    mut socket: ReadHalf<'_>,
    mut stream: SendStream,
    meter: &Meter,
) -> io::Result<()> {
    let mut buffer = BytesMut::new();
    loop {
        // Each chunk is split off the buffer and handed to QUIC without a copy, so the buffer
        // shrinks. Allocate more once the rest would only allow small reads.
        if buffer.capacity() < meter.read_size() / 4 {
            buffer.reserve(READ_BYTES);
        }
        let length = (&mut socket).take(meter.read_size() as u64).read_buf(&mut buffer).await?;
        if length == 0 {
            return stream.finish().map_err(io::Error::other);
        }

        stream.write_chunk(buffer.split().freeze()).await?;
        meter.throttle(length).await;
        // The thread also serves the other direction, and the session's other connections.
        yield_now().await;
    }
}

async fn receive_over_quic(mut stream: RecvStream, mut socket: WriteHalf<'_>) -> io::Result<()> {
    let mut chunks = vec![Bytes::new(); CHUNKS_MAX];
    while let Some(count) = stream.read_chunks(&mut chunks).await? {
        let mut slices: Vec<_> = chunks[..count].iter().map(|chunk| IoSlice::new(chunk)).collect();
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            let written = socket.write_vectored(rest).await?;
            IoSlice::advance_slices(&mut rest, written);
        }
        yield_now().await;
    }
    socket.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn batches_keep_the_order_and_the_end_of_a_stream() {
        let data: Vec<u8> = (0..3 * READ_BYTES).map(|index| (index % 251) as u8).collect();
        let (head, tail) = data.split_at(1000);
        let (writer, mut far_end) = tokio::io::duplex(4096);
        let meter = Meter::unlimited();
        let mut received = Vec::new();
        let copy = copy_in_batches(head.chain(tail), writer, &meter);
        tokio::try_join!(copy, far_end.read_to_end(&mut received)).unwrap();
        assert!(received == data);
        assert_eq!(meter.sent(), data.len() as u64);
    }

    #[tokio::test(start_paused = true)]
    async fn limit_is_shared_by_all_connections_until_it_is_lifted() {
        let meter = Meter::new(Some(1024));
        let start = Instant::now();
        let connection = || async {
            for _ in 0..256 {
                meter.throttle(16 << 10).await;
            }
        };
        tokio::join!(connection(), connection());
        assert_eq!(meter.sent(), 8 << 20);
        assert_eq!(start.elapsed().as_secs_f64().round(), 8.0);
        meter.lift_limit();
        connection().await;
        assert_eq!(start.elapsed().as_secs_f64().round(), 8.0);
    }
}
