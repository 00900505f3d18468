//! Tests the client against a scripted server on a socket pair.
//!
//! The messages follow `doc/proto.md` of <https://github.com/NetworkBlockDevice/nbd>: "Fixed
//! newstyle negotiation", "Request message", "Structured reply chunk message" and "Values". The
//! constants are repeated here, so that a wrong one in the client fails a test.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use super::ClusterState::{self, Data, Unchanged, Zero};
use super::{NbdClient, invalid};

const GREETING: &[u8] = b"NBDMAGICIHAVEOPT\0\x03";
const OPT_GO: u32 = 7;
const OPT_STRUCTURED_REPLY: u32 = 8;
const OPT_SET_META_CONTEXT: u32 = 10;
const REP_ACK: u32 = 1;
const REP_INFO: u32 = 3;
const REP_META_CONTEXT: u32 = 4;
const REP_ERR_UNSUP: u32 = (1 << 31) + 1;

const MORE: u16 = 0;
const DONE: u16 = 1;
const TYPE_NONE: u16 = 0;
const TYPE_OFFSET_DATA: u16 = 1;
const TYPE_OFFSET_HOLE: u16 = 2;
const TYPE_BLOCK_STATUS: u16 = 5;
const TYPE_ERROR: u16 = (1 << 15) + 1;

const STATE_HOLE: u32 = 1;
const STATE_ZERO: u32 = 2;
const STATE_DIRTY: u32 = 1;

/// The server chooses the IDs of the contexts.
const ALLOCATION_ID: u32 = 9;
const BITMAP_ID: u32 = 4;
const BITMAP: Option<&str> = Some("daily");

const CLUSTER: u32 = 65536;
/// The export needs 64-bit offsets, and ends within a cluster.
const LAST_CLUSTER_AT: u64 = 1 << 32;
const EXPORT_BYTES: u64 = LAST_CLUSTER_AT + 512;

fn with_length(payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes(), payload].concat()
}

fn option_reply(option: u32, kind: u32, payload: &[u8]) -> Vec<u8> {
    let mut reply = 0x0003_e889_0455_65a9_u64.to_be_bytes().to_vec();
    reply.extend(option.to_be_bytes());
    reply.extend(kind.to_be_bytes());
    reply.extend(with_length(payload));
    reply
}

fn context_reply(id: u32, name: &str) -> Vec<u8> {
    let payload = [&id.to_be_bytes(), name.as_bytes()].concat();
    option_reply(OPT_SET_META_CONTEXT, REP_META_CONTEXT, &payload)
}

fn export_info() -> Vec<u8> {
    // The transmission flags are HAS_FLAGS, READ_ONLY and SEND_DF.
    let payload = [&[0, 0][..], &EXPORT_BYTES.to_be_bytes(), &[0, 0x83]].concat();
    option_reply(OPT_GO, REP_INFO, &payload)
}

/// Returns the server's side of a handshake. As a server may, it lists the contexts in another
/// order than the client, and sends a description that the client has not asked for.
fn handshake(bitmap: Option<&str>) -> Vec<Vec<u8>> {
    let mut messages = vec![GREETING.to_vec(), option_reply(OPT_STRUCTURED_REPLY, REP_ACK, &[])];
    if let Some(bitmap) = bitmap {
        messages.push(context_reply(BITMAP_ID, &format!("qemu:dirty-bitmap:{bitmap}")));
    }
    messages.extend([
        context_reply(ALLOCATION_ID, "base:allocation"),
        option_reply(OPT_SET_META_CONTEXT, REP_ACK, &[]),
        option_reply(OPT_GO, REP_INFO, b"\0\x02the first disk"),
        export_info(),
        option_reply(OPT_GO, REP_ACK, &[]),
    ]);
    messages
}

fn chunk(flags: u16, kind: u16, cookie: u64, payload: &[u8]) -> Vec<u8> {
    let mut chunk = 0x668e_33ef_u32.to_be_bytes().to_vec();
    chunk.extend(flags.to_be_bytes());
    chunk.extend(kind.to_be_bytes());
    chunk.extend(cookie.to_be_bytes());
    chunk.extend(with_length(payload));
    chunk
}

fn data(flags: u16, cookie: u64, offset: u64, bytes: &[u8]) -> Vec<u8> {
    chunk(flags, TYPE_OFFSET_DATA, cookie, &[&offset.to_be_bytes(), bytes].concat())
}

