//! Fuzzes the parsers of untrusted input: none may panic, and accepted values must round-trip.

use kindred_core::code::{Code, MatchNumber};
use kindred_core::crypto::canonical::TicketKey;
use kindred_core::crypto::signatures::verify;
use kindred_core::id::{AccountId, PublicKey, RequestId, SessionId, Signature, TicketId, hex, unhex};
use kindred_test_support::allocation::bounded;
use kindred_test_support::fuzz;

#[test]
fn code_round_trips() {
    fuzz::run_text(1, &["BCDF-GHJK", "bcdf ghjk", "ZZZZ-ZZZZ", ""], 4_000, |text| {
        if let Some(code) = bounded(text.as_bytes(), || Code::parse(text)) {
            // `Code` has no `Debug`, so `assert_eq!` is not available.
            assert!(Code::parse(&code.formatted()).is_some_and(|again| again.matches(&code)));
            assert!(Code::from_letters(code.letters()).is_some_and(|again| again.matches(&code)));
        }
        let _ = Code::from_letters(text.as_bytes());
    });
}

#[test]
fn match_number_round_trips() {
    fuzz::run_text(2, &["0000", "4765", "9999", "+123", "٣٣٣٣"], 4_000, |text| {
        if let Some(number) = bounded(text.as_bytes(), || MatchNumber::parse(text)) {
            assert_eq!(number.to_string(), text);
            assert_eq!(MatchNumber::new(number.number()), Some(number));
        }
    });
}

#[test]
fn printed_account_id_parses_back() {
    let samples = ["ann", "0x", "0x616e6e", "0x616E6E", "0x616", "0X61", "-1", "help", " a", "a\n", "a\u{200b}", "é"];
    let check = |bytes: &[u8]| {
        let Some(id) = AccountId::new(bytes) else { return };
        let printed = id.to_string();
        assert!(printed.bytes().all(|byte| byte.is_ascii_graphic()) && !printed.starts_with('-'), "{printed}");
        assert_eq!(AccountId::parse(&printed).as_ref().map(AccountId::as_bytes), Some(bytes));
    };
    samples.iter().for_each(|text| check(text.as_bytes()));
    fuzz::run(11, samples.map(Vec::from).to_vec(), 8_000, |bytes| {
        check(bytes);
        check(format!("0x{}", hex(bytes)).as_bytes());
    });
    for text in ["ann", "0x616", "0xide", "a-b", "ann@example.com"] {
        assert_eq!(AccountId::new(text.as_bytes()).unwrap().to_string(), text);
    }
}

#[test]
fn hex_round_trips() {
    fuzz::run_text(3, &["00ff", "DEADBEEF", "5ec2e7", "0", "é0"], 4_000, |text| {
        if let Some(bytes) = bounded(text.as_bytes(), || unhex(text)) {
            assert_eq!(hex(&bytes), text.to_lowercase());
        }
    });
}

#[test]
fn ids_accept_only_valid_lengths() {
    fuzz::run(4, vec![vec![7; 16], vec![7; 32], vec![7; 64], b"ann".to_vec()], 4_000, |bytes| {
        assert_eq!(AccountId::new(bytes).map(|id| id.as_bytes().to_vec()).is_some(), (1..=64).contains(&bytes.len()));
        assert_eq!(SessionId::from_slice(bytes).is_some(), bytes.len() == 16);
        assert_eq!(RequestId::from_slice(bytes).is_some(), bytes.len() == 16);
        assert_eq!(TicketId::from_slice(bytes).map(|id| id.slot()).is_some(), bytes.len() == 16);
        assert_eq!(PublicKey::from_slice(bytes).is_some_and(|key| key.as_bytes().len() == 32), bytes.len() == 32);
        assert_eq!(Signature::from_slice(bytes).is_some(), bytes.len() == 64);
    });
}

#[test]
fn only_current_refs_are_accepted() {
    let key = TicketKey([0x44; 32]);
    let ticket = TicketId([9; 16]);
    let shown = [key.reference(&ticket, 3), key.reference(&ticket, 4)];
    fuzz::run(5, shown.to_vec(), 2_000, |bytes| {
        let is_shown = shown.iter().any(|reference| reference == bytes);
        assert_eq!(bounded(bytes, || key.accepts(&ticket, bytes, 4)), is_shown);
    });
}

#[test]
fn arbitrary_signatures_do_not_verify() {
    // A valid key, the identity point, and bytes that are not a point.
    let key = unhex("8a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c").unwrap();
    let identity = [&[1][..], &[0; 31]].concat();
    fuzz::run(6, vec![key, identity, vec![0xFF; 32]], 1_000, |bytes| {
        let mut wide = [0; 64];
        let len = bytes.len().min(64);
        wide[..len].copy_from_slice(&bytes[..len]);
        let mut point = [0; 32];
        point.copy_from_slice(&wide[..32]);
        assert!(!verify(&PublicKey::ed25519(point), b"message", &Signature(wide)));
    });
}
