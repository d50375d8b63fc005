//! Latency histograms with power-of-two buckets. Adding two of them bucket by bucket merges them exactly.

/// The last bucket ends at 2^23 ms, about 140 minutes, and also takes everything longer.
pub const BUCKETS: usize = 24;

/// The index of the bucket that holds a duration: the least `i` with `ms <= 2^i`.
pub fn bucket(ms: u64) -> usize {
    let bits = u64::BITS - ms.saturating_sub(1).leading_zeros();
    (bits as usize).min(BUCKETS - 1)
}

/// Adds one duration to a histogram.
pub(crate) fn record(buckets: &mut Vec<u64>, ms: u64) {
    let index = bucket(ms);
    buckets.resize(buckets.len().max(index + 1), 0);
    buckets[index] = buckets[index].saturating_add(1);
}

/// Adds the histogram `other` to `sum`.
pub fn add(sum: &mut Vec<u64>, other: &[u64]) {
    if sum.len() < other.len() {
        sum.resize(other.len(), 0);
    }
    for (sum, count) in sum.iter_mut().zip(other) {
        *sum = sum.saturating_add(*count);
    }
}

/// Estimates the quantile `q` (0 to 1) in ms by linear interpolation within its bucket, so that the estimate is within
/// a factor of two. `None` if the histogram is empty.
pub fn quantile_ms(buckets: &[u64], q: f64) -> Option<u64> {
    let total: f64 = buckets.iter().map(|count| *count as f64).sum();
    let mut rank = q.clamp(0.0, 1.0) * total;
    let mut estimate = None;
    for (index, count) in buckets.iter().enumerate().filter(|(_, count)| **count > 0) {
        let count = *count as f64;
        let upper = 1_u64 << index.min(62);
        let lower = upper / 2;
        estimate = Some(lower + ((upper - lower) as f64 * (rank / count).min(1.0)).ceil() as u64);
        if rank <= count {
            break;
        }
        rank -= count;
    }
    estimate
}
