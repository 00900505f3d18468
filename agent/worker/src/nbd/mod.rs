//! An NBD client with structured replies and block status (NBD's `doc/proto.md`).
//!
//! The maintained client, libnbd, is a C library that every host would have to install, even one
//! without VMs. The server is a VM's QEMU and is not trusted, so every length is checked.
//!
//! A backup reads each disk (an *export*) through this client. The handshake consists of *options*.
//! After it, each request has an ID (its *cookie*), and is answered in one or more *chunks*. A
//! *metadata context* is one kind of block status: which ranges are zero, or which have changed.

mod reads;
mod runs;
mod writer;

use std::io::{self, Read as _, Write as _};
use std::ops::Range;
use std::os::unix::net::UnixStream;

use peerage_vm::backup::CLUSTER_BYTES;

pub(crate) use self::runs::{Run, for_each_run, read_error};
pub(crate) use self::writer::NbdWriter;

const OPTION_MAGIC: &[u8] = b"IHAVEOPT";
const REQUEST_MAGIC: u32 = 0x2560_9513;
const CHUNK_MAGIC: u64 = 0x668e_33ef;

const FIXED_NEWSTYLE: u32 = 1;

/// The metadata context that says which ranges are zero.
const ALLOCATION: &str = "base:allocation";

/// Options, and the types of their replies.
const OPT_GO: u32 = 7;
const OPT_STRUCTURED_REPLY: u32 = 8;
const OPT_SET_META_CONTEXT: u32 = 10;
const REP_ACK: u64 = 1;
const FIRST_OPTION_ERROR: u64 = 1 << 31;

/// The type of the reply to `OPT_GO` that has the size of the export (`NBD_INFO_EXPORT`).
const INFO_EXPORT: [u8; 2] = [0, 0];

/// The flag that asks for the data of a read in one chunk, which saves QEMU a search for holes.
const FLAG_DONT_FRAGMENT: u32 = 4;

/// Commands, with their flags in the upper 16 bits. The number of the read command itself is 0.
const CMD_READ: u32 = FLAG_DONT_FRAGMENT << 16;
const CMD_DISCONNECT: u32 = 2;
const CMD_BLOCK_STATUS: u32 = 7;

/// The cookie of every status request. It need not be unique, since each is sent alone.
const STATUS_COOKIE: u64 = 0;

/// The types of chunks, and the flag of a request's last one.
const CHUNK_NONE: u64 = 0;
const CHUNK_DATA: u64 = 1;
const CHUNK_HOLE: u64 = 2;
const CHUNK_STATUS: u64 = 5;
const FIRST_CHUNK_ERROR: u64 = 1 << 15;
const FLAG_DONE: u64 = 1;

/// The status flags of `base:allocation`, and of `qemu:dirty-bitmap`.
const STATE_ZERO: u64 = 2;
const STATE_DIRTY: u64 = 1;

/// The lengths of the fixed parts of the server's messages.
const GREETING_BYTES: u64 = 18;
const OPTION_HEADER_BYTES: u64 = 20;
const CHUNK_HEADER_BYTES: u64 = 20;
const CONTEXT_ID_BYTES: usize = 4;
const OFFSET_BYTES: u64 = 8;
const HOLE_SIZE_BYTES: u64 = 4;
const ERROR_NUMBER_BYTES: u64 = 4;

/// The limit for every payload except disk data. It fits the largest status chunk that QEMU sends.
const PAYLOAD_BYTES_MAX: u64 = 2 << 20;
const REPLIES_MAX: usize = 16;

pub(crate) struct NbdClient {
    stream: UnixStream,
    pub(crate) size: u64,
    contexts: ContextIds,
    next_read_cookie: u64,
}

/// The IDs that the server has assigned to the metadata contexts.
#[derive(Default)]
struct ContextIds {
    allocation: Option<u64>,
    bitmap: Option<u64>,
}

/// The reply to a status request, with one entry for each cluster that the server has described.
struct BlockStatus {
    has_data: Vec<bool>,
    /// This is `None` if the export was opened without a dirty bitmap.
    is_dirty: Option<Vec<bool>>,
}

impl BlockStatus {
    /// Returns how many clusters both lists cover. The server may describe fewer clusters than were
    /// requested, and a different number in each list.
    fn known_clusters(&self) -> usize {
        match &self.is_dirty {
            Some(is_dirty) => self.has_data.len().min(is_dirty.len()),
            None => self.has_data.len(),
        }
    }

    fn state(&self, cluster: usize) -> ClusterState {
        let has_changed = self.is_dirty.as_ref().is_none_or(|is_dirty| is_dirty[cluster]);
        if !has_changed {
            ClusterState::Unchanged
        } else if self.has_data[cluster] {
            ClusterState::Data
        } else {
            ClusterState::Zero
        }
    }
}

/// What a backup does with a cluster, which is one fixed-size block of a qcow2 image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClusterState {
    Unchanged,
    Zero,
    Data,
}

