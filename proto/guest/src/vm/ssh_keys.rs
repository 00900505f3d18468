//! Reads files with public SSH keys: OpenSSH's authorized_keys, and the format of RFC 4716, which
//! PuTTYgen saves. No error quotes a line, which may be a secret.

use data_encoding::BASE64;
use peerage_types::text::strip_bom;
use ssh_key::public::KeyData;
use ssh_key::{Algorithm, PublicKey};

const BEGIN_MARKER: &str = "BEGIN SSH2 PUBLIC KEY";
const END_MARKER: &str = "END SSH2 PUBLIC KEY";

/// sshd refuses shorter RSA keys (`SSH_RSA_MINIMUM_MODULUS_SIZE`).
const RSA_BITS_MIN: u32 = 1024;
/// The options of authorized_keys that take no value. See sshd(8), "AUTHORIZED_KEYS FILE FORMAT".
const FLAG_OPTIONS: [&str; 2] = ["cert-authority", "restrict"];
/// The same, which also exist with the prefix `no-`.
const NEGATABLE_OPTIONS: [&str; 7] = [
    "agent-forwarding",
    "port-forwarding",
    "pty",
    "touch-required",
    "user-rc",
    "verify-required",
    "x11-forwarding",
];
/// The options with a value that a line may have only once.
const SINGLE_OPTIONS: [&str; 3] = ["command", "from", "principals"];
/// What separates the fields of a line for sshd.
const BLANKS: [char; 2] = [' ', '\t'];

/// Why a file yields no public keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyFileError {
    /// It contains a private key.
    #[error("that is a private key: give the public key, whose name ends in .pub")]
    PrivateKey,
    /// A key in the format of RFC 4716 is cut off or damaged.
    #[error("an SSH2 public key is incomplete: copy all of it, with its BEGIN and END lines")]
    Incomplete,
}

/// Returns whether a line is the first of a private key of OpenSSH, OpenSSL, SSH.com or PuTTY.
pub fn starts_private_key(line: &str) -> bool {
    (line.contains("BEGIN ") && line.contains("PRIVATE KEY")) || line.contains("PuTTY-User-Key")
}

/// Returns the entries of a file as lines for authorized_keys. Lines that are not in the format of
/// RFC 4716 are not checked; see [`is_accepted_by_sshd`]. Blank lines and comments are dropped.
///
/// # Errors
/// The file has a private key, or a key that cannot be converted.
pub fn to_authorized_keys(file: &str) -> Result<Vec<String>, KeyFileError> {
    // RFC 4716 also allows a lone CR as a line ending.
    let text = file.replace("\r\n", "\n").replace('\r', "\n");
    if text.lines().any(starts_private_key) {
        return Err(KeyFileError::PrivateKey);
    }

    // Files that were joined have a BOM in the middle.
    let mut lines = text.lines().map(strip_bom);
    let mut keys = Vec::new();
    while let Some(line) = lines.next() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if is_marker(line, BEGIN_MARKER) {
            keys.push(read_ssh2_key(&mut lines).ok_or(KeyFileError::Incomplete)?);
        } else if is_accepted_by_sshd(line) {
            keys.push(line.to_owned());
        } else {
            // A key that is copied from a web page or a mail often has no-break spaces.
            keys.push(line.replace(char::is_whitespace, " "));
        }
    }
    Ok(keys)
}

/// Ignores the dashes around a marker, which word processors replace with other characters.
fn is_marker(line: &str, marker: &str) -> bool {
    line.trim_matches(|c: char| !c.is_ascii_alphanumeric()) == marker
}

/// Reads the headers and the body of a key, up to its end marker.
fn read_ssh2_key<'t>(lines: &mut impl Iterator<Item = &'t str>) -> Option<String> {
    let mut comment = String::new();
    let mut base64 = String::new();
    loop {
        let mut line = lines.next()?.trim().to_owned();
        if is_marker(&line, END_MARKER) {
            break;
        }
        // A header continues on the next line if it ends with a backslash (section 3.3).
        while line.ends_with('\\') {
            line.pop();
            line += lines.next()?.trim_end();
        }
        match line.split_once(':') {
            Some((tag, value)) if tag.eq_ignore_ascii_case("comment") => comment = unquote(value),
            Some(_) => {}
            None => base64.extend(line.split_whitespace()),
        }
    }

    let key_type = key_type(&base64)?;
    Some(format!("{key_type} {base64} {comment}").trim_end().to_owned())
}

