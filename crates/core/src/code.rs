//! Pairing by typed code: the code of a CODE ticket, the number that both screens show before approval, and the
//! records by which an account finds the ticket for a code.
//!
//! Neither the code nor the number is stored. The code is derived from the region's ticket key and the ticket id, the
//! number from the device key and the ticket id. Both derivations are frozen; `docs/reference/encoding.md` specifies
//! them, with test vectors.

use std::fmt;

use subtle::ConstantTimeEq as _;

use crate::crypto::canonical::{Canonical, TicketKey, hmac};
use crate::id::{AccountId, Digest, PublicKey, Slot, TicketId};
use crate::limits::CODE_TICKET_TTL_MS;
use crate::model::{Method, Requester, Ticket};

/// The letters of a code. It has no vowels, so a code cannot spell a word, and no letter that resembles a digit.
pub const ALPHABET: &[u8; 20] = b"BCDFGHJKLMNPQRSTVWXZ";
/// Number of letters in a code.
pub const CODE_LEN: usize = 8;
/// Longest input that [`Code::parse`] accepts, including spaces and dashes.
pub const CODE_TEXT_BYTES_MAX: usize = 32;
/// Domain tag for deriving a [`MatchNumber`].
pub const TAG_NUMBER: &str = "kindred/number/v1";
/// Domain tag for [`Code::lookup_digest`].
const TAG_LOOKUP: &str = "kindred/code-lookup/v1";
/// Number of distinct match numbers (four digits).
pub const NUMBERS: u16 = 10_000;

/// The base in which an unbound code is a number.
const RADIX: u64 = ALPHABET.len() as u64;
/// The unbound codes that encode one slot.
const CODES_PER_SLOT: u64 = 25_000_000;

const _: () = assert!(CODE_LEN == 8 && CODES_PER_SLOT * Slot::COUNT as u64 == RADIX.pow(8));

/// Rejection-sampling bound: bytes from this value up would bias the code toward the first letters.
const UNBIASED_BOUND: u8 = 240;

const _: () =
    assert!((UNBIASED_BOUND as usize).is_multiple_of(ALPHABET.len()) && UNBIASED_BOUND as usize + ALPHABET.len() > 256);

/// An eight-letter pairing code. It is secret while its ticket is open, so it has neither `Debug` nor `PartialEq`;
/// compare with [`Self::matches`].
#[derive(Clone)]
pub struct Code([u8; CODE_LEN]);

impl Code {
    /// Parses user input, ignoring case, spaces and dashes. Returns `None` for the wrong number of letters, a letter
    /// outside [`ALPHABET`], or more than [`CODE_TEXT_BYTES_MAX`] bytes.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() > CODE_TEXT_BYTES_MAX {
            return None;
        }
        // Phone keyboards substitute typographic dashes.
        let is_dash = |c: char| matches!(c, '-' | '\u{2010}'..='\u{2015}');
        let letters: String = text.chars().filter(|c| !is_dash(*c) && !c.is_whitespace()).collect();
        Self::from_letters(letters.to_ascii_uppercase().as_bytes())
    }

    /// Parses exactly [`CODE_LEN`] letters of [`ALPHABET`].
    pub fn from_letters(letters: &[u8]) -> Option<Self> {
        let letters: [u8; CODE_LEN] = letters.try_into().ok()?;
        letters.iter().all(|letter| ALPHABET.contains(letter)).then_some(Self(letters))
    }

    /// The normalized letters, as signed and compared.
    pub fn letters(&self) -> &[u8; CODE_LEN] {
        &self.0
    }

    /// Formats the code for display: `XXXX-XXXX`.
    pub fn formatted(&self) -> String {
        let (left, right) = self.0.split_at(CODE_LEN / 2);
        [left, b"-", right].concat().into_iter().map(char::from).collect()
    }

    /// The key under which `account` finds this code's ticket. It is not keyed, because the account's region need not
    /// have the ticket key. A code that is recovered from it is useless without a session of the account.
    pub fn lookup_digest(&self, account: &AccountId) -> Digest {
        Canonical::new(TAG_LOOKUP).bytes(account.as_bytes()).bytes(&self.0).digest()
    }

    /// The slot of this code's ticket, if the code names no account.
    pub fn slot(&self) -> Slot {
        let digits = self.0.iter().filter_map(|letter| ALPHABET.iter().position(|it| it == letter));
        let number = digits.fold(0, |number, digit| number * RADIX + digit as u64);
        Slot(u16::try_from(number % u64::from(Slot::COUNT)).unwrap_or_default())
    }

    /// The key under which [`Self::slot`] has that ticket. It is not keyed, because any region must compute it.
    pub fn unbound_digest(&self) -> Digest {
        Canonical::new(TAG_LOOKUP).option(None).bytes(&self.0).digest()
    }

    /// Compares two codes in constant time.
    pub fn matches(&self, typed: &Self) -> bool {
        self.0.ct_eq(&typed.0).into()
    }
}

