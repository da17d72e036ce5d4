//! Verifies AWS Signature Version 4, in the `Authorization` header or in the query of a presigned URL.
//!
//! `aws-sigv4` only signs, so the request is signed again with the parameters that it claims, and the signatures are compared.

use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SignatureLocation, SigningSettings, sign};
use aws_sigv4::sign::v4::SigningParams;
use axum::http::header::{AUTHORIZATION, DATE, HOST};
use axum::http::request::Parts;
use subtle::ConstantTimeEq as _;
use time::OffsetDateTime;
use time::format_description::well_known::Iso8601;

use crate::error::{Code, Error};
use crate::text::quoted;

/// The signature that a request claims.
#[derive(Debug)]
pub(crate) struct Signature {
    pub(crate) key_id: String,
    region: String,
    service: String,
    signed_at: SystemTime,
    /// The lifetime of a presigned URL; `None` for a signature in the header.
    expires_in: Option<Duration>,
    /// Header names, separated by semicolons.
    signed_headers: String,
    hex: String,
}

impl Signature {
    /// Parses the signature of a request.
    pub(crate) fn of(parts: &Parts) -> Result<Self, Error> {
        let header = |name| parts.headers.get(name)?.to_str().ok();
        let parsed = if parts.headers.contains_key(AUTHORIZATION) {
            // The signer always adds `X-Amz-Date`, so it cannot reproduce a signature without it.
            if parts.headers.contains_key(DATE) && !parts.headers.contains_key("x-amz-date") {
                return Err(mismatch("a signature needs X-Amz-Date; remove the Date header before signing"));
            }

            let fields = header(AUTHORIZATION.as_str()).and_then(|text| text.strip_prefix(ALGORITHM));
            let field = |name: &str| {
                let mut fields = fields?.split(',').filter_map(|field| field.trim().split_once('='));
                fields.find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
            };
            header("x-amz-date").and_then(|date| Self::parse(field, date, None))
        } else {
            let parameter = |name: &str| {
                let mut pairs = form_urlencoded::parse(parts.uri.query()?.as_bytes());
                pairs.find(|(key, _)| key.strip_prefix("X-Amz-") == Some(name)).map(|(_, value)| value.into_owned())
            };
            parameter("Signature").ok_or_else(Self::missing)?;
            let expires_s = parameter("Expires").and_then(|text| text.parse().ok()).filter(|s| *s <= EXPIRES_MAX_S);
            let date = parameter("Date").filter(|_| parameter("Algorithm").as_deref() == Some(ALGORITHM));
            date.zip(expires_s).and_then(|(date, s)| Self::parse(parameter, &date, Some(Duration::from_secs(s))))
        };

        match parsed {
            Some(signature) if signature.service == "sqs" => Ok(signature),
            Some(Self { service, .. }) => Err(mismatch(&format!(
                "the service {} is not supported; this endpoint serves only SQS",
                quoted(&service)
            ))),
            None => Err(mismatch("the signature is malformed; use AWS Signature Version 4 for the service sqs")),
        }
    }

    /// The error for a request without a signature.
    pub(crate) fn missing() -> Error {
        Error::new(Code::MissingAuthenticationToken, "the request must be signed with AWS Signature Version 4")
    }

    fn parse(field: impl Fn(&str) -> Option<String>, date: &str, expires_in: Option<Duration>) -> Option<Self> {
        let credential = field("Credential")?;
        let [key_id, day, region, service, "aws4_request"] = credential.splitn(5, '/').collect::<Vec<_>>()[..] else {
            return None;
        };
        if date.len() != "YYYYMMDDThhmmssZ".len() || date.split_once('T')?.0 != day {
            return None;
        }
        Some(Self {
            key_id: key_id.to_owned(),
            region: region.to_owned(),
            service: service.to_owned(),
            signed_at: OffsetDateTime::parse(date, &Iso8601::PARSING).ok()?.into(),
            expires_in,
            signed_headers: field("SignedHeaders")?,
            hex: field("Signature")?,
        })
    }

