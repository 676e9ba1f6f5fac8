//! A FIFO queue that delivers to a webhook in this process.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{anyhow, ensure};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use laneway_sim::workload::Failure;
use laneway_sim::workload::messages::{MessageBroker, Outgoing};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::ledger::{Ledger, PAUSE};
use crate::workload::client::HttpBroker;

const GROUPS: u64 = 16;
const SETUP_ATTEMPTS: u32 = 100;

pub(super) async fn run(mut broker: HttpBroker, done: &Cell<bool>) -> anyhow::Result<()> {
    let (listener, ledger) = (TcpListener::bind("127.0.0.1:0").await?, Arc::<Ledger>::default());
    create(
        &mut broker,
        "/v1/queues",
        json!({"name": "hooked", "type": "fifo"}),
    )
    .await?;
    let subscription = json!({"url": format!("http://{}/", listener.local_addr()?), "timeout": 2});
    create(&mut broker, "/v1/queues/hooked/subscriptions", subscription).await?;
    let send = async |number: u64| {
        let message = Outgoing {
            body: number.to_string(),
            group: Some((number % GROUPS).to_string()),
        };
        broker
            .send_messages("hooked", &[message], &number.to_string())
            .await
            .is_ok()
    };
    tokio::select! {
        checked = ledger.check("webhook", done, send) => checked?,
        failed = serve(listener, &ledger) => failed?,
    }
    // Its subscription keeps a long poll open, which would count as a leak.
    delete_queue(&mut broker).await?;
    let mut seen = BTreeSet::new();
    for &number in ledger.arrivals().iter() {
        ensure!(
            number < GROUPS || seen.contains(&(number - GROUPS)),
            "webhook: message {number} overtook one of its group"
        );
        seen.insert(number);
    }
    Ok(())
}

async fn create(broker: &mut HttpBroker, path: &str, body: Value) -> anyhow::Result<()> {
    let mut attempts = 0;
    while let Err(failure) = broker
        .send(Method::POST, path, body.to_string().into(), Some("setup"), 0)
        .await
        .result
    {
        attempts += 1;
        if attempts == SETUP_ATTEMPTS {
            return Err(anyhow!("{path}: {failure:?}"));
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

async fn delete_queue(broker: &mut HttpBroker) -> anyhow::Result<()> {
    for _ in 0..SETUP_ATTEMPTS {
        match broker
            .send(Method::DELETE, "/v1/queues/hooked", "".into(), None, 0)
            .await
            .result
        {
            Ok(_) => return Ok(()),
            // An earlier attempt has deleted it.
            Err(Failure::Refused(why)) if why.starts_with("404") => return Ok(()),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
    Err(anyhow!("the webhook's queue cannot be deleted"))
}

async fn serve(listener: TcpListener, ledger: &Arc<Ledger>) -> anyhow::Result<()> {
    loop {
        let (stream, ledger) = (listener.accept().await?.0, Arc::clone(ledger));
        let service = service_fn(move |request| receive(request, Arc::clone(&ledger)));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

async fn receive(request: Request<Incoming>, ledger: Arc<Ledger>) -> anyhow::Result<Response<String>> {
    let body = request.into_body().collect().await?.to_bytes();
    ledger.arrivals().push(serde_json::from_slice(&body)?);
    Ok(Response::default())
}
