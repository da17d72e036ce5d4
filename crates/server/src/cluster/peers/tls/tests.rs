//! Tests of a dialing and a listening node over a loopback socket, each with or without TLS configured.

use mortarmq_transport::{Mutual, MutualFiles, Stream};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

use super::super::handshake::{Keys, Lane};
use super::super::incoming::{InboundConnection, PeerListener, accept_handshake};
use super::super::outgoing::{Dial, DialError, connect};
use super::super::rig::{dial_to, listening, local_node};
use super::TlsRefusal;

/// A CA for node certificates, with its files.
struct Ca {
    dir: tempfile::TempDir,
    params: CertificateParams,
    key: KeyPair,
}

impl Ca {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = Self { dir: tempfile::tempdir().expect("a folder"), params, key: KeyPair::generate().expect("a key") };
        let pem = ca.params.self_signed(&ca.key).expect("signed").pem();
        std::fs::write(ca.dir.path().join("ca.pem"), pem).expect("written");
        ca
    }

    fn node(&self, host: &str) -> Option<Mutual> {
        let key = KeyPair::generate().expect("a key");
        let params = CertificateParams::new(vec![host.to_owned()]).expect("a name");
        let certificate = params.signed_by(&key, &Issuer::from_params(&self.params, &self.key)).expect("signed");
        let path = |name: &str| self.dir.path().join(name);
        let files = MutualFiles { certificate: path("cert.pem"), key: path("key.pem"), ca: path("ca.pem") };
        std::fs::write(&files.certificate, certificate.pem()).expect("written");
        std::fs::write(&files.key, key.serialize_pem()).expect("written");
        Some(Mutual::from_files(&files, host).expect("they are right"))
    }
}

/// Node 0, known as `localhost`, dials node 1, known as `127.0.0.1`.
async fn dial(
    dialer: Option<Mutual>,
    listener: Option<Mutual>,
) -> (Result<(Stream, Keys), DialError>, Option<InboundConnection>) {
    let (PeerListener { listener: socket, inbound, tls_guard }, _) = listening(1, listener).await;
    let (own, dial) = (local_node(0), Dial { tls: dialer, ..dial_to(1, &socket) });
    let met = async { accept_handshake(socket.accept().await.expect("somebody comes").0, &inbound, &tls_guard).await };
    let (dialed, met) = tokio::join!(connect(&own, &dial, Lane::Query), met);
    (dialed, met.ok().flatten())
}

fn refused((dialed, met): (Result<(Stream, Keys), DialError>, Option<InboundConnection>)) -> TlsRefusal {
    assert!(met.is_none(), "there is a link");
    match dialed {
        Err(DialError::Tls(refusal)) => refusal,
        Err(other) => panic!("{other:?}"),
        Ok(_) => panic!("there is a link"),
    }
}

#[tokio::test]
async fn proofs_are_bound_to_tls_session() {
    let ca = Ca::new();
    let (dialed, met) = dial(ca.node("localhost"), ca.node("127.0.0.1")).await;
    let (stream, keys) = dialed.expect("they are of one cluster");
    let link = met.expect("a link");
    assert!(stream.is_tls() && link.stream.is_tls());
    assert_eq!(keys, link.keys);
    assert_eq!(keys.dialer, mortarmq_transport::mac::MacKey::Tls);
    let hello = b"hello".to_vec();
    let bound = super::channel_binding(hello.clone(), &stream).expect("it is done");
    assert_eq!(bound, super::channel_binding(hello.clone(), &link.stream).expect("it is done"));
    let (dialed, _) = dial(ca.node("localhost"), ca.node("127.0.0.1")).await;
    let (again, _) = dialed.expect("they are of one cluster");
    assert_ne!(bound, super::channel_binding(hello.clone(), &again).expect("it is done"));
    // Without TLS files, the nodes still connect, unencrypted.
    let (dialed, met) = dial(None, None).await;
    let (stream, _) = dialed.expect("they are of one cluster");
    assert!(!stream.is_tls() && !met.expect("a link").stream.is_tls());
    assert_eq!(super::channel_binding(hello.clone(), &stream).expect("nothing to do"), hello);
}

#[tokio::test]
async fn tls_mismatch_is_reported_on_both_sides() {
    let ca = Ca::new();
    assert_eq!(refused(dial(None, ca.node("127.0.0.1")).await), TlsRefusal::Required);
    assert_eq!(refused(dial(ca.node("localhost"), None).await), TlsRefusal::NotConfigured);
}

#[tokio::test]
async fn wrong_host_certificate_is_rejected_both_ways() {
    let (ca, other) = (Ca::new(), Ca::new());
    assert_eq!(refused(dial(ca.node("another"), ca.node("127.0.0.1")).await), TlsRefusal::NameMismatch);
    let refusal = refused(dial(ca.node("localhost"), ca.node("another")).await);
    assert!(refusal.to_string().contains("it is not valid for 127.0.0.1, only for another"), "{refusal}");
    let refusal = refused(dial(ca.node("localhost"), other.node("127.0.0.1")).await);
    assert!(refusal.to_string().contains("not issued by a trusted CA"), "{refusal}");
}

#[test]
fn only_notices_decode() {
    for refusal in TlsRefusal::NOTICES {
        assert_eq!(TlsRefusal::from_notice(&refusal.notice()), Some(refusal));
    }
    for other in [&b""[..], b"MMQN", b"MMQN\x03", b"MMQN\0\0", b"MMQL\0"] {
        assert_eq!(TlsRefusal::from_notice(other), None, "{other:?}");
    }
}
