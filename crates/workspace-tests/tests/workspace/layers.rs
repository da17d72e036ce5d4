//! Tests the order of the modules of `node`.

use mortarmq_workspace_tests::layers::{check, check_file};
use mortarmq_workspace_tests::{Workspace, report};

#[test]
fn node_keeps_layers() {
    let findings = check(&Workspace::here()).expect("the sources of this repository are readable");
    assert!(findings.is_empty(), "\n{}", report(findings));
}

#[test]
fn upward_import_is_found() {
    for line in ["use crate::admin::Admin;", "use crate::{Node, Now};", "crate::api::f(crate::Node::new());"] {
        assert_eq!(check_file("a.rs", "write", line).len(), 1, "{line}");
    }

    assert_eq!(check_file("a.rs", "write", "/// See [`crate::Node`].\nuse crate::base::Base;"), []);
    assert_eq!(check_file("a.rs", "unlisted", "").len(), 1);
}