fn hole(flags: u16, cookie: u64, offset: u64, size: u32) -> Vec<u8> {
    let payload = [&offset.to_be_bytes()[..], &size.to_be_bytes()].concat();
    chunk(flags, TYPE_OFFSET_HOLE, cookie, &payload)
}

fn end(cookie: u64) -> Vec<u8> {
    chunk(DONE, TYPE_NONE, cookie, &[])
}

/// Returns a chunk with the error 5, `NBD_EIO`.
fn io_error(cookie: u64) -> Vec<u8> {
    chunk(DONE, TYPE_ERROR, cookie, b"\0\0\0\x05\0\x03bad")
}

/// Encodes extents, each of which is a length and its status flags.
fn status_payload(context: u32, extents: &[(u32, u32)]) -> Vec<u8> {
    let mut payload = context.to_be_bytes().to_vec();
    for (length, flags) in extents {
        payload.extend(length.to_be_bytes());
        payload.extend(flags.to_be_bytes());
    }
    payload
}

fn status(flags: u16, context: u32, extents: &[(u32, u32)]) -> Vec<u8> {
    chunk(flags, TYPE_BLOCK_STATUS, 0, &status_payload(context, extents))
}

/// Makes an option reply or a chunk announce 4 GiB. Both have their length at the same offset.
fn oversized(mut message: Vec<u8>) -> Vec<u8> {
    message[16..20].fill(0xff);
    message
}

/// Opens a client, and also returns the server's socket. The server sends its whole script in
/// advance, so a client that waits for more gets the end of the stream and cannot hang.
fn open(bitmap: Option<&str>, script: &[u8]) -> io::Result<(NbdClient, UnixStream)> {
    let (stream, mut server) = UnixStream::pair().unwrap();
    server.write_all(script).unwrap();
    server.shutdown(Shutdown::Write).unwrap();
    Ok((NbdClient::open(stream, "disk0", bitmap)?, server))
}

fn connect(bitmap: Option<&str>, replies: &[Vec<u8>]) -> (NbdClient, UnixStream) {
    open(bitmap, &[handshake(bitmap).concat(), replies.concat()].concat()).unwrap()
}

/// Reads four bytes at 100 and two at 200, which get the cookies 0 and 1.
fn read(replies: &[Vec<u8>]) -> io::Result<Vec<u8>> {
    let (mut client, _server) = connect(None, replies);
    client.read(&[100..104, 200..202], b"........".to_vec())
}

/// Asks for the states of the first four clusters.
fn states(bitmap: Option<&str>, replies: &[Vec<u8>]) -> io::Result<Vec<ClusterState>> {
    let (mut client, _server) = connect(bitmap, replies);
    client.states(0, 4)
}

#[track_caller]
fn assert_invalid<T>(result: io::Result<T>, case: &str) {
    assert_eq!(result.err().map(|error| error.to_string()), Some(invalid().to_string()), "{case}");
}

#[test]
fn requests_are_encoded_as_specified() {
    let replies = [
        status(MORE, ALLOCATION_ID, &[(512, 0)]),
        status(DONE, BITMAP_ID, &[(512, STATE_DIRTY)]),
        data(DONE, 0, 1, b"ab"),
        data(DONE, 1, LAST_CLUSTER_AT, b"c"),
    ];
    let (mut client, mut server) = connect(BITMAP, &replies);
    assert_eq!(client.size, EXPORT_BYTES);
    client.states(LAST_CLUSTER_AT, 4).unwrap();
    client.read(&[1..3, LAST_CLUSTER_AT..LAST_CLUSTER_AT + 1], vec![0; 3]).unwrap();
    client.close();

    let mut expected = b"\0\0\0\x01\
        IHAVEOPT\0\0\0\x08\0\0\0\0\
        IHAVEOPT\0\0\0\x0a\0\0\0\x3b\0\0\0\x05disk0\0\0\0\x02\
        \0\0\0\x0fbase:allocation\0\0\0\x17qemu:dirty-bitmap:daily\
        IHAVEOPT\0\0\0\x07\0\0\0\x0b\0\0\0\x05disk0\0\0"
        .to_vec();
    // NBD_CMD_BLOCK_STATUS, twice NBD_CMD_READ with NBD_CMD_FLAG_DF, and NBD_CMD_DISC.
    for (flags, command, cookie, offset, length) in [
        (0, 7, 0, LAST_CLUSTER_AT, 512),
        (4, 0, 0, 1, 2),
        (4, 0, 1, LAST_CLUSTER_AT, 1),
        (0, 2, 0, 0, 0),
    ] {
        expected.extend(u32::to_be_bytes(0x2560_9513));
        expected.extend(u16::to_be_bytes(flags));
        expected.extend(u16::to_be_bytes(command));
        expected.extend(u64::to_be_bytes(cookie));
        expected.extend(u64::to_be_bytes(offset));
        expected.extend(u32::to_be_bytes(length));
    }
    let mut received = Vec::new();
    server.read_to_end(&mut received).unwrap();
    assert_eq!(received, expected);
}

