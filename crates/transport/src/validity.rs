//! The dates of X.509 certificates, which rustls checks but does not expose.

use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::time::ASN1Time;

/// The period in which all certificates of a file are valid, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The first second.
    pub not_before_s: u64,
    /// The last second.
    pub not_after_s: u64,
}

impl Validity {
    /// The end of the year 9999, the latest date of X.509.
    pub const NEVER_S: u64 = 253_402_300_799;

    /// Skips a certificate that cannot be parsed, as a store of CAs does.
    pub(crate) fn from_certificates(certificates: &[CertificateDer<'_>]) -> Self {
        let mut all = Self { not_before_s: 0, not_after_s: Self::NEVER_S };
        for one in certificates.iter().filter_map(|certificate| parse(certificate)) {
            all.not_before_s = all.not_before_s.max(one.not_before_s);
            all.not_after_s = all.not_after_s.min(one.not_after_s);
        }
        all
    }

    pub(crate) fn is_current(self) -> bool {
        (self.not_before_s..=self.not_after_s).contains(&UnixTime::now().as_secs())
    }

    /// A phrase such as "has expired", unless the certificates are valid for the next 14 days. It changes once a day.
    #[must_use]
    pub fn warning(self) -> Option<String> {
        self.warning_at(UnixTime::now().as_secs())
    }

    fn warning_at(self, now_s: u64) -> Option<String> {
        if now_s < self.not_before_s {
            return Some("is not valid yet".to_owned());
        }

        match self.not_after_s.checked_sub(now_s).map(|left_s| left_s.div_ceil(DAY_S)) {
            None => Some("has expired".to_owned()),
            Some(0..=1) => Some("expires within a day".to_owned()),
            Some(days @ 2..=WARNING_DAYS) => Some(format!("expires within {days} days")),
            Some(_) => None,
        }
    }
}

fn parse(certificate: &[u8]) -> Option<Validity> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let seconds = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0);
    let dates = parsed.validity();
    Some(Validity { not_before_s: seconds(dates.not_before), not_after_s: seconds(dates.not_after) })
}

const DAY_S: u64 = 24 * 3600;
/// Leaves time to replace a certificate by hand.
const WARNING_DAYS: u64 = 14;

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::{CertificateDer, DAY_S, Validity};

    fn certificate(years: std::ops::Range<i32>) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.not_before = date_time_ymd(years.start, 1, 1);
        params.not_after = date_time_ymd(years.end, 1, 1);
        params.self_signed(&KeyPair::generate().expect("a key")).expect("signed").into()
    }

    #[test]
    fn chain_is_valid_while_all_its_certificates_are() {
        // Dates from 2050 on have another encoding.
        let chain = [certificate(2020..2070), vec![0x30, 0x05].into(), certificate(1960..2060)];
        let expected = Validity { not_before_s: 1_577_836_800, not_after_s: 2_840_140_800 };
        assert_eq!(Validity::from_certificates(&chain), expected);
    }

    #[test]
    fn warning_starts_14_days_before_expiry() {
        let validity = Validity { not_before_s: 1, not_after_s: 20 * DAY_S };
        for (now_s, expected) in [
            (0, Some("is not valid yet")),
            (6 * DAY_S - 1, None),
            (6 * DAY_S, Some("expires within 14 days")),
            (20 * DAY_S, Some("expires within a day")),
            (20 * DAY_S + 1, Some("has expired")),
        ] {
            assert_eq!(validity.warning_at(now_s).as_deref(), expected, "{now_s}");
        }
    }
}
