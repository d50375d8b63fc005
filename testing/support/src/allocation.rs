//! Assertions that bound the memory a decoder allocates.

/// Bytes allowed per input byte. An empty message in a list takes two bytes and decodes to a whole struct, in a vector
/// that doubles and is copied as it grows.
const PER_BYTE: u64 = 1_024;
/// Bytes allowed regardless of input size.
const CONSTANT: u64 = 16 * 1_024;

/// Runs `decode` and panics if its peak allocation exceeds a linear bound in the length of `bytes`.
pub fn bounded<T>(bytes: &[u8], decode: impl FnOnce() -> T) -> T {
    within(PER_BYTE, bytes, decode)
}

/// Like [`bounded`], but allows `per_byte` bytes per input byte.
pub fn within<T>(per_byte: u64, bytes: &[u8], decode: impl FnOnce() -> T) -> T {
    let mut value = None;
    let taken = allocation_counter::measure(|| value = Some(decode())).bytes_max;
    let most = CONSTANT + per_byte * u64::try_from(bytes.len()).unwrap();
    assert!(taken <= most, "peak allocation was {taken} bytes while decoding {} bytes", bytes.len());
    value.unwrap()
}
