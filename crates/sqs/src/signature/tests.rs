//! The signatures here were computed by botocore, for the key `shop` with the secret `secret`.

use std::time::{Duration, UNIX_EPOCH};

use axum::http::Request;
use axum::http::request::Parts;

use super::{Code, Signature};

const SIGNED_AT: Duration = Duration::from_secs(1_735_787_045);
const PRESIGNED: &str = "/?Action=ListQueues&X-Amz-Algorithm=AWS4-HMAC-SHA256&\
    X-Amz-Credential=shop%2F20250102%2Feu-west-1%2Fsqs%2Faws4_request&X-Amz-Date=20250102T030405Z&X-Amz-Expires=3600&\
    X-Amz-SignedHeaders=host&X-Amz-Security-Token=tok%2Fen&\
    X-Amz-Signature=a5f33d8f319737a8394795af4642f46180feb352a0847d42ca5021f544d37687";

fn request(method: &str, target: &str, headers: &[(&str, &str)]) -> Parts {
    let builder = Request::builder().method(method).uri(target).header("host", "127.0.0.1:9324");
    let builder = headers.iter().fold(builder, |builder, (name, value)| builder.header(*name, *value));
    builder.body(()).expect("a valid request").into_parts().0
}

fn signed(method: &str, target: &str, headers: &[(&str, &str)], signed_headers: &str, signature: &str) -> Parts {
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential=shop/20250102/eu-west-1/sqs/aws4_request, SignedHeaders={signed_headers}, \
         Signature={signature}"
    );
    request(
        method,
        target,
        &[headers, &[("x-amz-date", "20250102T030405Z"), ("authorization", &authorization)]].concat(),
    )
}

fn list_queues(target: &str) -> Parts {
    let signature = "e6c2e089f992327276e1aeecdd82194d12badcdd375ab43136618a4e5a66b2c1";
    let headers = [("x-amz-target", target), ("x-note", "a   b"), ("user-agent", "unsigned")];
    signed("POST", "/", &headers, "host;x-amz-date;x-amz-target;x-note", signature)
}

fn check(parts: &Parts, body: &[u8], secret: &str) -> Result<(), Code> {
    Signature::of(parts).and_then(|signature| signature.verify(parts, body, secret)).map_err(|error| error.code)
}

#[test]
fn a_signature_covers_the_secret_the_body_and_the_action() {
    let parts = list_queues("AmazonSQS.ListQueues");
    assert_eq!(check(&parts, b"{}", "secret"), Ok(()));
    assert_eq!(check(&parts, b"{}", "other"), Err(Code::SignatureDoesNotMatch));
    assert_eq!(check(&parts, b"{ }", "secret"), Err(Code::SignatureDoesNotMatch));
    assert_eq!(check(&list_queues("AmazonSQS.PurgeQueue"), b"{}", "secret"), Err(Code::SignatureDoesNotMatch));
}

#[test]
fn an_action_that_is_sent_must_be_signed() {
    let signature = "4aea87843236b044dcf39c8913cd2773e3c701dd26422f777cc6d2ff46d2d7b7";
    let with = |headers| check(&signed("POST", "/", headers, "host;x-amz-date", signature), b"{}", "secret");
    assert_eq!(with(&[]), Ok(()));
    assert_eq!(with(&[("x-amz-target", "AmazonSQS.PurgeQueue")]), Err(Code::SignatureDoesNotMatch));
}

#[test]
fn the_path_and_the_query_are_canonicalized() {
    let signature = "e977d16d6a6023cba4add106ff6124eb70cb07561e8cb044f5be491aabdd02d3";
    let parts = signed("GET", "/0/a%20b?MessageBody=%C3%A9+%2B~&Action=SendMessage", &[], "host;x-amz-date", signature);
    assert_eq!(check(&parts, b"", "secret"), Ok(()));
}

#[test]
fn a_presigned_url_covers_its_parameters() {
    let of = |target: &str| check(&request("GET", target, &[]), b"", "secret");
    assert_eq!(of(PRESIGNED), Ok(()));
    for (from, to) in
        [("ListQueues", "PurgeQueue"), ("Expires=3600", "Expires=3601"), ("Expires=3600", "Expires=604801")]
    {
        assert_eq!(of(&PRESIGNED.replace(from, to)), Err(Code::SignatureDoesNotMatch), "{to}");
    }
    assert_eq!(of("/?Action=ListQueues"), Err(Code::MissingAuthenticationToken));
}

#[test]
fn a_signature_lasts_15_minutes_and_a_presigned_url_until_it_expires() {
    for (parts, lifetime_s) in [(list_queues("a"), 900), (request("GET", PRESIGNED, &[]), 3600)] {
        let signature = Signature::of(&parts).expect("well-formed");
        let earliest = UNIX_EPOCH + SIGNED_AT - Duration::from_secs(901);
        let is_valid = |seconds: u64| signature.check_time(earliest + Duration::from_secs(seconds)).is_ok();
        assert_eq!([0, 1, 901 + lifetime_s, 902 + lifetime_s].map(is_valid), [false, true, true, false]);
    }
}

#[test]
fn odd_requests_are_rejected_without_a_panic() {
    let long = |bytes| format!("/?a={}", "*".repeat(bytes));
    for target in [&long(20_000), &long(30_000), "*", "example:80", "//a/../%zz?&=&%", "http://example/?"] {
        for signed_headers in ["host;x-amz-date", "x-amz-date", ""] {
            let parts = signed("GET", target, &[], signed_headers, "0");
            assert_eq!(check(&parts, b"", "secret"), Err(Code::SignatureDoesNotMatch), "{target:.20}");
        }
    }
}

#[test]
fn mismatch_names_received_host() {
    let mut parts = list_queues("AmazonSQS.ListQueues");
    parts.headers.insert("host", "upstream:9324".try_into().expect("a valid header"));

    let error = Signature::of(&parts).expect("well-formed").verify(&parts, b"{}", "secret").expect_err("another host");
    assert!(error.message.contains("upstream:9324"), "{error:?}");
}

#[test]
fn date_header_alone_names_remedy() {
    let mut parts = list_queues("AmazonSQS.ListQueues");
    parts.headers.insert("date", "Thu, 02 Jan 2025 03:04:05 -0000".try_into().expect("a valid header"));
    assert_eq!(check(&parts, b"{}", "secret"), Ok(()));

    parts.headers.remove("x-amz-date");
    let error = Signature::of(&parts).expect_err("no X-Amz-Date");
    assert!(error.message.contains("remove the Date header"), "{error:?}");
}
