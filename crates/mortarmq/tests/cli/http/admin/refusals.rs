//! Requests that are refused before they change anything: their status, and the text that says what to write.

use serde_json::json;

use super::{expect_invalid, start};
use crate::http::MIB;
use crate::http::client::{Api, Topic, read_response};
use crate::support::{Broker, run_with};

#[test]
fn invalid_requests() {
    let (_node, api) = start();
    let orders = api.create("orders", json!({"partitions": 1}));
    orders.fill(2);
    orders.settle(&orders.take(""), "").expect(204);

    assert_invalid_parameters(&api);
    assert_invalid_bodies(&orders);
    assert_not_found(&api);
    assert_wrong_methods(&api);
    assert_not_implemented(&api);
    assert_size_limits(&api, &orders);
}

fn assert_invalid_parameters(api: &Api) {
    for (path, text) in [
        ("/v1/topics?limit=0", "limit=0 is out of range: expected an integer from 1 to 18446744073709551615"),
        ("/v1/topics?limit=-1", "limit=-1 is out of range"),
        ("/v1/topics/orders?partition=x", "partition=x is not an integer: expected an integer from 0 to 65535"),
        ("/v1/topics/orders/peek?from=0", "from=0 is out of range"),
        ("/v1/topics/orders/peek?max=1001", "max=1001 is out of range: expected an integer from 1 to 1000"),
        ("/v1/topics/orders/peek?partition=65536", "partition=65536 is out of range"),
        ("/v1/topics/orders/trace?sequence=1", "partition is missing: add partition=NUMBER, for example partition=0"),
        ("/v1/topics/orders/trace?partition=0", "sequence is missing: add sequence=NUMBER, for example sequence=1"),
        ("/v1/topics/orders/trace?partition=0&sequence=0", "sequence=0 is out of range"),
        ("/v1/cluster/members?detail=yes", "detail=yes is invalid: expected true or false"),
        ("/stats?topic=%zz", "topic has an invalid percent escape; write % as %25"),
        ("/stats?topic=%ff", "topic is not valid UTF-8"),
        ("/v1/topics/%ff", "a name in the URL path is not valid UTF-8"),
    ] {
        expect_invalid(api.get(path), text);
    }
}

