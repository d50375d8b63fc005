//! The period in which a certificate chain is valid, and when to warn of its end.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_cert::Certificate;
use x509_cert::der::{DateTime, Decode as _};

use super::material::{Error, Files};

/// Warnings start in the last fifth of a certificate's lifetime, after cert-manager (a third) and SPIRE (half) would
/// have renewed it.
const WARNING_LIFETIME_DIVISOR: u64 = 5;
const CA: &str = "the CA certificate";
const WARNING_AHEAD_S_MAX: u64 = 30 * 24 * 60 * 60;

/// One certificate's validity period in Unix seconds, both ends included.
#[derive(Clone, Debug)]
struct Period {
    file: PathBuf,
    /// The kind and subject of the certificate, for messages.
    name: String,
    not_before: u64,
    not_after: u64,
}

impl Period {
    /// `None` for the rare encodings that TLS accepts although RFC 5280 forbids them.
    fn of(certificate: &CertificateDer<'_>, kind: &str, file: &Path) -> Option<Self> {
        let fields = Certificate::from_der(certificate).ok()?.tbs_certificate;
        let name = if fields.subject.is_empty() { kind.to_owned() } else { format!("{kind} `{}`", fields.subject) };
        let [not_before, not_after] =
            [fields.validity.not_before, fields.validity.not_after].map(|time| time.to_unix_duration().as_secs());
        Some(Self { file: file.to_owned(), name, not_before, not_after })
    }

    fn check(&self, now: u64) -> Result<(), Error> {
        if (self.not_before..=self.not_after).contains(&now) {
            return Ok(());
        }
        let cause = if now > self.not_after { expired(self.not_after) } else { not_valid_yet(self.not_before) };
        Err(Error::File { path: self.file.clone(), why: format!("{} {cause}", self.name) })
    }

    fn is_ending(&self, now: u64) -> bool {
        let lifetime = self.not_after.saturating_sub(self.not_before);
        let ahead = (lifetime / WARNING_LIFETIME_DIVISOR).min(WARNING_AHEAD_S_MAX);
        self.not_after.checked_sub(now).is_some_and(|left| left <= ahead)
    }
}

/// When a certificate chain stops being valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// The first expiry in the chain, in Unix seconds.
    pub not_after: u64,
    /// Whether a certificate is due for renewal, or has expired.
    pub is_due: bool,
}

