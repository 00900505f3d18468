//! A read-only NBD client with structured replies and block status (NBD's `doc/proto.md`).
//!
//! The maintained client, libnbd, is a C library that every host would have to install, even one
//! without VMs. The server is a VM's QEMU and is not trusted, so every length is checked.

use std::io::{self, Read as _, Write as _};
use std::ops::Range;
use std::os::unix::net::UnixStream;

use peerage_vm::backup::CLUSTER_BYTES;

const OPTION_MAGIC: &[u8] = b"IHAVEOPT";
const REQUEST_MAGIC: u32 = 0x2560_9513;
const CHUNK_MAGIC: u64 = 0x668e_33ef;

const FIXED_NEWSTYLE: u32 = 1;

/// Options, and the types of their replies.
const GO: u32 = 7;
const STRUCTURED_REPLY: u32 = 8;
const SET_META_CONTEXT: u32 = 10;
const ACK: u64 = 1;
const FIRST_OPTION_ERROR: u64 = 1 << 31;

/// Commands, with their flags in the upper half. A read asks for one chunk (`DF`), which saves QEMU
/// a search for holes.
const READ: u32 = 4 << 16;
const DISCONNECT: u32 = 2;
const BLOCK_STATUS: u32 = 7;

/// The types of chunks, and the flag of a request's last one.
const NONE: u64 = 0;
const DATA: u64 = 1;
const HOLE: u64 = 2;
const STATUS: u64 = 5;
const FIRST_ERROR: u64 = 1 << 15;
const DONE: u64 = 1;

/// The status flags of `base:allocation`, and of `qemu:dirty-bitmap`.
const ZERO: u64 = 2;
const DIRTY: u64 = 1;

/// The most that QEMU sends in one status chunk, and more than in any other message but data.
const PAYLOAD_BYTES_MAX: u64 = 2 << 20;
const REPLIES_MAX: usize = 16;

pub(super) struct NbdClient {
    stream: UnixStream,
    pub(super) size: u64,
    /// The IDs of the allocation's context and, if there is one, of the bitmap's.
    contexts: Vec<u64>,
}

/// What a backup does with a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClusterState {
    Unchanged,
    Zero,
    Data,
}

struct Chunk {
    kind: u64,
    cookie: u64,
    length: u64,
    is_last: bool,
}

impl NbdClient {
    /// Opens an export. Without a bitmap, every cluster counts as changed.
    pub(super) fn open(stream: UnixStream, export: &str, bitmap: Option<&str>) -> io::Result<Self> {
        let mut client = Self { stream, size: 0, contexts: Vec::new() };
        require(client.receive(18)?[8..16] == *OPTION_MAGIC)?;
        client.stream.write_all(&FIXED_NEWSTYLE.to_be_bytes())?;
        client.negotiate(STRUCTURED_REPLY, &[])?;

        let names = Vec::from_iter(
            ["base:allocation".to_owned()]
                .into_iter()
                .chain(bitmap.map(|it| format!("qemu:dirty-bitmap:{it}"))),
        );
        let mut query = prefixed(export.as_bytes());
        query.extend((names.len() as u32).to_be_bytes());
        query.extend(names.iter().flat_map(|it| prefixed(it.as_bytes())));
        let granted = client.negotiate(SET_META_CONTEXT, &query)?;
        for name in names {
            let reply = granted.iter().find(|it| it.get(4..) == Some(name.as_bytes()));
            client.contexts.push(number(&reply.ok_or_else(invalid)?[..4]));
        }

        let infos = client.negotiate(GO, &[prefixed(export.as_bytes()), vec![0, 0]].concat())?;
        let size = infos.iter().find_map(|it| it.strip_prefix(&[0, 0])?.get(..8));
        client.size = number(size.ok_or_else(invalid)?);
        Ok(client)
    }

    /// Returns the states of at least one and at most `count` clusters from `offset`.
    pub(super) fn states(&mut self, offset: u64, count: usize) -> io::Result<Vec<ClusterState>> {
        let length = ((count * CLUSTER_BYTES) as u64).min(self.size - offset);
        self.stream.write_all(&request(BLOCK_STATUS, 0, offset..offset + length))?;
        let mut maps = vec![Vec::new(); self.contexts.len()];
        for replies in 0.. {
            let chunk = self.next_chunk()?;
            let payload = self.receive(chunk.length)?;
            require(replies < REPLIES_MAX && [NONE, STATUS].contains(&chunk.kind))?;
            if let Some((id, extents)) = payload.split_at_checked(4) {
                let context =
                    self.contexts.iter().position(|it| *it == number(id)).ok_or_else(invalid)?;
                maps[context] = mark_clusters(extents, length as usize, |flags| {
                    if context == 0 { flags & ZERO == 0 } else { flags & DIRTY != 0 }
                });
            }
            if chunk.is_last {
                break;
            }
        }
        let known = maps.iter().map(Vec::len).min().unwrap_or_default();
        let state = |at: usize| match (maps.get(1).is_none_or(|changes| changes[at]), maps[0][at]) {
            (false, _) => ClusterState::Unchanged,
            (true, false) => ClusterState::Zero,
            (true, true) => ClusterState::Data,
        };
        // Copying a cluster is right in any state.
        Ok(if known == 0 { vec![ClusterState::Data] } else { (0..known).map(state).collect() })
    }

