//! A node reports the expiry of the certificate that it serves, and picks up a renewed one without a signal.

use std::path::Path;
use std::time::Duration;

use rcgen::{CertificateParams, KeyPair};
use time::OffsetDateTime;
use ureq::tls::{Certificate, TlsConfig};

use crate::support::{Broker, run, wait_for};

const LONG: Duration = Duration::from_secs(30);

/// A self-signed certificate in a directory of its own.
struct Issued {
    directory: tempfile::TempDir,
    not_after: i64,
}

impl Issued {
    fn new(days_left: i64) -> Self {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = OffsetDateTime::now_utc() + time::Duration::days(days_left);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap().pem();

        let issued = Self { directory: tempfile::tempdir().unwrap(), not_after: params.not_after.unix_timestamp() };
        for (name, text) in [("cert.pem", &certificate), ("ca.pem", &certificate), ("key.pem", &key.serialize_pem())] {
            std::fs::write(issued.path(name), text).unwrap();
        }
        issued
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Atomically points the link `live` in `root` to this certificate's directory.
    fn link(&self, root: &Path) {
        std::os::unix::fs::symlink(&self.directory, root.join("next")).unwrap();
        std::fs::rename(root.join("next"), root.join("live")).unwrap();
    }

    fn start_node(&self, root: &Path) -> Broker {
        self.link(root);
        let config = root.join("node.toml");
        let text = format!("tls_cert = {:?}\ntls_key = {:?}\n", root.join("live/cert.pem"), root.join("live/key.pem"));
        std::fs::write(&config, text).unwrap();
        Broker::start_with(&root.join("data"), &["--config", config.to_str().unwrap()])
    }

    /// Asserts that a client that trusts only this certificate can connect, and finds it in the metrics and in `doctor`.
    #[track_caller]
    fn assert_served(&self, node: &Broker, reload_failed: u8, doctor_row: &str) {
        let ca = Certificate::from_pem(&std::fs::read(self.path("ca.pem")).unwrap()).unwrap();
        let provider = mortarmq_transport::provider();
        let tls = TlsConfig::builder().unversioned_rustls_crypto_provider(provider).root_certs([ca].into()).build();
        let (_, metrics) = node.get_with("/metrics", None, tls).expect("the certificate is served");
        for (name, value) in
            [("certificate_expiry_timestamp_seconds", self.not_after), ("reload_failed", reload_failed.into())]
        {
            let row = format!("mortarmq_tls_{name}{{certificate=\"tls_cert\"}} {value}\n");
            assert!(metrics.contains(&row), "{row}");
        }

        let doctor = node.run(&["doctor", "--tls-ca", &self.path("ca.pem")]);
        assert!(doctor.stdout.contains(doctor_row), "{doctor:?}");
    }
}

fn wait_for_log(node: &Broker, text: &str) {
    wait_for(LONG, || node.log_since_start().contains(text).then_some(()));
}

#[test]
#[ignore = "slow"]
fn expiry_is_reported_until_link_is_swapped() {
    let root = tempfile::tempdir().unwrap();
    let [old, expired, new] = [3, -1, 90].map(Issued::new);
    let node = old.start_node(root.path());

    let finding = "tls\tfinding\ta certificate in tls_cert expires within 3 days";
    old.assert_served(&node, 0, finding);
    wait_for_log(&node, "tls_cert expires within 3 days");
    let directory = root.path().to_str().unwrap();
    let doctor = run(&["doctor", "--config", &format!("{directory}/node.toml"), "--data-dir", directory]);
    assert!(doctor.stdout.contains(finding), "{doctor:?}");

    expired.link(root.path());
    wait_for_log(&node, "it has expired");
    old.assert_served(&node, 1, "tls\tfinding\tthe files have changed");

    new.link(root.path());
    wait_for_log(&node, "reloaded changed TLS files");
    new.assert_served(&node, 0, "tls\tok");
}

#[test]
#[ignore = "slow"]
fn half_written_pair_keeps_previous_certificate() {
    let root = tempfile::tempdir().unwrap();
    let [old, new] = [30, 90].map(Issued::new);
    let node = old.start_node(root.path());

    std::fs::copy(new.path("cert.pem"), old.path("cert.pem")).unwrap();
    wait_for_log(&node, "the key does not match");
    old.assert_served(&node, 1, "tls\tfinding\tthe files have changed");

    std::fs::copy(new.path("key.pem"), old.path("key.pem")).unwrap();
    wait_for_log(&node, "reloaded changed TLS files");
    new.assert_served(&node, 0, "tls\tok");
}
