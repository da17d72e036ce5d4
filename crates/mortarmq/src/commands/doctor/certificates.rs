//! Checks of the dates of certificates, in files or in use by a broker.

use std::time::Duration;

use mortarmq_admin_api::CertificateStatus;
use mortarmq_transport::Validity;

use super::Row;

/// Checks the certificates that a broker has loaded from one file.
pub(super) fn in_use(status: &CertificateStatus) -> Row {
    let name = &status.name;
    let check = match name.as_str() {
        "peer_tls_cert" => "peer_tls",
        "peer_tls_ca" => "peer_tls_ca",
        _ => "tls",
    };
    let validity = Validity { not_before_s: status.not_before, not_after_s: status.not_after };

    // `humantime` cannot format a year after 9999.
    let end = std::time::UNIX_EPOCH + Duration::from_secs(status.not_after.min(Validity::NEVER_S));
    let detail = format!("the {name} in use is valid until {}", humantime::format_rfc3339_seconds(end));
    if status.reload_failed {
        let detail = format!("the files have changed but cannot be loaded; {detail}");
        return Row::finding(check, detail, "mortarmq doctor --config FILE      (on the node, or see its log)");
    }
    expiry(check, name, validity).unwrap_or_else(|| Row::ok(check, detail))
}

/// A finding, unless the certificates of the configuration key `name` are valid for long enough.
pub(super) fn expiry(check: &'static str, name: &str, validity: Validity) -> Option<Row> {
    let detail = format!("a certificate in {name} {}", validity.warning()?);
    Some(Row::finding(check, detail, format!("replace the file that {name} names; a running node reloads it")))
}
