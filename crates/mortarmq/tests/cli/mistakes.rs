//! The error for a common mistake names its cause, on every interface where it can be made.

use serde_json::json;

use crate::support::{Cluster, Done};

#[track_caller]
fn assert_fails(done: &Done, code: i32, cause: &str) {
    assert!(done.code == Some(code) && done.stderr.contains(cause), "expected {cause:?}: {done:?}");
}

#[test]
fn lookalike_is_named() {
    let (node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"schema": true}));
    let run = |command: &[&str], name: &str, text: &str| {
        let path = node.path(name);
        std::fs::write(&path, text).unwrap();
        node.nodes[0].run(&[command, &[&path]].concat())
    };

    for (character, name) in [('\u{a0}', "no-break space (U+00A0)"), ('\u{200b}', "U+200B"), ('\u{201c}', "quote")] {
        let toml = format!("# \u{2014}\nnode_id ={character}0\n");
        let json = format!("{{\n\"\\\"\u{2014}\":{character}0}}");
        assert_fails(&run(&["config", "check"], "a.toml", &toml), 2, name);
        assert_fails(&run(&["config", "check"], "a.json", &json), 2, name);
        assert_fails(&run(&["topology", "diff"], "a.toml", &toml), 2, name);
        assert_fails(&run(&["schemas", "set", "jobs"], "a.json", &json), 2, name);
        jobs.produce("", &json).expect_refused(400, name);
        api.send("POST", "/v1/topics", &json).expect_refused(400, name);
    }

    assert_fails(&run(&["pub", "jobs", "-f"], "a.json", "\u{feff}{}"), 4, "byte order mark");
    jobs.produce("", b"\xff\xfe{\0}\0").expect_refused(400, "UTF-16");
    api.send("POST", "/v1/topics", b"{\0}\0").expect_refused(400, "UTF-16");
}