impl TicketKey {
    /// Derives the code of a CODE ticket. Rejection sampling makes the letters uniform.
    pub fn code(&self, ticket: &TicketId) -> Code {
        let first = std::iter::once(hmac(&self.0, &[b"code", ticket.as_bytes()]));
        let later = (1..=u8::MAX).map(|block| hmac(&self.0, &[b"code", ticket.as_bytes(), &[block]]));
        // The first block has too few usable bytes for one ticket in 10^23.
        let letters = first.chain(later).flat_map(|block| block.0).filter(|byte| *byte < UNBIASED_BOUND);
        let mut code = [ALPHABET[0]; CODE_LEN];
        for (position, byte) in code.iter_mut().zip(letters) {
            *position = ALPHABET[usize::from(byte % 20)];
        }
        Code(code)
    }

    /// Derives the code of a ticket that names no account. Read in base 20, it is the ticket's slot modulo 1,024.
    pub fn unbound_code(&self, ticket: &TicketId) -> Code {
        let mac = hmac(&self.0, &[b"unbound-code", ticket.as_bytes()]);
        let secret = u64::from_be_bytes(std::array::from_fn(|at| mac.0[at])) % CODES_PER_SLOT;
        let mut number = secret * u64::from(Slot::COUNT) + u64::from(ticket.slot().0);
        let mut code = [0; CODE_LEN];
        for letter in code.iter_mut().rev() {
            *letter = ALPHABET[usize::try_from(number % RADIX).unwrap_or_default()];
            number /= RADIX;
        }
        Code(code)
    }

    /// The code of a ticket with either kind of typed code.
    pub(crate) fn code_of(&self, ticket: &Ticket) -> Code {
        if ticket.method == Method::UnboundCode { self.unbound_code(&ticket.id) } else { self.code(&ticket.id) }
    }

    /// Identifies a code attempt in the Raft log without revealing it. The digest is keyed, so it cannot be
    /// brute-forced from the log.
    pub fn attempt_digest(&self, ticket: &TicketId, typed: &Code) -> Digest {
        hmac(&self.0, &[b"tried", ticket.as_bytes(), typed.letters()])
    }
}

/// The four-digit number that both screens show, derived from the companion's device key and the ticket.
///
/// It distinguishes concurrent link requests. It does not protect against a malicious cluster, which could generate
/// keys until the digits match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MatchNumber(u16);

impl MatchNumber {
    /// Derives the number: the first 8 bytes of a SHA-256 digest, modulo [`NUMBERS`].
    pub fn of(device_key: &PublicKey, ticket: &TicketId) -> Self {
        let digest = Canonical::new(TAG_NUMBER).bytes(device_key.as_bytes()).bytes(ticket.as_bytes()).digest();
        let mut head = [0; 8];
        head.copy_from_slice(&digest.0[..8]);
        Self(u16::try_from(u64::from_be_bytes(head) % u64::from(NUMBERS)).unwrap_or_default())
    }

    /// Returns `None` unless `number` is below [`NUMBERS`].
    pub fn new(number: u32) -> Option<Self> {
        u16::try_from(number).ok().filter(|number| *number < NUMBERS).map(Self)
    }

    /// Parses exactly four digits.
    pub fn parse(text: &str) -> Option<Self> {
        (text.len() == 4 && text.bytes().all(|b| b.is_ascii_digit())).then(|| text.parse().ok().map(Self)).flatten()
    }

    /// The numeric value, below [`NUMBERS`].
    pub fn number(self) -> u32 {
        self.0.into()
    }
}

impl fmt::Display for MatchNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}", self.0)
    }
}

/// An account's codes, stored in its home region. The record expires once none of its tickets can still be open.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Codes {
    /// The account's latest code. It is announced to the account's devices, and a code that has no [`CodeIndex`]
    /// entry is checked against it.
    pub attached: Option<AttachedCode>,
    /// Tickets that must not be attached, oldest first; at most [`crate::limits::CODES_OVER_MAX`].
    pub over: Vec<TicketId>,
    /// Shard time at which the record is removed.
    pub until_ms: u64,
}

