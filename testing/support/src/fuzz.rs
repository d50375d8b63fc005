//! Mutation fuzzer for decoders. Seeds are fixed, so failures are reproducible. `FUZZ_ROUNDS` multiplies the number of
//! iterations and `FUZZ_SEED` selects a different run (see `make fuzz`). `scripts/fuzz` adds coverage guidance.

/// The splitmix64 generator.
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        let run = u64::try_from(number("FUZZ_SEED").unwrap_or(0)).unwrap();
        Self(seed ^ run.wrapping_mul(0x2545_F491_4F6C_DD1D))
    }

    #[expect(clippy::should_implement_trait, reason = "the sequence never ends")]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % u64::try_from(end.max(1)).unwrap()).unwrap()
    }
}

pub fn rounds(base: usize) -> usize {
    base * number("FUZZ_ROUNDS").unwrap_or(1)
}

fn number(variable: &str) -> Option<usize> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap())
}

/// Boundary values that commonly break decoders.
const EDGES: [u64; 9] = [0, 1, 0x7F, 0x80, 0xFF, 0xFFFF, 0x7FFF_FFFF, 0xFFFF_FFFF, u64::MAX];
const BYTES_MAX: usize = 64 * 1024;

pub struct Mutator {
    random: Random,
    samples: Vec<Vec<u8>>,
}

impl Mutator {
    pub fn new(seed: u64, samples: Vec<Vec<u8>>) -> Self {
        assert!(!samples.is_empty());
        Self { random: Random::new(seed), samples }
    }

    /// Returns a random sample with one to four mutations.
    pub fn mutated(&mut self) -> Vec<u8> {
        let mut bytes = self.sample();
        for _ in 0..=self.random.below(4) {
            self.change(&mut bytes);
            bytes.truncate(BYTES_MAX);
        }
        bytes
    }

    fn sample(&mut self) -> Vec<u8> {
        let at = self.random.below(self.samples.len());
        self.samples[at].clone()
    }

    fn change(&mut self, bytes: &mut Vec<u8>) {
        let at = self.random.below(bytes.len());
        let len = bytes.len();
        match self.random.below(9) {
            0 if len > 0 => bytes[at] ^= 1 << self.random.below(8),
            1 if len > 0 => bytes[at] = self.random.next().to_le_bytes()[0],
            2 => bytes.truncate(at),
            3 => drop(bytes.drain(..at)),
            4 => {
                let end = (at + 1 + self.random.below(16)).min(len);
                let copy = bytes[at.min(end)..end].to_vec();
                bytes.splice(at..at, copy);
            }
            5 => {
                let other = self.sample();
                let from = self.random.below(other.len());
                bytes.truncate(at);
                bytes.extend_from_slice(&other[from.min(other.len())..]);
            }
            6 => self.edge(bytes, at),
            7 => {
                let edge = EDGES[self.random.below(EDGES.len())];
                bytes.splice(at..(at + 1).min(len), varint(edge));
            }
            _ => {
                let noise: Vec<_> = (0..self.random.below(24)).map(|_| self.random.next().to_le_bytes()[0]).collect();
                bytes.splice(at..at, noise);
            }
        }
    }

    /// Overwrites 1, 2, 4 or 8 bytes at `at` with a boundary value, in either byte order.
    fn edge(&mut self, bytes: &mut [u8], at: usize) {
        let width = 1 << self.random.below(4);
        let edge = EDGES[self.random.below(EDGES.len())].to_be_bytes();
        let is_big = self.random.below(2) == 0;
        let rest = &edge[8 - width..];
        for (n, byte) in bytes.iter_mut().skip(at).take(width).enumerate() {
            *byte = if is_big { rest[n] } else { rest[width - 1 - n] };
        }
    }
}

fn varint(mut number: u64) -> Vec<u8> {
    let mut out = Vec::new();
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
    out
}

// SAFETY: coverage.c defines the function with this signature, and it only reads a thread-local counter.
#[cfg(kindred_guided)]
#[expect(unsafe_code)]
unsafe extern "C" {
    safe fn kindred_reached_edges() -> u64;
}

/// A build without instrumentation sees no coverage.
#[cfg(not(kindred_guided))]
fn kindred_reached_edges() -> u64 {
    0
}

/// An input that is printed if its check panics.
struct Input(Vec<u8>);

impl Drop for Input {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the fuzzed input was b\"{}\"", self.0.escape_ascii());
        }
    }
}

/// Calls `check` on `rounds(base)` mutations of `samples`. A mutation that reaches new code becomes a sample.
pub fn run(seed: u64, samples: Vec<Vec<u8>>, base: usize, mut check: impl FnMut(&[u8])) {
    let mut mutator = Mutator::new(seed, samples);
    for _ in 0..rounds(base) {
        let input = Input(mutator.mutated());
        let reached = kindred_reached_edges();
        check(&input.0);
        if kindred_reached_edges() > reached {
            mutator.samples.push(input.0.clone());
        }
    }
}

/// Like [`run`], for text. Invalid UTF-8 becomes U+FFFD.
pub fn run_text(seed: u64, samples: &[&str], base: usize, mut check: impl FnMut(&str)) {
    let samples = samples.iter().map(|text| text.as_bytes().to_vec()).collect();
    run(seed, samples, base, |bytes| check(&String::from_utf8_lossy(bytes)));
}

/// Like [`run`], for a parser of files. It must accept `valid`, and explain each refusal.
pub fn run_file(seed: u64, valid: &[u8], base: usize, read: impl Fn(&std::path::Path) -> anyhow::Result<()>) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    std::fs::write(&path, valid).unwrap();
    read(&path).unwrap();
    run(seed, vec![valid.to_vec()], base, |bytes| {
        std::fs::write(&path, bytes).unwrap();
        if let Err(error) = read(&path) {
            assert!(!format!("{error:#}").is_empty());
        }
    });
}
