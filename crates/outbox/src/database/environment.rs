//! The settings that libpq takes from outside the URL: the service file, the `PG*` variables and the password file.

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use super::UrlError;
use super::url::Parameters;

/// Fills in what the URL leaves out: first from its service, then from the variables.
pub(super) fn complete(parameters: &mut Parameters) -> Result<(), UrlError> {
    for (variable, name) in VARIABLES {
        match std::env::var_os(variable) {
            Some(value) if value.is_empty() || parameters.has(name) => {}
            Some(value) => parameters.fill(name, value.into_vec()),
            None => {}
        }
        if name == "service"
            && let Some(service) = parameters.take(name)?
        {
            read_service(&service, parameters)?;
        }
    }
    Ok(())
}

/// A file in the home directory, if it exists.
pub(super) fn home_file(name: &str) -> Option<PathBuf> {
    std::env::home_dir().map(|home| home.join(name)).filter(|file| file.exists())
}

/// Reads a text file. As in libpq, a password need not be UTF-8.
pub(super) fn read(file: &Path) -> io::Result<Vec<u8>> {
    mortarmq_text::file::decode(&read_bytes(file)?)
}

/// Reads a file unchanged.
pub(super) fn read_bytes(file: &Path) -> io::Result<Vec<u8>> {
    mortarmq_text::file::read_bytes(File::open(file)?, FILE_BYTES_MAX)
}

/// Returns the password of the first line of a password file that matches a host, a port, a database and a user.
pub(super) fn find_password(text: &[u8], wanted: [&str; 4]) -> Option<Vec<u8>> {
    text.split(|&byte| byte == b'\n').filter(|line| !line.starts_with(b"#")).find_map(|line| {
        let mut fields = vec![Vec::new()];
        let mut bytes = line.strip_suffix(b"\r").unwrap_or(line).iter();
        while let Some(&byte) = bytes.next() {
            match byte {
                b':' => fields.push(Vec::new()),
                b'\\' => fields.last_mut()?.push(*bytes.next().unwrap_or(&byte)),
                _ => fields.last_mut()?.push(byte),
            }
        }
        let is_match = fields.iter().zip(wanted).all(|(field, wanted)| field == b"*" || field == wanted.as_bytes());
        if is_match { fields.into_iter().nth(wanted.len()) } else { None }
    })
}

/// Takes the parameters of a service from the first file that has it: the user's, or else the system's.
fn read_service(service: &str, parameters: &mut Parameters) -> Result<(), UrlError> {
    let own = std::env::var_os("PGSERVICEFILE").map(PathBuf::from).or_else(|| home_file(".pg_service.conf"));
    let directories =
        std::env::var_os("PGSYSCONFDIR").map_or(SYSTEM_DIRECTORIES.map(Into::into).to_vec(), |it| vec![it]);
    let shared = directories.iter().map(|it| Path::new(it).join("pg_service.conf")).filter(|file| file.exists());

    for file in own.into_iter().chain(shared) {
        let fail = |source| UrlError::ServiceFile { file: file.clone(), source };
        let text = read(&file).map_err(fail)?;
        let mut lines = text.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii).zip(1..);
        if !lines.any(|(line, _)| line.starts_with(format!("[{service}]").as_bytes())) {
            continue;
        }

        for (line, number) in lines.take_while(|(line, _)| !line.starts_with(b"[")) {
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            let mut parts = line.splitn(2, |&byte| byte == b'=');
            let is_name =
                |name: &&str| *name != "service" && name.bytes().all(|it| it.is_ascii_lowercase() || it == b'_');
            match (parts.next().and_then(|name| str::from_utf8(name).ok()).filter(is_name), parts.next()) {
                (Some(name), Some(value)) => parameters.fill(name, value.to_vec()),
                _ => return Err(fail(io::Error::other(format!("line {number} is not PARAMETER=VALUE")))),
            }
        }
        return Ok(());
    }
    Err(UrlError::NoService)
}

/// Far more than a large CA's revocation list.
const FILE_BYTES_MAX: usize = 256 << 20;
/// The directories that the builds of libpq for Debian, for Red Hat and from source have in place of `PGSYSCONFDIR`.
const SYSTEM_DIRECTORIES: [&str; 4] =
    ["/etc/postgresql-common", "/etc/sysconfig/pgsql", "/etc", "/usr/local/pgsql/etc"];
/// The variables of libpq, with their parameters. The service comes first, because it overrides the others.
const VARIABLES: [(&str, &str); 30] = [
    ("PGSERVICE", "service"),
    ("PGAPPNAME", "application_name"),
    ("PGCHANNELBINDING", "channel_binding"),
    ("PGCONNECT_TIMEOUT", "connect_timeout"),
    ("PGDATABASE", "dbname"),
    ("PGGSSENCMODE", "gssencmode"),
    ("PGHOST", "host"),
    ("PGHOSTADDR", "hostaddr"),
    ("PGMINPROTOCOLVERSION", "min_protocol_version"),
    ("PGOPTIONS", "options"),
    ("PGPASSFILE", "passfile"),
    ("PGPASSWORD", "password"),
    ("PGPORT", "port"),
    ("PGREQUIREAUTH", "require_auth"),
    ("PGREQUIREPEER", "requirepeer"),
    ("PGREQUIRESSL", "requiressl"),
    ("PGSSLCERT", "sslcert"),
    ("PGSSLCERTMODE", "sslcertmode"),
    ("PGSSLCRL", "sslcrl"),
    ("PGSSLCRLDIR", "sslcrldir"),
    ("PGSSLKEY", "sslkey"),
    ("PGSSLMAXPROTOCOLVERSION", "ssl_max_protocol_version"),
    ("PGSSLMINPROTOCOLVERSION", "ssl_min_protocol_version"),
    ("PGSSLMODE", "sslmode"),
    ("PGSSLNEGOTIATION", "sslnegotiation"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGSSLSNI", "sslsni"),
    ("PGTARGETSESSIONATTRS", "target_session_attrs"),
    ("PGLOADBALANCEHOSTS", "load_balance_hosts"),
    ("PGUSER", "user"),
];
