//! Document paths and field names.
//!
//! Names may use any script. They are normalized to NFC (UAX #15), so a precomposed `é` and an `e`
//! with a combining accent are the same name. User input is normalized on entry ([`Path::setting`],
//! [`Field::named`]); a name from a peer must already be normalized, or it is rejected.
//!
//! Invisible characters are rejected too, so that names that look the same cannot refer to
//! different documents. This includes the joiners ZWJ and ZWNJ: words remain readable without them,
//! and a name is not prose.

mod characters;

use std::borrow::{Borrow, Cow};
use std::cell::RefCell;
use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;
use std::sync::Arc;

use characters::is_invisible;
use peerage_types::id::NodeId;
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use unicode_normalization::char::is_combining_mark;
use unicode_normalization::{IsNormalized, UnicodeNormalization, is_nfc_quick};

use super::intern::InternCache;

/// Maximum length of a path, in bytes.
pub const PATH_BYTES_MAX: usize = 512;

/// Maximum length of a field name, in bytes.
pub const FIELD_BYTES_MAX: usize = 128;

/// The first character of the paths of system records, such as members and invitations. Settings
/// cannot use it.
const RESERVED: char = '@';

/// The reason that a string is not a valid path or field name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name is empty.
    #[error("{0} is empty")]
    Empty(&'static str),
    /// The name exceeds the length limit.
    #[error("{what} is {found} bytes long; the maximum is {bound}")]
    TooLong {
        /// The kind of name: path or field name.
        what: &'static str,
        /// The actual length in bytes.
        found: usize,
        /// The maximum length in bytes.
        bound: usize,
    },
    /// The name contains a character that is not allowed.
    #[error(
        "{what} {text:?} contains {found:?}; letters, digits and . _ - : + = , ~ @ are allowed{}",
        if *.what == "the path" { ", with / between the parts" } else { "" }
    )]
    Character {
        /// The kind of name: path or field name.
        what: &'static str,
        /// The rejected name.
        text: String,
        /// The character.
        found: char,
    },
    /// The name contains an invisible character.
    #[error(
        "{what} {text:?} contains the invisible character U+{:04X}: remove it",
        u32::from(*.found)
    )]
    Invisible {
        /// The kind of name: path or field name.
        what: &'static str,
        /// The rejected name.
        text: String,
        /// The character.
        found: char,
    },
    /// The name contains a combining mark, such as an accent, without a base character.
    #[error("{what} {text:?} has the combining mark U+{:04X} without a letter before it", u32::from(*.found))]
    Mark {
        /// The kind of name: path or field name.
        what: &'static str,
        /// The rejected name.
        text: String,
        /// The mark.
        found: char,
    },
    /// The name is not in NFC. Only a peer can send such a name, because user input is normalized
    /// first.
    #[error("{0} {1:?} is not in Unicode normalization form NFC")]
    NotComposed(&'static str, String),
    /// The path has an empty segment (a doubled, leading or trailing slash), or one that is only
    /// dots.
    #[error(
        "the path {0:?} has an empty component, or one of only dots: use a path such as \
         storage/nas1"
    )]
    Part(String),
    /// The path is reserved for system records.
    #[error("paths that start with @ are reserved for the cluster's system records")]
    Reserved,
}

/// The path of a document, such as `storage/nas1`: one or more segments separated by slashes.
/// Clones share the string.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Path(Arc<str>);

impl Path {
    /// The path prefix of certificate records.
    pub const CERT_RECORDS: &str = "@cert/";

    /// Parses the path of a setting, which must not be reserved. The input is normalized to NFC
    /// before its length is checked.
    pub fn setting(text: &str) -> Result<Self, NameError> {
        let path = to_nfc(text).parse::<Self>()?;
        if path.is_reserved() { Err(NameError::Reserved) } else { Ok(path) }
    }

    /// Returns the path of a member's record.
    pub fn of_member(id: &NodeId) -> Self {
        format!("@member/{id}").parse().expect("an id in hex is a well-formed part of a path")
    }

    /// Returns whether this is the path of a member's record.
    pub(super) fn is_member_record(&self) -> bool {
        self.as_str().starts_with("@member/")
    }

    /// Returns whether this is the path of a system record.
    pub fn is_reserved(&self) -> bool {
        self.0.starts_with(RESERVED)
    }

    /// Returns the path as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the path starts with `prefix`, ignoring segment boundaries: `g` matches `g1`
    /// and `gateway/lan`, while `storage/` matches only paths below `storage`. The empty prefix
    /// matches every path.
    pub fn begins_with(&self, prefix: &str) -> bool {
        self.0.starts_with(&*to_nfc(prefix))
    }

