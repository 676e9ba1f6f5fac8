//! Which of a handler's errors are worth another attempt.
//!
//! `Failure::Error` has only a text, so the rules are applied while `?` converts the error.

use std::cell::Cell;
use std::error::Error;
use std::sync::Arc;

use crate::Failure;
use crate::worker::SOURCES_MAX;

type Rule = Arc<dyn Fn(&(dyn Error + 'static)) -> bool + Send + Sync>;

tokio::task_local! {
    /// The running job's rules, and the text of the last converted error if they give up on it.
    static RUNNING: (ErrorRules, Cell<Option<String>>);
}

#[derive(Clone, Default)]
pub(crate) struct ErrorRules {
    pub(super) retry_on: Vec<Rule>,
    pub(super) give_up_on: Vec<Rule>,
}

/// Whether this is the task of a named job's handler.
pub(crate) fn is_in_job() -> bool {
    RUNNING.try_with(|_| ()).is_ok()
}

impl ErrorRules {
    pub(super) fn rule<E: Error + 'static>(matches: fn(&E) -> bool) -> Rule {
        Arc::new(move |error| error.downcast_ref().is_some_and(matches))
    }

    /// Runs a handler, and turns an error that the rules give up on into a dead letter.
    pub(crate) async fn apply(
        self,
        handler: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let judged = async {
            handler
                .await
                .map_err(|failure| match (failure, RUNNING.with(|(_, last)| last.take())) {
                    (Failure::Error(text), Some(hopeless)) if text == hopeless => Failure::DeadLetter(text),
                    (failure, _) => failure,
                })
        };
        RUNNING.scope((self, Cell::new(None)), judged).await
    }

    /// Applies the rules of the running job, if there is one, to an error that is being converted.
    pub(crate) fn note(error: &(dyn Error + 'static), text: &str) {
        let _ = RUNNING.try_with(|(rules, last)| last.set(rules.gives_up(error).then(|| text.to_owned())));
    }

    fn gives_up(&self, error: &(dyn Error + 'static)) -> bool {
        let any_matches = |rules: &[Rule]| {
            let chain = std::iter::successors(Some(error), |error| (*error).source());
            chain
                .take(SOURCES_MAX)
                .any(|error| rules.iter().any(|rule| rule(error)))
        };
        any_matches(&self.give_up_on) || !(self.retry_on.is_empty() || any_matches(&self.retry_on))
    }
}

impl std::fmt::Debug for ErrorRules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ErrorRules").finish_non_exhaustive()
    }
}