    /// Reads the ranges concurrently, one after the other into `buffer`.
    pub(super) fn read(&mut self, ranges: &[Range<u64>], mut buffer: &mut [u8]) -> io::Result<()> {
        let mut requests = Vec::new();
        let mut unfilled = Vec::new();
        for (range, cookie) in ranges.iter().zip(0..) {
            requests.extend(request(READ, cookie, range.clone()));
            unfilled.push(buffer.split_off_mut(..(range.end - range.start) as usize));
        }
        self.stream.write_all(&requests)?;
        let mut pending = ranges.len();
        while pending > 0 {
            let Chunk { kind, cookie, length, is_last } = self.next_chunk()?;
            pending -= usize::from(is_last);
            if (kind, length, is_last) == (NONE, 0, true) {
                continue;
            }
            let part =
                unfilled.get_mut(cookie as usize).and_then(Option::take).ok_or_else(invalid)?;
            require(number(&self.receive(8)?) == ranges[cookie as usize].start)?;
            match kind {
                DATA if length == part.len() as u64 + 8 => self.stream.read_exact(part)?,
                HOLE if length == 12 && number(&self.receive(4)?) == part.len() as u64 => {
                    part.fill(0)
                }
                _ => return Err(invalid()),
            }
        }
        require(unfilled.iter().all(Option::is_none))
    }

    /// Ends the session, as QEMU logs an error otherwise.
    pub(super) fn close(mut self) {
        let _ = self.stream.write_all(&request(DISCONNECT, 0, 0..0));
    }

    /// Sends an option, and returns the replies before its acknowledgement.
    fn negotiate(&mut self, option: u32, data: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        self.stream.write_all(&[OPTION_MAGIC, &option.to_be_bytes(), &prefixed(data)].concat())?;
        let mut replies = Vec::new();
        while replies.len() < REPLIES_MAX {
            let header = self.receive(20)?;
            let payload = self.receive(number(&header[16..]))?;
            match number(&header[12..16]) {
                ACK => return Ok(replies),
                FIRST_OPTION_ERROR.. => {
                    return Err(io::Error::other(format!(
                        "{:.200}",
                        String::from_utf8_lossy(&payload)
                    )));
                }
                _ => replies.push(payload),
            }
        }
        Err(invalid())
    }

    fn next_chunk(&mut self) -> io::Result<Chunk> {
        let header = self.receive(20)?;
        let [magic, flags, kind, cookie, length] =
            [0..4, 4..6, 6..8, 8..16, 16..20].map(|it| number(&header[it]));
        require(magic == CHUNK_MAGIC)?;
        if kind >= FIRST_ERROR {
            // NBD's error numbers are those of Linux.
            return Err(io::Error::from_raw_os_error(number(&self.receive(4)?) as i32));
        }
        Ok(Chunk { kind, cookie, length, is_last: flags & DONE != 0 })
    }

    fn receive(&mut self, length: u64) -> io::Result<Vec<u8>> {
        require(length <= PAYLOAD_BYTES_MAX)?;
        let mut bytes = vec![0; length as usize];
        self.stream.read_exact(&mut bytes).map(|()| bytes)
    }
}

/// Returns, for each cluster that the extents cover whole, whether `is_marked` holds for any part.
fn mark_clusters(extents: &[u8], length: usize, is_marked: impl Fn(u64) -> bool) -> Vec<bool> {
    let mut marks = vec![false; length.div_ceil(CLUSTER_BYTES)];
    let mut start = 0_usize;
    for extent in extents.as_chunks::<8>().0 {
        let end = length.min(start.saturating_add(number(&extent[..4]) as usize));
        if is_marked(number(&extent[4..])) {
            marks[start / CLUSTER_BYTES..end.div_ceil(CLUSTER_BYTES)].fill(true);
        }
        start = end;
    }
    if start < length {
        marks.truncate(start / CLUSTER_BYTES);
    }
    marks
}

fn request(command: u32, cookie: u64, Range { start, end }: Range<u64>) -> Vec<u8> {
    [
        &REQUEST_MAGIC.to_be_bytes()[..],
        &command.to_be_bytes(),
        &cookie.to_be_bytes(),
        &start.to_be_bytes(),
        &((end - start) as u32).to_be_bytes(),
    ]
    .concat()
}

fn prefixed(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

fn number(big_endian: &[u8]) -> u64 {
    big_endian.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn require(condition: bool) -> io::Result<()> {
    condition.then_some(()).ok_or_else(invalid)
}

fn invalid() -> io::Error {
    io::Error::other("QEMU has sent an invalid NBD reply")
}
