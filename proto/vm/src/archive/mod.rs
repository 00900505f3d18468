//! Streaming decoders for the archives of other hypervisors.
//!
//! An archive is untrusted. Each decoder reads its input once, limits its memory, and fails unless
//! the input is complete. None of them sees a path: a disk's data goes to a [`ClusterSink`].

mod clusters;
pub mod firmware;
pub mod gzip;
mod input;
pub mod lzop;
pub mod manifest;
pub mod ova;
pub mod samples;
pub mod tar_limits;
pub mod vma;
pub mod vmdk;

pub use clusters::ClusterSink;
pub use gzip::gzip;
pub use input::peek;

pub use crate::archive_error::ArchiveError;