/// The header of one chunk of a structured reply.
struct Chunk {
    kind: u64,
    /// Identifies the request that this chunk answers.
    cookie: u64,
    /// The length of the payload that follows.
    length: u64,
    is_last: bool,
}

impl NbdClient {
    /// Opens an export. Without a bitmap, every cluster counts as changed.
    pub(crate) fn open(stream: UnixStream, export: &str, bitmap: Option<&str>) -> io::Result<Self> {
        Self::open_with(stream, export, Some(ALLOCATION), bitmap)
    }

    /// Opens an export without asking which clusters are zero, which takes longer the larger the disk is.
    pub(crate) fn open_changes(stream: UnixStream, export: &str, bitmap: &str) -> io::Result<Self> {
        Self::open_with(stream, export, None, Some(bitmap))
    }

    fn open_with(
        stream: UnixStream,
        export: &str,
        allocation: Option<&str>,
        bitmap: Option<&str>,
    ) -> io::Result<Self> {
        let mut client =
            Self { stream, size: 0, contexts: ContextIds::default(), next_read_cookie: 0 };
        let greeting = client.receive(GREETING_BYTES)?;
        // The greeting is `NBDMAGIC`, the option magic, and two bytes of flags.
        require(greeting[8..16] == *OPTION_MAGIC)?;
        client.stream.write_all(&FIXED_NEWSTYLE.to_be_bytes())?;

        client.negotiate(OPT_STRUCTURED_REPLY, &[])?;
        client.select_contexts(export, allocation, bitmap)?;
        client.size = client.select_export(export)?;
        Ok(client)
    }

    /// Asks for the metadata contexts of the allocation and of the bitmap, and records their IDs.
    fn select_contexts(
        &mut self,
        export: &str,
        allocation: Option<&str>,
        bitmap: Option<&str>,
    ) -> io::Result<()> {
        let bitmap_name = bitmap.map(|bitmap| format!("qemu:dirty-bitmap:{bitmap}"));
        let mut names = Vec::from_iter(allocation);
        names.extend(bitmap_name.as_deref());

        let mut query = length_prefixed(export.as_bytes());
        query.extend((names.len() as u32).to_be_bytes());
        for name in &names {
            query.extend(length_prefixed(name.as_bytes()));
        }

        let replies = self.negotiate(OPT_SET_META_CONTEXT, &query)?;
        if let Some(name) = allocation {
            self.contexts.allocation = Some(find_context_id(&replies, name)?);
        }
        if let Some(name) = &bitmap_name {
            self.contexts.bitmap = Some(find_context_id(&replies, name)?);
        }
        Ok(())
    }

    /// Ends the handshake, and returns the size of the export.
    fn select_export(&mut self, export: &str) -> io::Result<u64> {
        let info_requests: u16 = 0;
        let mut query = length_prefixed(export.as_bytes());
        query.extend(info_requests.to_be_bytes());

        for reply in self.negotiate(OPT_GO, &query)? {
            if let Some(info) = reply.strip_prefix(&INFO_EXPORT)
                && let Some(size) = info.get(..size_of::<u64>())
            {
                return Ok(decode_number(size));
            }
        }
        Err(invalid())
    }

    /// Returns the states of at least one and at most `count` clusters from `offset`.
    pub(crate) fn states(&mut self, offset: u64, count: usize) -> io::Result<Vec<ClusterState>> {
        let length = ((count * CLUSTER_BYTES) as u64).min(self.size - offset);
        let request = encode_request(CMD_BLOCK_STATUS, STATUS_COOKIE, offset..offset + length);
        self.stream.write_all(&request)?;
        let status = self.receive_status(length as usize)?;

        let known_clusters = status.known_clusters();
        if known_clusters == 0 {
            // The caller must advance, and it is always safe to copy a cluster.
            return Ok(vec![ClusterState::Data]);
        }
        Ok((0..known_clusters).map(|cluster| status.state(cluster)).collect())
    }

    /// Reads the reply to a status request for `length` bytes. Each context may send one chunk.
    fn receive_status(&mut self, length: usize) -> io::Result<BlockStatus> {
        let mut has_data: Vec<bool> = Vec::new();
        let mut is_dirty: Vec<bool> = Vec::new();
        for chunk_index in 0.. {
            let chunk = self.next_chunk()?;
            let payload = self.receive(chunk.length)?;
            require(chunk_index < REPLIES_MAX && chunk.cookie == STATUS_COOKIE)?;
            require(
                chunk.kind == CHUNK_STATUS || (chunk.kind == CHUNK_NONE && payload.is_empty()),
            )?;

            if let Some((id_bytes, extents)) = payload.split_at_checked(CONTEXT_ID_BYTES) {
                let context_id = decode_number(id_bytes);
                if Some(context_id) == self.contexts.allocation {
                    require(has_data.is_empty())?;
                    has_data = mark_clusters(extents, length, |flags| flags & STATE_ZERO == 0);
                } else {
                    require(Some(context_id) == self.contexts.bitmap && is_dirty.is_empty())?;
                    is_dirty = mark_clusters(extents, length, |flags| flags & STATE_DIRTY != 0);
                }
            }
            if chunk.is_last {
                break;
            }
        }
        if self.contexts.allocation.is_none() {
            has_data = vec![true; is_dirty.len()];
        }
        let has_bitmap = self.contexts.bitmap.is_some();
        Ok(BlockStatus { has_data, is_dirty: if has_bitmap { Some(is_dirty) } else { None } })
    }