#[test]
fn invalid_handshake_is_refused() {
    assert_invalid(open(None, b"NBDMAGIC\0\0\x42\x02\x81\x86\x12\x53\0\0"), "oldstyle");
    assert_invalid(open(BITMAP, &handshake(None).concat()), "no bitmap");
    assert_invalid(open(BITMAP, &handshake(Some("daily2")).concat()), "another bitmap");

    for (case, info) in [
        ("no size", Vec::new()),
        ("short size", option_reply(OPT_GO, REP_INFO, &[0; 9])),
        ("oversized reply", oversized(export_info())),
        ("too many replies", export_info().repeat(20)),
    ] {
        let mut messages = handshake(None);
        *messages.iter_mut().find(|message| **message == export_info()).unwrap() = info;
        assert_invalid(open(None, &messages.concat()), case);
    }
}

#[test]
fn refused_option_reports_the_start_of_the_servers_message() {
    let refusal = option_reply(OPT_STRUCTURED_REPLY, REP_ERR_UNSUP, &[b'x'; 300]);
    let error = open(None, &[GREETING, &refusal].concat()).err().unwrap();
    assert_eq!(error.to_string(), "x".repeat(200));
}

#[test]
fn session_that_ends_at_any_byte_fails() {
    let mut messages = handshake(None);
    messages.push(status(DONE, ALLOCATION_ID, &[(CLUSTER, 0)]));
    messages.extend([hole(MORE, 0, 0, 2), end(0), data(DONE, 1, 2, b"ab")]);
    let script = messages.concat();
    let run = |script: &[u8]| {
        let (mut client, _server) = open(None, script)?;
        client.states(0, 1)?;
        client.read(&[0..2, 2..4], vec![0; 4])
    };

    run(&script).unwrap();
    for length in 0..script.len() {
        assert_eq!(
            run(&script[..length]).unwrap_err().kind(),
            ErrorKind::UnexpectedEof,
            "{length}"
        );
    }
}

#[test]
fn read_accepts_data_and_holes_in_any_order() {
    let reversed = [data(DONE, 1, 200, b"ef"), data(DONE, 0, 100, b"abcd")];
    assert_eq!(&read(&reversed).unwrap(), b"abcdef..");
    let interleaved = [hole(MORE, 0, 100, 4), data(MORE, 1, 200, b"ef"), end(1), end(0)];
    assert_eq!(&read(&interleaved).unwrap(), b"\0\0\0\0ef..");
}

#[test]
fn replies_for_the_next_buffer_may_come_first() {
    let replies = [
        data(DONE, 3, 6, b"gh"),
        data(DONE, 1, 2, b"cd"),
        data(DONE, 0, 0, b"ab"),
        data(DONE, 2, 4, b"ef"),
    ];
    let (mut client, _server) = connect(None, &replies);
    let mut first = client.start_read(&[0..2, 2..4], vec![0; 4]).unwrap();
    let mut second = client.start_read(&[4..6, 6..8], vec![0; 4]).unwrap();

    client.finish_read(&mut first, Some(&mut second)).unwrap();
    client.finish_read(&mut second, None).unwrap();

    assert_eq!([first.bytes, second.bytes], [b"abcd", b"efgh"]);
}

#[test]
fn read_refuses_content_that_does_not_fill_its_range_exactly_once() {
    let mut wrong_magic = data(DONE, 0, 100, b"abcd");
    wrong_magic[0] += 1;
    for (case, reply) in [
        ("no content", end(0)),
        ("short data", data(DONE, 0, 100, b"abc")),
        ("long data", data(DONE, 0, 100, b"abcde")),
        ("short hole", hole(DONE, 0, 100, 3)),
        ("long hole", hole(DONE, 0, 100, 5)),
        ("oversized data chunk", oversized(data(DONE, 0, 100, b"abcd"))),
        ("oversized hole chunk", oversized(hole(DONE, 0, 100, 4))),
        ("another offset", data(DONE, 0, 101, b"abcd")),
        ("overlap", [data(MORE, 0, 100, b"abcd"), hole(DONE, 0, 100, 4)].concat()),
        ("unknown cookie", data(DONE, 2, 100, b"abcd")),
        ("another type", chunk(DONE, TYPE_BLOCK_STATUS, 0, &100_u64.to_be_bytes())),
        ("wrong magic", wrong_magic),
    ] {
        assert_invalid(read(&[reply, data(DONE, 1, 200, b"ef")]), case);
    }
}

