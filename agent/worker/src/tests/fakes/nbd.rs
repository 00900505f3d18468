//! A fake qemu-nbd, after `doc/proto.md` of <https://github.com/NetworkBlockDevice/nbd>: "Fixed
//! newstyle negotiation", "Request message" and "Structured reply chunk message".
//!
//! Only a flush makes all writes durable. Without one, every second sector reaches the image.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use peerage_vm::Result;

use super::images::{FakeImage, SECTOR_BYTES, Sectors};
use super::machine::step;
use crate::image_tool::Layer;
use crate::nbd::NbdClient;

const OPTION_REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
const OPT_GO: u32 = 7;
const OPT_SET_META_CONTEXT: u32 = 10;
const REP_ACK: u32 = 1;
const REP_INFO: u32 = 3;
const REP_META_CONTEXT: u32 = 4;

const CMD_READ: u16 = 0;
const CMD_WRITE: u16 = 1;
const CMD_DISC: u16 = 2;
const CMD_FLUSH: u16 = 3;
const CMD_WRITE_ZEROES: u16 = 6;
const CMD_BLOCK_STATUS: u16 = 7;

const CHUNK_MAGIC: u32 = 0x668e_33ef;
const FLAG_DONE: u16 = 1;
const TYPE_NONE: u16 = 0;
const TYPE_OFFSET_DATA: u16 = 1;
const TYPE_BLOCK_STATUS: u16 = 5;
const TYPE_ERROR: u16 = (1 << 15) + 1;

const CONTEXT_ID: [u8; 4] = [0, 0, 0, 1];
/// EIO, without a message.
const IO_ERROR: [u8; 6] = [0, 0, 0, 5, 0, 0];

struct Export {
    /// The image, or nothing for an export that is only read.
    path: String,
    size: u64,
    cache: Mutex<Sectors>,
}

/// Returns a client that reads a disk with these contents.
pub(crate) fn export_sectors(size: u64, sectors: Sectors) -> NbdClient {
    connect(&Arc::new(Export { path: String::new(), size, cache: sectors.into() })).0
}

/// Serves a fake image. Returns two clients, and a thread that ends once both have disconnected.
pub(crate) fn serve_fake_volume(
    layers: &[Layer],
) -> Option<(NbdClient, NbdClient, JoinHandle<Result<()>>)> {
    let path = layers[0].source.name();
    let image = FakeImage::parse(&fs::read(&path).ok()?)?;
    let export = Arc::new(Export { path, size: image.size, cache: image.sectors.into() });
    let (writer, first) = connect(&export);
    let (reader, second) = connect(&export);
    let server = thread::spawn(move || {
        first.join().unwrap();
        second.join().unwrap();
        export.store_half()
    });
    Some((writer, reader, server))
}

fn connect(export: &Arc<Export>) -> (NbdClient, JoinHandle<()>) {
    let (client, server) = UnixStream::pair().unwrap();
    let export = export.clone();
    let session = thread::spawn(move || {
        // A client that has failed closes its socket at any point.
        let _ = export.negotiate(&server).and_then(|()| export.transmit(&server));
    });
    (NbdClient::open(client, "disk", None).unwrap(), session)
}

fn receive<const N: usize>(mut stream: &UnixStream) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn reply(mut stream: &UnixStream, option: u32, kind: u32, payload: &[u8]) -> io::Result<()> {
    stream.write_all(&OPTION_REPLY_MAGIC.to_be_bytes())?;
    stream.write_all(&[option, kind, payload.len() as u32].map(u32::to_be_bytes).concat())?;
    stream.write_all(payload)
}

