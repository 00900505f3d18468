//! The files inside a backup: their paths, their listings, and the protocol of the worker that
//! reads them.
//!
//! A guest chooses its file names, which are any bytes. As text, a name has `\\` for a backslash,
//! and `\xNN` for each byte that is not UTF-8 or could mislead a terminal or a reader.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER_PERMISSIVE;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::error::VmError;

/// `PATH_MAX` of Linux.
const PATH_BYTES_MAX: usize = 4096;

/// Maximum number of entries in one listing.
const ENTRIES_MAX: usize = 1000;

/// Maximum length of the names and link targets in one listing. Even with JSON's escapes, the
/// listing then fits into a response between nodes.
const LISTING_BYTES_MAX: usize = 256 << 10;

/// Maximum length of a download's name without `.tar`. File systems allow 255 bytes.
const DOWNLOAD_NAME_BYTES_MAX: usize = 251;

/// Maximum length of the extension that a shortened name keeps, with its dot.
const EXTENSION_BYTES_MAX: usize = 16;

/// What Windows forbids in a name, what makes a shell run a command, and the replacement for bytes
/// that are not UTF-8.
const UNSAFE_CHARACTERS: &str = "\"*:<>?\\|$`;\u{fffd}";

/// An absolute path inside a guest, without `.` and `..`.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(try_from = "String", into = "String")]
#[schemars(inline)]
pub struct GuestPath(Vec<Vec<u8>>);

/// A text is too long for a path, or contains a zero byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a path can have at most {PATH_BYTES_MAX} bytes, and none of them can be zero")]
pub struct GuestPathError;

impl GuestPath {
    /// Returns the path that `bytes` names from the root.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self::default().join(bytes)
    }

    /// Appends a relative path, or replaces this one by an absolute path. `..` ends at the root.
    #[must_use]
    pub fn join(&self, other: &[u8]) -> Self {
        let mut names = if other.starts_with(b"/") { Vec::new() } else { self.0.clone() };
        for name in other.split(|byte| *byte == b'/') {
            match name {
                b"" | b"." => {}
                b".." => drop(names.pop()),
                _ => names.push(name.to_vec()),
            }
        }
        Self(names)
    }

    /// Returns the names from the root down.
    pub fn names(&self) -> &[Vec<u8>] {
        &self.0
    }

    /// Returns the last name, which is empty for the root.
    pub fn name(&self) -> &[u8] {
        self.0.last().map_or(&[], Vec::as_slice)
    }

    /// Returns the rest of the path as `./NAME/NAME`, if it is `base` or lies below it.
    pub fn relative_to(&self, base: &Self) -> Option<Vec<u8>> {
        let rest = self.0.strip_prefix(base.names())?;
        Some([b"./", &rest.join(&b'/')[..]].concat())
    }

    /// Returns the path without escapes.
    pub fn to_bytes(&self) -> Vec<u8> {
        [b"/", &self.0.join(&b'/')[..]].concat()
    }

    /// Returns a harmless name under which to save this file, or the tar archive of this folder.
    pub fn download_name(&self, is_folder: bool) -> String {
        let mut name = String::new();
        for character in String::from_utf8_lossy(self.name()).chars() {
            let is_unsafe = is_misleading(character)
                || UNSAFE_CHARACTERS.contains(character)
                || (name.is_empty() && "- ".contains(character));
            name.push(if is_unsafe { '_' } else { character });
        }

        if name.len() > DOWNLOAD_NAME_BYTES_MAX {
            let dot = name.rfind('.').filter(|dot| name.len() - dot <= EXTENSION_BYTES_MAX);
            let extension = name.split_off(dot.unwrap_or(name.len()));
            name.truncate(name.floor_char_boundary(DOWNLOAD_NAME_BYTES_MAX - extension.len()));
            name.push_str(&extension);
        }
        if name.is_empty() {
            name.push_str("root");
        }
        if is_folder {
            name.push_str(".tar");
        }
        name
    }
}

