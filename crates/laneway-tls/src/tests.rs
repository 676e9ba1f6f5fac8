//! Certificates made by OpenSSL, in the forms that people have them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio_rustls::TlsConnector;

use crate::*;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/certs/{name}.pem"))
}

fn text(name: &str) -> String {
    std::fs::read_to_string(fixture(name)).unwrap()
}

fn load(cert: &str, key: &str) -> Result<Arc<Certificates>, FileError> {
    let dir = tempfile::tempdir().unwrap();
    let own = KeyFiles {
        cert: dir.path().join("tls.crt"),
        key: dir.path().join("tls.key"),
    };
    std::fs::write(&own.cert, cert).unwrap();
    std::fs::write(&own.key, key).unwrap();
    let name = PeerName::parse("MQ-{ordinal}.mq.prod.svc").unwrap();
    Certificates::load(Files {
        server: Some(own.clone()),
        peer: Some(PeerFiles {
            own,
            ca: fixture("root"),
            name,
            node: 1,
        }),
    })
}

fn peer(cert: &str, key: &str) -> PeerTls {
    PeerTls::new(load(cert, key).unwrap(), PeerMode::Require).unwrap()
}

#[tokio::test]
async fn common_forms_authenticate_their_node_on_both_sides() {
    let [rsa, ec, intermediate, root] = ["pkcs1", "sec1", "intermediate", "root"].map(text);
    let windows = format!("\u{feff}{rsa}\u{feff}{intermediate}").replace('\n', "\r\n");
    let pasted = format!("Bag Attributes\n{ec}").replace('\n', " \n    ");
    let utf16: String = ec.chars().flat_map(|ascii| [ascii, '\0']).collect();
    for (cert, key) in [
        (&format!("{rsa}{intermediate}"), &rsa),
        (&format!("{root}{intermediate}{rsa}"), &rsa),
        (&format!("{}{intermediate}", rsa.trim()), &rsa),
        (&windows, &windows),
        (&ec, &ec),
        (&pasted, &pasted),
        (&utf16, &utf16),
    ] {
        let (tls, (near, far)) = (peer(cert, key), duplex(1 << 16));
        let ((mut client, server_id), (mut server, client_id)) =
            tokio::try_join!(tls.connect(near), tls.accept(far)).unwrap();
        for identity in [server_id, client_id] {
            assert_eq!(
                [0, 1, 2].map(|node| identity.check(node).is_ok()),
                [false, true, false]
            );
        }
        client.write_u8(7).await.unwrap();
        client.flush().await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), 7);
    }
}

#[test]
fn wildcard_is_reported_as_shared() {
    assert_eq!(
        ["wildcard", "sec1"].map(|name| load(&text(name), &text(name)).unwrap().is_shared()),
        [true, false]
    );
}

#[test]
fn unusable_files_are_explained() {
    for (cert, key, expected) in [
        ("pkcs1", "pkcs1", "append the intermediate"),
        ("sec1", "pkcs1", "no certificate matches the key"),
        ("sec1", "encrypted", "passphrase"),
        ("encrypted", "sec1", "no PEM certificate"),
        ("server-only", "server-only", "clientAuth"),
        ("expired", "expired", "renew it"),
        ("p521", "p521", "unsupported key"),
        ("root", "root", "not itself a CA"),
    ] {
        let error = load(&text(cert), &text(key)).unwrap_err().to_string();
        assert!(error.contains(expected), "{cert}: {error}");
    }
    let whole = text("sec1");
    for length in (0..whole.len() - 1).step_by(23) {
        assert!(load(&whole[..length], &whole).is_err(), "{length}");
    }
    assert_eq!(
        load(&whole.repeat(2000), &whole).unwrap_err().problem,
        "larger than 1 MiB"
    );
}

#[tokio::test]
async fn tls_without_a_client_certificate_is_rejected() {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(pem::certificates(&fixture("root")).unwrap());
    let config = ClientConfig::builder_with_provider(certificates::provider())
        .with_safe_default_protocol_versions()
        .unwrap();
    let client = TlsConnector::from(Arc::new(
        config.with_root_certificates(roots).with_no_client_auth(),
    ));
    let (tls, (near, far)) = (peer(&text("sec1"), &text("sec1")), duplex(1 << 16));
    let (_client, accepted) = tokio::join!(
        client.connect("mq-0.mq.prod.svc".try_into().unwrap(), near),
        tls.accept(far)
    );
    let error = accepted.err().unwrap().to_string();
    assert!(error.contains("no certificates"), "{error}");
}

#[tokio::test]
async fn server_from_another_ca_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let issued = Authority::generate("other")
        .unwrap()
        .0
        .issue(1, &["mq-0.mq.prod.svc".to_owned()], 1)
        .unwrap();
    let file = dir.path().join("other.pem");
    std::fs::write(&file, issued.cert + &issued.key).unwrap();
    let files = Files {
        server: Some(KeyFiles {
            cert: file.clone(),
            key: file,
        }),
        peer: None,
    };
    let server = Acceptor::new(Certificates::load(files).unwrap(), true);
    let (tls, (near, far)) = (peer(&text("sec1"), &text("sec1")), duplex(1 << 16));
    let (connected, _server) = tokio::join!(tls.connect(near), server.accept(far));
    let error = connected.err().unwrap().to_string();
    assert!(error.contains("UnknownIssuer"), "{error}");
}