    /// Returns whether this path equals `other` or is a descendant of it: `web/a` is below `web`,
    /// but `webmail` is not.
    pub fn is_at_or_below(&self, other: &Self) -> bool {
        let rest = self.as_str().strip_prefix(other.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

impl FromStr for Path {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        validate_name(text, "the path", PATH_BYTES_MAX, |c| c == '/')?;
        if text.split('/').any(|part| part.bytes().all(|b| b == b'.')) {
            return Err(NameError::Part(text.to_owned()));
        }
        Ok(Self(text.into()))
    }
}

/// The name of a field in a document. Clones share the string.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Field(Arc<str>);

thread_local! {
    /// Interning cache, because many documents use the same field names.
    static NAMES: RefCell<InternCache<Field>> = const { RefCell::new(InternCache::new()) };
}

impl Field {
    /// Parses a field name from user input. The input is normalized to NFC before its length is
    /// checked.
    pub fn named(text: &str) -> Result<Self, NameError> {
        to_nfc(text).parse()
    }

    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Field {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        NAMES.with_borrow_mut(|names| {
            names.get_or_try_insert(
                |cached| cached.as_str() == text,
                || {
                    validate_name(text, "the field name", FIELD_BYTES_MAX, |_| false)?;
                    Ok(Self(text.into()))
                },
            )
        })
    }
}

/// Implements the traits that a path and a field name have as strings.
macro_rules! impl_string_traits {
    ($name:ty) => {
        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.as_str().to_owned()
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(NameVisitor(PhantomData))
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

impl_string_traits!(Path);
impl_string_traits!(Field);

/// A serde visitor that parses a path or field name without an intermediate copy.
struct NameVisitor<T>(PhantomData<T>);

impl<T: FromStr<Err = NameError>> Visitor<'_> for NameVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }

    // Names encoded as bytes are accepted because older versions accept them, and all nodes must
    // agree on which changes are valid.
    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<T, E> {
        self.visit_str(str::from_utf8(bytes).map_err(E::custom)?)
    }
}

/// Normalizes a string to NFC, the form of all paths and field names.
pub fn to_nfc(text: &str) -> Cow<'_, str> {
    if is_nfc(text) { Cow::Borrowed(text) } else { Cow::Owned(text.nfc().collect()) }
}

fn is_nfc(text: &str) -> bool {
    text.is_ascii()
        || match is_nfc_quick(text.chars()) {
            IsNormalized::Yes => true,
            IsNormalized::No => false,
            IsNormalized::Maybe => text.nfc().eq(text.chars()),
        }
}

fn validate_name(
    text: &str,
    kind: &'static str,
    bound: usize,
    is_extra_char_allowed: impl Fn(char) -> bool,
) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(NameError::Empty(kind));
    }
    if text.len() > bound {
        return Err(NameError::TooLong { what: kind, found: text.len(), bound });
    }
    // A combining mark may only follow a letter, a digit or another mark.
    let mut mark_allowed = false;
    for found in text.chars() {
        if is_invisible(found) {
            return Err(NameError::Invisible { what: kind, text: text.to_owned(), found });
        }
        let is_letter = found.is_alphanumeric();
        if !is_letter && is_combining_mark(found) {
            if !mark_allowed {
                return Err(NameError::Mark { what: kind, text: text.to_owned(), found });
            }
            continue;
        }
        if !(is_letter || "._-:+=,~@".contains(found) || is_extra_char_allowed(found)) {
            return Err(NameError::Character { what: kind, text: text.to_owned(), found });
        }
        mark_allowed = is_letter;
    }
    if is_nfc(text) { Ok(()) } else { Err(NameError::NotComposed(kind, text.to_owned())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_paths_are_validated() {
        for good in ["storage/nas1", "users/root@pam", "options", "網路/br0", "a.b/..c"] {
            assert!(Path::setting(good).is_ok(), "{good}");
        }
        for bad in ["", "/", "a//b", "a/", "/a", "..", "a/../b", "a b", "a?b", "a%2f", "@member/x"]
        {
            assert!(Path::setting(bad).is_err(), "{bad}");
        }
        assert!(Path::setting(&"a".repeat(513)).is_err());
    }

    #[test]
    fn is_at_or_below_matches_whole_segments() {
        let web: Path = "web".parse().unwrap();
        for (text, is) in [("web", true), ("web/a", true), ("webmail", false), ("we", false)] {
            assert_eq!(text.parse::<Path>().unwrap().is_at_or_below(&web), is, "{text}");
        }
    }

    #[test]
    fn begins_with_matches_partial_segments() {
        let path = Path::setting("storage/caf\u{e9}1").unwrap();
        for start in ["", "s", "stor", "storage", "storage/", "storage/cafe\u{301}", path.as_str()]
        {
            assert!(path.begins_with(start), "{start}");
        }
        for other in ["t", "orage", "storage/nas", "/storage", "storage/caf\u{e9}1/x"] {
            assert!(!path.begins_with(other), "{other}");
        }
    }

    #[test]
    fn names_accept_any_script() {
        for good in [
            "ห้องเซิร์ฟเวอร์/ตู้1",
            "सर्वर/दिल्ली",
            "cafe\u{301}/nai\u{308}f",
            "q\u{307}\u{323}",
            "한글/서버",
        ] {
            let path = Path::setting(good).unwrap_or_else(|error| panic!("{error}"));
            assert_eq!(path.as_str(), &*to_nfc(good));
            let field = good.split('/').next().unwrap();
            assert_eq!(Field::named(field).unwrap().as_str(), &*to_nfc(field));
        }
    }

    #[test]
    fn equivalent_names_are_equal() {
        assert_eq!(Path::setting("caf\u{e9}"), Path::setting("cafe\u{301}"));
        assert_eq!(Field::named("\u{212b}"), Field::named("A\u{30a}"));
        // The order of two combining marks does not matter.
        assert_eq!(Field::named("q\u{323}\u{307}"), Field::named("q\u{307}\u{323}"));
    }

    /// A name from a peer is accepted unchanged or rejected. If nodes normalized it differently,
    /// they would end up with different documents.
    #[test]
    fn non_nfc_name_from_a_peer_is_rejected() {
        for apart in ["cafe\u{301}", "q\u{307}\u{323}", "\u{1100}\u{1161}"] {
            let error = apart.parse::<Path>().unwrap_err();
            assert!(matches!(error, NameError::NotComposed(..)), "{error}");
            assert!(serde_json::from_value::<Path>(apart.into()).is_err());
            assert!(serde_json::from_value::<Field>(apart.into()).is_err());
        }
    }

    #[test]
    fn invisible_characters_are_rejected_by_code_point() {
        for invisible in [
            '\u{ad}',
            '\u{34f}',
            '\u{61c}',
            '\u{115f}',
            '\u{17b5}',
            '\u{180e}',
            '\u{200b}',
            '\u{200c}',
            '\u{200d}',
            '\u{200e}',
            '\u{202e}',
            '\u{2060}',
            '\u{2066}',
            '\u{3164}',
            '\u{fe0f}',
            '\u{feff}',
            '\u{ffa0}',
            '\u{fff9}',
            '\u{e0041}',
            '\u{e0100}',
        ] {
            let error = Path::setting(&format!("a{invisible}b")).unwrap_err().to_string();
            let number = format!("U+{:04X}", u32::from(invisible));
            assert!(error.contains("invisible") && error.contains(&number), "{error}");
            assert!(Field::named(&format!("a{invisible}b")).is_err());
        }
    }

    #[test]
    fn control_private_use_and_noncharacters_are_rejected() {
        for bad in [
            '\0',
            '\n',
            '\u{7f}',
            '\u{85}',
            '\u{2028}',
            '\u{e000}',
            '\u{f8ff}',
            '\u{fdd0}',
            '\u{ffff}',
            '\u{10ffff}',
        ] {
            assert!(Path::setting(&format!("a{bad}b")).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn combining_mark_needs_a_base_character() {
        for bad in ["\u{301}a", "a/\u{301}b", "a.\u{e48}"] {
            assert!(matches!(Path::setting(bad), Err(NameError::Mark { .. })), "{bad:?}");
        }
    }

    /// NFC expands U+FB2C into a letter and two marks, which all count towards the limit.
    #[test]
    fn length_limit_applies_after_normalization() {
        let apart = "e\u{301}".repeat(200);
        assert_eq!((apart.len(), to_nfc(&apart).len()), (600, 400));
        assert!(Path::setting(&apart).is_ok());
        let grows = "\u{fb2c}".repeat(100);
        assert_eq!((grows.len(), to_nfc(&grows).len()), (300, 600));
        assert!(matches!(Path::setting(&grows), Err(NameError::TooLong { found: 600, .. })));
        assert!(matches!(Field::named(&"e\u{301}".repeat(65)), Err(NameError::TooLong { .. })));
    }

    #[test]
    fn field_name_rejects_slash() {
        assert!("server".parse::<Field>().is_ok());
        assert!("a/b".parse::<Field>().is_err());
    }
}
