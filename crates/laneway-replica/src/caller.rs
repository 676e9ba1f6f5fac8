//! The reply channel between a task that submits a request and the replica's actor. When a request times out,
//! the channel knows whether it was never proposed, and so is safe to retry, or has an unknown outcome.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::admission::Permit;
use crate::error::{ErrorClass, ErrorCode, RequestError};
use crate::memory::MemoryCharge;
use crate::options::NodeLimits;

/// The actor's end of the channel. It holds the request's permit and memory until it replies.
#[derive(Debug)]
pub(crate) struct Caller<A> {
    reply: oneshot::Sender<Result<A, RequestError>>,
    ticket: Arc<Ticket>,
    since: Instant,
    _permit: Option<Permit>,
    /// Memory for what the request may add to the machine.
    charge: Option<MemoryCharge>,
}

/// The requester's end of the channel.
#[derive(Debug)]
pub(crate) struct Waiting<A> {
    answer: oneshot::Receiver<Result<A, RequestError>>,
    ticket: Arc<Ticket>,
    since: Instant,
}

/// The timeouts of a request. Both count from its submission.
#[derive(Clone, Copy, Debug)]
pub struct Waits {
    /// For the leader to accept the request.
    pub leader: Duration,
    /// For its outcome.
    pub outcome: Duration,
}

impl Waits {
    pub(crate) fn new(limits: &NodeLimits) -> Self {
        Self {
            leader: Duration::from_millis(limits.leader_wait_ms),
            outcome: Duration::from_millis(limits.outcome_wait_ms),
        }
    }
}

const WAITING: u8 = 0;
const ACCEPTED: u8 = 1;
const WITHDRAWN: u8 = 2;

/// The actor's acceptance and the requester's timeout race to set this. If the timeout wins, the request is
/// never proposed, so its failure is definite.
#[derive(Debug, Default)]
struct Ticket(AtomicU8);

impl Ticket {
    fn try_set(&self, state: u8) -> bool {
        self.0
            .compare_exchange(WAITING, state, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }
}

/// Creates both ends of a reply channel.
pub(crate) fn caller<A>(permit: Option<Permit>) -> (Caller<A>, Waiting<A>) {
    let (reply, answer) = oneshot::channel();
    let (ticket, since) = (Arc::new(Ticket::default()), Instant::now());
    (
        Caller {
            reply,
            ticket: Arc::clone(&ticket),
            since,
            _permit: permit,
            charge: None,
        },
        Waiting {
            answer,
            ticket,
            since,
        },
    )
}

impl<A> Caller<A> {
    /// Keeps `more` charged, beside what it holds already, until the reply is sent.
    pub(crate) fn hold(&mut self, more: Option<MemoryCharge>) {
        match (&mut self.charge, more) {
            (Some(charge), Some(more)) => charge.resize(charge.bytes() + more.bytes()),
            (Some(_), None) => {}
            (None, more) => self.charge = more,
        }
    }

    pub(crate) fn waited(&self) -> Duration {
        self.since.elapsed()
    }

    /// Marks the request as accepted. Returns false if the requester has withdrawn it.
    pub(crate) fn try_accept(&self) -> bool {
        self.ticket.try_set(ACCEPTED)
    }

