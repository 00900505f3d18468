//! The decoders of compressed files, with a limit on their memory.
//!
//! Each reads concatenated streams to their end, because parallel compressors write those.

use std::io::{self, BufRead, BufReader, Read};

use bzip2::bufread::MultiBzDecoder;
use liblzma::bufread::XzDecoder;
use liblzma::stream::{CONCATENATED, Stream};
pub(crate) use peerage_vm::archive::gzip;
use peerage_vm::archive::lzop::{self, LzopDecoder};
use peerage_vm::archive::peek;
use peerage_vm::image::content::Packing;

/// The binary logarithm of a decoder's memory limit, which is 256 MiB. `xz -9` needs 65 MiB, and
/// `zstd --ultra -22` needs 128 MiB. The memory of gzip and bzip2 is fixed.
const MEMORY_LOG_MAX: u32 = 28;

/// How much compressed data is read at once.
const COMPRESSED_BUFFER_BYTES: usize = 1 << 20;

/// Returns the decoder that the first bytes of `input` call for, or `input` if it is not compressed.
pub(crate) fn decompress<'i>(
    input: impl Read + Send + 'i,
) -> io::Result<Box<dyn Read + Send + 'i>> {
    let (start, input) = peek(input)?;
    Ok(match Packing::of(&start) {
        Some(Packing::Zstd) => Box::new(zstd(buffered(input))?),
        Some(Packing::Gzip) => Box::new(gzip(buffered(input))),
        Some(Packing::Xz) => Box::new(xz(buffered(input))?),
        Some(Packing::Bzip2) => Box::new(bzip2(buffered(input))),
        _ if start.starts_with(lzop::MAGIC) => Box::new(LzopDecoder::new(input)?),
        _ => Box::new(input),
    })
}

pub(crate) fn xz(input: impl BufRead) -> io::Result<impl Read> {
    let stream = Stream::new_stream_decoder(1 << MEMORY_LOG_MAX, CONCATENATED)?;
    Ok(XzDecoder::new_stream(input, stream))
}

pub(crate) fn zstd(input: impl BufRead) -> io::Result<impl Read> {
    let mut decoder = zstd::Decoder::with_buffer(input)?;
    decoder.window_log_max(MEMORY_LOG_MAX)?;
    Ok(decoder)
}

pub(crate) fn bzip2(input: impl BufRead) -> impl Read {
    MultiBzDecoder::new(input)
}

fn buffered<R: Read>(input: R) -> BufReader<R> {
    BufReader::with_capacity(COMPRESSED_BUFFER_BYTES, input)
}
