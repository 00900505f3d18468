//! Certificates in PEM (RFC 7468).

use peerage_types::text::strip_bom;
use x509_parser::parse_x509_certificate;

use super::usable::{UnusableError, Verdict};

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// Removes indentation, carriage returns and the text around certificates. Text with any other kind
/// of block is left unchanged, so that a private key is rejected and not dropped.
pub(super) fn extract_certificates(text: &str) -> String {
    let mut blocks = String::new();
    let mut is_inside = false;
    for line in text.lines().map(|line| strip_bom(line).trim()) {
        if (line.contains("-----BEGIN") || line.contains("-----END"))
            && ![BEGIN, END].contains(&line)
        {
            return text.to_owned();
        }
        is_inside |= line == BEGIN;
        if (is_inside || line == END) && !line.is_empty() {
            blocks.extend([line, "\n"]);
        }
        is_inside &= line != END;
    }
    if blocks.is_empty() || blocks.trim_end() == text { text.to_owned() } else { blocks }
}

/// Checks that each block holds a whole certificate.
pub(super) fn check_certificates(text: &str) -> Verdict {
    // The parser would take a blank line inside a block for the end of its headers.
    let text = extract_certificates(text);
    for (index, (start, _)) in text.match_indices(BEGIN).enumerate() {
        if !starts_with_certificate(&text[start..]) {
            return Err(UnusableError::DamagedCertificate { index });
        }
    }
    Ok(())
}

fn starts_with_certificate(text: &str) -> bool {
    let Ok(block) = pem::parse(text) else { return false };
    matches!(parse_x509_certificate(block.contents()), Ok(([], _)))
}
