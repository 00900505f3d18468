//! Checks that cloud-init can use a user-data file. It drops a file that it cannot, and says so
//! only in a log of a guest that nobody can log in to.

use std::ops::Range;

use data_encoding::BASE64;
use granit_parser::{Event, Parser, ScalarStyle};
use peerage_guest::vm::ssh_keys::is_accepted_by_sshd;
use peerage_types::text::strip_bom;

use super::validation::TEXT_BYTES_MAX;
use crate::{Result, fail_at};

/// How the formats of user-data begin (cloud-init's `handlers/__init__.py`), in lower case.
const HEADERS: [&str; 5] = ["#cloud-config", "#cloud-boothook", "#!", "#include", "#part-handler"];
const JINJA_HEADER: &str = "## template: jinja";
const ARCHIVE_HEADER: &str = "#cloud-config-archive";
/// The formats that start like a cloud-config, but are lists.
const LIST_HEADERS: [&str; 2] = [ARCHIVE_HEADER, "#cloud-config-jsonp"];
/// How many bytes cloud-init searches for the header of a MIME message (its `user_data.py`).
const MIME_SEARCH_BYTES: usize = 4096;

/// Returns the text to store. A raw file is for another program, and is stored unchanged.
pub(super) fn parse_user_data(text: &str, is_raw: bool) -> Result<String> {
    if text.len() > TEXT_BYTES_MAX {
        fail_at!("user_data", Invalid, "the user-data exceeds the limit of {TEXT_BYTES_MAX} bytes");
    }
    if is_raw {
        return Ok(text.to_owned());
    }

    // cloud-init ignores a file with a BOM, and a script with CRLF finds no interpreter.
    let text = strip_bom(text).trim_start().replace("\r\n", "\n");
    let lowercase = text.to_ascii_lowercase();
    if !has_known_header(&lowercase) {
        fail_at!(
            "user_data",
            Invalid,
            "cloud-init would ignore this user-data: start it with the line #cloud-config, or \
             with #! for a script; if it is for another program, add --raw-user-data"
        );
    }
    let is_list = LIST_HEADERS.iter().any(|header| lowercase.starts_with(header));
    if lowercase.starts_with("#cloud-config") && !is_list {
        check_cloud_config(&text)?;
    }
    Ok(text)
}

/// Returns the SSH keys of user-data, or `None` if it has no `ssh_authorized_keys`. An alias can
/// take them from anywhere in it.
pub(super) fn authorized_keys_in(text: &str) -> Option<Vec<String>> {
    let mut scalars = Vec::new();
    collect_scalars(text, &mut scalars);
    if text.to_ascii_lowercase().contains("mime-version:") {
        for body in mime_bodies(text) {
            collect_scalars(&body, &mut scalars);
        }
    }
    if !scalars.iter().any(|scalar| scalar.replace('-', "_") == "ssh_authorized_keys") {
        return None;
    }

    let mut keys: Vec<String> = Vec::new();
    for line in scalars.iter().flat_map(|scalar| scalar.lines()) {
        if is_accepted_by_sshd(line) && !keys.iter().any(|key| key.contains(line.trim())) {
            keys.push(line.to_owned());
        }
    }
    Some(keys)
}

/// Returns the bodies of the parts of a MIME message (RFC 2046, section 5.1.1), decoded if they
/// are Base64, as `cloud-init devel make-mime` writes them.
fn mime_bodies(text: &str) -> Vec<String> {
    let mut bodies = Vec::new();
    for part in text.split("\n--") {
        let Some((_, body)) = part.split_once("\n\n") else { continue };
        let compact: String = body.split_whitespace().collect();
        match BASE64.decode(compact.as_bytes()) {
            Ok(bytes) => bodies.push(String::from_utf8_lossy(&bytes).into_owned()),
            Err(_) => bodies.push(body.to_owned()),
        }
    }
    bodies
}

/// Collects the scalars of a cloud-config. A Jinja template need not be YAML, and an archive has
/// its files within scalars, so those are also read line by line.
fn collect_scalars(text: &str, scalars: &mut Vec<String>) {
    let is_yaml = parse_scalars(text, scalars);
    if is_yaml && !text.starts_with(JINJA_HEADER) && !text.starts_with(ARCHIVE_HEADER) {
        return;
    }
    for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
        for piece in line.split("{%").flat_map(|piece| piece.split("%}")) {
            parse_scalars(piece, scalars);
        }
        // A Jinja statement can have keys in its string literals.
        if line.contains("{%") {
            scalars.extend(line.split(['\'', '"']).map(str::to_owned));
        }
    }
}

