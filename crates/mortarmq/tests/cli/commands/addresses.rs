//! Addresses from different sources: no command or token reaches a broker that the user did not select.

use super::contexts::{is_done, run};
use crate::sqs::TOKENS;
use crate::support::{Broker, broker_with_topic};

#[test]
#[ignore = "slow"]
fn mixed_addresses_must_be_one_cluster() {
    let (folder, prod) = broker_with_topic(&[]);
    let (_folder, dev) = broker_with_topic(&[]);
    let home = folder.path();
    prod.rows(&["groups", "create", "orders/g"]);
    prod.rows(&["pub", "orders", "x", "-n", "5"]);
    is_done(&run(home, &["context", "add", "prod", "-s", &prod.client_addr, "-a", &prod.admin_addr, "--use"], &[]));

    let dev_server = [("MORTARMQ_SERVER", dev.client_addr.as_str())];
    let dev_admin = [("MORTARMQ_ADMIN", dev.admin_addr.as_str())];
    let prod_admin = [("MORTARMQ_ADMIN", prod.admin_addr.as_str())];
    for (args, environment) in [
        (&["topics", "purge", "orders"][..], &dev_server[..]),
        (&["topics", "create", "child", "--parent", "orders"], &dev_server),
        (&["topics", "delete", "orders"], &dev_admin),
        (&["-c", "prod", "topics", "delete", "orders"], &[dev_server[0], dev_admin[0]]),
        (&["topics", "create", "new", "-a", &dev.admin_addr], &[]),
        (&["-s", &dev.client_addr, "groups", "delete", "orders/g"], &prod_admin),
        (&["topology", "apply", "-", "-s", &prod.client_addr, "-a", &dev.admin_addr], &[]),
    ] {
        let done = run(home, args, environment);
        assert!(done.code == Some(2) && done.stderr.contains("is another cluster"), "{args:?}: {done:?}");
    }

    // One address is enough for a command that uses only that one.
    is_done(&run(home, &["topics", "create", "new"], &dev_server));
    is_done(&run(home, &["topics", "describe", "new"], &dev_admin));
    let overridden = run(home, &["groups", "list", "-c", "prod"], &[("MORTARMQ_ADMIN", &prod.listen.http)]);
    assert!(overridden.stderr.contains("overrides the address of --context"), "{overridden:?}");

    let down = Broker::new(&home.join("down"), &[]);
    assert_eq!(run(home, &["topics", "purge", "orders", "-s", &down.client_addr], &[]).code, Some(3));
    let servers = format!("{},{}", down.client_addr, prod.client_addr);
    assert_eq!(run(home, &["-s", &servers, "topics", "purge", "orders"], &prod_admin).stdout, "5\n");
}

#[test]
#[ignore = "slow"]
fn context_token_stays_in_its_cluster() {
    let folder = tempfile::tempdir().expect("a directory");
    let home = folder.path();
    let token = "token-of-the-shop";
    // Both accept the token, so a rejection shows that it was not sent.
    let [prod, other] = ["prod", "other"].map(|name| Broker::start_with(&home.join(name), &["--tokens", TOKENS]));
    let add = ["context", "add", "prod", "-s", &prod.client_addr, "-a", &prod.admin_addr, "-t", token, "--use"];
    is_done(&run(home, &add, &[]));

    for args in [["topics", "list", "-s", &other.client_addr], ["groups", "list", "-a", &other.admin_addr]] {
        let done = run(home, &args, &[]);
        assert!(done.code == Some(4) && done.stderr.contains("token is not sent"), "{done:?}");
        is_done(&run(home, &args, &[("MORTARMQ_TOKEN", token)]));
    }
    for command in ["topics", "groups"] {
        is_done(&run(home, &[command, "list", "-a", &prod.listen.http], &[]));
    }
}
