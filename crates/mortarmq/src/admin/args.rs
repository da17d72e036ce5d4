//! The connection flags of commands that use the admin API.

use std::net::IpAddr;

use ureq::http::Uri;

use crate::contexts::ContextArg;
use crate::errors::Failure;
use crate::output::RowArgs;
use crate::session::ServerArgs;
use crate::tls::TlsArgs;

/// The address of the admin API of a local broker.
pub(crate) const DEFAULT_ADMIN: &str = "127.0.0.1:7190";
/// The port of an address that has neither a port nor a scheme.
pub(crate) const DEFAULT_ADMIN_PORT: u16 = 7190;

/// Connection flags of commands that use the admin API.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AdminArgs {
    /// Address of the admin API, or several with commas, of which the first ready one is used; the scheme defaults to
    /// http, or to https with --tls-ca
    #[arg(long, short, env = "MORTARMQ_ADMIN", default_value = DEFAULT_ADMIN, value_name = "URL", value_parser = url)]
    pub(crate) admin: String,
    /// Access token, if the broker requires one
    #[arg(long, short, env = "MORTARMQ_TOKEN", hide_env_values = true, value_name = "TOKEN", value_parser = crate::values::token)]
    pub(crate) token: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    #[command(flatten)]
    pub(crate) context: ContextArg,
}

impl AdminArgs {
    /// The arguments for a node that needs neither a token nor TLS.
    pub(crate) fn at(url: &str) -> Self {
        Self { admin: url.to_owned(), token: None, tls: TlsArgs::default(), context: ContextArg::default() }
    }

    /// Whether all addresses are loopback addresses.
    pub(crate) fn is_loopback(&self) -> bool {
        let is_loopback = |host: &str| {
            let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
            host == "localhost" || ip.is_ok_and(|ip| ip.to_canonical().is_loopback())
        };
        self.admin.split(',').all(|address| address.parse::<Uri>().is_ok_and(|uri| uri.host().is_some_and(is_loopback)))
    }

    /// The addresses, each with its scheme.
    pub(crate) fn bases(&self) -> Result<Vec<String>, Failure> {
        if self.admin.contains("https://") && !self.tls.is_given() {
            let what = format!("{} requires a CA to verify the certificate", self.admin);
            return Err(Failure::arguments(what, "pass the broker's CA: --tls-ca FILE      (or --tls-ca system)"));
        }
        if self.admin.contains("http://") && self.tls.is_given() {
            let what = format!("a CA is set, but {} has no TLS, so the token would be sent in clear text", self.admin);
            return Err(Failure::arguments(what, "use https://, or remove --tls-ca and MORTARMQ_TLS_CA"));
        }
        let scheme = if self.tls.is_given() { "https://" } else { "http://" };
        let complete =
            |address: &str| if address.contains("://") { address.to_owned() } else { format!("{scheme}{address}") };
        Ok(self.admin.split(',').map(complete).collect())
    }
}

/// The arguments of a command that only prints a response of the admin API.
#[derive(Debug, clap::Args)]
pub(crate) struct QueryArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    #[command(flatten)]
    pub(crate) rows: RowArgs,
}

/// Connection flags of commands that use both the wire protocol and the admin API.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BothArgs {
    /// Address of the admin API, in the same cluster as --server
    #[arg(long, short, env = "MORTARMQ_ADMIN", default_value = DEFAULT_ADMIN, value_name = "URL", value_parser = url)]
    admin: String,
    #[command(flatten)]
    pub(crate) server: ServerArgs,
}

impl BothArgs {
    /// The flags for the admin API.
    pub(crate) fn admin(&self) -> AdminArgs {
        let ServerArgs { token, tls, context, .. } = self.server.clone();
        AdminArgs { admin: self.admin.clone(), token, tls, context }
    }
}

/// Parses addresses of the admin API, separated by commas. With a scheme, the default port is that of the scheme.
///
/// # Errors
/// A message for the user if one is not an HTTP or HTTPS URL.
pub(crate) fn url(text: &str) -> Result<String, String> {
    Ok(text.split(',').map(one_url).collect::<Result<Vec<_>, _>>()?.join(","))
}

fn one_url(text: &str) -> Result<String, String> {
    let text = text.trim().trim_end_matches('/');
    let (scheme, rest) = match text.split_once("://") {
        Some((scheme, rest)) => (format!("{}://", scheme.to_lowercase()), rest.to_owned()),
        None => {
            let (address, path) = text.split_at(text.find('/').unwrap_or(text.len()));
            (String::new(), mortarmq_text::address::host_port(address, DEFAULT_ADMIN_PORT)? + path)
        }
    };
    if !["", "http://", "https://"].contains(&scheme.as_str()) {
        return Err("the scheme must be http:// or https://".to_owned());
    }
    format!("http://{rest}").parse::<Uri>().map_err(|error| format!("not a valid URL ({error})"))?;
    Ok(scheme + &rest)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::AdminArgs;

    #[derive(Parser)]
    struct Requested {
        #[command(flatten)]
        admin: AdminArgs,
    }

    #[test]
    fn an_address_is_completed_or_rejected() {
        let bases = |text: &str, ca: &[&str]| {
            let args = Requested::try_parse_from([&["mortarmq", "--admin", text][..], ca].concat()).ok()?;
            Some(args.admin.bases().ok()?.join(" "))
        };
        for text in ["127.0.0.1", "127.0.0.1:7190", "HTTP://127.0.0.1:7190", " http://127.0.0.1:7190/"] {
            assert_eq!(bases(text, &[]).unwrap(), "http://127.0.0.1:7190");
        }
        for text in ["127.0.0.1:7190", "https://127.0.0.1:7190", "https://127.0.0.1:7190/"] {
            assert_eq!(bases(text, &["--tls-ca", "ca.pem"]).unwrap(), "https://127.0.0.1:7190");
        }
        assert_eq!(bases("a, HTTP://b:1", &["--tls-ca", "ca.pem"]), None);
        let several = bases("a, https://b/mq/, https://c:1, ::1", &["--tls-ca", "ca.pem"]);
        assert_eq!(several.unwrap(), "https://a:7190 https://b/mq https://c:1 https://[::1]:7190");
        for text in ["", "a b", "a,", "https://127.0.0.1:7190", "ftp://host"] {
            assert_eq!(bases(text, &[]), None, "{text}");
        }
    }
}
