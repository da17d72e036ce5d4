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
    let read = || read_bytes(File::open(path)?, FILE_BYTES_MAX);
    read().map_err(|source| FileFault::Read { path: path.to_path_buf(), source })
}

/// Parses all certificates in a PEM text, in order. Fails if there are none.
pub(crate) fn certificates(text: &[u8], origin: &str) -> Result<Vec<CertificateDer<'static>>, FileFault> {
    parse(text, origin, "certificate", |text| {
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(text).collect::<Result<_, _>>()?;
        if certificates.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(certificates) }
    })
}

/// Reads the first private key in a PEM file.
///
/// # Errors
/// If the file cannot be read, or has no key that is not encrypted.
pub fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, FileFault> {
    parse(&read(path)?, &path.display().to_string(), "private key", PrivateKeyDer::from_pem_slice)
}

/// Runs a parser on the tidied text, so that it skips no section.
fn parse<T>(
    text: &[u8],
    origin: &str,
    what: &'static str,
    parser: impl FnOnce(&[u8]) -> Result<T, pem::Error>,
) -> Result<T, FileFault> {
    let no_pem = |reason| FileFault::NoPem { origin: origin.to_owned(), what, reason };
    let text = tidy_pem(text).map_err(|error| no_pem(error.to_string()))?;

    parser(&text).map_err(|error| {
        no_pem(match error {
            pem::Error::NoItemsFound => "no matching PEM section".to_owned(),
            // These two errors quote a line of the file, which is the whole key if its line breaks were lost.
            pem::Error::MissingSectionEnd { .. } => "a BEGIN line has no matching END line".to_owned(),
            pem::Error::IllegalSectionStart { .. } => "a BEGIN line is malformed".to_owned(),
            other => other.to_string(),
        })
    })
}

#[cfg(test)]
mod tests {
    use crate::Roots;

    #[test]
    fn no_certificate_of_a_joined_text_is_skipped() {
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
            for roots in [Roots::File(file.path().into()), Roots::Pem(text.into())] {
                assert_eq!(roots.certificates().unwrap().len(), count, "{roots:?}");
            }
        }
    }

    #[test]
    fn the_error_for_a_key_without_line_breaks_does_not_quote_it() {
        for end in [" -----END PRIVATE KEY-----", ""] {
            let text = format!("-----BEGIN PRIVATE KEY----- c2VjcmV0{end}\n");
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, text).unwrap();
            let error = super::read_private_key(file.path()).expect_err("it is malformed").to_string();
            assert!(error.contains("a BEGIN line") && !error.contains('['), "{error}");
        }
    }
}