#[test]
fn error_chunk_fails_its_request_even_after_the_data() {
    let replies = [data(MORE, 0, 100, b"abcd"), data(DONE, 1, 200, b"ef"), io_error(0)];
    assert_eq!(read(&replies).unwrap_err().raw_os_error(), Some(5));
    assert_eq!(states(None, &[io_error(0)]).unwrap_err().raw_os_error(), Some(5));
}

#[test]
fn cluster_is_zero_only_if_all_of_it_reads_as_zeros() {
    let extents = [
        (CLUSTER + 512, STATE_ZERO | STATE_HOLE),
        (512, 0),
        (2 * CLUSTER - 1024, STATE_ZERO),
        // The contents of a hole are undefined.
        (CLUSTER, STATE_HOLE),
    ];
    let replies = [status(MORE, ALLOCATION_ID, &extents), end(0)];
    assert_eq!(states(None, &replies).unwrap(), [Zero, Data, Zero, Data]);
}

#[test]
fn cluster_is_unchanged_only_if_none_of_it_is_dirty() {
    let replies = [
        status(MORE, BITMAP_ID, &[(2 * CLUSTER - 512, 0), (1024, STATE_DIRTY), (2 * CLUSTER, 0)]),
        status(DONE, ALLOCATION_ID, &[(2 * CLUSTER, 0), (2 * CLUSTER, STATE_ZERO)]),
    ];
    assert_eq!(states(BITMAP, &replies).unwrap(), [Unchanged, Data, Zero, Unchanged]);
}

#[test]
fn states_cover_only_the_requested_clusters_that_every_context_describes() {
    for (clean_bytes, expected) in [
        (u32::MAX, vec![Unchanged; 4]),
        (3 * CLUSTER - 512, vec![Unchanged; 2]),
        // The backup must advance, so it copies a cluster whose state is unknown.
        (512, vec![Data]),
    ] {
        let replies = [
            status(MORE, ALLOCATION_ID, &[(u32::MAX, 0)]),
            status(DONE, BITMAP_ID, &[(clean_bytes, 0)]),
        ];
        assert_eq!(states(BITMAP, &replies).unwrap(), expected);
    }
}

#[test]
fn partial_last_cluster_has_a_state() {
    let (mut client, _server) = connect(None, &[status(DONE, ALLOCATION_ID, &[(512, STATE_ZERO)])]);
    assert_eq!(client.states(LAST_CLUSTER_AT, 4).unwrap(), [Zero]);
}

#[test]
fn invalid_status_is_refused() {
    for (case, reply) in [
        ("unknown context", status(DONE, BITMAP_ID, &[(CLUSTER, 0)])),
        ("oversized chunk", oversized(status(DONE, ALLOCATION_ID, &[]))),
        ("another type", data(DONE, 0, 0, b"ab")),
        ("too many chunks", chunk(MORE, TYPE_NONE, 0, &[]).repeat(20)),
    ] {
        assert_invalid(states(None, &[reply]), case);
    }
}

#[test]
fn stray_final_chunk_does_not_complete_another_read() {
    for (case, stray) in [("finished request", end(1)), ("unknown cookie", end(2))] {
        let replies = [data(MORE, 0, 100, b"abcd"), data(DONE, 1, 200, b"ef"), stray, io_error(0)];
        assert_invalid(read(&replies), case);
    }
}

#[test]
fn stray_chunk_does_not_mark_clusters_as_zero() {
    let zeros = status_payload(ALLOCATION_ID, &[(CLUSTER, STATE_ZERO)]);
    let allocated = status(MORE, ALLOCATION_ID, &[(CLUSTER, 0)]);
    for (case, reply) in [
        ("another cookie", chunk(DONE, TYPE_BLOCK_STATUS, 1, &zeros)),
        ("payload in an empty type", chunk(DONE, TYPE_NONE, 0, &zeros)),
        ("repeated context", [allocated, chunk(DONE, TYPE_BLOCK_STATUS, 0, &zeros)].concat()),
    ] {
        assert_invalid(states(None, &[reply]), case);
    }
}
