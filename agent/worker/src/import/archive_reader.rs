//! Recognizes an archive by its content, decompresses it, and reports how much of it has been read.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::sync::Arc;

use peerage_vm::archive::{peek, vma};
use peerage_vm::image::content::Packing;
use peerage_vm::spec::DISKS_MAX;
use peerage_vm::{Result, fail};

use crate::channel::{Channel, ProgressReader};
use crate::error::{AtPath as _, damaged};
use crate::storage::decoders::decompress;
use crate::worker::Worker;

/// A buffer that is no larger than a cluster is bypassed when a whole cluster is read.
const BUFFER_BYTES: usize = 64 << 10;

#[derive(Clone, Copy)]
pub(super) enum ArchiveKind {
    Vma,
    Ova,
    /// The vzdump archive of a container.
    Container,
}

pub(super) struct ArchiveReader {
    pub(super) name: String,
    pub(super) kind: ArchiveKind,
    /// The file of an archive on a storage, unless that is compressed.
    pub(super) plain_file: Option<File>,
    is_compressed: bool,
    input: Box<dyn Read + Send>,
    channel: Arc<Channel>,
}

impl ArchiveReader {
    pub(super) fn from_file(worker: &Worker, name: &str, file: File) -> Result<Self> {
        let size = file.metadata().at(name)?.len();
        let duplicate = file.try_clone().at(name)?;
        let reader = Self::new(worker, name, file, Some(size))?;
        Ok(Self { plain_file: (!reader.is_compressed).then_some(duplicate), ..reader })
    }

    /// Starts to read an archive. Its progress is reported if its `size` is given.
    pub(super) fn new(
        worker: &Worker,
        name: &str,
        input: impl Read + Send + 'static,
        size: Option<u64>,
    ) -> Result<Self> {
        let damaged = |error| damaged(name, error);
        let channel = worker.channel.clone();
        let (raw_head, input) =
            peek(ProgressReader::new(&channel, input, size)).map_err(damaged)?;
        let input = decompress(input).map_err(damaged)?;

        let plain_bytes_max = worker.max_disk().0.saturating_mul(2 * u64::from(DISKS_MAX));
        let (plain_head, input) =
            peek(BufReader::with_capacity(BUFFER_BYTES, input.take(plain_bytes_max)))
                .map_err(damaged)?;
        let kind = match Packing::of(&plain_head) {
            _ if plain_head.starts_with(vma::MAGIC) => ArchiveKind::Vma,
            // The name can also be that of the file's extended header.
            Some(Packing::Tar) if String::from_utf8_lossy(&plain_head).contains("etc/vzdump/") => {
                ArchiveKind::Container
            }
            Some(Packing::Tar) => ArchiveKind::Ova,
            Some(Packing::Zip) => fail!(
                Invalid,
                "{name} is a zip archive: unpack it, and pack its files with \
                 `tar -cf NEW.ova *.ovf *.vmdk*`"
            ),
            _ => fail!(
                Invalid,
                "{name} is neither the vzdump archive of a VM nor an OVA; for a disk alone, see \
                 `peerage image add`"
            ),
        };
        Ok(Self {
            name: name.to_owned(),
            kind,
            plain_file: None,
            is_compressed: plain_head != raw_head,
            input: Box::new(input),
            channel,
        })
    }

    /// Returns what has not been read yet.
    pub(super) fn into_input(self) -> Box<dyn Read + Send> {
        self.input
    }

    /// Runs a decoder on what has not been read yet.
    pub(super) fn decode<T>(
        &mut self,
        decoder: impl FnOnce(&mut dyn Read) -> io::Result<T>,
    ) -> Result<T> {
        let result = decoder(&mut self.input);
        self.channel.check_cancelled()?;
        result.map_err(|error| damaged(&self.name, error))
    }
}