/// Removes the optional quotes around a comment, and the escapes that PuTTYgen adds within them.
fn unquote(value: &str) -> String {
    let value = value.trim();
    match value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(quoted) => quoted.replace("\\\"", "\"").replace("\\\\", "\\"),
        None => value.to_owned(),
    }
}

/// Returns the Base64 of the key in a line of authorized_keys, if the line has a complete key.
/// Options may precede the key's type, and a comment may follow the key.
pub fn key_in_line(line: &str) -> Option<&str> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let pair = words.windows(2).find(|pair| key_type(pair[1]).as_deref() == Some(pair[0]))?;
    Some(pair[1])
}

/// Returns whether sshd can log a user in with this line of authorized_keys.
pub fn is_accepted_by_sshd(line: &str) -> bool {
    starts_with_usable_key(line) || skip_options(line).is_some_and(starts_with_usable_key)
}

fn starts_with_usable_key(text: &str) -> bool {
    let mut words = text.split(BLANKS).filter(|word| !word.is_empty());
    let (Some(name), Some(key)) = (words.next(), words.next().and_then(decode_key)) else {
        return false;
    };
    let is_usable = match key.key_data() {
        KeyData::Rsa(rsa) => rsa.key_size() >= RSA_BITS_MIN,
        // OpenSSH turned DSA off in 7.0. A certificate is presented by the client, and never listed.
        KeyData::Dsa(_) | KeyData::Certificate(_) => false,
        _ => !matches!(key.algorithm(), Algorithm::Other(_)),
    };
    is_usable && key.algorithm().as_str() == name
}

/// Returns what follows the options at the start of a line, or `None` if they are invalid. The
/// parser of the `ssh_key` crate accepts any word as an option, and rejects a blank within quotes.
fn skip_options(line: &str) -> Option<&str> {
    let mut rest = line;
    let mut names = Vec::new();
    loop {
        let (name, tail) = rest.split_at(rest.find(['=', ',', ' ', '\t'])?);
        let name = name.to_ascii_lowercase();
        let is_flag = FLAG_OPTIONS.contains(&name.as_str())
            || NEGATABLE_OPTIONS.contains(&name.strip_prefix("no-").unwrap_or(&name));
        rest = if is_flag {
            tail
        } else {
            let (value, after_value) = split_quoted(tail.strip_prefix('=')?)?;
            let is_repeated = SINGLE_OPTIONS.contains(&name.as_str()) && names.contains(&name);
            if is_repeated || !is_valid_option(&name, value) {
                return None;
            }
            after_value
        };
        names.push(name);
        match rest.strip_prefix(',') {
            Some(next) => rest = next,
            None => return rest.strip_prefix(BLANKS),
        }
    }
}

/// Splits `"VALUE"REST` at the first quote that no backslash escapes.
fn split_quoted(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix('"')?;
    let (end, _) = text.match_indices('"').find(|(index, _)| !text[..*index].ends_with('\\'))?;
    Some((&text[..end], &text[end + 1..]))
}

/// Checks an option with a value, as OpenSSH's `auth-options.c` does.
fn is_valid_option(name: &str, value: &str) -> bool {
    match name {
        "environment" => value.split_once('=').is_some_and(|(variable, _)| {
            !variable.is_empty() && variable.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        }),
        "expiry-time" => {
            let digits = value.trim_end_matches("UTC").trim_end_matches(['Z', 'z']);
            // The format is YYYYMMDD[HHMM[SS]].
            [8, 12, 14].contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit())
        }
        "permitlisten" => value.rsplit(':').next().is_some_and(is_port),
        "permitopen" => value.rsplit_once(':').is_some_and(|(_, port)| is_port(port)),
        "tunnel" => value == "any" || value.parse::<u32>().is_ok(),
        _ => SINGLE_OPTIONS.contains(&name),
    }
}

fn is_port(text: &str) -> bool {
    text == "*" || text.parse::<u16>().is_ok_and(|port| port > 0)
}

/// Returns the type of a complete key.
fn key_type(base64: &str) -> Option<String> {
    Some(decode_key(base64)?.algorithm().as_str().to_owned())
}

