//! Unpacks a file as it arrives, and writes the one disk or CD in it to a file that is already open.
//!
//! No name in an archive is ever used as a path, and the thread that runs this may open no file. The
//! memory of the decoders, the nesting and all amounts of data are limited. A zip file is spooled
//! first, because its directory is at its end.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt as _;

use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;
use landlock::{ABI, Access as _, AccessFs, Ruleset, RulesetAttr as _, RulesetError};
use peerage_guest::vm::{ByteSize, FileName, ImageImport, ImageRef, VmError, VmErrorKind};
use peerage_vm::image::content::{Content, Packing, identify, is_disk};
use peerage_vm::image::header::{HEADER_BYTES, inspect};
use peerage_vm::{Result, fail};
use rustix::fs::{Advice, fadvise};

use super::{check_limit, unusable};
use crate::channel::Channel;
use crate::error::AtPath as _;
use crate::storage::{decoders, space};
use crate::worker::on_own_thread;

/// Maximum number of nested archives and compressions, as in a compressed disk in an OVA in a zip.
const DEPTH_MAX: usize = 4;

/// Maximum size of all that an archive has besides its disk.
const SKIPPED_MAX: ByteSize = ByteSize::gib(4);

/// The size of the blocks that are written, or skipped if they have only zeros.
const BLOCK_BYTES: usize = 64 << 10;

/// After this many bytes, their writeback starts and the free space is checked.
const BATCH_BYTES: u64 = 8 << 20;

/// What an [`Unpacker`] works with.
#[derive(Clone, Copy)]
pub(super) struct Workspace<'a> {
    pub(super) order: &'a ImageImport,
    /// The name for messages.
    pub(super) image: &'a ImageRef,
    pub(super) channel: &'a Channel,
    /// The largest image that the node allows.
    pub(super) limit: ByteSize,
    pub(super) output: &'a File,
    pub(super) spool: &'a File,
}

/// The disk or CD in the output file.
pub(super) struct Payload {
    pub(super) content: Content,
    /// The extension of its name, if that is one of a disk or a CD.
    pub(super) extension: Option<&'static str>,
    pub(super) sha256: String,
    /// Whether it was compressed or in an archive, whose end would show a broken download.
    pub(super) was_packed: bool,
    /// Its name in an archive.
    member: Option<String>,
}

/// Where in the file some data is.
#[derive(Clone, Copy)]
pub(super) struct Position<'a> {
    /// The number of archives and compressions around it.
    pub(super) depth: usize,
    /// Its name in the innermost archive.
    pub(super) member: Option<&'a str>,
}

/// The state of one file's unpacking. Its readers are nested, so they share it through cells.
pub(super) struct Unpacker<'a> {
    pub(super) workspace: Workspace<'a>,
    payload: RefCell<Option<Payload>>,
    /// The first error of any reader. The decoders above that reader would obscure it.
    failure: RefCell<Option<VmError>>,
    skipped_bytes: Cell<u64>,
    pub(super) members: Cell<usize>,
    pub(super) is_spool_used: Cell<bool>,
}

/// Reads `input` to its end on a confined thread.
pub(super) fn unpack(workspace: Workspace<'_>, input: &mut (impl Read + Send)) -> Result<Payload> {
    on_own_thread(|| {
        deny_all_files().map_err(|error| VmErrorKind::Failed.error(error))?;
        let unpacker = Unpacker {
            workspace,
            payload: RefCell::default(),
            failure: RefCell::default(),
            skipped_bytes: Cell::default(),
            members: Cell::default(),
            is_spool_used: Cell::default(),
        };
        unpacker.run(input)
    })
}

/// Leaves this thread only the files that are already open, where the kernel has Landlock.
pub(crate) fn deny_all_files() -> std::result::Result<(), RulesetError> {
    Ruleset::default()
        .handle_access(AccessFs::from_all(ABI::V3))?
        .create()?
        .restrict_self()
        .map(drop)
}