    /// Ends the session, as QEMU logs an error otherwise.
    pub(crate) fn close(mut self) {
        // All data has been read, so a failure does not affect the backup.
        let _ = self.stream.write_all(&encode_request(CMD_DISCONNECT, 0, 0..0));
    }

    /// Sends an option, and returns the replies before its acknowledgement.
    fn negotiate(&mut self, option: u32, data: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        self.stream
            .write_all(&[OPTION_MAGIC, &option.to_be_bytes(), &length_prefixed(data)].concat())?;
        let mut replies = Vec::new();
        while replies.len() < REPLIES_MAX {
            let header = self.receive(OPTION_HEADER_BYTES)?;
            // The first 12 bytes are a magic number and the option that is answered.
            let kind = decode_number(&header[12..16]);
            let length = decode_number(&header[16..20]);
            let payload = self.receive(length)?;
            match kind {
                REP_ACK => return Ok(replies),
                FIRST_OPTION_ERROR.. => {
                    let message = String::from_utf8_lossy(&payload);
                    return Err(io::Error::other(format!("{:.200}", message)));
                }
                _ => replies.push(payload),
            }
        }
        Err(invalid())
    }

    /// Reads the header of the next chunk. A chunk that reports an error is returned as that error.
    fn next_chunk(&mut self) -> io::Result<Chunk> {
        let header = self.receive(CHUNK_HEADER_BYTES)?;
        self.parse_chunk(&header)
    }

    fn parse_chunk(&mut self, header: &[u8]) -> io::Result<Chunk> {
        let magic = decode_number(&header[0..4]);
        let flags = decode_number(&header[4..6]);
        let kind = decode_number(&header[6..8]);
        let cookie = decode_number(&header[8..16]);
        let length = decode_number(&header[16..20]);

        require(magic == CHUNK_MAGIC)?;
        if kind >= FIRST_CHUNK_ERROR {
            // NBD's error numbers are those of Linux.
            let errno = decode_number(&self.receive(ERROR_NUMBER_BYTES)?);
            return Err(io::Error::from_raw_os_error(errno as i32));
        }
        Ok(Chunk { kind, cookie, length, is_last: flags & FLAG_DONE != 0 })
    }

    fn receive(&mut self, length: u64) -> io::Result<Vec<u8>> {
        require(length <= PAYLOAD_BYTES_MAX)?;
        let mut bytes = vec![0; length as usize];
        self.stream.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}

/// Finds a context among the replies, each of which is the ID of a context followed by its name.
fn find_context_id(replies: &[Vec<u8>], name: &str) -> io::Result<u64> {
    for reply in replies {
        if reply.get(CONTEXT_ID_BYTES..) == Some(name.as_bytes()) {
            return Ok(decode_number(&reply[..CONTEXT_ID_BYTES]));
        }
    }
    Err(invalid())
}

/// Converts extents, which are consecutive ranges of bytes with status flags, to one boolean for
/// each cluster. A cluster is `true` if `is_marked` accepts the flags of any extent that overlaps
/// it. If the extents end before `length`, only the clusters that they cover fully are returned.
fn mark_clusters(extents: &[u8], length: usize, is_marked: impl Fn(u64) -> bool) -> Vec<bool> {
    let mut marks = vec![false; length.div_ceil(CLUSTER_BYTES)];
    let mut start = 0_usize;
    // An extent is a 32-bit length and 32 bits of flags.
    for extent in extents.as_chunks::<8>().0 {
        let extent_length = decode_number(&extent[..4]) as usize;
        let flags = decode_number(&extent[4..]);
        let end = length.min(start.saturating_add(extent_length));
        if is_marked(flags) {
            marks[start / CLUSTER_BYTES..end.div_ceil(CLUSTER_BYTES)].fill(true);
        }
        start = end;
    }
    if start < length {
        marks.truncate(start / CLUSTER_BYTES);
    }
    marks
}

fn encode_request(command: u32, cookie: u64, Range { start, end }: Range<u64>) -> Vec<u8> {
    [
        &REQUEST_MAGIC.to_be_bytes()[..],
        &command.to_be_bytes(),
        &cookie.to_be_bytes(),
        &start.to_be_bytes(),
        &((end - start) as u32).to_be_bytes(),
    ]
    .concat()
}

fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

fn decode_number(big_endian: &[u8]) -> u64 {
    big_endian.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn require(condition: bool) -> io::Result<()> {
    if condition { Ok(()) } else { Err(invalid()) }
}

fn invalid() -> io::Error {
    io::Error::other("QEMU has sent an invalid NBD reply")
}

#[cfg(test)]
mod tests;
