//! Certificates in PEM (RFC 7468).

use data_encoding::BASE64;
use peerage_types::text::strip_bom;

use super::usable::require;

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// The DER tags of a SEQUENCE and a BIT STRING.
const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;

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
pub(super) fn check_certificates(text: &str) -> Result<(), String> {
    for (index, block) in text.split(BEGIN).skip(1).enumerate() {
        let base64: String =
            block.split(END).next().unwrap_or_default().split_whitespace().collect();
        let is_whole =
            BASE64.decode(base64.as_bytes()).is_ok_and(|der| is_certificate(&der).is_some());
        require(
            is_whole,
            &format!(
                "has a truncated or damaged certificate (number {}): copy it again",
                index + 1
            ),
        )?;
    }
    Ok(())
}

/// Checks the outer structure of a certificate (RFC 5280, section 4.1), which any lost line breaks.
fn is_certificate(mut der: &[u8]) -> Option<()> {
    let mut fields = take_element(&mut der, SEQUENCE)?;
    for tag in [SEQUENCE, SEQUENCE, BIT_STRING] {
        take_element(&mut fields, tag)?;
    }
    (der.is_empty() && fields.is_empty()).then_some(())
}

/// Removes a DER element with this tag from the front of `input`, and returns its contents.
fn take_element<'a>(input: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    input.split_off_first().filter(|found| **found == tag)?;
    let length = match *input.split_off_first()? {
        short @ 0..=0x7f => usize::from(short),
        long @ 0x81..=0x83 => {
            let bytes = input.split_off(..usize::from(long - 0x80))?;
            bytes.iter().fold(0, |length, byte| length << 8 | usize::from(*byte))
        }
        _ => return None,
    };
    input.split_off(..length)
}