impl FromStr for GuestPath {
    type Err = GuestPathError;

    /// Parses a path with escapes. A backslash that starts no escape stands for itself.
    fn from_str(text: &str) -> Result<Self, GuestPathError> {
        let mut bytes = Vec::new();
        let mut rest = text.as_bytes();
        while let [first, tail @ ..] = rest {
            if let Some(after) = rest.strip_prefix(br"\\") {
                bytes.push(b'\\');
                rest = after;
            } else if let [b'\\', b'x', high, low, after @ ..] = rest
                && let Ok(decoded) = HEXLOWER_PERMISSIVE.decode(&[*high, *low])
            {
                bytes.extend(decoded);
                rest = after;
            } else {
                bytes.push(*first);
                rest = tail;
            }
        }
        if bytes.len() > PATH_BYTES_MAX || bytes.contains(&0) {
            return Err(GuestPathError);
        }
        Ok(Self::from_bytes(&bytes))
    }
}

impl TryFrom<String> for GuestPath {
    type Error = GuestPathError;

    fn try_from(text: String) -> Result<Self, GuestPathError> {
        text.parse()
    }
}

impl From<GuestPath> for String {
    fn from(path: GuestPath) -> Self {
        path.to_string()
    }
}

impl fmt::Display for GuestPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escape_name(&self.to_bytes()))
    }
}

/// Returns a name or a path as text.
pub fn escape_name(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        for character in chunk.valid().chars() {
            if is_misleading(character) {
                push_escaped(&mut text, character.to_string().as_bytes());
            } else if character == '\\' {
                text.push_str(r"\\");
            } else {
                text.push(character);
            }
        }
        push_escaped(&mut text, chunk.invalid());
    }
    text
}

/// Returns whether a character is invisible, breaks the line or reverses the text's direction.
fn is_misleading(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn push_escaped(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        text.push_str(&format!(r"\x{byte:02x}"));
    }
}

/// The type of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FileKind {
    /// A regular file.
    File,
    /// A directory, or a whole file system.
    #[default]
    Folder,
    /// A symbolic link.
    Link,
    /// A device, a pipe or a socket, or a file whose type cannot be read.
    #[serde(other)]
    Other,
}

/// A file in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileEntry {
    /// Its name, with `\\` for a backslash and `\xNN` for a byte that is not printable.
    pub name: String,
    /// Its type.
    pub kind: FileKind,
    /// The length of a regular file, in bytes.
    pub size: Option<u64>,
    /// When it was modified, in milliseconds since the Unix epoch.
    pub modified_ms: Option<u64>,
    /// The target of a symbolic link, with the escapes of a name.
    pub target: Option<String>,
}

/// The entries of a folder in a backup, or a single file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileListing {
    /// Whether the path leads to a folder. Otherwise the only entry is the file itself.
    pub is_folder: bool,
    /// The entries, by name.
    pub entries: Vec<FileEntry>,
    /// If the listing is cut, the value of `after` that continues it.
    pub next: Option<String>,
}

/// Selects one page of a folder's names, which arrive in any order, in bounded memory.
pub struct FilePage<T> {
    after: String,
    /// One more than a page, which shows that the listing is cut.
    items: BTreeMap<String, T>,
}

impl<T> FilePage<T> {
    /// Starts the page that follows the name `after`.
    pub fn new(after: Option<String>) -> Self {
        Self { after: after.unwrap_or_default(), items: BTreeMap::new() }
    }

    /// Offers a name, with what is needed to describe it.
    pub fn add(&mut self, name: &[u8], item: T) {
        let name = escape_name(name);
        if name > self.after {
            self.items.insert(name, item);
        }
        if self.items.len() > ENTRIES_MAX + 1 {
            self.items.pop_last();
        }
    }

    /// Returns the items that are selected so far.
    pub fn items(&self) -> impl Iterator<Item = &T> {
        self.items.values()
    }