    /// Checks that the signature is neither from the future nor expired.
    pub(crate) fn check_time(&self, now: SystemTime) -> Result<(), Error> {
        match now.duration_since(self.signed_at) {
            Ok(age) if age <= self.expires_in.unwrap_or(SKEW_MAX) => Ok(()),
            Err(ahead) if ahead.duration() <= SKEW_MAX => Ok(()),
            Ok(_) | Err(_) => Err(mismatch("the signature has expired or is not yet valid; check the client's clock")),
        }
    }

    /// Checks that the request was signed with this secret access key.
    pub(crate) fn verify(&self, parts: &Parts, body: &[u8], secret: &str) -> Result<(), Error> {
        let (target, headers) = (self.target(parts)?, self.headers(parts)?);
        let mut settings = SigningSettings::default();
        settings.excluded_headers = None;
        settings.expires_in = self.expires_in;
        if self.expires_in.is_some() {
            settings.signature_location = SignatureLocation::QueryParams;
        }
        let identity = Credentials::new(&self.key_id, secret, None, None, "mortarmq").into();
        let parameters = SigningParams::builder().identity(&identity).region(&self.region).name("sqs");
        let parameters = parameters.time(self.signed_at).settings(settings).build().expect("every field is set");
        let request =
            SignableRequest::new(parts.method.as_str(), target, headers.into_iter(), SignableBody::Bytes(body));
        match request.and_then(|request| sign(request, &parameters.into())) {
            Ok(signed) if bool::from(signed.signature().as_bytes().ct_eq(self.hex.as_bytes())) => Ok(()),
            Ok(_) | Err(_) => {
                let host = quoted(parts.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or(""));
                Err(mismatch(&format!(
                    "the signature does not match the request; check the secret access key, and that no proxy has \
                     changed the path or the Host header, which arrived as {host}"
                )))
            }
        }
    }

    /// The path and query, without the parameters of a presigned URL, which the signer adds again.
    fn target(&self, parts: &Parts) -> Result<String, Error> {
        let (path, query) = (parts.uri.path(), parts.uri.query().unwrap_or(""));
        if !path.starts_with('/') || path.len() + query.len() > TARGET_BYTES_MAX {
            return Err(mismatch(&format!("a signed URL is limited to {TARGET_BYTES_MAX} bytes; use POST")));
        }
        let is_added = |pair: &str| {
            let name = pair.split_once('=').and_then(|(name, _)| name.strip_prefix("X-Amz-"));
            matches!(name, Some("Algorithm" | "Credential" | "Date" | "Expires" | "SignedHeaders" | "Signature"))
        };
        let pairs: Vec<&str> = query.split('&').filter(|pair| self.expires_in.is_none() || !is_added(pair)).collect();
        Ok(format!("{path}?{}", pairs.join("&")))
    }

    /// The signed headers. They must include those that select the action and limit a replay.
    fn headers<'a>(&self, parts: &'a Parts) -> Result<Vec<(&'a str, &'a str)>, Error> {
        let is_signed = |name: &str| self.signed_headers.split(';').any(|signed| signed == name);
        let signed = parts.headers.iter().filter(|(name, _)| is_signed(name.as_str()));
        let signed = signed.map(|(name, value)| Some((name.as_str(), str::from_utf8(value.as_bytes()).ok()?)));
        let required = [
            ("host", true),
            ("x-amz-date", self.expires_in.is_none()),
            ("x-amz-target", parts.headers.contains_key("x-amz-target")),
        ];
        let is_complete = |signed: &Vec<(&str, &str)>| {
            required.iter().all(|(name, is_required)| !is_required || signed.iter().any(|(key, _)| key == name))
        };
        let incomplete = || mismatch("the headers host, x-amz-date and, if it is sent, x-amz-target must be signed");
        signed.collect::<Option<_>>().filter(is_complete).ok_or_else(incomplete)
    }
}

fn mismatch(text: &str) -> Error {
    Error::new(Code::SignatureDoesNotMatch, text)
}

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SKEW_MAX: Duration = Duration::from_secs(15 * 60);
const EXPIRES_MAX_S: u64 = 7 * 24 * 60 * 60;
/// `aws-sigv4` panics if the canonical form of a URL exceeds 64 KiB, and encoding can triple its length.
const TARGET_BYTES_MAX: usize = 20 << 10;

#[cfg(test)]
mod tests;
