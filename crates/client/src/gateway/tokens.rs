//! Cache of verified tokens: a hit costs a memory read instead of a signature check. It holds one token per session,
//! because a device stops using its old token after a renewal.
//!
//! ```text
//!   session id in the token ─► session hash ─► bucket ─► probe 16 lines; usually the first or second matches
//!               whole token ─► keyed token hash ───────► compare with the hash in the line
//! ```
//!
//! Each entry fills one 64-byte cache line and is guarded by a seqlock, so readers take no lock and write nothing.
//! **Invariant:** a lookup matches only on the hash of the whole verified token, and never returns a torn entry.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering, fence};

use parking_lot::{Mutex, MutexGuard};
use kindred_core::env::Env;
use kindred_core::id::SessionId;
use kindred_wire::token::{Subject, part_of, session_part};
use zerocopy::FromZeros as _;

use super::fetch::fetch;
use super::tag::{TokenHash, TokenHasher};

/// Words per line: the seqlock counter, the token hash (2), the session id (2), expiry, signer and session hash.
const LINE: usize = 8;
const STAMP: usize = 0;
const TAG: usize = 1;
const SESSION: usize = 3;
const EXPIRES: usize = 5;
/// The signing key's number and the account's position in the token; 0 in a free line.
const SIGNED: usize = 6;
const PLACE: usize = 7;
type Line = [AtomicU64; LINE];
/// Lines probed per lookup.
const NEAR: usize = 16;
/// Lines prefetched per lookup. Nearly all hits are within them.
const FETCHED: usize = 2;
/// At this load factor, only one token in thousands finds no free line.
const LINES_PER_TOKEN: usize = 2;
/// Beyond any machine's memory.
const TOKENS_MAX: usize = 1 << 32;
/// The table starts with between this many and twice as many buckets in use.
const PLACES_MIN: usize = 4_096;
/// Lines rehashed per insertion. Two would just finish before the table doubles again.
const SETTLED_AT_ONCE: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) session: SessionId,
    pub(crate) expires_s: u64,
    /// The signing key's number; never 0.
    pub(crate) signer: u32,
    pub(crate) subject: Subject,
}

/// An unkeyed hash of a session id. It is uniform because session ids are random.
pub(crate) type Place = u64;

/// Hashes the session id in a token's text without parsing it. Arbitrary for other input.
pub(crate) fn place_in(token: &str) -> Place {
    spread(session_part(token))
}

/// The same hash from a session id. It matches that of any token a node issued for the session.
pub(crate) fn place_of(session: &SessionId) -> Place {
    spread(&part_of(session))
}

/// The two hashes that locate and identify a token.
#[derive(Clone, Copy)]
pub(crate) struct At {
    place: Place,
    tag: TokenHash,
}

pub(crate) struct Tokens {
    tagger: TokenHasher,
    /// All lines, contiguous. The operating system commits each page on its first write.
    words: Vec<AtomicU64>,
    /// Words of padding that align the first line to a cache line.
    skipped: usize,
    places_max: usize,
    /// The table uses `buckets_max >> shift` buckets. The shift decreases as the table fills.
    halved: AtomicU32,
    /// Serializes writers.
    writing: Mutex<Writing>,
}

#[derive(Default)]
struct Writing {
    taken: usize,
    /// The number of leading lines that may still be placed for the previous table size.
    unsettled: usize,
}

impl Tokens {
    pub(crate) fn new(tokens_max: usize, env: &Env) -> Self {
        let places_max = tokens_max.clamp(1, TOKENS_MAX) * LINES_PER_TOKEN;
        let count = (places_max + NEAR + 1) * LINE;
        let words = AtomicU64::new_vec_zeroed(count);
        let words = words.unwrap_or_else(|_| (0..count).map(|_| AtomicU64::new(0)).collect());
        Self {
            tagger: TokenHasher::new(env),
            skipped: words.as_ptr().align_offset(LINE * size_of::<u64>()).min(LINE),
            words,
            places_max,
            halved: AtomicU32::new((places_max / PLACES_MIN).checked_ilog2().unwrap_or_default()),
            writing: Mutex::default(),
        }
    }

    /// Prefetches the token's bucket while it hashes the token.
    pub(crate) fn at(&self, place: Place, token: &str) -> At {
        let near = self.near(place, self.halved.load(Ordering::Relaxed));
        near.iter().take(FETCHED).for_each(|line| fetch(&line[TAG]));
        At { place, tag: self.tagger.hash(token) }
    }