impl Unpacker<'_> {
    fn run(self, input: &mut dyn Read) -> Result<Payload> {
        let top = Position { depth: 0, member: None };
        let result = self.unpack(&mut self.meter(input), top);
        self.workspace.channel.check_cancelled()?;
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        result?;
        match self.payload.take() {
            Some(payload) => Ok(payload),
            None => fail!(
                Invalid,
                "the archive for {} has no disk and no CD: choose the vendor's download for KVM, \
                 or a qcow2, raw or ISO file",
                self.workspace.image
            ),
        }
    }

    /// Reads a file, or a member of an archive, to its end.
    pub(super) fn unpack(&self, input: &mut dyn Read, at: Position<'_>) -> Result<()> {
        let damaged = |error: io::Error| self.damaged(error);
        let mut header = Vec::with_capacity(HEADER_BYTES);
        (&mut *input).take(HEADER_BYTES as u64).read_to_end(&mut header).map_err(damaged)?;
        let mut data = BufReader::with_capacity(BLOCK_BYTES, header.as_slice().chain(input));

        let is_verbatim = self.workspace.order.is_verbatim;
        let packing = if is_verbatim { None } else { Packing::of(&header) };
        let Some(packing) = packing else { return self.store(&header, &mut data, at) };
        if at.member.is_some_and(|name| !may_contain_disk(name)) {
            return self.skip(&mut data);
        }
        if at.depth == DEPTH_MAX {
            fail!(
                Invalid,
                "the file for {} is packed more than {DEPTH_MAX} times: unpack it first",
                self.workspace.image
            );
        }

        self.workspace.channel.report(format_args!("unpacking the {} data", packing.as_str()));
        let inside = Position { depth: at.depth + 1, ..at };
        let decode = |decoder: &mut dyn Read| self.unpack(&mut self.meter(decoder), inside);
        match packing {
            Packing::Gzip => decode(&mut decoders::gzip(&mut data))?,
            Packing::Xz => decode(&mut decoders::xz(&mut data).map_err(damaged)?)?,
            Packing::Zstd => decode(&mut decoders::zstd(&mut data).map_err(damaged)?)?,
            Packing::Bzip2 => decode(&mut decoders::bzip2(&mut data))?,
            Packing::Tar => self.read_tar(&mut data, inside.depth)?,
            Packing::Zip => self.read_zip(&mut data, inside.depth)?,
        }
        // The enclosing formats have their checksums at their ends.
        self.skip(&mut data)
    }

    /// Writes unpacked data to the output, unless it is a member of an archive and no disk. A wrong
    /// file is refused by its header, before gigabytes of it have been sent.
    fn store(&self, header: &[u8], data: &mut dyn Read, at: Position<'_>) -> Result<()> {
        let Workspace { order, image, output, .. } = self.workspace;
        let member_extension = at.member.and_then(|name| FileName::new(name).extension());
        if let Some(member) = at.member {
            if !is_disk(header, member_extension) {
                return self.skip(data);
            }
            if let Some(Payload { member: Some(first), .. }) = &*self.payload.borrow() {
                let first = format!("{first:.100}");
                let second = format!("{member:.100}");
                fail!(
                    Invalid,
                    "the archive for {image} has several disks, such as {first:?} and {second:?}: \
                     unpack it, and add the one that you want"
                );
            }
        }

        let extension = member_extension.or(FileName::new(&order.name).extension());
        let content = if order.is_verbatim {
            // The length is not known yet, and only the format is needed.
            let inspected = inspect(&image.name(), header, 0);
            let (format, ..) = inspected.map_err(|why| unusable(image, why))?;
            Content::Native(format)
        } else {
            identify(header, extension).map_err(|why| unusable(image, why))?
        };
        let sha256 = self.write_sparse(data, output)?;
        let member = at.member.map(str::to_owned);
        let was_packed = at.depth > 0;
        self.payload.replace(Some(Payload { content, extension, sha256, was_packed, member }));
        Ok(())
    }

    /// Copies `data` to an empty file, with holes for its zeros. Returns its SHA-256 in hex.
    pub(super) fn write_sparse(&self, data: &mut dyn Read, file: &File) -> Result<String> {
        let image = self.workspace.image;
        let mut data = self.meter(data);
        let mut hash = Context::new(&SHA256);
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        let mut length = 0;
        let mut batch_start = 0;
        loop {
            block.clear();
            let read = (&mut data).take(BLOCK_BYTES as u64).read_to_end(&mut block);
            if read.map_err(|error| self.damaged(error))? == 0 {
                break;
            }
            hash.update(&block);
            if !is_all_zero(&block) {
                file.write_all_at(&block, length).at(image)?;
            }
            length += block.len() as u64;

            if length - batch_start >= BATCH_BYTES {
                // This is only a hint. The sync at the end makes the data durable.
                let _ = fadvise(file, batch_start, NonZeroU64::new(BATCH_BYTES), Advice::DontNeed);
                let free = space::free_bytes_around(file, image.as_str())?;
                space::require(image.storage(), free, BATCH_BYTES)?;
                batch_start = length;
            }
        }
        file.set_len(length).at(image)?;
        Ok(HEXLOWER.encode(hash.finish().as_ref()))
    }

    /// Reads and discards the rest of `data`.
    pub(super) fn skip(&self, data: &mut dyn Read) -> Result<()> {
        let remaining = SKIPPED_MAX.0.saturating_sub(self.skipped_bytes.get());
        let skipped = io::copy(&mut self.meter(data).take(remaining + 1), &mut io::sink());
        let skipped = skipped.map_err(|error| self.damaged(error))?;
        self.skipped_bytes.set(self.skipped_bytes.get() + skipped);
        if skipped > remaining {
            fail!(
                Invalid,
                "the archive for {} has more than {SKIPPED_MAX} of other files: unpack it, and add \
                 its disk",
                self.workspace.image
            );
        }
        Ok(())
    }

    /// Returns the error for data that a decoder or an archive's parser has rejected.
    pub(super) fn damaged(&self, why: impl Display) -> VmError {
        let why = format!("{:.200}", why.to_string());
        VmErrorKind::Invalid.error(format_args!(
            "the file for {} cannot be unpacked ({why}): if it is damaged or incomplete, download \
             it again; otherwise unpack it yourself",
            self.workspace.image
        ))
    }

    fn meter<'r>(&'r self, inner: &'r mut dyn Read) -> Meter<'r> {
        Meter { workspace: self.workspace, failure: &self.failure, inner, bytes: 0 }
    }
}

/// A reader that stops at the node's size limit, and when the operation is cancelled.
struct Meter<'a> {
    workspace: Workspace<'a>,
    failure: &'a RefCell<Option<VmError>>,
    inner: &'a mut dyn Read,
    bytes: u64,
}

impl Read for Meter<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.bytes += length as u64;
        let Workspace { channel, image, limit, .. } = self.workspace;
        if let Err(error) = channel.check_cancelled().and(check_limit(image, self.bytes, limit)) {
            self.failure.borrow_mut().get_or_insert(error.clone());
            return Err(io::Error::other(error));
        }
        Ok(length)
    }
}

/// Returns whether a packed member of an archive is worth opening, judging by its name.
fn may_contain_disk(name: &str) -> bool {
    FileName::new(name).extension().is_some() || name.to_ascii_lowercase().ends_with(".ova")
}

/// Returns whether a block, which must not be empty, has only zeros: the first byte is zero, and
/// each byte equals the one before. Comparing slices is faster than a loop over the bytes.
pub(crate) fn is_all_zero(block: &[u8]) -> bool {
    block[0] == 0 && block[1..] == block[..block.len() - 1]
}
