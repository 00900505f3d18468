//! Sends the blocks of a disk that a replica lacks, from an NBD export of this host.

use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use peerage_guest::vm::{VmError, VmErrorKind};
use peerage_vm::Result;
use peerage_vm::backup::CLUSTER_BYTES;

use super::frames::{ClusterHash, DATA_BYTES_MAX, Frame, ZEROS_HASH, clusters, hash_cluster};
use crate::channel::peer::Peer;
use crate::error::AtPath as _;
use crate::nbd::{NbdClient, Run, for_each_run};

/// How often a transfer that waits for the target checks whether it may go on.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the target may take to say why it has closed the data connection.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const BUFFER_BYTES: usize = 256 << 10;

/// What the replica has of a disk, which decides what is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Baseline {
    /// Only zeros.
    Empty,
    /// All that the export's dirty bitmap does not mark.
    Bitmap,
    /// Anything, so it sends its hashes.
    Unknown,
}

/// A data connection that calls `check` before each attempt to use it.
#[derive(Clone, Copy)]
pub(super) struct CheckedStream<'a> {
    stream: &'a UnixStream,
    check: &'a dyn Fn() -> Result<()>,
}

impl<'a> CheckedStream<'a> {
    pub(super) fn new(stream: &'a UnixStream, check: &'a dyn Fn() -> Result<()>) -> Result<Self> {
        stream.set_read_timeout(Some(CHECK_INTERVAL)).at("a socket")?;
        stream.set_write_timeout(Some(CHECK_INTERVAL)).at("a socket")?;
        Ok(Self { stream, check })
    }

    fn retry(self, mut attempt: impl FnMut(&UnixStream) -> io::Result<usize>) -> io::Result<usize> {
        loop {
            (self.check)().map_err(io::Error::other)?;
            match attempt(self.stream) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return result,
            }
        }
    }
}

impl Read for CheckedStream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.retry(|mut stream| stream.read(buffer))
    }
}

impl Write for CheckedStream<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.retry(|mut stream| stream.write(data))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes frames for as long as a check succeeds. A broken connection is an error of the kind `Cancelled`,
/// since the target or the agent knows the cause.
pub(super) struct Sender<'a> {
    output: BufWriter<CheckedStream<'a>>,
    input: BufReader<CheckedStream<'a>>,
    /// The bytes of data so far.
    pub(super) sent: u64,
}

impl<'a> Sender<'a> {
    pub(super) fn new(stream: &'a UnixStream, check: &'a dyn Fn() -> Result<()>) -> Result<Self> {
        let checked = CheckedStream::new(stream, check)?;
        Ok(Self {
            output: BufWriter::with_capacity(BUFFER_BYTES, checked),
            input: BufReader::new(checked),
            sent: 0,
        })
    }

    /// Sends a disk, and calls `on_progress` with each offset that it reaches.
    pub(super) fn send_disk(
        &mut self,
        disk: u8,
        client: NbdClient,
        baseline: Baseline,
        on_progress: impl Fn(u64),
    ) -> Result<()> {
        let size = client.size;
        if baseline == Baseline::Unknown {
            self.send_now(&Frame::Compare { disk, size })?;
        }

        for_each_run(client, |range, run| {
            let end = range.end.min(size);
            match (run, baseline) {
                (Run::Unchanged, _) | (Run::Zeros, Baseline::Empty) => {}
                (run, Baseline::Unknown) => self.send_differing(disk, range.start, end, run)?,
                (run, _) => self.send_run(disk, range.start, end, run)?,
            }
            on_progress(end);
            (self.input.get_ref().check)()
        })?;
        self.output.flush().map_err(stream_error)
    }

    fn send_differing(&mut self, disk: u8, start: u64, end: u64, run: Run<'_>) -> Result<()> {
        for offset in clusters(start..end) {
            let (cluster, own_hash) = match run {
                Run::Data(data) => {
                    let cluster = &data[(offset - start) as usize..][..CLUSTER_BYTES];
                    (Run::Data(cluster), hash_cluster(cluster))
                }
                Run::Zeros | Run::Unchanged => (run, ZEROS_HASH),
            };
            let mut hash = ClusterHash::default();
            self.input.read_exact(&mut hash).map_err(stream_error)?;
            if hash != own_hash {
                self.send_run(disk, offset, end.min(offset + CLUSTER_BYTES as u64), cluster)?;
            }
        }
        Ok(())
    }

    fn send_run(&mut self, disk: u8, start: u64, end: u64, run: Run<'_>) -> Result<()> {
        let Run::Data(data) = run else {
            // A run is at most as long as one status request of the reader.
            return self.send(&Frame::Zeros { disk, offset: start, length: (end - start) as u32 });
        };
        let parts = data[..(end - start) as usize].chunks(DATA_BYTES_MAX);
        for (offset, data) in (start..).step_by(DATA_BYTES_MAX).zip(parts) {
            self.send(&Frame::Data { disk, offset, data })?;
        }
        self.sent += end - start;
        Ok(())
    }

    /// Waits until the target has made all writes durable.
    pub(super) fn sync(&mut self) -> Result<()> {
        self.send_now(&Frame::Sync)?;
        self.input.read_exact(&mut [0]).map_err(stream_error)
    }

    pub(super) fn end(&mut self) -> Result<()> {
        self.send_now(&Frame::End)
    }

    fn send(&mut self, frame: &Frame<'_>) -> Result<()> {
        frame.write_to(&mut self.output).map_err(stream_error)
    }

    fn send_now(&mut self, frame: &Frame<'_>) -> Result<()> {
        self.send(frame)?;
        self.output.flush().map_err(stream_error)
    }
}

pub(super) fn stream_error(error: io::Error) -> VmError {
    error
        .downcast()
        .unwrap_or_else(|_| VmErrorKind::Cancelled.error("the data connection has ended early"))
}

/// Replaces the error of a broken data connection with the target's, which comes at once.
pub(super) fn explain(peer: &Peer, why: VmError, stream: &UnixStream) -> VmError {
    // This fails only if the connection has already ended.
    let _ = stream.shutdown(Shutdown::Both);
    let deadline = Instant::now() + REPLY_TIMEOUT;
    let reply = peer.wait::<()>(|| {
        if why.kind == VmErrorKind::Cancelled && Instant::now() < deadline {
            Ok(())
        } else {
            Err(why.clone())
        }
    });
    reply.err().filter(|cause| cause.kind != VmErrorKind::Cancelled).unwrap_or(why)
}
