//! The cluster generation number, which each disaster recovery increments.

use bytes::{Bytes, BytesMut};

use crate::base::codec::{Compact, Malformed, compact_struct};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Incarnation {
    /// Number of recoveries so far.
    pub number: u64,
    /// A random value that distinguishes two independent recoveries with the same `number`.
    pub tag: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Incarnations {
    /// The incarnation that the data directory belongs to.
    pub own: Incarnation,
    /// The latest incarnation that this node knows of.
    pub latest: Incarnation,
}

impl Incarnations {
    pub(crate) fn new(own: Incarnation) -> Self {
        Self { own, latest: own }
    }

    /// Whether the cluster was recovered without this data directory.
    pub fn is_fenced(&self) -> bool {
        self.latest.number > self.own.number
    }
}

compact_struct!(Incarnation: number, tag);

/// Encodes `own`, then `latest`. Writes nothing before the first recovery, so it must be a message's last field.
impl Compact for Incarnations {
    fn write_to(&self, out: &mut BytesMut) {
        if *self != Self::default() {
            self.own.write_to(out);
            self.latest.write_to(out);
        }
    }
    fn read_from(input: &mut Bytes) -> Result<Self, Malformed> {
        if input.is_empty() {
            return Ok(Self::default());
        }
        Ok(Self { own: Incarnation::read_from(input)?, latest: Incarnation::read_from(input)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_empty_before_first_recovery() {
        assert_eq!(Incarnations::default().encode(), Bytes::new());
        let first = Incarnation { number: 1, tag: 9 };
        for incarnations in [
            Incarnations::default(),
            Incarnations::new(first),
            Incarnations { latest: first, ..Incarnations::default() },
        ] {
            assert_eq!(Incarnations::decode(incarnations.encode()), Ok(incarnations));
        }
        assert!(Incarnations::decode(Bytes::from_static(&[0; 31])).is_err());
    }

    #[test]
    fn only_a_later_incarnation_fences() {
        let [one, other, later] = [(1, 5), (1, 6), (2, 1)].map(|(number, tag)| Incarnation { number, tag });
        assert!(!Incarnations::new(one).is_fenced() && !Incarnations { own: one, latest: other }.is_fenced());
        assert!(Incarnations { own: one, latest: later }.is_fenced());
    }
}
