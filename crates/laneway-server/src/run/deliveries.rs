//! The workers that push messages out: those of webhooks and those of topics.

use std::net::SocketAddr;
use std::time::Duration;

use laneway_node::Node;
use laneway_node::budget::ResponseBudget;
use laneway_node::memory::MemoryKind;
use laneway_topics as topics;

use crate::config::Setup;
use crate::config::values::listen_address;

pub(super) struct Deliveries {
    webhooks: laneway_webhook::Dispatcher,
    topics: topics::Dispatcher,
    shutdown_timeout: Duration,
}

impl Deliveries {
    /// Starts them, and gives the gateway the same address policy, response budget and topics.
    pub(super) fn start(setup: &mut Setup, node: &Node, http: SocketAddr, requests_max: usize) -> Self {
        let peers = setup.node.peers.as_ref();
        let peer = peers.and_then(|peers| listen_address(&peers.listen).ok());
        let tyo = setup.tyo.as_ref().map(|tyo| tyo.listen);
        for listen in [Some(http), peer, tyo].into_iter().flatten() {
            setup.http.webhook_addresses.deny_listener(listen);
        }
        let budget = ResponseBudget::new(setup.http.responses_bytes_max as u64);
        setup.http.shared_responses = Some(budget.clone());
        let budget = budget.charged_to(node.memory(), MemoryKind::Deliveries);
        let shutdown_timeout = setup.http.shutdown_timeout;
        let options = laneway_webhook::Options {
            policy: setup.http.webhook_addresses.clone(),
            requests_max,
            budget: budget.clone(),
            shutdown_timeout,
        };
        let webhooks = laneway_webhook::Dispatcher::start(node.clone(), options);
        let aws = &setup.http.sqs;
        let options = topics::Options {
            region: aws.region.clone(),
            account_id: aws.account_id.clone(),
            origin: match &aws.public_url {
                Some(url) => url.trim_end_matches('/').to_owned(),
                None => format!("http://{http}"),
            },
            outbound: webhooks.outbound(),
            budget,
        };
        let topics = setup
            .http
            .topics
            .insert(topics::Topics::new(node.clone(), options));
        Self {
            webhooks,
            topics: topics::Dispatcher::start(topics.clone()),
            shutdown_timeout,
        }
    }

    pub(super) async fn shutdown(self) {
        tokio::join!(
            self.webhooks.shutdown(),
            self.topics.shutdown(self.shutdown_timeout)
        );
    }
}
