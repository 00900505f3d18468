//! Passphrase encryption in the age file format, version 1 (<https://c2sp.org/age>).
//!
//! Only the scrypt recipient and the binary encoding are implemented. The `age` crate cannot be
//! built without its other recipient types and its localization, which add over 60 dependencies.

use std::io::{self, BufRead, BufReader, Read, Write};

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use aws_lc_rs::{hkdf, hmac};
use data_encoding::BASE64_NOPAD;
use zeroize::Zeroizing;

#[cfg(test)]
mod tests;

const VERSION_LINE: &str = "age-encryption.org/v1\n";
const ARMOR_LINE: &str = "-----BEGIN AGE ENCRYPTED FILE-----";
const SCRYPT_LABEL: &[u8] = b"age-encryption.org/v1/scrypt";

/// The base-2 logarithm of the scrypt cost of new files, as in the `age` program. It takes 256 MiB
/// of memory and about a second.
const WORK_FACTOR: u8 = 18;

/// The largest work factor that is accepted, which takes 1 GiB of memory.
const WORK_FACTOR_MAX: u8 = 20;

/// Maximum length of a passphrase, in bytes.
pub const PASSPHRASE_BYTES_MAX: usize = 1024;

/// Maximum length of a header line, in bytes. Those of the scrypt recipient are far shorter.
const LINE_BYTES_MAX: u64 = 256;

const CHUNK_LEN: usize = 64 * 1024;
const TAG_LEN: usize = 16;

/// Length of the header's HMAC-SHA-256, in bytes.
const MAC_LEN: usize = 32;

/// The scrypt parameters r and p, which the format fixes.
const SCRYPT_BLOCK_SIZE: u32 = 8;
const SCRYPT_PARALLELISM: u32 = 1;

/// Length of the file key, the scrypt salt and the payload nonce, in bytes.
const RANDOM_LEN: usize = 16;

/// Why a passphrase cannot be used for a new file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PassphraseError {
    /// It is empty, or only whitespace.
    #[error("the passphrase is empty")]
    Empty,
    /// It exceeds [`PASSPHRASE_BYTES_MAX`].
    #[error("the passphrase has more than {PASSPHRASE_BYTES_MAX} bytes")]
    TooLong,
    /// It could not be entered again on one line.
    #[error("the passphrase contains a line break or another control character")]
    ControlCharacter,
}

