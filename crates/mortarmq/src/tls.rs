//! `--tls-ca`: selects the CAs that a command trusts to verify the broker's certificate.

use std::path::PathBuf;
use std::sync::Arc;

use mortarmq_client::{Roots, TlsOptions};
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::errors::{Failure, chain};

/// The flag that enables TLS and selects the trusted CAs.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct TlsArgs {
    /// Use TLS and trust only the CAs in this PEM file; "system" selects the system CAs
    #[arg(long, env = "MORTARMQ_TLS_CA", value_name = "FILE", value_parser = mortarmq_text::path::expand)]
    tls_ca: Option<PathBuf>,
}

impl TlsArgs {
    /// Whether TLS is enabled.
    pub(crate) const fn is_given(&self) -> bool {
        self.tls_ca.is_some()
    }

    /// TLS options for the wire protocol.
    ///
    /// # Errors
    /// Invalid arguments if the CAs cannot be loaded.
    pub(crate) fn options(&self) -> Result<Option<TlsOptions>, Failure> {
        let Some(path) = &self.tls_ca else { return Ok(None) };
        let roots = Roots::from(path.as_path());
        // Load the CAs now, so that a bad file is reported as an invalid argument, not as an unreachable broker.
        mortarmq_transport::Connector::new(&roots).map_err(|error| Failure::arguments(chain(&error), REMEDY))?;
        Ok(Some(TlsOptions { roots }))
    }

    /// TLS configuration for the admin API.
    ///
    /// # Errors
    /// As [`Self::options`].
    pub(crate) fn config(&self) -> Result<Option<TlsConfig>, Failure> {
        let Some(options) = self.options()? else { return Ok(None) };
        let certificates = options.roots.certificates();
        let certificates = certificates.map_err(|error| Failure::arguments(chain(&error), REMEDY))?;
        let certificates = certificates.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
        let config = TlsConfig::builder()
            .root_certs(RootCerts::Specific(Arc::new(certificates)))
            .unversioned_rustls_crypto_provider(mortarmq_transport::provider());
        Ok(Some(config.build()))
    }
}

const REMEDY: &str = "pass the broker's CA: --tls-ca FILE      (mortarmq init writes mortarmq-ca.pem)";