    /// Sends the reply, or returns it if the requester is gone.
    pub(crate) fn answer(self, answer: Result<A, RequestError>) -> Result<(), Result<A, RequestError>> {
        // Freed first, so that the requester's next request can use this memory.
        drop(self.charge);
        self.reply.send(answer)
    }
}

impl<A> Waiting<A> {
    /// Waits for the outcome. `whose` names the group in errors.
    ///
    /// Cancel safety: dropping the future does not withdraw the request.
    pub(crate) async fn outcome(mut self, waits: Waits, whose: &dyn WhoseOutcome) -> Result<A, RequestError> {
        let started = self.since;
        let mut deadline = started + waits.leader;
        loop {
            match tokio::time::timeout_at(deadline, &mut self.answer).await {
                Ok(Ok(answer)) => return answer,
                Ok(Err(_)) | Err(_) if self.ticket.try_set(WITHDRAWN) => return Err(whose.not_taken_up()),
                Ok(Err(_)) => {
                    return Err(outcome_unknown(
                        "it was proposed, then the partition restarted",
                        whose,
                    ));
                }
                Err(_) if deadline >= started + waits.outcome => {
                    return Err(outcome_unknown(
                        "it was proposed but is not committed in time",
                        whose,
                    ));
                }
                Err(_) => deadline = started + waits.outcome,
            }
        }
    }
}

/// The Raft group that a request went to, for error messages.
pub trait WhoseOutcome: fmt::Display + Sync {
    /// The error of a request that no leader accepted, so that it was never proposed.
    fn not_taken_up(&self) -> RequestError;
}

/// Ends the message of an unknown outcome, for requests that a request id makes safe to retry.
pub(crate) const REPEAT_ADVICE: &str = "retry it: a request with the same x-laneway-request-id header gets the original outcome and is not applied twice";

impl RequestError {
    /// Replaces the advice to retry with the same request id, for requests whose ids are not remembered.
    #[must_use]
    pub fn advising(mut self, advice: &str) -> Self {
        if let Some(what) = self.message.strip_suffix(REPEAT_ADVICE) {
            self.message = format!("{what}{advice}");
        }
        self
    }
}

/// The error for a request that may or may not have been applied.
pub fn outcome_unknown(why: &str, whose: &(impl fmt::Display + ?Sized)) -> RequestError {
    let message = format!("{why} ({whose}); {REPEAT_ADVICE}");
    RequestError::of(ErrorClass::OutcomeUnknown, ErrorCode::OutcomeUnknown, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Whose;

    impl fmt::Display for Whose {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("partition 0")
        }
    }

    impl WhoseOutcome for Whose {
        fn not_taken_up(&self) -> RequestError {
            RequestError::of(ErrorClass::Unavailable, ErrorCode::NoLeader, "no leader")
        }
    }

    const WAITS: Waits = Waits {
        leader: Duration::from_millis(1),
        outcome: Duration::from_millis(2),
    };

    #[test]
    fn advice_fits_the_verb() {
        let unknown = outcome_unknown("it was sent", "partition 0");
        assert!(unknown.message.ends_with(REPEAT_ADVICE));
        assert_eq!(
            unknown.advising("pop again").message,
            "it was sent (partition 0); pop again"
        );
        let other = RequestError::of(ErrorClass::Unavailable, ErrorCode::NoLeader, "no leader");
        assert_eq!(other.clone().advising("pop again"), other);
    }

    #[tokio::test]
    async fn request_that_timed_out_cannot_be_accepted() {
        let (caller, waiting) = caller::<u8>(None);
        let error = waiting.outcome(WAITS, &Whose).await.unwrap_err();
        assert_eq!(error.class, ErrorClass::Unavailable);
        assert!(!caller.try_accept());
    }

    #[tokio::test]
    async fn accepted_request_is_unknown_until_answered() {
        let (taken, waiting) = caller::<u8>(None);
        assert!(taken.try_accept());
        assert_eq!(
            waiting.outcome(WAITS, &Whose).await.unwrap_err().class,
            ErrorClass::OutcomeUnknown
        );
        let (taken, waiting) = caller::<u8>(None);
        assert!(taken.try_accept());
        drop(taken);
        assert_eq!(
            waiting.outcome(WAITS, &Whose).await.unwrap_err().class,
            ErrorClass::OutcomeUnknown
        );
        let (taken, waiting) = caller::<u8>(None);
        assert!(taken.try_accept());
        assert!(taken.answer(Ok(7)).is_ok());
        assert_eq!(waiting.outcome(WAITS, &Whose).await, Ok(7));
    }
}
