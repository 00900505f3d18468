//! Tests of the age format. Those with the `age` program are in `tests/tests/agents`.

use super::*;

const PASSPHRASE: &str = "violet tram under cheese";

fn encrypted(plain: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    encrypt_with_work_factor(PASSPHRASE, 2, plain, &mut file).unwrap();
    file
}

fn decrypted(passphrase: &str, file: &[u8]) -> Result<Vec<u8>, DecryptError> {
    let mut plain = Vec::new();
    decrypt(passphrase, file, &mut plain).map(|()| plain)
}

#[test]
fn files_round_trip_at_chunk_boundaries() {
    for len in [0, 1, CHUNK_LEN - 1, CHUNK_LEN, CHUNK_LEN + 1, 2 * CHUNK_LEN] {
        let plain = Vec::from_iter((0..len).map(|n| n as u8));
        let file = encrypted(&plain);
        assert!(is_encrypted(&file));
        assert!(decrypted(PASSPHRASE, &file).unwrap() == plain, "{len} bytes");
    }
}

/// `golden.age` is the output of `age --passphrase`, version 1.1.1.
#[test]
fn file_of_the_age_program_is_decrypted() {
    assert_eq!(decrypted(PASSPHRASE, include_bytes!("golden.age")).unwrap(), b"made by age\n");
}

#[test]
fn wrong_passphrase_is_distinguished_from_damage() {
    assert!(matches!(decrypted("other", &encrypted(b"a")), Err(DecryptError::WrongPassphrase)));
}

#[test]
fn truncation_extension_and_bit_flips_are_detected() {
    let file = encrypted(b"some text");
    for len in VERSION_LINE.len()..file.len() {
        assert!(matches!(decrypted(PASSPHRASE, &file[..len]), Err(DecryptError::Damaged)), "{len}");
    }
    for at in 0..file.len() {
        let mut flipped = file.clone();
        flipped[at] ^= 1;
        assert!(decrypted(PASSPHRASE, &flipped).is_err(), "byte {at}");
    }
    let file = encrypted(&[7; 2 * CHUNK_LEN]);
    let without_last_chunk = &file[..file.len() - CHUNK_LEN - TAG_LEN];
    for bad in [without_last_chunk, &[&file[..], &[0]].concat()] {
        assert!(matches!(decrypted(PASSPHRASE, bad), Err(DecryptError::Damaged)));
    }
}

#[test]
fn excessive_work_factor_and_other_recipients_are_refused() {
    let header = String::from_utf8_lossy(&encrypted(b"")).into_owned();
    let with = |from, to| decrypted(PASSPHRASE, header.replacen(from, to, 1).as_bytes());
    assert!(matches!(with(" 2\n", " 21\n"), Err(DecryptError::WorkFactor(21))));
    for malformed in [" 0\n", " 02\n", " +2\n", " 999\n", " 2 2\n"] {
        assert!(matches!(with(" 2\n", malformed), Err(DecryptError::Damaged)), "{malformed}");
    }
    assert!(matches!(with("scrypt", "X25519"), Err(DecryptError::Unsupported)));
    assert!(matches!(with("age-encryption.org/v1", ARMOR_LINE), Err(DecryptError::Unsupported)));
}

#[test]
fn passphrase_must_be_one_nonempty_line() {
    assert_eq!(check_passphrase(" "), Err(PassphraseError::Empty));
    assert_eq!(check_passphrase("a\nb"), Err(PassphraseError::ControlCharacter));
    assert_eq!(check_passphrase(&"a".repeat(1025)), Err(PassphraseError::TooLong));
    assert_eq!(check_passphrase("密語 and spaces "), Ok(()));
}
