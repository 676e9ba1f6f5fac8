//! One client's calls into the simulated nodes, with delays and lost responses.

use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use laneway_node::{ErrorClass, Node, PushItem, PushReply, PushRequest, RequestError, with_positions};
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::oneshot;

use super::{Shared, now_us};
use crate::oracle::history::{DigestSeen, Record};
use crate::workload::{Failure, Sent, is_definite_code};

/// Longest wait for an answer, beyond the time that a pop is parked.
pub(super) const DEADLINE: Duration = Duration::from_secs(6);

/// Pause after a call that could be sent to no node.
const NOT_SENT_PAUSE: Duration = Duration::from_millis(20);

/// A client that records its requests in the history.
pub(super) type Client = crate::workload::Client<SimBroker>;

/// Calls the nodes' Rust API.
pub(super) struct SimBroker {
    pub(super) shared: Rc<Shared>,
    pub(super) rng: StdRng,
}

impl SimBroker {
    pub(super) fn nodes(&self) -> Vec<u16> {
        self.shared.machines.iter().map(|machine| machine.node).collect()
    }

    /// Sends a request that does not long poll.
    pub(super) async fn call<T: 'static>(
        &mut self,
        work: impl AsyncFnOnce(Node) -> Result<T, RequestError> + 'static,
    ) -> Sent<T> {
        self.send(DEADLINE, work).await
    }

    /// Has any node that is up do something, and waits for the answer, which may get lost.
    pub(super) async fn send<T: 'static>(
        &mut self,
        timeout: Duration,
        work: impl AsyncFnOnce(Node) -> Result<T, RequestError> + 'static,
    ) -> Sent<T> {
        let up: Vec<usize> = (0..self.shared.machines.len())
            .filter(|at| self.shared.machines[*at].is_up())
            .collect();
        if up.is_empty() {
            tokio::time::sleep(NOT_SENT_PAUSE).await;
            return Sent::not_sent();
        }
        let at = up[self.rng.random_range(0..up.len())];
        let lost = self.rng.random_range(0..1_000) < self.shared.answers_lost.get();
        let delay = |rng: &mut StdRng| Duration::from_millis(rng.random_range(0..3));
        let there = delay(&mut self.rng);
        let invoked = now_us();
        tokio::time::sleep(there).await;
        let (done, answer) = oneshot::channel();
        let machine = Rc::clone(&self.shared.machines[at]);
        let asked = machine.ask(Box::new(move |node| {
            Box::pin(async move {
                let answer = with_positions(work(node)).await;
                // The client may have given up.
                drop(done.send(answer));
            })
        }));
        if !asked {
            tokio::time::sleep(NOT_SENT_PAUSE).await;
            return Sent::not_sent();
        }
        let answered = tokio::time::timeout(timeout, answer).await;
        let back = delay(&mut self.rng);
        tokio::time::sleep(back).await;
        let (result, positions) = match answered {
            Err(_) => (Err(Failure::Unknown("silent".to_owned())), Vec::new()),
            Ok(Err(_)) => (Err(Failure::Unknown("broken".to_owned())), Vec::new()),
            Ok(Ok(_)) if lost => {
                self.shared.count("answer lost");
                let lost = Failure::Unknown("the answer got lost".to_owned());
                (Err(lost), Vec::new())
            }
            Ok(Ok((answer, positions))) => (answer.map_err(|error| self.failure_of(&error)), positions),
        };
        Sent {
            node: machine.node,
            invoked,
            returned: now_us(),
            result,
            positions,
        }
    }

    /// What a refusal says of its request.
    pub(super) fn failure_of(&self, error: &RequestError) -> Failure {
        let text = format!("{}: {}", error.code, error.message);
        match error.class {
            _ if is_definite_code(error.code) => Failure::Refused(text),
            ErrorClass::NotFound | ErrorClass::Overloaded => Failure::Refused(text),
            ErrorClass::Invalid | ErrorClass::Conflict | ErrorClass::TooLarge => {
                self.shared.note_odd(text.clone());
                Failure::Refused(text)
            }
            ErrorClass::StorageFull
            | ErrorClass::Unavailable
            | ErrorClass::OutcomeUnknown
            | ErrorClass::Internal => Failure::Unknown(text),
        }
    }

    /// A push of one message through one node, to a queue that no other client uses.
    pub(super) async fn push_one(&mut self, node: u16, queue: &str, lane: &str) -> Result<(), String> {
        let item = PushItem {
            queue: queue.into(),
            lane: lane.into(),
            transaction_id: "".into(),
            trace_id: None,
            producer: None,
            payload: bytes::Bytes::from_static(b"{}"),
        };
        let request = PushRequest {
            request_id: None,
            items: vec![item],
        };
        match self
            .at_node(node, |node| async move { node.push(request).await })
            .await
        {
            None => Err("it is not up".to_owned()),
            Some(Err(error)) => Err(error.to_string()),
            Some(Ok(replies)) => match replies.first() {
                Some(PushReply::Queued(_)) => Ok(()),
                other => Err(format!("{other:?}")),
            },
        }
    }

    /// Records and gives a node's digests: group, applied index, digest.
    pub(super) async fn digests_of(&mut self, node: u16) -> Option<Vec<(String, u64, String)>> {
        let digests = self
            .at_node(node, |node| async move { node.digests().await })
            .await?;
        let digests = digests.ok()?.into_iter().map(|digest| {
            let group = digest.partition.to_string();
            (group, digest.applied_index, format!("{:016x}", digest.digest))
        });
        let digests: Vec<_> = digests.collect();
        for (partition, applied_index, digest) in &digests {
            self.shared.record(Record::Digest(DigestSeen {
                at: now_us(),
                node: node.into(),
                partition: partition.clone(),
                applied_index: *applied_index,
                digest: digest.clone(),
            }));
        }
        Some(digests)
    }

    /// Has this node do something; `None` when it is not up or does not answer.
    pub(super) async fn at_node<T, F>(
        &mut self,
        node: u16,
        work: impl FnOnce(Node) -> F + 'static,
    ) -> Option<Result<T, RequestError>>
    where
        T: 'static,
        F: Future<Output = Result<T, RequestError>> + 'static,
    {
        let machine = self.shared.machines.iter().find(|machine| machine.node == node)?;
        let (done, answer) = oneshot::channel();
        let asked = machine.ask(Box::new(move |node| {
            Box::pin(async move { drop(done.send(work(node).await)) })
        }));
        if !asked {
            return None;
        }
        tokio::time::timeout(DEADLINE, answer).await.ok()?.ok()
    }
}
