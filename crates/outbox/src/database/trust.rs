//! Tells OpenSSL, which is also the verifier of libpq, what to demand of the server's certificate.
//!
//! rustls applies the rules of the web. The certificates that PostgreSQL's manual makes break those: they have no extensions, or call
//! themselves a CA, or name the host only in their subject.

use std::net::IpAddr;

use mortarmq_transport::{FileFault, Roots};
use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::verify::{X509CheckFlags, X509VerifyFlags, X509VerifyParam};
use openssl::x509::{X509, X509NameRef, X509PurposeId, X509StoreContext, X509StoreContextRef};
use openssl_sys as codes;
use x509_parser::prelude::{FromDer as _, X509Name};

use super::Refusal;
use super::crl::CrlFiles;

/// The certificates that a server's may lead to, and the checks that apply then.
#[derive(Clone, Debug)]
pub(super) struct Trust {
    anchors: Vec<X509>,
    name_check: NameCheck,
    crls: Option<CrlFiles>,
    /// Whether it only looks for a revocation, which counts even in an expired list.
    pub(super) only_revokes: bool,
}

/// When a certificate must name the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameCheck {
    Always,
    /// Unless the file has the certificate itself.
    UnlessPinned,
    Never,
}

impl Trust {
    pub(super) fn new(roots: &Roots, name_check: NameCheck, crls: Option<CrlFiles>) -> Result<Self, FileFault> {
        let anchors: Vec<_> = roots.certificates()?.iter().filter_map(|der| X509::from_der(der).ok()).collect();
        if anchors.is_empty() {
            return Err(roots.unusable("none of its certificates can be parsed"));
        }

        // Anybody can get a certificate from the system's CAs, so only its name means anything.
        let name_check = if *roots == Roots::System { NameCheck::Always } else { name_check };
        Ok(Self { anchors, name_check, crls, only_revokes: false })
    }

    /// Adds the system's CAs, if there are any. They need no revocation list, but a list that revokes their certificate counts.
    pub(super) fn and_system(self) -> Vec<Self> {
        let Ok(system) = Self::new(&Roots::System, NameCheck::Always, None) else { return vec![self] };
        let system_with_crls = Self { crls: self.crls.clone(), only_revokes: true, ..system.clone() };
        vec![self, system_with_crls, system]
    }

    /// Verifies a server's certificate, with the intermediates that the server has sent.
    pub(super) fn verify(&self, certificate: &X509, intermediates: &[X509], host: &str) -> Result<(), Refusal> {
        let is_pinned = self.anchors.contains(certificate);
        let mut parameters = X509VerifyParam::new()?;
        parameters.set_purpose(X509PurposeId::SSL_SERVER)?;
        parameters.set_auth_level(SECURITY_LEVEL);

        let needs_name = match self.name_check {
            NameCheck::Always => true,
            NameCheck::UnlessPinned => !is_pinned,
            NameCheck::Never => false,
        };
        if needs_name {
            demand_name(&mut parameters, certificate, host).map_err(|_| Refusal::Name(host.to_owned()))?;
        } else {
            // A CA's name constraints bind the common name even if nobody compares it.
            parameters.set_hostflags(host_flags(certificate, None));
        }

        let mut store = X509StoreBuilder::new()?;
        if let Some(crls) = &self.crls {
            // The chain must reach a root, or a revoked intermediate in the file would go unnoticed.
            parameters.set_flags(X509VerifyFlags::CRL_CHECK | X509VerifyFlags::CRL_CHECK_ALL)?;
            crls.load(&mut store).map_err(|error| Refusal::UnreadableLists(error.to_string()))?;
        } else {
            parameters.set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
        }
        if self.only_revokes {
            parameters.set_flags(X509VerifyFlags::NO_CHECK_TIME)?;
        }
        store.set_param(&parameters)?;

        // A pinned certificate stands alone, so that it passes even if its CA is weak or has expired.
        let stands_alone = is_pinned && self.crls.is_none();
        let mut chain = Stack::new()?;
        if stands_alone {
            store.add_cert(certificate.clone())?;
        } else {
            self.anchors.iter().try_for_each(|anchor| store.add_cert(anchor.clone()))?;
            intermediates.iter().try_for_each(|intermediate| chain.push(intermediate.clone()))?;
        }

        X509StoreContext::new()?.init(&store.build(), certificate, &chain, |context| {
            Ok(if context.verify_cert()? { Ok(()) } else { Err(refusal(context, certificate, host)) })
        })?
    }
}

/// Makes OpenSSL compare the host. As in libpq, an address may be written as a name in a certificate that lists no addresses.
fn demand_name(parameters: &mut X509VerifyParam, certificate: &X509, host: &str) -> Result<(), ErrorStack> {
    let address = host.parse().ok();
    let flags = host_flags(certificate, address);
    parameters.set_hostflags(flags);
    match address {
        Some(address) if flags.contains(X509CheckFlags::NEVER_CHECK_SUBJECT) => parameters.set_ip(address),
        _ => parameters.set_host(host.trim_end_matches('.')),
    }
}

/// As in libpq, the common name counts only if the certificate has no alternative name of the host's kind.
fn host_flags(certificate: &X509, address: Option<IpAddr>) -> X509CheckFlags {
    let has_own_kind = certificate.subject_alt_names().into_iter().flatten().any(|name| match address {
        Some(_) => name.ipaddress().is_some(),
        None => name.dnsname().is_some(),
    });

    let subject = if has_own_kind { X509CheckFlags::NEVER_CHECK_SUBJECT } else { X509CheckFlags::ALWAYS_CHECK_SUBJECT };
    subject | X509CheckFlags::NO_PARTIAL_WILDCARDS
}

/// Explains a verification that has failed.
fn refusal(context: &X509StoreContextRef, certificate: &X509, host: &str) -> Refusal {
    let culprit = context.current_cert().unwrap_or(certificate);
    let subject = describe(culprit.subject_name());
    let issuer = describe(culprit.issuer_name());

    match context.error().as_raw() {
        codes::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT => Refusal::SelfSigned,
        codes::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN
        | codes::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
        | codes::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
        | codes::X509_V_ERR_CERT_SIGNATURE_FAILURE => Refusal::Untrusted(issuer),
        codes::X509_V_ERR_HOSTNAME_MISMATCH | codes::X509_V_ERR_IP_ADDRESS_MISMATCH => Refusal::Name(host.to_owned()),
        codes::X509_V_ERR_PERMITTED_VIOLATION | codes::X509_V_ERR_EXCLUDED_VIOLATION => {
            Refusal::NameConstraints(subject)
        }
        codes::X509_V_ERR_CERT_REVOKED => Refusal::Revoked(subject),
        codes::X509_V_ERR_UNABLE_TO_GET_CRL
        | codes::X509_V_ERR_CRL_SIGNATURE_FAILURE
        | codes::X509_V_ERR_CRL_NOT_YET_VALID
        | codes::X509_V_ERR_CRL_HAS_EXPIRED
        | codes::X509_V_ERR_DIFFERENT_CRL_SCOPE => Refusal::NoCurrentList(issuer),
        _ => Refusal::Invalid { subject, reason: context.error().error_string() },
    }
}

/// Formats a name as `CN=db, O=shop`.
fn describe(name: &X509NameRef) -> String {
    let der = name.to_der().unwrap_or_default();
    X509Name::from_der(&der).map(|(_, name)| name.to_string()).unwrap_or_default()
}

/// OpenSSL's level for 112 bits of security. It excludes SHA-1, and RSA of less than 2,048 bits.
const SECURITY_LEVEL: i32 = 2;
