//! Reading PEM: certificates and keys.

use std::fs::File;
use std::path::Path;

use mortarmq_text::file::{read_bytes, tidy_pem};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem};

use crate::fault::FileFault;

/// Far more than a bundle of all public CAs.
const FILE_BYTES_MAX: usize = 16 << 20;

/// Reads a PEM file.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, FileFault> {
    let read = || tidy_pem(&read_bytes(File::open(path)?, FILE_BYTES_MAX)?);
    read().map_err(|source| FileFault::Read { path: path.to_path_buf(), source })
}

/// Parses all certificates in a PEM text, in order. Fails if there are none.
pub(crate) fn certificates(text: &[u8], origin: &str) -> Result<Vec<CertificateDer<'static>>, FileFault> {
    let no_pem = |error: pem::Error| no_pem(origin, "certificate", &error);
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(text).collect::<Result<_, _>>().map_err(no_pem)?;
    if certificates.is_empty() { Err(no_pem(pem::Error::NoItemsFound)) } else { Ok(certificates) }
}

/// The first private key in a PEM text.
pub(crate) fn private_key(text: &[u8], origin: &str) -> Result<PrivateKeyDer<'static>, FileFault> {
    PrivateKeyDer::from_pem_slice(text).map_err(|error| no_pem(origin, "private key", &error))
}

/// Reads the first private key in a PEM file.
///
/// # Errors
/// If the file cannot be read, or has no key that is not encrypted.
pub fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, FileFault> {
    private_key(&read(path)?, &path.display().to_string())
}

fn no_pem(origin: &str, what: &'static str, error: &pem::Error) -> FileFault {
    let reason = match error {
        pem::Error::NoItemsFound => "no matching PEM section".to_owned(),
        // These two errors quote a line of the file, which is the whole key if its line breaks were lost.
        pem::Error::MissingSectionEnd { .. } => "a BEGIN line has no matching END line".to_owned(),
        pem::Error::IllegalSectionStart { .. } => "a BEGIN line is malformed".to_owned(),
        other => other.to_string(),
    };
    FileFault::NoPem { origin: origin.to_owned(), what, reason }
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_certificate_of_a_joined_file_is_skipped() {
        let one = "-----BEGIN CERTIFICATE-----\nYQ==\n-----END CERTIFICATE-----";
        for (text, count) in [
            (format!("\u{feff}{one}\r\n\u{feff}{one}\r\n"), 2),
            (format!("\u{feff}{one}\u{feff}{one}"), 2),
            (format!("{one}{one}"), 2),
            (format!("{one}\n  {}", one.replace('\n', "\n  ")), 2),
            (format!("{one}\n# {}", one.replace('\n', "\n# ")), 1),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, &text).unwrap();
            assert_eq!(crate::Roots::File(file.path().into()).certificates().unwrap().len(), count, "{text}");
        }
    }

    #[test]
    fn the_error_for_a_key_without_line_breaks_does_not_quote_it() {
        for end in [" -----END PRIVATE KEY-----", ""] {
            let text = format!("-----BEGIN PRIVATE KEY----- c2VjcmV0{end}\n");
            let error = super::private_key(text.as_bytes(), "key.pem").expect_err("it is malformed").to_string();
            assert!(error.contains("a BEGIN line") && !error.contains('['), "{error}");
        }
    }
}