/// Why a file cannot be decrypted.
#[derive(Debug, thiserror::Error)]
pub enum DecryptError {
    /// The passphrase does not decrypt the file key.
    #[error("the passphrase is wrong")]
    WrongPassphrase,
    /// The file is ASCII-armored, or is encrypted to a public key.
    #[error("it is not a passphrase-encrypted file in the binary format of the `age` tool")]
    Unsupported,
    /// The file asks for more memory and time than this reader allows.
    #[error("its scrypt work factor is {0}, and the maximum is {WORK_FACTOR_MAX}")]
    WorkFactor(u8),
    /// The file is malformed or fails authentication.
    #[error("it is truncated or damaged")]
    Damaged,
    /// Reading or writing failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Returns whether `start`, the first 34 bytes or more of a file, is the start of an age file.
pub fn is_encrypted(start: &[u8]) -> bool {
    [VERSION_LINE, ARMOR_LINE].iter().any(|line| start.starts_with(line.as_bytes()))
}

/// Checks that a passphrase is usable for a new file.
pub fn check_passphrase(passphrase: &str) -> Result<(), PassphraseError> {
    if passphrase.trim().is_empty() {
        Err(PassphraseError::Empty)
    } else if passphrase.len() > PASSPHRASE_BYTES_MAX {
        Err(PassphraseError::TooLong)
    } else if passphrase.chars().any(char::is_control) {
        Err(PassphraseError::ControlCharacter)
    } else {
        Ok(())
    }
}

/// Encrypts `from` into `to`. Blocks for about a second to derive the key.
pub fn encrypt(passphrase: &str, from: impl Read, to: impl Write) -> io::Result<()> {
    encrypt_with_work_factor(passphrase, WORK_FACTOR, from, to)
}

fn encrypt_with_work_factor(
    passphrase: &str,
    work_factor: u8,
    from: impl Read,
    mut to: impl Write,
) -> io::Result<()> {
    let file_key = Zeroizing::new(random()?);
    let salt = random()?;
    let nonce = random()?;
    let mut wrapped = file_key.to_vec();
    seal(&wrapping_key(passphrase, &salt, work_factor), [0; NONCE_LEN], &mut wrapped);
    let [salt, wrapped] = [&salt[..], &wrapped].map(|bytes| BASE64_NOPAD.encode(bytes));
    let header = format!("{VERSION_LINE}-> scrypt {salt} {work_factor}\n{wrapped}\n---");
    let mac = hmac::sign(&header_key(&*file_key), header.as_bytes());
    writeln!(to, "{header} {}", BASE64_NOPAD.encode(mac.as_ref()))?;
    to.write_all(&nonce)?;
    let key = payload_key(&*file_key, &nonce);
    for_each_chunk(BufReader::new(from), CHUNK_LEN, |nonce, chunk| {
        seal(&key, nonce, chunk);
        to.write_all(chunk)
    })?;
    to.flush()
}

/// Decrypts `from` into `to`. Blocks for about a second to derive the key.
///
/// # Errors
/// [`DecryptError`]. `to` may then have received the start of the plaintext.
pub fn decrypt(passphrase: &str, from: impl Read, mut to: impl Write) -> Result<(), DecryptError> {
    let mut from = BufReader::new(from);
    let file_key = read_header(passphrase, &mut from)?;
    let mut nonce = Vec::new();
    from.by_ref().take(RANDOM_LEN as u64).read_to_end(&mut nonce)?;
    let key = payload_key(&file_key, &nonce);
    let mut is_first = true;
    for_each_chunk(from, CHUNK_LEN + TAG_LEN, |nonce, chunk| {
        let plain = open(&key, nonce, chunk).ok_or(DecryptError::Damaged)?;
        // Only an empty file ends with an empty chunk.
        if plain.is_empty() && !is_first {
            return Err(DecryptError::Damaged);
        }
        is_first = false;
        Ok(to.write_all(plain)?)
    })?;
    Ok(to.flush()?)
}

fn read_line(from: &mut impl BufRead) -> Result<String, DecryptError> {
    let mut line = Vec::new();
    from.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    String::from_utf8(line).map_err(|_| DecryptError::Damaged)
}

/// Decodes the base64 of exactly `len` bytes.
fn decode_exact(text: Option<&str>, len: usize) -> Result<Vec<u8>, DecryptError> {
    let bytes = text.and_then(|text| BASE64_NOPAD.decode(text.as_bytes()).ok());
    bytes.filter(|bytes| bytes.len() == len).ok_or(DecryptError::Damaged)
}

/// Returns the salt and the work factor in the arguments of an scrypt stanza.
fn parse_scrypt_arguments(arguments: &str) -> Option<(Vec<u8>, u8)> {
    let (salt, digits) = arguments.strip_suffix('\n')?.split_once(' ')?;
    // The comparison with `digits` rejects a sign and leading zeros.
    let work_factor = digits.parse::<u8>().ok().filter(|n| *n > 0 && n.to_string() == digits)?;
    Some((decode_exact(Some(salt), RANDOM_LEN).ok()?, work_factor))
}

/// Reads and authenticates the header, and returns the file key.
fn read_header(
    passphrase: &str,
    from: &mut impl BufRead,
) -> Result<Zeroizing<Vec<u8>>, DecryptError> {
    let version = read_line(from)?;
    let stanza = read_line(from)?;
    let recipient = stanza.strip_prefix("-> ").and_then(|rest| rest.split_once(' '));
    if version != VERSION_LINE || recipient.is_some_and(|(kind, _)| kind != "scrypt") {
        return Err(DecryptError::Unsupported);
    }
    let body = read_line(from)?;
    let footer = read_line(from)?;

    let arguments = recipient.and_then(|(_, arguments)| parse_scrypt_arguments(arguments));
    let (salt, work_factor) = arguments.ok_or(DecryptError::Damaged)?;
    let mut file_key = Zeroizing::new(decode_exact(body.strip_suffix('\n'), RANDOM_LEN + TAG_LEN)?);
    // The scrypt stanza must be the only one, so the MAC follows it.
    let mac =
        decode_exact(footer.strip_prefix("--- ").and_then(|mac| mac.strip_suffix('\n')), MAC_LEN)?;
    if work_factor > WORK_FACTOR_MAX {
        return Err(DecryptError::WorkFactor(work_factor));
    }

    open(&wrapping_key(passphrase, &salt, work_factor), [0; NONCE_LEN], &mut file_key)
        .ok_or(DecryptError::WrongPassphrase)?;
    file_key.truncate(RANDOM_LEN);
    let header = format!("{version}{stanza}{body}---");
    hmac::verify(&header_key(&file_key), header.as_bytes(), &mac)
        .map_err(|_| DecryptError::Damaged)?;
    Ok(file_key)
}

/// Splits the input into chunks of `len` bytes, and passes each with its STREAM nonce: a counter,
/// then a byte that marks the last chunk. An empty input is one empty chunk.
fn for_each_chunk<E: From<io::Error>>(
    mut from: impl BufRead,
    len: usize,
    mut handle: impl FnMut([u8; NONCE_LEN], &mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    let mut chunk = Zeroizing::new(Vec::with_capacity(CHUNK_LEN + TAG_LEN));
    for counter in 0_u64.. {
        chunk.clear();
        from.by_ref().take(len as u64).read_to_end(&mut chunk)?;
        let is_last = from.fill_buf()?.is_empty();
        let mut nonce = [0; NONCE_LEN];
        nonce[3..11].copy_from_slice(&counter.to_be_bytes());
        nonce[11] = u8::from(is_last);
        handle(nonce, &mut chunk)?;
        if is_last {
            break;
        }
    }
    Ok(())
}

fn wrapping_key(passphrase: &str, salt: &[u8], work_factor: u8) -> LessSafeKey {
    let params = scrypt::Params::new(work_factor, SCRYPT_BLOCK_SIZE, SCRYPT_PARALLELISM)
        .expect("the work factor is bounded");
    let mut key = Zeroizing::new([0; 32]);
    scrypt::scrypt(passphrase.as_bytes(), &[SCRYPT_LABEL, salt].concat(), &params, &mut *key)
        .expect("32 bytes is a valid output length");
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &*key).expect("the key has 32 bytes"))
}

fn header_key(file_key: &[u8]) -> hmac::Key {
    let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(file_key);
    secret.expand(&[b"header"], hmac::HMAC_SHA256).expect("the output is one block").into()
}

fn payload_key(file_key: &[u8], nonce: &[u8]) -> LessSafeKey {
    let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, nonce).extract(file_key);
    let key = secret.expand(&[b"payload"], &CHACHA20_POLY1305).expect("the output is one block");
    LessSafeKey::new(key.into())
}

fn seal(key: &LessSafeKey, nonce: [u8; NONCE_LEN], bytes: &mut Vec<u8>) {
    key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), bytes)
        .expect("a chunk is far shorter than what one nonce may seal");
}

fn open<'b>(key: &LessSafeKey, nonce: [u8; NONCE_LEN], bytes: &'b mut [u8]) -> Option<&'b [u8]> {
    Some(key.open_in_place(Nonce::assume_unique_for_key(nonce), Aad::empty(), bytes).ok()?)
}

fn random() -> io::Result<[u8; RANDOM_LEN]> {
    let mut bytes = [0; RANDOM_LEN];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| io::Error::other("cannot get random bytes from the operating system"))?;
    Ok(bytes)
}
