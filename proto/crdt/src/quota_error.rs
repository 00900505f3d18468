//! The error for a write that exceeds the quota, with a message that shows what to remove.

use std::fmt;

use peerage_types::size::ByteSize;

use super::path::Path;

/// A write would exceed the quota. Lists the documents that use the most space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaExceeded {
    /// The document that was to be written.
    pub path: Path,
    /// Number of bytes that the write would add to the quota usage.
    pub more: usize,
    /// Current quota usage in bytes, excluding history and tombstones.
    pub live: usize,
    /// The quota for live bytes.
    pub limit: usize,
    /// Bytes used by history, which is evicted automatically when space is needed.
    pub history: usize,
    /// The groups of documents that use the most space, largest first.
    pub largest: Vec<PrefixUsage>,
}

/// The space used by all documents whose paths share the first segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrefixUsage {
    /// The first path segment.
    pub prefix: String,
    /// The number of documents.
    pub documents: usize,
    /// The total size of these documents in bytes, excluding history and tombstones.
    pub live: usize,
    /// The largest document.
    pub largest: Path,
    /// The size of the largest document in bytes, excluding history and tombstones.
    pub largest_live: usize,
}

impl fmt::Display for QuotaExceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, more, live, limit, history, largest } = self;
        let what = if path.is_reserved() { "the cluster's system records" } else { "the settings" };
        let live = ByteSize::from(*live);
        let limit = ByteSize::from(*limit);
        let more = ByteSize::from(*more);
        write!(
            f,
            "{what} are full: {live} of {limit} is in use, and this write needs {more} more"
        )?;
        for (index, usage) in largest.iter().enumerate() {
            f.write_str(if index == 0 { ". Most space is taken by: " } else { "; " })?;
            write!(f, "{usage}")?;
        }
        if *history > 0 {
            write!(
                f,
                ". History takes {}, and is evicted automatically",
                ByteSize::from(*history)
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for PrefixUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { prefix, documents, live, largest, largest_live } = self;
        let live = ByteSize::from(*live);
        let largest_live = ByteSize::from(*largest_live);
        match documents {
            1 => write!(f, "{largest} {live}"),
            _ => write!(
                f,
                "{prefix} {live} in {documents} documents (the largest is {largest} with \
                 {largest_live})"
            ),
        }
    }
}