    pub(crate) fn get(&self, at: At) -> Option<Known> {
        let halved = self.halved.load(Ordering::Relaxed);
        let found = |halved| self.near(at.place, halved).iter().find_map(|line| read(line, at.tag));
        // An entry that is not rehashed yet is in its bucket for half the table size.
        found(halved).or_else(|| found(halved + 1))
    }

    /// Inserts a token. It replaces the session's previous token, or else takes a free or expired line, or else evicts
    /// the entry that expires first.
    pub(crate) fn put(&self, at: At, known: &Known, now_s: u64) {
        let mut writing = self.writing.lock();
        let halved = self.halved.load(Ordering::Relaxed);
        let ([low, high], session) = (halves(at.tag), halves(u128::from_be_bytes(known.session.0)));
        let line = self.best(at.place, halved, session, now_s);
        writing.taken += usize::from(!is_taken(line));
        let signed = u64::from(known.signer) << 32 | u64::from(known.subject.pack());
        write(line, [low, high, session[0], session[1], known.expires_s, signed, at.place]);
        for _ in 0..SETTLED_AT_ONCE {
            self.settle(&mut writing, halved, now_s);
        }
        if halved > 0 && writing.taken * LINES_PER_TOKEN > self.places(halved) {
            self.halved.store(halved - 1, Ordering::Relaxed);
            writing.unsettled = self.places(halved) + NEAR;
        }
    }

    /// Moves one line to its bucket for the current table size. Works from the last line down, because entries move up
    /// and must land where rehashing is finished.
    fn settle(&self, writing: &mut Writing, halved: u32, now_s: u64) {
        let Some(at) = writing.unsettled.checked_sub(1) else { return };
        writing.unsettled = at;
        let line = &self.lines()[at];
        let [_, words @ ..] = line.each_ref().map(|word| word.load(Ordering::Relaxed));
        let (place, session) = (words[PLACE - 1], [words[SESSION - 1], words[SESSION]]);
        let from = self.place(place, halved);
        if !is_taken(line) || (from..from + NEAR).contains(&at) {
            return;
        }
        let better = self.best(place, halved, session, now_s);
        if is_taken(better) {
            writing.taken -= 1;
        }
        // The session may already have a newer token there.
        if session_in(better) != session {
            write(better, words);
        }
        write(line, [0; LINE - 1]);
    }

    /// The session's own line in the probe window, or else the best one to overwrite.
    fn best(&self, place: u64, halved: u32, session: [u64; 2], now_s: u64) -> &Line {
        let near = self.near(place, halved);
        let cost = |line: &&Line| match session_in(line) == session {
            true => 0,
            false => line[EXPIRES].load(Ordering::Relaxed).max(now_s).max(1),
        };
        near.iter().min_by_key(cost).unwrap_or(&near[0])
    }

    fn lines(&self) -> &[Line] {
        self.words[self.skipped..].as_chunks().0
    }

    /// The lines that may hold a token with this session hash.
    fn near(&self, place: u64, halved: u32) -> &[Line] {
        let from = self.place(place, halved);
        &self.lines()[from..from + NEAR]
    }

    fn place(&self, place: u64, halved: u32) -> usize {
        ((u128::from(place) * self.places(halved) as u128) >> 64) as usize
    }

    fn places(&self, halved: u32) -> usize {
        self.places_max.checked_shr(halved).unwrap_or_default()
    }

    pub(crate) fn len(&self) -> usize {
        self.writing.lock().taken
    }
}

fn is_taken(line: &Line) -> bool {
    line[SIGNED].load(Ordering::Relaxed) != 0
}

fn session_in(line: &Line) -> [u64; 2] {
    [SESSION, SESSION + 1].map(|at| line[at].load(Ordering::Relaxed))
}

/// Returns the entry if the token hash matches and no write overlapped the read.
fn read(line: &Line, tag: TokenHash) -> Option<Known> {
    let tag = halves(tag);
    if line[TAG].load(Ordering::Relaxed) != tag[0] {
        return None;
    }
    let stamp = line[STAMP].load(Ordering::Acquire);
    let [_, low, high, first, last, expires_s, signed, _] = line.each_ref().map(|word| word.load(Ordering::Relaxed));
    fence(Ordering::Acquire);
    let is_whole = stamp.is_multiple_of(2) && line[STAMP].load(Ordering::Relaxed) == stamp;
    (is_whole && [low, high] == tag && signed > 0).then(|| Known {
        session: SessionId((u128::from(last) << 64 | u128::from(first)).to_be_bytes()),
        expires_s,
        signer: (signed >> 32) as u32,
        subject: Subject::unpack(signed as u32),
    })
}

