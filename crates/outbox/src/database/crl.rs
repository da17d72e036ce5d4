//! The files of revocation lists that `sslcrl` and `sslcrldir` name.

use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use mortarmq_text::file::tidy_pem;
use openssl::ssl::SslFiletype;
use openssl::x509::store::{X509Lookup, X509StoreBuilder};
use x509_parser::oid_registry::OID_X509_EXT_DELTA_CRL_INDICATOR;
use x509_parser::pem::Pem;

use super::url::Parameters;
use super::{UrlError, environment};

/// Where the lists are. Each handshake reads them again, because they expire while a relay runs.
#[derive(Clone, Debug)]
pub(super) struct CrlFiles {
    file: Option<PathBuf>,
    directory: Option<PathBuf>,
}

impl CrlFiles {
    /// Takes `sslcrl` and `sslcrldir`. Unlike libpq, this fails if they name no list, because nothing would then be checked.
    pub(super) fn take(parameters: &mut Parameters) -> Result<Option<Self>, UrlError> {
        let file = parameters.take("sslcrl")?.map(PathBuf::from);
        let directory = parameters.take("sslcrldir")?.map(PathBuf::from);
        if file.is_none() && directory.is_none() {
            return Ok(None);
        }

        let files = Self { file, directory };
        let store = X509StoreBuilder::new().map_err(io::Error::from);
        store.and_then(|mut store| files.load(&mut store)).map_err(UrlError::Revocations)?;
        Ok(Some(files))
    }

    /// The list that libpq reads by default, if it exists.
    pub(super) fn at_home() -> Option<Self> {
        environment::home_file(".postgresql/root.crl").map(|file| Self { file: Some(file), directory: None })
    }

    /// Adds all lists to a store. Fails if there are none.
    pub(super) fn load(&self, store: &mut X509StoreBuilder) -> io::Result<()> {
        let text = self.read()?;
        if Pem::iter_from_buffer(&text).map_while(Result::ok).any(|pem| is_delta(&pem.contents)) {
            return Err(io::Error::other("a delta list would be ignored; use the complete list of its CA"));
        }
        let lookup = store.add_lookup(X509Lookup::file())?;

        // OpenSSL takes lists only by path, and would skip some in a file that is not tidy. A pipe needs no writable directory.
        let (mut reader, mut writer) = io::pipe()?;
        std::thread::spawn(move || writer.write_all(&text));
        let loaded = lookup.load_crl_file(format!("/dev/fd/{}", reader.as_raw_fd()), SslFiletype::PEM);
        io::copy(&mut reader, &mut io::sink())?;

        loaded.map(drop).map_err(|errors| {
            let reason = errors.errors().last().and_then(|error| error.reason()).unwrap_or_default();
            io::Error::other(format!("there is no list in PEM format, or a malformed one ({reason})"))
        })
    }

    fn read(&self) -> io::Result<Vec<u8>> {
        let mut files = Vec::from_iter(self.file.clone());
        if let Some(directory) = &self.directory {
            for entry in std::fs::read_dir(directory)? {
                files.extend(Some(entry?.path()).filter(|file| is_hashed(file)));
            }
        }

        let mut text = Vec::new();
        for file in files {
            text.extend(tidy_pem(&environment::read_bytes(&file)?)?);
        }
        Ok(text)
    }
}

/// Whether a list has only the changes since another one.
fn is_delta(der: &[u8]) -> bool {
    let Ok((_, list)) = x509_parser::parse_x509_crl(der) else { return false };
    list.extensions().iter().any(|extension| extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR)
}

/// Whether a file has the name that `openssl rehash` gives to a list, such as `1a2b3c4d.r0`.
fn is_hashed(file: &Path) -> bool {
    file.extension().and_then(|it| it.to_str()?.strip_prefix('r')).is_some_and(|number| number.parse::<u32>().is_ok())
}
