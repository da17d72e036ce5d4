//! The revocation lists of `sslcrl` and `sslcrldir`.

use std::io;
use std::path::{Path, PathBuf};

use mortarmq_text::file::tidy_pem;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::prelude::{ASN1Time, CertificateRevocationList, ParsedExtension, X509Certificate};

use super::url::Parameters;
use super::{Refusal, UrlError, environment, signature};

/// Where the lists are. Each handshake reads them again, because they expire while a relay runs.
#[derive(Debug)]
pub(super) struct Revocations {
    file: Option<PathBuf>,
    directory: Option<PathBuf>,
}

impl Revocations {
    /// Takes `sslcrl` and `sslcrldir`. Unlike libpq, this fails if they name no list, because nothing would then be checked.
    pub(super) fn take(parameters: &mut Parameters) -> Result<Option<Self>, UrlError> {
        let file = parameters.take("sslcrl")?.map(PathBuf::from);
        let directory = parameters.take("sslcrldir")?.map(PathBuf::from);
        if file.is_none() && directory.is_none() {
            return Ok(None);
        }
        let revocations = Self { file, directory };
        revocations.read().map_err(UrlError::Revocations)?;
        Ok(Some(revocations))
    }

    /// The list that libpq reads by default, if it exists.
    pub(super) fn at_home() -> Option<Self> {
        environment::home_file(".postgresql/root.crl").map(|file| Self { file: Some(file), directory: None })
    }

    /// Checks a chain from the server's certificate up to a root. As in libpq, each certificate needs a current list of its issuer.
    pub(super) fn check(&self, chain: &[&X509Certificate<'_>], now: ASN1Time) -> Result<(), Refusal> {
        let lists = self.read().map_err(|error| Refusal::UnreadableLists(error.to_string()))?;
        let lists: Vec<_> = lists.iter().filter_map(|der| Some(x509_parser::parse_x509_crl(der).ok()?.1)).collect();

        for (index, certificate) in chain.iter().enumerate() {
            let issuer = chain.get(index + 1).unwrap_or(certificate);
            let mut is_covered = false;
            for list in lists.iter().filter(|list| list.issuer().as_raw() == certificate.issuer().as_raw()) {
                if !is_signed_by(list, issuer) {
                    continue;
                }
                if list.iter_revoked_certificates().any(|revoked| *revoked.serial() == certificate.serial) {
                    return Err(Refusal::Revoked(certificate.subject().to_string()));
                }
                let is_current = list.last_update() <= now && list.next_update().is_none_or(|next| now <= next);
                is_covered |= is_current && is_in_scope(certificate, list);
            }
            if !is_covered {
                return Err(Refusal::NoCurrentList(certificate.issuer().to_string()));
            }
        }
        Ok(())
    }

    fn read(&self) -> io::Result<Vec<CertificateRevocationListDer<'static>>> {
        let mut files = Vec::from_iter(self.file.clone());
        for entry in self.directory.iter().map(std::fs::read_dir).collect::<io::Result<Vec<_>>>()?.into_iter().flatten()
        {
            files.extend(Some(entry?.path()).filter(|file| is_hashed(file)));
        }

        let mut lists = Vec::new();
        for file in files {
            for list in CertificateRevocationListDer::pem_slice_iter(&tidy_pem(&environment::read(&file)?)?) {
                lists.push(list.map_err(|_| io::Error::other("a file is not in PEM format"))?);
            }
        }
        if lists.is_empty() { Err(io::Error::other("there is no list in PEM format")) } else { Ok(lists) }
    }
}

/// Whether a file has the name that `openssl rehash` gives to a list, such as `1a2b3c4d.r0`.
fn is_hashed(file: &Path) -> bool {
    file.extension().and_then(|it| it.to_str()?.strip_prefix('r')).is_some_and(|number| number.parse::<u32>().is_ok())
}

fn is_signed_by(list: &CertificateRevocationList<'_>, issuer: &X509Certificate<'_>) -> bool {
    let message = list.tbs_cert_list.as_ref();
    issuer.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.crl_sign()))
        && signature::is_signed(issuer.public_key(), &list.signature_algorithm, message, &list.signature_value)
            == Some(true)
}

/// Whether a list would have a certificate if that were revoked. A CA may split its list, or publish only the changes.
fn is_in_scope(certificate: &X509Certificate<'_>, list: &CertificateRevocationList<'_>) -> bool {
    list.extensions().iter().all(|extension| {
        let ParsedExtension::IssuingDistributionPoint(scope) = extension.parsed_extension() else {
            return !extension.critical;
        };
        let is_named = certificate.extensions().iter().any(|extension| {
            matches!(extension.parsed_extension(), ParsedExtension::CRLDistributionPoints(points)
                if points.iter().any(|point| point.distribution_point == scope.distribution_point))
        });
        let is_for_others =
            if certificate.is_ca() { scope.only_contains_user_certs } else { scope.only_contains_ca_certs };

        (is_named || scope.distribution_point.is_none())
            && !is_for_others
            && !scope.only_contains_attribute_certs
            && scope.only_some_reasons.is_none()
    })
}