impl Expiry {
    /// The expiry of a chain, which is not verified. `None` if no certificate's dates can be read.
    pub fn of_chain(chain: &[CertificateDer<'_>], now: UnixTime) -> Option<Self> {
        let periods = chain.iter().filter_map(|certificate| Period::of(certificate, "", Path::new("")));
        Validity(periods.collect()).expiry(now.as_secs())
    }
}

/// The periods of the certificates from the leaf to its CA.
#[derive(Clone, Debug, Default)]
pub(super) struct Validity(Vec<Period>);

impl Validity {
    /// Finds the path from `chain` to one of `roots` that stays valid the longest. During a rotation the files can hold
    /// several, as well as expired certificates that no path needs.
    pub(super) fn of(
        chain: &[CertificateDer<'_>],
        roots: &[CertificateDer<'_>],
        files: &Files,
        provider: &CryptoProvider,
        now: UnixTime,
    ) -> Self {
        let Some((leaf, intermediates)) = chain.split_first() else { return Self::default() };
        let Ok(end_entity) = EndEntityCert::try_from(leaf) else { return Self::default() };
        let paths = RefCell::new(Vec::new());
        for root in roots {
            let Ok(anchor) = webpki::anchor_from_trusted_cert(root) else { continue };
            let record = |path: &VerifiedPath<'_>| {
                let mut periods = Vec::from_iter(Period::of(leaf, "the certificate", &files.certificate));
                for issuer in path.intermediate_certificates() {
                    periods.extend(Period::of(&issuer.der(), "the intermediate certificate", &files.certificate));
                }
                // webpki ignores the dates of a CA, but OpenSSL and Go clients do not.
                periods.extend(Period::of(root, CA, &files.trust));
                paths.borrow_mut().push(Self(periods));
                // Rejecting the path continues the search.
                Err(webpki::Error::UnknownIssuer)
            };
            let algorithms = provider.signature_verification_algorithms.all;
            let usage = KeyUsage::client_auth();
            let _ = end_entity.verify_for_usage(algorithms, &[anchor], intermediates, now, usage, None, Some(&record));
        }
        let rank = |path: &Self| (path.check(now.as_secs()).is_ok(), path.not_after());
        paths.into_inner().into_iter().max_by_key(rank).unwrap_or_default()
    }

    /// When the first certificate expires, in Unix seconds.
    pub(super) fn not_after(&self) -> Option<u64> {
        self.0.iter().map(|period| period.not_after).min()
    }

    pub(super) fn expiry(&self, now: u64) -> Option<Expiry> {
        let not_after = self.not_after()?;
        Some(Expiry { not_after, is_due: now > not_after || self.0.iter().any(|period| period.is_ending(now)) })
    }

    /// Fails unless every certificate is valid at `now`.
    pub(super) fn check(&self, now: u64) -> Result<(), Error> {
        self.0.iter().try_for_each(|period| period.check(now))
    }

    /// Like [`Self::check`], but without the CA, whose dates Kindred's own processes ignore.
    pub(super) fn check_below_ca(&self, now: u64) -> Result<(), Error> {
        self.0.iter().filter(|period| !period.name.starts_with(CA)).try_for_each(|period| period.check(now))
    }

    /// The warning for a CA that is not valid, or for the first certificate that expires soon.
    pub(super) fn warning(&self, now: u64) -> Option<ExpiryWarning> {
        if let (Err(error), Ok(())) = (self.check(now), self.check_below_ca(now)) {
            return Some(ExpiryWarning { message: format!("{error}; OpenSSL and Go clients refuse it"), urgency: 0 });
        }
        let period = self.0.iter().filter(|period| period.is_ending(now)).min_by_key(|period| period.not_after)?;
        let file = period.file.display();
        let end = timestamp(period.not_after);
        let minutes_left = (period.not_after - now) / 60;
        Some(ExpiryWarning {
            message: format!("{file}: {} expires at {end}; renew it before then", period.name),
            urgency: minutes_left.leading_zeros(),
        })
    }
}

/// Changes each time the remaining time halves, so that logging every change gives at most 17 lines per certificate.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ExpiryWarning {
    pub(super) message: String,
    urgency: u32,
}

pub(super) fn expired(not_after: u64) -> String {
    format!("expired at {}; replace it with a renewed certificate", timestamp(not_after))
}

pub(super) fn not_valid_yet(not_before: u64) -> String {
    format!("is not valid before {}; check this machine's clock, or wait", timestamp(not_before))
}

fn timestamp(unix_s: u64) -> String {
    let time = DateTime::from_unix_duration(Duration::from_secs(unix_s));
    time.map_or_else(|_| format!("Unix time {unix_s}"), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 60 * 60;
    const DAY: u64 = 24 * HOUR;

    fn valid_for(lifetime: u64) -> Validity {
        let name = "the certificate".into();
        Validity(vec![Period { file: "a.pem".into(), name, not_before: DAY, not_after: DAY + lifetime }])
    }

    #[test]
    fn both_ends_of_the_period_are_valid() {
        let check = |now| valid_for(HOUR).check(now).map_err(|error| error.to_string());
        assert_eq!((check(DAY), check(DAY + HOUR)), (Ok(()), Ok(())));
        assert!(check(DAY - 1).unwrap_err().starts_with("a.pem: the certificate is not valid before 1970-01-02T00"));
        assert!(check(DAY + HOUR + 1).unwrap_err().starts_with("a.pem: the certificate expired at 1970-01-02T01:00"));
    }

    #[test]
    fn a_certificate_stays_due_after_it_has_expired() {
        let is_due = |now| valid_for(HOUR).expiry(now).unwrap().is_due;
        assert_eq!([DAY, DAY + HOUR - 60, 2 * DAY].map(is_due), [false, true, true]);
    }

    #[test]
    fn warnings_scale_with_the_lifetime_and_are_few() {
        for (lifetime, ahead, count) in [(HOUR, 12 * 60, 5), (365 * DAY, 30 * DAY, 17)] {
            let validity = valid_for(lifetime);
            let end = DAY + lifetime;
            assert_eq!((validity.warning(end - ahead - 1), validity.warning(end + 1)), (None, None));
            let mut warnings: Vec<_> = (end - ahead..=end).step_by(60).map(|now| validity.warning(now)).collect();
            warnings.dedup();
            assert_eq!(warnings.iter().flatten().count(), count);
        }
    }
}