fn decode_key(base64: &str) -> Option<PublicKey> {
    PublicKey::from_bytes(&BASE64.decode(base64.as_bytes()).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE64_KEY: &str = "AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

    fn ssh2_file(headers: &str) -> String {
        let (first, second) = BASE64_KEY.split_at(64);
        format!("---- {BEGIN_MARKER} ----\n{headers}{first}\n{second}\n---- {END_MARKER} ----\n")
    }

    /// atmoz/sftp 240: the file that PuTTYgen saves was taken for a list of keys.
    #[test]
    fn ssh2_key_becomes_one_line_with_its_comment() {
        for (headers, comment) in [
            ("", ""),
            ("Comment: \"ed25519-key-20260101\"\n", " ed25519-key-20260101"),
            ("Comment: \"PC\\\\ada's \\\"key\\\"\"\n", " PC\\ada's \"key\""),
            (
                "x-note: a\\\nb\\\nc\nCOMMENT: for the \\\nlaptop: 2\nSubject: ada\n",
                " for the laptop: 2",
            ),
        ] {
            for line_ending in ["\n", "\r\n", "\r"] {
                let file = format!("\u{feff}{}", ssh2_file(headers)).replace('\n', line_ending);
                let expected = format!("ssh-ed25519 {BASE64_KEY}{comment}");
                assert_eq!(to_authorized_keys(&file), Ok(vec![expected]));
            }
        }
    }

    #[test]
    fn formats_can_be_mixed_in_one_file() {
        let line = format!("no-pty ssh-ed25519 {BASE64_KEY} Ada L");
        let file =
            format!("# mine\n{line}\n\u{feff}{}\n{line}", ssh2_file("").replace("----", "—-"));
        let keys = to_authorized_keys(&file).unwrap();
        assert_eq!(keys, [line.clone(), format!("ssh-ed25519 {BASE64_KEY}"), line]);
        assert!(keys.iter().all(|key| key_in_line(key) == Some(BASE64_KEY)));
    }

    #[test]
    fn line_is_accepted_only_if_sshd_takes_it() {
        let key = format!("ssh-ed25519 {BASE64_KEY}");
        for options in [
            "",
            "restrict\t",
            "no-X11-forwarding,pty  ",
            r#"from="10.0.0.0/8",command="echo \"a b\", c",no-pty "#,
        ] {
            assert!(is_accepted_by_sshd(&format!("{options}{key} a\u{a0}b")), "{options}");
        }
        for start in
            ["- ", "> ", "Public key: ", "no-ptty ", "from=a ", "pty=\"a\" ", "from=\"a ", "\""]
        {
            assert!(!is_accepted_by_sshd(&format!("{start}{key}")), "{start}");
        }

        for (options, is_valid) in [
            (r#"expiry-time="20300101Z",permitopen="db:5432",environment="A=b""#, true),
            (r#"expiry-time="soon""#, false),
            (r#"permitopen="db""#, false),
            (r#"environment="FOO""#, false),
            (r#"from="a",from="b""#, false),
        ] {
            assert_eq!(is_accepted_by_sshd(&format!("{options} {key}")), is_valid, "{options}");
        }

        let short_rsa = [&b"\0\0\0\x07ssh-rsa\0\0\0\x01\x03\0\0\0\x40"[..], &[0x55; 64]].concat();
        let short_ed25519 = b"\0\0\0\x0bssh-ed25519\0\0\0\x01a";
        for line in [
            format!("ssh-rsa {BASE64_KEY}"),
            format!("ssh-rsa {}", BASE64.encode(&short_rsa)),
            format!("ssh-ed25519 {}", BASE64.encode(short_ed25519)),
            format!("a@b.c {}", BASE64.encode(b"\0\0\0\x05a@b.c\0\0\0\x01a")),
        ] {
            assert!(!is_accepted_by_sshd(&line), "{line}");
        }
    }

    #[test]
    fn no_break_spaces_between_fields_are_repaired() {
        let line = format!("ssh-ed25519 {BASE64_KEY} me");
        assert_eq!(to_authorized_keys(&line.replace(' ', "\u{a0}")), Ok(vec![line]));
    }

    #[test]
    fn damaged_and_private_keys_are_refused() {
        let whole = ssh2_file("");
        for file in [whole.replace("\nAAAA\n", "\n"), whole.replace(END_MARKER, "")] {
            assert_eq!(to_authorized_keys(&file), Err(KeyFileError::Incomplete));
        }
        for first_line in [
            "\u{feff}PuTTY-User-Key-File-3: ssh-ed25519",
            "-----BEGIN OPENSSH PRIVATE KEY-----",
            "---- BEGIN SSH2 ENCRYPTED PRIVATE KEY ----",
        ] {
            let file = format!("{whole}{first_line}\r\nsecret\r\n");
            assert_eq!(to_authorized_keys(&file), Err(KeyFileError::PrivateKey));
        }
    }
}