    /// Builds the listing. `describe` need not set the name.
    ///
    /// # Errors
    /// The first error of `describe`.
    pub fn into_listing(
        self,
        mut describe: impl FnMut(T) -> Result<FileEntry, VmError>,
    ) -> Result<FileListing, VmError> {
        let mut listing = FileListing { is_folder: true, ..FileListing::default() };
        let mut bytes = 0;
        for (name, item) in self.items {
            if listing.entries.len() == ENTRIES_MAX || bytes > LISTING_BYTES_MAX {
                listing.next = listing.entries.last().map(|entry| entry.name.clone());
                break;
            }
            let entry = FileEntry { name, ..describe(item)? };
            bytes += entry.name.len() + entry.target.as_ref().map_or(0, String::len);
            listing.entries.push(entry);
        }
        Ok(listing)
    }
}

/// A request to the worker that has opened a backup. It is one frame of JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileQuery {
    /// Lists a folder, starting after a name.
    List(GuestPath, Option<String>),
    /// Reads a file, or a folder as a tar archive.
    Read(GuestPath),
}

/// That worker's reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileReply {
    /// The reply to [`FileQuery::List`].
    Listing(FileListing),
    /// The data follows on a stream. A file has a size, and an archive has none.
    Begin(Option<u64>),
    /// The stream had all of the data.
    End,
    /// The query has failed, and the worker accepts the next one.
    Failed(VmError),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_survives_as_printable_text() {
        let names: [&[u8]; 5] = [
            b"a\nb",
            b"\x1b[2J\xff",
            br"a\x2db\\",
            "\u{202e}gpj.exe".as_bytes(),
            "é 檔".as_bytes(),
        ];
        for name in names {
            let path = GuestPath::from_bytes(name);
            let text = path.to_string();
            assert!(!text.contains(['\n', '\x1b', '\u{202e}']), "{text}");
            assert_eq!(text.parse(), Ok(path));
        }
        assert_eq!(r"/a\x00".parse::<GuestPath>(), Err(GuestPathError));
    }

    #[test]
    fn paths_stay_below_the_root() {
        assert_eq!("../a/./b//../c/".parse::<GuestPath>().unwrap().to_string(), "/a/c");
    }

    #[test]
    fn download_names_are_harmless() {
        assert_eq!(GuestPath::from_bytes(b"/etc/-a\"\r\n;b").download_name(false), "_a____b");
        assert_eq!(GuestPath::default().download_name(true), "root.tar");
        assert_eq!(GuestPath::from_bytes(b"a\\\xff\xe2\x80\xae").download_name(false), "a___");
    }

    #[test]
    fn download_names_keep_ordinary_text_and_the_extension() {
        let longest = format!("{}.pdf", "a".repeat(247));
        for name in ["report (final).docx", "Q&A, Ada's [2].txt", "報告（一）.odt", &longest] {
            assert_eq!(GuestPath::from_bytes(name.as_bytes()).download_name(false), name);
        }
        assert_eq!(GuestPath::from_bytes(longest.as_bytes()).download_name(true).len(), 255);

        let too_long = GuestPath::from_bytes(format!("{}.pdf", "檔".repeat(200)).as_bytes());
        assert_eq!(too_long.download_name(false), format!("{}.pdf", "檔".repeat(82)));
    }

    #[test]
    fn pages_have_each_name_once() {
        let mut after = None;
        let mut lengths = Vec::new();
        loop {
            let mut page = FilePage::new(after);
            for number in 0..2 * ENTRIES_MAX + 1 {
                page.add(number.to_string().as_bytes(), ());
            }
            let listing = page.into_listing(|()| Ok(FileEntry::default())).unwrap();
            lengths.push(listing.entries.len());
            after = listing.next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(lengths, [ENTRIES_MAX, ENTRIES_MAX, 1]);
    }
}
