//! Extracts a join token (Join Information) from pasted text, which can be wrapped over several
//! lines or include the surrounding command.

use peerage_cluster::invitation::{JoinInformation, Secret, TokenError};

use crate::i18n::MessageCatalog;

/// The prefix of a join token in all versions. A version number and `-` follow.
const PREFIX: &str = "peerage";

/// Maximum number of positions in the pasted text at which a token is looked for. There can be
/// several, because a host name in a shell prompt can look like the token prefix.
const STARTS_MAX: usize = 8;

/// Maximum number of pieces, such as wrapped lines, that are joined into one token. [`CHARS_MAX`]
/// limits the token's length.
const PIECES_MAX: usize = 256;
const CHARS_MAX: usize = 8 * 1024;

/// Extracts the Join Information from pasted text. If no complete token is found, returns the best
/// candidate.
pub(super) fn extract_token(pasted: &str) -> String {
    let found = candidate_offsets(pasted)
        .take(STARTS_MAX)
        .find_map(|start| token_at_start(&pasted[start..]));
    found.unwrap_or_else(|| {
        let start = candidate_offsets(pasted).next().unwrap_or(0);
        pasted[start..].split_whitespace().collect()
    })
}

/// Returns the offsets at which a token may start.
fn candidate_offsets(text: &str) -> impl Iterator<Item = usize> {
    text.match_indices(PREFIX).map(|(at, _)| at).filter(|at| {
        let rest = &text[at + PREFIX.len()..];
        let number = rest.bytes().take_while(u8::is_ascii_digit).count();
        number > 0 && rest[number..].starts_with('-')
    })
}

/// Returns the token at the start of `text`. Its checksum determines where it ends.
fn token_at_start(text: &str) -> Option<String> {
    let pieces = text.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_'));
    let mut string = String::new();
    for piece in pieces.filter(|piece| !piece.is_empty()).take(PIECES_MAX) {
        string.push_str(piece);
        if string.len() > CHARS_MAX {
            return None;
        }
        if matches!(JoinInformation::parse(&string), Ok(_) | Err(TokenError::Forged)) {
            return Some(string);
        }
    }
    None
}

/// Returns a localized message for invalid Join Information, or `None` if it is valid.
pub(super) fn validation_error(token: &str, catalog: &MessageCatalog) -> Option<&'static str> {
    let catalog = &catalog.join;
    Some(match JoinInformation::parse(token).err()? {
        TokenError::NotJoinInformation => catalog.not_information,
        TokenError::Version => catalog.other_version,
        TokenError::Damaged => catalog.damaged,
        TokenError::Forged => catalog.forged,
        TokenError::Password => catalog.wrong_password,
    })
}

/// Returns whether the password matches the Join Information.
pub(super) fn password_matches(token: &str, password: &str) -> bool {
    let secret = Secret::from_password(password);
    let information = JoinInformation::parse(token);
    information
        .is_ok_and(|information| secret.is_ok_and(|secret| information.matches_secret(&secret)))
}

#[cfg(test)]
mod tests {
    use peerage_cluster::invitation::{Invitation, Terms};
    use peerage_types::id::DataCenterId;
    use peerage_types::identity::Keypair;

    use super::*;

    fn sample_token() -> String {
        let key = Keypair::from_seed([1; 32]);
        let secret = Secret::new([7; 16]);
        let terms = Terms {
            datacenter: DataCenterId([9; 16]),
            datacenter_name: "Harbour Lab".into(),
            issuer: key.node_id(),
            issuer_name: "pve-1".into(),
            invite: secret.key().invite_id(),
            seeds: Vec::new(),
            issued_ms: 1_000,
            expires_ms: 2_000,
            uses: Some(1),
            node_name: None,
            strict: false,
        };
        let invitation = Invitation::issue(terms, &key);
        JoinInformation { invitation, secret: Some(secret) }.to_string()
    }

    #[test]
    fn token_is_extracted_from_surrounding_text() {
        let string = sample_token();
        let (start, end) = string.split_at(40);
        for pasted in [
            string.clone(),
            format!("peerage join {string}"),
            format!("root@peerage1-lab:~# sudo peerage join '{string}' --name pve-2"),
            format!("$ peerage join \"{string}\" --password abcde-fghij"),
            format!("  {start}\r\n  {end}\n"),
            format!("peerage join {start}\\\n{end} --replace"),
        ] {
            assert_eq!(extract_token(&pasted), string, "{pasted:?}");
        }
        assert_eq!(extract_token("peerage join peerage1-AAAA x"), "peerage1-AAAAx");
        assert_eq!(extract_token("good morning"), "goodmorning");
    }
}
