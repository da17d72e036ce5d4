//! The names in a certificate: whether they match a host, and whether a CA may issue them.

use std::net::IpAddr;

use x509_parser::prelude::{GeneralName, GeneralSubtree, NameConstraints, X509Certificate, X509Name};

/// Whether a certificate names a host. Its common name counts only if it has no alternative name of the host's kind.
pub(super) fn has_name(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let octets = octets(host);
    let is_host = |pattern: &str| matches_host(pattern, host);

    let Ok(alternatives) = certificate.subject_alternative_name() else { return false };
    let mut has_own_kind = false;
    for name in alternatives.iter().flat_map(|names| &names.value.general_names) {
        match name {
            GeneralName::DNSName(pattern) if is_host(pattern) => return true,
            GeneralName::IPAddress(address) if octets.as_deref() == Some(address) => return true,
            GeneralName::DNSName(_) => has_own_kind |= octets.is_none(),
            GeneralName::IPAddress(_) => has_own_kind |= octets.is_some(),
            _ => {}
        }
    }
    !has_own_kind && common_name(certificate).is_some_and(is_host)
}

/// Whether a CA's constraints allow the host names, addresses and subjects in a chain that starts with the server's certificate.
///
/// # Source
/// RFC 5280, section 4.2.1.10.
pub(super) fn are_permitted(chain: &[&X509Certificate<'_>], constraints: &NameConstraints<'_>) -> bool {
    let mut names = Vec::new();
    for certificate in chain {
        let Ok(alternatives) = certificate.subject_alternative_name() else { return false };
        names.extend(alternatives.iter().flat_map(|names| names.value.general_names.iter().cloned()));
        if certificate.subject().iter().next().is_some() {
            names.push(GeneralName::DirectoryName(certificate.subject().clone()));
        }
    }

    // The common name is bound wherever it can stand for a host. As in OpenSSL, a single word such as `db` is in no domain.
    let own = chain[0].subject_alternative_name().ok().flatten().map_or(&[][..], |names| &names.value.general_names);
    let common_name = common_name(chain[0]).unwrap_or_default();
    let address = octets(common_name);
    let common_name = match &address {
        Some(address) => Some(GeneralName::IPAddress(address)),
        None => (common_name.contains('.') && !common_name.contains(' ')).then_some(GeneralName::DNSName(common_name)),
    };
    let is_same_kind =
        |a: &GeneralName<'_>, b: &GeneralName<'_>| std::mem::discriminant(a) == std::mem::discriminant(b);
    names.extend(common_name.filter(|name| !own.iter().any(|other| is_same_kind(name, other))));

    let permitted = constraints.permitted_subtrees.as_deref().unwrap_or_default();
    let excluded = constraints.excluded_subtrees.as_deref().unwrap_or_default();
    names.iter().all(|name| {
        let mut verdicts = permitted.iter().filter_map(|subtree| is_within(name, subtree)).peekable();
        (verdicts.peek().is_none() || verdicts.any(|is_within| is_within))
            && !excluded.iter().any(|subtree| overlaps(name, subtree))
    })
}

/// `None` if the subtree is of another kind than the name, or of a kind that names no server, such as an email address.
fn is_within(name: &GeneralName<'_>, subtree: &GeneralSubtree<'_>) -> Option<bool> {
    match (name, &subtree.base) {
        (GeneralName::DNSName(name), GeneralName::DNSName(base)) => {
            let suffix = if base.is_empty() || base.starts_with('.') { (*base).to_owned() } else { format!(".{base}") };
            Some(name.eq_ignore_ascii_case(base) || name.to_ascii_lowercase().ends_with(&suffix.to_ascii_lowercase()))
        }
        (GeneralName::IPAddress(address), GeneralName::IPAddress(base)) => {
            let (network, mask) = base.split_at(base.len() / 2);
            let mut octets = address.iter().zip(network).zip(mask);
            Some(base.len() == 2 * address.len() && octets.all(|((own, network), mask)| own & mask == network & mask))
        }
        (GeneralName::DirectoryName(name), GeneralName::DirectoryName(base)) => {
            Some(attributes(name).starts_with(&attributes(base)))
        }
        _ => None,
    }
}

/// As [`is_within`], but a wildcard also overlaps each host that it matches.
fn overlaps(name: &GeneralName<'_>, subtree: &GeneralSubtree<'_>) -> bool {
    is_within(name, subtree) == Some(true)
        || matches!((name, &subtree.base), (GeneralName::DNSName(pattern), GeneralName::DNSName(host)) if matches_host(pattern, host))
}

fn matches_host(pattern: &str, host: &str) -> bool {
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        _ => pattern.eq_ignore_ascii_case(host),
    }
}

/// The parts of a subject, without their case and their type of string.
fn attributes<'a>(name: &'a X509Name<'_>) -> Vec<(&'a [u8], Vec<u8>)> {
    name.iter_attributes().map(|it| (it.attr_type().as_bytes(), it.attr_value().data.to_ascii_lowercase())).collect()
}

fn common_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    certificate.subject().iter_common_name().next()?.as_str().ok()
}

fn octets(host: &str) -> Option<Vec<u8>> {
    host.parse().ok().map(|address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    })
}
