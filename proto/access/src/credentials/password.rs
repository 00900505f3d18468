//! Password policy.
//!
//! Follows NIST SP 800-63B-4, section 3.1.1.2: at least 15 characters for a single factor, at least
//! 64 allowed, any characters, no composition rules, and nothing commonly used, expected or
//! compromised. Predictable passwords are detected by their parts: common words, related names,
//! numbers and keyboard runs.

use peerage_crdt::to_nfc;

/// Minimum password length, in characters.
pub const PASSWORD_CHARS_MIN: usize = 15;

/// Maximum password length, in characters.
pub const PASSWORD_CHARS_MAX: usize = 512;

/// Minimum number of letters that must remain after removing the predictable parts.
const UNPREDICTABLE_CHARS_MIN: usize = 8;

/// Commonly guessed words, in lowercase.
const COMMON_WORDS: [&str; 88] = [
    "abc",
    "access",
    "admin",
    "administrator",
    "alexander",
    "andrew",
    "angel",
    "apple",
    "ashley",
    "azerty",
    "baseball",
    "batman",
    "battery",
    "change",
    "changeit",
    "changeme",
    "charlie",
    "chocolate",
    "cluster",
    "computer",
    "correct",
    "daniel",
    "data",
    "datacenter",
    "default",
    "demo",
    "donald",
    "dragon",
    "flower",
    "football",
    "freedom",
    "friend",
    "george",
    "guest",
    "hallo",
    "hello",
    "homelab",
    "horse",
    "host",
    "iloveyou",
    "internet",
    "jennifer",
    "jessica",
    "jordan",
    "killer",
    "letmein",
    "linux",
    "login",
    "love",
    "master",
    "michael",
    "michelle",
    "monkey",
    "mustang",
    "node",
    "pass",
    "passphrase",
    "passwort",
    "password",
    "peerage",
    "please",
    "pokemon",
    "princess",
    "proxmox",
    "qazwsx",
    "root",
    "samsung",
    "secret",
    "server",
    "shadow",
    "staple",
    "starwars",
    "summer",
    "sunshine",
    "superman",
    "system",
    "temp",
    "test",
    "thomas",
    "trustno",
    "user",
    "web",
    "welcome",
    "whatever",
    "winter",
    "word",
    "your",
    "zaq",
];

/// Alphabet and keyboard sequences.
const ROWS: [&str; 6] =
    ["abcdefghijklmnopqrstuvwxyz", "qwertyuiop", "qwertzuiop", "asdfghjkl", "zxcvbnm", "yxcvbnm"];

/// Minimum length of a sequence or repetition that counts as predictable.
const RUN_MIN: usize = 3;

/// Why a password is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    /// The password is too short.
    #[error(
        "the password has {0} characters, and at least {PASSWORD_CHARS_MIN} are needed: use a few \
         words that do not belong together"
    )]
    Short(usize),
    /// The password is too long.
    #[error("the password has {0} characters, and the maximum is {PASSWORD_CHARS_MAX}")]
    Long(usize),
    /// The password consists of predictable parts.
    #[error(
        "the password is too easy to guess (common words, names, numbers or keyboard patterns): \
         use a few unrelated words"
    )]
    Guessed,
}

/// Checks a new password. `names` are related names that it must not rely on, such as the user's
/// and the cluster's.
pub fn check_password(password: &str, names: &[&str]) -> Result<(), PasswordError> {
    let length = password.chars().count();
    if length < PASSWORD_CHARS_MIN {
        return Err(PasswordError::Short(length));
    }
    if length > PASSWORD_CHARS_MAX {
        return Err(PasswordError::Long(length));
    }
    let text: Vec<char> = to_nfc(password).to_lowercase().chars().map(undo_leetspeak).collect();
    let names: Vec<Vec<char>> = names
        .iter()
        .flat_map(|name| name.split(|c: char| !c.is_alphanumeric()))
        .filter(|name| name.chars().count() >= RUN_MIN)
        .map(|name| name.to_lowercase().chars().map(undo_leetspeak).collect())
        .collect();
    if count_unpredictable(&text, &names) < UNPREDICTABLE_CHARS_MIN {
        Err(PasswordError::Guessed)
    } else {
        Ok(())
    }
}