/// Collects the scalars before the first syntax error. Returns whether there is no error.
fn parse_scalars(text: &str, scalars: &mut Vec<String>) -> bool {
    for item in Parser::new_from_str(text) {
        match item {
            Ok((Event::Scalar { value, .. }, _)) => scalars.push(value.to_string()),
            Ok(_) => {}
            Err(_) => return false,
        }
    }
    true
}

fn has_known_header(text: &str) -> bool {
    if text.starts_with(JINJA_HEADER) {
        // The rendered template needs a header of its own, which an expression may produce.
        let (_, template) = text.split_once('\n').unwrap_or_default();
        let template = template.trim_start();
        return starts_with_header(template) || template.starts_with('{');
    }

    let mime_headers = text.split("\n\n").next().unwrap_or_default();
    let is_mime = !text.starts_with('#')
        && mime_headers.find("mime-version:").is_some_and(|offset| offset < MIME_SEARCH_BYTES);
    starts_with_header(text) || is_mime
}

fn starts_with_header(text: &str) -> bool {
    HEADERS.iter().any(|header| text.starts_with(header))
}

/// Checks that PyYAML, which cloud-init uses, reads the text as one mapping.
fn check_cloud_config(text: &str) -> Result<()> {
    let mut has_document = false;
    let mut expects_root = false;
    let mut literals = Vec::new();
    for item in Parser::new_from_str(text) {
        let (event, span) = match item {
            Ok(item) => item,
            Err(error) => {
                fail_at!("user_data", Invalid, "the user-data is not valid YAML: {error}")
            }
        };
        let line = span.start.line();

        if expects_root && !is_mapping_or_empty(&event) {
            fail_at!(
                "user_data",
                Invalid,
                "cloud-init would ignore this user-data, because line {line} does not start a \
                 mapping: write KEY: VALUE, with a space after the colon"
            );
        }
        expects_root = matches!(event, Event::DocumentStart { .. });
        if expects_root && has_document {
            fail_at!(
                "user_data",
                Invalid,
                "cloud-init would ignore this user-data, because line {line} starts a second YAML \
                 document: remove the ---"
            );
        }
        has_document |= expects_root;

        if has_local_tag(&event) {
            fail_at!(
                "user_data",
                Invalid,
                "cloud-init would ignore this user-data, because a value near line {line} starts \
                 with !: put it in quotes"
            );
        }
        if let Event::Scalar { style, .. } = &event
            && !matches!(style, ScalarStyle::Plain { .. })
        {
            literals.extend(span.byte_range());
        }
    }

    if let Some(line) = find_stray_tab(text, &literals) {
        fail_at!(
            "user_data",
            Invalid,
            "cloud-init would ignore this user-data, because line {line} has a tab: use spaces"
        );
    }
    Ok(())
}

fn is_mapping_or_empty(event: &Event<'_>) -> bool {
    match event {
        Event::Scalar { value, .. } => matches!(value.as_ref(), "" | "~"),
        event => matches!(event, Event::MappingStart { .. }),
    }
}

fn has_local_tag(event: &Event<'_>) -> bool {
    let (Event::Scalar { tag, .. }
    | Event::MappingStart { tag, .. }
    | Event::SequenceStart { tag, .. }) = event
    else {
        return false;
    };
    tag.as_ref().is_some_and(|tag| tag.handle() == "!" && !tag.suffix().is_empty())
}

/// Returns the number of the first line with a tab that PyYAML refuses, although YAML 1.2 allows
/// it. That is any tab outside comments and `literals`, the quoted and block scalars.
fn find_stray_tab(text: &str, literals: &[Range<usize>]) -> Option<usize> {
    let mut literals = literals.iter().peekable();
    let mut line = 1;
    let mut is_in_comment = false;
    let mut previous = '\n';
    for (offset, c) in text.char_indices() {
        while literals.next_if(|range| range.end <= offset).is_some() {}
        let is_in_literal = literals.peek().is_some_and(|range| range.contains(&offset));
        match c {
            '\n' => {
                line += 1;
                is_in_comment = false;
            }
            _ if is_in_literal || is_in_comment => {}
            '#' => is_in_comment = previous.is_whitespace(),
            '\t' => return Some(line),
            _ => {}
        }
        previous = c;
    }
    None
}
