//! Walks the members of an OVA's tar archive, and hashes them.
//!
//! The manifest can come last, so until it is seen, each member is hashed with both usual algorithms.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Read};

use aws_lc_rs::digest::{Context, Digest, SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA512};
use tar::{Entries, Entry, EntryType};

use crate::archive::ArchiveError;
use crate::archive::manifest::parse_manifest;
use crate::archive::tar_limits::{MEMBERS_MAX, TAR_HEADER_BYTES_MAX};
use crate::archive_error::require;
use crate::import::ovf::{DESCRIPTOR_BYTES_MAX, decode_document};

/// Maximum length of a member's name, in characters.
const NAME_CHARS_MAX: usize = 512;

#[derive(Default)]
pub(super) struct Digests {
    /// The expected digest of each member, by name. `None` until a manifest has been read.
    pub(super) manifest: Option<BTreeMap<String, Vec<u8>>>,
    pub(super) computed: Vec<(String, Vec<Digest>)>,
}

pub(super) fn read_text(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.take(DESCRIPTOR_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    require(bytes.len() as u64 <= DESCRIPTOR_BYTES_MAX, ArchiveError::TooLarge)?;
    Ok(decode_document(&bytes).map_err(ArchiveError::Text)?)
}

/// Returns the name of a regular file, without its directory.
pub(super) fn name_of(entry: &Entry<'_, impl Read>) -> Option<String> {
    let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
    let name = path.rsplit('/').next()?;
    let is_regular =
        matches!(entry.header().entry_type(), EntryType::Regular | EntryType::Continuous);
    is_regular.then(|| format!("{name:.NAME_CHARS_MAX$}"))
}

/// macOS stores the attributes of `vm.ovf` as `._vm.ovf`.
pub(super) fn is_sidecar(name: &str) -> bool {
    name.starts_with("._")
}

pub(super) fn has_extension(name: &str, extension: &str) -> bool {
    !is_sidecar(name) && name.to_ascii_lowercase().ends_with(extension)
}

/// A reader of the current member, which hashes all members and takes the manifest.
pub(super) struct Members<'a, R: Read> {
    entries: Entries<'a, R>,
    /// How many more bytes the reader below `entries` may read.
    budget: &'a Cell<u64>,
    digests: &'a mut Digests,
    pub(super) current: Option<Member<'a, R>>,
    count: usize,
}

pub(super) struct Member<'a, R: Read> {
    pub(super) name: String,
    pub(super) entry: Entry<'a, R>,
    unread: u64,
    hashes: Vec<Context>,
}

impl<'a, R: Read> Members<'a, R> {
    pub(super) fn new(
        entries: Entries<'a, R>,
        budget: &'a Cell<u64>,
        digests: &'a mut Digests,
    ) -> io::Result<Self> {
        let mut members = Self { entries, budget, digests, current: None, count: 0 };
        members.advance()?;
        Ok(members)
    }

    /// Moves to the next regular file other than the manifest. `current` is `None` at the end.
    pub(super) fn advance(&mut self) -> io::Result<()> {
        self.finish_current()?;
        while self.count < MEMBERS_MAX {
            self.count += 1;
            // The budget limits only the headers, which the parser keeps in memory.
            self.budget.set(TAR_HEADER_BYTES_MAX);
            let Some(entry) = self.entries.next().transpose()? else { return Ok(()) };
            self.budget.set(u64::MAX);
            let Some(name) = name_of(&entry) else { continue };
            if has_extension(&name, ".mf") {
                self.digests.manifest = Some(parse_manifest(&read_text(entry)?)?);
                continue;
            }

            let mut algorithms = vec![&SHA1_FOR_LEGACY_USE_ONLY, &SHA256, &SHA512];
            algorithms.retain(|algorithm| match &self.digests.manifest {
                Some(manifest) => {
                    manifest.get(&name).is_some_and(|digest| digest.len() == algorithm.output_len())
                }
                // The algorithm is still unknown. Only small members also get SHA-512.
                None => **algorithm != SHA512 || entry.size() <= DESCRIPTOR_BYTES_MAX,
            });
            let hashes = algorithms.into_iter().map(Context::new).collect();
            self.current = Some(Member { name, unread: entry.size(), entry, hashes });
            return Ok(());
        }
        Err(ArchiveError::TooLarge.into())
    }

    /// Reads the rest of the current member, and stores its digests.
    pub(super) fn finish_current(&mut self) -> io::Result<()> {
        io::copy(self, &mut io::sink())?;
        if let Some(Member { name, hashes, .. }) = self.current.take() {
            self.digests.computed.push((name, hashes.into_iter().map(Context::finish).collect()));
        }
        Ok(())
    }
}

impl<R: Read> Read for Members<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(member) = &mut self.current else { return Ok(0) };
        let length = member.entry.read(buffer)?;
        if length == 0 && member.unread > 0 && !buffer.is_empty() {
            return Err(ArchiveError::Truncated.into());
        }
        member.unread -= length as u64;
        for hash in &mut member.hashes {
            hash.update(&buffer[..length]);
        }
        Ok(length)
    }
}

/// A reader of the current member and of the chunks that continue it. It ends at the next member.
pub(super) struct Chunks<'m, 'a, R: Read> {
    pub(super) members: &'m mut Members<'a, R>,
    pub(super) name: &'m str,
    /// The number of the next chunk, until the file has ended.
    pub(super) next: Option<u32>,
}

impl<R: Read> Read for Chunks<'_, '_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(number) = self.next {
            let length = self.members.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            self.members.advance()?;
            let expected = format!("{}.{number:09}", self.name);
            let continues =
                self.members.current.as_ref().is_some_and(|member| member.name == expected);
            self.next = continues.then_some(number + 1);
        }
        Ok(0)
    }
}