impl Export {
    fn negotiate(&self, mut stream: &UnixStream) -> io::Result<()> {
        stream.write_all(b"NBDMAGICIHAVEOPT\0\x03")?;
        let _client_flags: [u8; 4] = receive(stream)?;
        loop {
            let _magic: [u8; 8] = receive(stream)?;
            let option = u32::from_be_bytes(receive(stream)?);
            let mut query = vec![0; u32::from_be_bytes(receive(stream)?) as usize];
            stream.read_exact(&mut query)?;

            if option == OPT_SET_META_CONTEXT {
                let context = [&CONTEXT_ID[..], b"base:allocation"].concat();
                reply(stream, option, REP_META_CONTEXT, &context)?;
            } else if option == OPT_GO {
                let info = [&[0_u8, 0][..], &self.size.to_be_bytes(), &[0, 1]].concat();
                reply(stream, option, REP_INFO, &info)?;
                return reply(stream, option, REP_ACK, &[]);
            }
            reply(stream, option, REP_ACK, &[])?;
        }
    }

    fn transmit(&self, mut stream: &UnixStream) -> io::Result<()> {
        loop {
            let _magic_and_flags: [u8; 6] = receive(stream)?;
            let command = u16::from_be_bytes(receive(stream)?);
            let cookie: [u8; 8] = receive(stream)?;
            let offset = u64::from_be_bytes(receive(stream)?);
            let length = u32::from_be_bytes(receive(stream)?);
            assert!(offset + u64::from(length) <= self.size, "the request is beyond the export");

            let mut data = vec![0; length as usize];
            let (kind, payload) = match command {
                CMD_READ => {
                    self.read(offset, &mut data);
                    (TYPE_OFFSET_DATA, [&offset.to_be_bytes()[..], &data[..]].concat())
                }
                CMD_WRITE | CMD_WRITE_ZEROES => {
                    if command == CMD_WRITE {
                        stream.read_exact(&mut data)?;
                    }
                    self.write(offset, &data);
                    (TYPE_NONE, Vec::new())
                }
                CMD_FLUSH => match self.flush() {
                    Ok(()) => (TYPE_NONE, Vec::new()),
                    Err(_) => (TYPE_ERROR, IO_ERROR.to_vec()),
                },
                // One extent, which may have data.
                CMD_BLOCK_STATUS => {
                    (TYPE_BLOCK_STATUS, [CONTEXT_ID, length.to_be_bytes(), [0; 4]].concat())
                }
                CMD_DISC => return Ok(()),
                _ => panic!("the fake lacks the command {command}"),
            };

            let mut chunk = CHUNK_MAGIC.to_be_bytes().to_vec();
            chunk.extend(FLAG_DONE.to_be_bytes());
            chunk.extend(kind.to_be_bytes());
            chunk.extend(cookie);
            chunk.extend((payload.len() as u32).to_be_bytes());
            chunk.extend(payload);
            stream.write_all(&chunk)?;
        }
    }

    fn read(&self, offset: u64, data: &mut [u8]) {
        for (start, byte) in self.cache.lock().unwrap().range(offset..offset + data.len() as u64) {
            data[(start - offset) as usize..][..SECTOR_BYTES].fill(*byte);
        }
    }

    fn write(&self, offset: u64, data: &[u8]) {
        let mut cache = self.cache.lock().unwrap();
        for (start, sector) in (offset..).step_by(SECTOR_BYTES).zip(data.chunks(SECTOR_BYTES)) {
            assert!(*sector == [sector[0]; SECTOR_BYTES], "the fake stores one byte per sector");
            match sector[0] {
                0 => cache.remove(&start),
                byte => cache.insert(start, byte),
            };
        }
    }

    /// Has two points of failure, with a torn image between them.
    fn flush(&self) -> Result<()> {
        step("write_volume", &self.path, || self.store_half())?;
        step("flush_volume", &self.path, || {
            FakeImage::update(&self.path, |image| {
                image.sectors.clone_from(&self.cache.lock().unwrap())
            })
        })
    }

    fn store_half(&self) -> Result<()> {
        let pair_bytes = 2 * SECTOR_BYTES as u64;
        let mut stored = self.cache.lock().unwrap().clone();
        stored.retain(|start, _| start.is_multiple_of(pair_bytes));
        FakeImage::update(&self.path, |image| {
            image.sectors.retain(|start, _| !start.is_multiple_of(pair_bytes));
            image.sectors.extend(stored);
        })
    }
}
