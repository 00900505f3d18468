//! Walks the members of tar and zip archives. Links, devices and directories are skipped.

use std::cell::Cell;
use std::io::{self, BufReader, Read};

use deflate64::Deflate64Decoder;
use flate2::bufread::DeflateDecoder;
use peerage_vm::archive::tar_limits::{BudgetedReader, MEMBERS_MAX, TAR_HEADER_BYTES_MAX};
use peerage_vm::{Result, fail};
use rawzip::{CompressionMethod, RECOMMENDED_BUFFER_SIZE, ZipArchive};
use tar::EntryType;

use super::sparse::{Layout, SparseReader};
use super::unpack::{Position, Unpacker};
use crate::storage::decoders;

impl Unpacker<'_> {
    pub(super) fn read_tar(&self, input: &mut dyn Read, depth: usize) -> Result<()> {
        let damaged = |error: io::Error| self.damaged(error);
        // The parser keeps a member's headers in memory, so they have a budget. Its data has none.
        let budget = Cell::new(TAR_HEADER_BYTES_MAX);
        let mut archive = tar::Archive::new(BudgetedReader { input, budget: &budget });
        for member in archive.entries().map_err(damaged)? {
            let mut member = member.map_err(damaged)?;
            self.count_member()?;
            budget.set(u64::MAX);

            let kind = member.header().entry_type();
            if matches!(kind, EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse) {
                match Layout::of(&mut member).map_err(damaged)? {
                    Layout::Plain => {
                        let name = String::from_utf8_lossy(&member.path_bytes()).into_owned();
                        self.read_member(&mut member, &name, depth)?;
                    }
                    Layout::Sparse { name, size } => {
                        let mut data = SparseReader::new(&mut member, size).map_err(damaged)?;
                        self.read_member(&mut data, &name, depth)?;
                    }
                    Layout::Unsupported => {
                        fail!(
                            Invalid,
                            "the archive for {} has a sparse file in an unsupported format: unpack \
                             it with `tar -xf`, and add its disk",
                            self.workspace.image
                        );
                    }
                }
            }
            self.skip(&mut member)?;
            budget.set(TAR_HEADER_BYTES_MAX);
        }
        Ok(())
    }

    pub(super) fn read_zip(&self, input: &mut dyn Read, depth: usize) -> Result<()> {
        let damaged = |error: rawzip::Error| self.damaged(error);
        // A zip archive has its directory at its end, so it is first copied to the one spool file.
        let was_spool_used = self.is_spool_used.replace(true);
        if was_spool_used {
            fail!(
                Invalid,
                "the file for {} has a zip archive within another: unpack it first",
                self.workspace.image
            );
        }
        self.write_sparse(input, self.workspace.spool)?;

        let mut buffer = vec![0; RECOMMENDED_BUFFER_SIZE];
        let archive =
            ZipArchive::from_seekable(self.workspace.spool, &mut buffer).map_err(damaged)?;
        let mut records = archive.entries(&mut buffer);
        while let Some(record) = records.next_entry().map_err(damaged)? {
            self.count_member()?;
            if record.is_dir() || record.mode().is_symlink() {
                continue;
            }
            if record.flags().is_encrypted() {
                fail!(
                    Invalid,
                    "the archive for {} is encrypted: unpack it, and add its disk",
                    self.workspace.image
                );
            }

            let member = archive.get_entry(record.wayfinder()).map_err(damaged)?;
            let decoder = zip_decoder(record.compression_method(), member.reader());
            let decoder = decoder.map_err(|error| self.damaged(error))?;
            let name = String::from_utf8_lossy(record.file_path().as_bytes()).into_owned();
            self.read_member(&mut member.verifying_reader(decoder), &name, depth)?;
        }
        Ok(())
    }

    fn read_member(&self, data: &mut dyn Read, name: &str, depth: usize) -> Result<()> {
        // macOS stores the attributes of `disk.img` as `._disk.img`.
        if name.starts_with("._") || name.contains("/._") {
            return self.skip(data);
        }
        self.unpack(data, Position { depth, member: Some(name) })
    }

    fn count_member(&self) -> Result<()> {
        self.members.set(self.members.get() + 1);
        if self.members.get() > MEMBERS_MAX {
            fail!(
                Invalid,
                "the archive for {} has more than {MEMBERS_MAX} files: choose the vendor's download \
                 for KVM, or a qcow2, raw or ISO file",
                self.workspace.image
            );
        }
        Ok(())
    }
}

fn zip_decoder<'a>(
    method: CompressionMethod,
    data: impl Read + 'a,
) -> io::Result<Box<dyn Read + 'a>> {
    let data = BufReader::new(data);
    Ok(match method {
        CompressionMethod::STORE => Box::new(data),
        CompressionMethod::DEFLATE => Box::new(DeflateDecoder::new(data)),
        // Windows uses this for files above 2 GB.
        CompressionMethod::DEFLATE64 => Box::new(Deflate64Decoder::with_buffer(data)),
        CompressionMethod::BZIP2 => Box::new(decoders::bzip2(data)),
        CompressionMethod::XZ => Box::new(decoders::xz(data)?),
        CompressionMethod::ZSTD => Box::new(decoders::zstd(data)?),
        _ => return Err(io::Error::other(format!("the zip method {method} is not supported"))),
    })
}
