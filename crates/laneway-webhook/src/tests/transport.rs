//! The HTTP client alone.

use std::sync::Arc;

use reqwest::dns::Resolve;
use reqwest::{Certificate, Client, ClientBuilder, Proxy};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::receiver::{Receiver, Request};
use super::{DEADLINE, allow_loopback};
use crate::AddressPolicy;
use crate::resolver::CheckedResolver;
use crate::sender::Sender;

async fn post(builder: impl Fn() -> ClientBuilder, policy: AddressPolicy, url: &str) -> Result<(), String> {
    let sender = Sender::new(builder, policy).unwrap();
    sender
        .post(url, Default::default(), "body".into(), DEADLINE)
        .await
        .map(drop)
        .map_err(|error| error.to_string())
}

#[tokio::test]
async fn https_requires_a_trusted_certificate() {
    let keys = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../laneway-http/tests/keys");
    let certificate = |name| CertificateDer::from_pem_file(keys.join(name)).unwrap();
    let key = PrivateKeyDer::from_pem_file(keys.join("p256.key")).unwrap();
    let config = ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(vec![certificate("localhost.crt")], key);
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    let receiver = Receiver::start().await;
    let url = receiver.url().replace("http:", "https:");
    let serve = async || {
        if let Ok(stream) = acceptor.accept(receiver.accept().await).await {
            Request::read(stream).await.respond(200).await;
        }
    };
    let (untrusted, ()) = tokio::join!(post(Client::builder, allow_loopback(), &url), serve());
    assert!(untrusted.unwrap_err().contains("certificate"));
    let trusting =
        || Client::builder().add_root_certificate(Certificate::from_der(&certificate("ca.crt")).unwrap());
    assert_eq!(
        tokio::join!(post(trusting, allow_loopback(), &url), serve()).0,
        Ok(())
    );
}

#[tokio::test]
async fn blocked_address_is_neither_contacted_nor_resolved() {
    let receiver = Receiver::start().await;
    let result = post(Client::builder, AddressPolicy::default(), &receiver.url()).await;
    assert!(result.unwrap_err().contains("blocked address 127.0.0.1"));
    assert!(receiver.stays_idle().await);
    let resolved = CheckedResolver {
        policy: AddressPolicy::default(),
        is_listen_port: false,
        lookups: Arc::default(),
    }
    .resolve("localhost".parse().unwrap())
    .await;
    assert!(resolved.err().unwrap().to_string().contains("blocked address"));
}

#[tokio::test]
async fn proxy_is_ignored_and_an_endless_response_body_is_abandoned() {
    let (receiver, proxy) = (Receiver::start().await, Receiver::start().await);
    let builder = || Client::builder().proxy(Proxy::all(proxy.url()).unwrap());
    let serve = async {
        let mut request = receiver.next().await;
        request
            .write("HTTP/1.1 200 OK\r\ncontent-length: 999999999999\r\n\r\nx")
            .await;
        request.wait_for_close().await;
    };
    // A host name, so that the request goes through the resolver.
    let url = receiver.url().replace("127.0.0.1", "localhost");
    assert_eq!(
        tokio::join!(post(builder, allow_loopback(), &url), serve).0,
        Ok(())
    );
}