/// A CODE ticket that names this account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachedCode {
    /// The ticket that the code belongs to.
    pub ticket: TicketId,
    /// The device requesting the link, reported to the account's watchers.
    pub requester: Requester,
    /// When it was attached, in the time of the account's shard.
    pub attached_at_ms: u64,
    /// Whether the code has been typed or closed, which decides whether a newer code may replace it.
    pub standing: CodeState,
    /// The ticket's lifetime, if it has terms.
    pub ttl_ms: Option<u64>,
}

impl AttachedCode {
    /// Time after `attached_at_ms` by which the ticket has expired.
    pub fn lifetime_ms(&self) -> u64 {
        self.ttl_ms.unwrap_or(CODE_TICKET_TTL_MS)
    }
}

/// What the account's shard needs to write a [`CodeIndex`] entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CodeLookup {
    /// See [`Code::lookup_digest`].
    pub digest: Digest,
    /// The ticket's lifetime.
    pub ttl_ms: u64,
}

/// Maps one code to its ticket, so that no number of other codes can displace it (I32).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CodeIndex {
    pub ticket: TicketId,
    /// Shard time at which the entry is removed.
    pub until_ms: u64,
}

/// State of an attached code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CodeState {
    /// Not typed yet. A newer code becomes the latest.
    Waiting,
    /// Typed and awaiting approval. It stays the latest.
    Held,
    /// The ticket accepts no more codes. The entry stays so that a late attempt gets the reason. A newer code replaces
    /// it.
    Over,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_ignores_case_and_spacing_and_rejects_other_input() {
        let code = Code::from_letters(b"BCDFGHJK").unwrap();
        assert_eq!(code.formatted(), "BCDF-GHJK");
        for typed in ["BCDF-GHJK", "bcdfghjk", " b c d f - g h j k ", "BcDf--GhJk", "BCDF\u{a0}\u{2013}GHJK"] {
            assert!(Code::parse(typed).is_some_and(|typed| code.matches(&typed)), "{typed}");
        }
        assert!(!code.matches(&Code::parse("BCDF-GHJL").unwrap()));
        let long = "B".repeat(1 << 20);
        for typed in ["", "BCDF-GHJ", "BCDF-GHJKL", "ACDF-GHJK", "1CDF-GHJK", "BCDF_GHJK", "ßCDFGHJK", &long] {
            assert!(Code::parse(typed).is_none(), "{typed}");
        }
    }

    #[test]
    fn letters_are_uniform_at_every_position() {
        let key = TicketKey([7; 32]);
        let mut counts = [[0u32; 20]; CODE_LEN];
        for n in 0u64..20_000 {
            let mut id = [0; 16];
            id[8..].copy_from_slice(&n.to_be_bytes());
            for (position, letter) in key.code(&TicketId(id)).letters().iter().enumerate() {
                counts[position][ALPHABET.iter().position(|l| l == letter).unwrap()] += 1;
            }
        }
        // Each count has mean 1,000 and standard deviation 31. A biased `% 20` would average 1,016 for the first 16
        // letters and 938 for the last four, which the sum over all positions detects.
        assert!(counts.iter().flatten().all(|n| (800..1_200).contains(n)), "{counts:?}");
        let last_four: u32 = counts.iter().flat_map(|at_position| &at_position[16..]).sum();
        assert!((31_200..32_800).contains(&last_four), "expected a fifth of 160,000, got {last_four}");
    }

    #[test]
    fn unbound_code_encodes_its_slot_and_depends_on_the_key() {
        for slot in (0..Slot::COUNT).map(Slot) {
            let mut id = [3; 16];
            id[2..4].copy_from_slice(&slot.0.to_be_bytes());
            let [code, other] = [7, 8].map(|key| TicketKey([key; 32]).unbound_code(&TicketId(id)));
            assert_eq!(Code::parse(&code.formatted()).unwrap().slot(), slot);
            assert_ne!(code.unbound_digest(), other.unbound_digest());
        }
    }

    #[test]
    fn match_number_has_four_digits() {
        let number = MatchNumber::of(&PublicKey::ed25519([1; 32]), &TicketId([2; 16]));
        assert_eq!(MatchNumber::parse(&number.to_string()), Some(number));
        assert_eq!(MatchNumber::new(number.number()), Some(number));
        assert_eq!(MatchNumber::parse("0042").unwrap().to_string(), "0042");
        for text in ["", "42", "00042", "+042", "12a4", "10 0"] {
            assert_eq!(MatchNumber::parse(text), None, "{text}");
        }
        assert_eq!(MatchNumber::new(10_000), None);
    }
}