fn assert_invalid_bodies(orders: &Topic) {
    const SEEK: &str = "/groups/default/seek";
    const ONE_TARGET: &str = concat!(
        r#"expected one of {"to":"earliest"}, {"to":"latest"}, "#,
        r#"{"partition":0,"sequence":41} or {"time_ms":1700000000000}"#
    );

    let before = orders.api.get("/v1/balance").json()["paths"].take();
    for (route, body, text) in [
        (SEEK, "", ONE_TARGET),
        (SEEK, r#"{"partition":0}"#, ONE_TARGET),
        (SEEK, r#"{"sequence":1}"#, ONE_TARGET),
        (SEEK, r#"{"to":"latest","partition":0,"sequence":1}"#, ONE_TARGET),
        (SEEK, r#"{"to":"latest","time_ms":1}"#, ONE_TARGET),
        (SEEK, r#"{"to":"begin"}"#, r#"to="begin" is invalid: expected earliest or latest"#),
        (SEEK, r#"{"partition":0,"sequence":0}"#, "sequence=0 is out of range"),
        (SEEK, r#"{"partition":65536,"sequence":1}"#, "invalid request body: invalid value"),
        (SEEK, r#"{"partition":0,"sequence":-1}"#, "invalid request body: invalid value"),
        (SEEK, r#"{"too":"latest"}"#, "invalid request body: unknown field `too`"),
        ("/purge", r#"{"groups":["default"]}"#, "invalid request body: unknown field `groups`"),
        ("/purge", r#"{"group":7}"#, "invalid request body: invalid type: integer `7`"),
        ("/purge", r#"["default"]"#, "invalid request body: expected a JSON object"),
        ("/purge", "{", "invalid request body: EOF"),
        ("/purge", "\u{0}", "invalid request body: expected a JSON object"),
    ] {
        assert_eq!(expect_invalid(orders.post(route, body), text), "MALFORMED_PAYLOAD", "{route} {body}");
        assert_eq!(orders.api.get("/v1/balance").json()["paths"], before, "{route} {body}");
    }
}

fn assert_not_found(api: &Api) {
    let unknown_topic = concat!(
        r#"{"error":"topic \"none\" does not exist; create it: mortarmq topics create none","#,
        r#""code":"UNKNOWN_TOPIC","outcome":"refused"}"#,
    );
    api.get("/stats?topic=none").expect_line(404, unknown_topic);
    for suffix in ["", "/groups", "/groups/g", "/peek", "/trace?partition=0&sequence=1"] {
        api.topic("none").get(suffix).expect_line(404, unknown_topic);
    }

    let unknown_group =
        r#"{"error":"group \"no ne\" does not exist on topic \"orders\"","code":"UNKNOWN_GROUP","outcome":"refused"}"#;
    api.get("/v1/topics/orders/groups/no%20ne").expect_line(404, unknown_group);

    for path in ["/v2/topics", "/v1/topics/a/b/c", "/stats/"] {
        assert_eq!(api.get(path).expect(404).text.trim_end(), "404 page not found", "{path}");
    }
}

fn assert_wrong_methods(api: &Api) {
    for (method, path, allow) in [
        ("POST", "/stats", "GET,HEAD"),
        ("DELETE", "/v1/topics", "GET,HEAD,POST"),
        ("PUT", "/v1/topics/orders", "DELETE,GET,HEAD,PATCH"),
        ("GET", "/v1/topics/orders/produce", "POST"),
    ] {
        let response = api.send(method, path, "").expect(405);
        let mut allowed = Vec::from_iter(response.header("allow").unwrap_or_default().split(','));
        allowed.sort_unstable();
        assert_eq!(allowed.join(","), allow, "{response}");
    }
    assert_eq!(api.send("HEAD", "/v1/broker", "").expect(200).text, "");
}

fn assert_not_implemented(api: &Api) {
    for (method, path, route) in [
        ("POST", "/v1/topics/orders/children/audit/pause", "/v1/topics/{topic}/children/{child}/pause"),
        ("GET", "/v1/remotes", "/v1/remotes"),
        ("POST", "/v1/cluster/moves/orders/2/abort", "/v1/cluster/moves/{topic}/{partition}/abort"),
    ] {
        let error = format!("{method} {route} is not implemented in this version");
        let expected = format!(r#"{{"error":"{error}","code":"UNKNOWN_OP","outcome":"refused"}}"#);
        api.send(method, path, r#"{"name":"orders"}"#).expect_line(501, &expected);
    }
}

fn assert_size_limits(api: &Api, orders: &Topic) {
    for (bytes, status) in [(60_000, 200), (66_000, 431)] {
        let request = api.with("x-filler", &"a".repeat(bytes)).open("GET", "/v1/broker", 0);
        assert_eq!(read_response(request).expect("a response").0, status, "a header of {bytes} bytes");
    }

    let too_large = r#"{"error":*,"code":"TOO_LARGE","outcome":"refused"}"#;
    api.send("POST", "/v1/remotes", "{".repeat(MIB)).expect(501);
    orders.produce("", "{".repeat(MIB + 1)).expect_line(413, too_large);

    let largest = "{}".to_owned() + &" ".repeat(65_534);
    orders.post("/purge", &largest).expect(200);
    orders.post("/purge", largest + " ").expect_line(413, too_large);
}

#[test]
fn foreign_pages_change_nothing() {
    let (_node, api) = start();
    let orders = api.create("orders", json!({}));

    for own in [
        ("content-type", "APPLICATION/json; charset=utf-8"),
        ("content-type", "application/octet-stream"),
        ("x-narad-client", "me"),
    ] {
        for headers in [&[own][..], &[own, ("origin", "http://evil.example")], &[own, ("sec-fetch-site", "cross-site")]]
        {
            assert_purge(&orders, headers, "", 200);
            assert_purge(&orders, headers, "{}", 200);
        }
    }
    assert_purge(&orders, &[], "", 200);
    assert_purge(&orders, &[("sec-fetch-site", "none")], "", 200);

    let text = ("content-type", "text/plain");
    let form = ("content-type", "application/x-www-form-urlencoded");
    for headers in [
        &[("origin", "null")][..],
        &[("referer", "http://evil.example/")],
        &[("sec-fetch-site", "same-site")],
        &[text],
        &[form],
        &[("content-type", "multipart/form-data; boundary=x")],
        &[("x-narad-client", ""), ("origin", "http://evil.example")],
    ] {
        assert_purge(&orders, headers, "", 415);
    }
    for headers in [&[][..], &[text], &[form]] {
        assert_purge(&orders, headers, "{}", 415);
    }

    api.without("x-narad-client").with("origin", "http://evil.example").get("/stats").expect(200);
}

/// Sends a purge with only these headers, and asserts that it empties the topic exactly if it succeeds.
#[track_caller]
fn assert_purge(orders: &Topic, headers: &[(&str, &str)], body: &str, status: u16) {
    orders.fill(1);
    let caller = headers.iter().fold(orders.api.without("x-narad-client"), |api, (name, value)| api.with(name, value));
    let response = caller.topic("orders").post("/purge", body);

    assert_eq!(response.status, status, "{headers:?}: {response}");
    assert_eq!(orders.get("/groups/default").json()["depth"] == 0, status == 200, "{headers:?}: {response}");
    if status != 200 {
        response.expect_refused(status, "add Content-Type: application/json");
    }
}

#[test]
fn credential_schemes() {
    let user = run_with(&["hash-password", "ada", "--admin", "--json"], &[], PASSWORD.as_bytes()).stdout;
    let directory = tempfile::tempdir().expect("a directory");
    let flags = ["--tokens", crate::sqs::TOKENS, "--users", &format!("[{user}]")];
    let broker = Broker::start_with(&directory.path().join("data"), &flags);
    let api = Api::new(&broker.admin_addr);

    for scheme in ["Bearer", "bearer"] {
        api.with("authorization", &format!("{scheme} {TOKEN}")).get("/v1/broker").expect(200);
    }
    for (name, secret) in [("shop", TOKEN), ("ada", PASSWORD)] {
        api.login(name, secret).get("/v1/broker").expect(200);
    }

    // A password is not a token, and one user's secret does not work with another's name.
    for (name, secret) in [("ada", TOKEN), ("shop", PASSWORD), ("other", TOKEN), ("ada", "")] {
        api.login(name, secret).get("/v1/broker").expect(401);
    }
    let name_without_colon = "Basic YWRh";
    for value in [
        "Bearer",
        "Bearer wrong",
        &format!("Bearer {PASSWORD}"),
        &format!("Token {TOKEN}"),
        TOKEN,
        &format!("Basic {TOKEN}"),
        name_without_colon,
    ] {
        assert_eq!(api.with("authorization", value).get("/v1/broker").status, 401, "{value}");
    }

    assert_eq!(["/v1/broker", "/nowhere", "/healthz"].map(|path| api.get(path).status), [401, 401, 200]);
}

/// The secret of the token `shop` in [`crate::sqs::TOKENS`].
const TOKEN: &str = "token-of-the-shop";
const PASSWORD: &str = "correct-horse-battery";