/// Counts the letters that remain after greedily removing predictable parts, left to right.
fn count_unpredictable(text: &[char], names: &[Vec<char>]) -> usize {
    let mut at = 0;
    let mut count = 0;
    while at < text.len() {
        let rest = &text[at..];
        let word_lengths = COMMON_WORDS
            .iter()
            .filter(|word| starts_with_word(rest, word.chars()))
            .map(|word| word.len());
        let name_lengths = names
            .iter()
            .filter(|name| starts_with_word(rest, name.iter().copied()))
            .map(|name| name.len());
        let part_lengths = word_lengths.chain(name_lengths).chain([leading_run_len(rest)]);
        match part_lengths.max().unwrap_or(0) {
            0 => {
                count += usize::from(rest[0].is_alphabetic());
                at += 1;
            }
            predictable_len => at += predictable_len,
        }
    }
    count
}

fn starts_with_word(text: &[char], word: impl Iterator<Item = char>) -> bool {
    let mut text = text.iter();
    word.into_iter().all(|c| text.next() == Some(&c))
}

/// Returns the length of the leading repetition or sequence, or 0 if it is too short.
fn leading_run_len(text: &[char]) -> usize {
    let same = text.iter().take_while(|c| **c == text[0]).count();
    let longest =
        ROWS.into_iter().map(|row| run_len_in_row(text, row)).chain([same]).max().unwrap_or(0);
    if longest >= RUN_MIN { longest } else { 0 }
}

/// Returns how far the start of `text` follows `row`, forwards or backwards.
fn run_len_in_row(text: &[char], row: &str) -> usize {
    let row: Vec<char> = row.chars().collect();
    let forwards = row
        .iter()
        .position(|c| *c == text[0])
        .map_or(0, |from| text.iter().zip(&row[from..]).take_while(|(a, b)| a == b).count());
    let backwards = row.iter().rposition(|c| *c == text[0]).map_or(0, |from| {
        text.iter().zip(row[..=from].iter().rev()).take_while(|(a, b)| a == b).count()
    });
    forwards.max(backwards)
}

/// Undoes common character substitutions, so that `p4$$w0rd` becomes `password`.
fn undo_leetspeak(c: char) -> char {
    match c {
        '0' => 'o',
        '1' | '!' => 'i',
        '3' => 'e',
        '4' | '@' => 'a',
        '5' | '$' => 's',
        '7' => 't',
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn predictable_passwords_are_rejected_at_any_length() {
        for weak in [
            "passwordpassword",
            "P4$$w0rd-P4$$w0rd",
            "correcthorsebatterystaple",
            "qwertyuiop12345",
            "aaaaaaaaaaaaaaaaaaaa",
            "alice-alice-2026",
            "NorthNorthNorth!",
            "111111111111111111",
            "letmein letmein",
        ] {
            assert_eq!(
                check_password(weak, &["alice", "north"]),
                Err(PasswordError::Guessed),
                "{weak}"
            );
        }
    }

    #[test]
    fn passphrases_are_accepted() {
        for good in [
            "violet tram under cheese",
            "gKq8vT2mXw9RbN4z",
            "ein kleiner Zeppelin am Mittwoch",
            "紫色的電車在起司下面開過去了呢你看",
        ] {
            assert_eq!(check_password(good, &["alice", "north"]), Ok(()), "{good}");
        }
        assert_eq!(check_password("short tram", &[]), Err(PasswordError::Short(10)));
        assert_eq!(check_password(&"tram ".repeat(103), &[]), Err(PasswordError::Long(515)));
    }
}