/// Seqlock write; the caller holds the writer lock. An overlapping reader sees an odd or changed counter.
fn write(line: &Line, words: [u64; LINE - 1]) {
    let odd = line[STAMP].load(Ordering::Relaxed) | 1;
    line[STAMP].store(odd, Ordering::Relaxed);
    fence(Ordering::Release);
    for (word, value) in line[TAG..].iter().zip(words) {
        word.store(value, Ordering::Relaxed);
    }
    line[STAMP].store(odd.wrapping_add(1), Ordering::Release);
}

fn halves(whole: u128) -> [u64; 2] {
    [whole as u64, (whole >> 64) as u64]
}

/// Mixes the encoded session id, whose entropy is spread thinly over its characters.
fn spread(part: &[u8; 48]) -> u64 {
    const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
    let (words, _) = part.as_chunks();
    let mix = |sum: u64, word: &[u8; 8]| (sum.rotate_left(32) ^ u64::from_le_bytes(*word)).wrapping_mul(ODD);
    words.iter().fold(0, mix)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;

    const HOUR_S: u64 = 3_600;

    /// A token for `session` and its cache entry.
    fn token(session: u64, number: u64) -> (String, Known) {
        let known = Known {
            session: SessionId(u128::from(session).to_be_bytes()),
            expires_s: HOUR_S + number,
            signer: 1 + session as u32,
            subject: Subject::unpack(number as u32),
        };
        (format!("header.claims: {session:048}, {number}"), known)
    }

    fn at(tokens: &Tokens, text: &str) -> At {
        tokens.at(place_in(text), text)
    }

    fn put(tokens: &Tokens, session: u64, number: u64, now_s: u64) {
        let (text, known) = token(session, number);
        tokens.put(at(tokens, &text), &known, now_s);
    }

    fn has(tokens: &Tokens, session: u64, number: u64) -> bool {
        let (text, known) = token(session, number);
        let found = tokens.get(at(tokens, &text));
        assert!(found.is_none_or(|found| found == known));
        found.is_some()
    }

    #[test]
    fn it_grows_forgets_hardly_anybody_and_then_whoever_is_out_of_time_first() {
        const MAX: u64 = 20_000;
        let tokens = Tokens::new(MAX as usize, &crate::env::real());
        (0..MAX).for_each(|session| put(&tokens, session, 7, 0));
        let kept = (0..MAX).filter(|session| has(&tokens, *session, 7)).count();
        assert!(kept > MAX as usize - 100 && kept <= tokens.len(), "{kept}");
        assert_eq!(tokens.halved.load(Ordering::Relaxed), 0);
        // Two hours later, new tokens mostly reuse the expired lines.
        (MAX..2 * MAX).for_each(|session| put(&tokens, session, 2 * HOUR_S, 2 * HOUR_S));
        let kept = (MAX..2 * MAX).filter(|session| has(&tokens, *session, 2 * HOUR_S)).count();
        assert!(kept > MAX as usize - 100, "{kept}");
        assert!(tokens.len() < 17 * MAX as usize / 10, "{}", tokens.len());
    }

    #[test]
    fn a_device_that_has_renewed_its_token_takes_one_line() {
        let tokens = Tokens::new(100, &crate::env::real());
        (0..50).for_each(|number| put(&tokens, 1, number, 0));
        assert_eq!((tokens.len(), has(&tokens, 1, 49), has(&tokens, 1, 48)), (1, true, false));
    }

    #[test]
    fn no_other_text_is_taken_for_the_one_that_was_verified() {
        let tokens = Tokens::new(100, &crate::env::real());
        let (text, known) = token(1, 1);
        tokens.put(at(&tokens, &text), &known, 0);
        for cut in 0..text.len() {
            let (head, tail) = text.split_at(cut);
            for other in [format!("{head}\0{}", &tail[1..]), format!("{head}{}", &tail[1..]), format!("{head}\0{tail}")]
            {
                assert_eq!(tokens.get(at(&tokens, &other)), None, "{other:?}");
            }
        }
        assert_eq!(tokens.get(at(&tokens, &format!("{text}\0"))), None);
        assert_eq!(tokens.get(at(&tokens, &text)), Some(known));
    }

    #[test]
    fn a_line_that_is_being_written_is_read_whole_or_not_at_all() {
        let tokens = Tokens::new(1, &crate::env::real());
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // There are fewer lines than sessions, so entries evict each other.
                (0..200_000).for_each(|n| put(&tokens, n % 40, n % 3, 0));
                is_over.store(true, Ordering::Relaxed);
            });
            while !is_over.load(Ordering::Relaxed) {
                (0..40).for_each(|session| _ = has(&tokens, session, 1));
            }
        });
    }
}
