//! Chooses the errors for a request whose parts succeed or fail independently.

use std::cmp::Reverse;

use crate::api::{ErrorClass, RequestError};

/// The errors of one request that keep their message. A message can be many times as large as the item that
/// it rejects, and the request's memory is reserved by its items.
const EXPLAINED_MAX: usize = 1_000;

/// Counts the errors of a request.
#[derive(Default)]
pub(super) struct Explanations(usize);

impl Explanations {
    /// Beyond [`EXPLAINED_MAX`], the copy has its code as its message.
    pub(super) fn copy(&mut self, error: &RequestError) -> RequestError {
        self.0 += 1;
        let message = if self.0 <= EXPLAINED_MAX {
            &error.message
        } else {
            error.code
        };
        RequestError {
            message: message.to_owned(),
            ..*error
        }
    }
}

/// The error for the whole request, if every part failed. An error whose part may have been applied takes
/// precedence, and otherwise the first one does.
pub(super) fn error_if_all_failed<T>(outcomes: &[Result<T, RequestError>]) -> Option<&RequestError> {
    let errors: Option<Vec<&RequestError>> = outcomes.iter().map(|outcome| outcome.as_ref().err()).collect();
    errors?
        .into_iter()
        .min_by_key(|error| Reverse(uncertainty(error)))
}

/// Ranks an error by how likely it is that its part was applied anyway.
fn uncertainty(error: &RequestError) -> u8 {
    match error.class {
        ErrorClass::OutcomeUnknown => 2,
        ErrorClass::Internal => 1,
        ErrorClass::Invalid
        | ErrorClass::NotFound
        | ErrorClass::Conflict
        | ErrorClass::TooLarge
        | ErrorClass::StorageFull
        | ErrorClass::Overloaded
        | ErrorClass::Unavailable => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(class: ErrorClass, code: &'static str) -> Result<(), RequestError> {
        Err(RequestError::new(class, code, "why"))
    }

    #[test]
    fn request_fails_only_when_every_part_fails() {
        let code =
            |outcomes: &[Result<(), RequestError>]| error_if_all_failed(outcomes).map(|error| error.code);
        let full = || refusal(ErrorClass::Overloaded, "overloaded");
        let no_leader = || refusal(ErrorClass::Unavailable, "no_leader");
        let unknown = || refusal(ErrorClass::OutcomeUnknown, "outcome_unknown");
        let gone = || refusal(ErrorClass::NotFound, "queue_deleted");
        assert_eq!(code(&[Ok(()), Ok(())]), None);
        for refused in [full(), no_leader(), unknown(), gone()] {
            assert_eq!(code(&[refused, Ok(())]), None);
        }
        assert_eq!(code(&[full()]), Some("overloaded"));
        assert_eq!(code(&[full(), no_leader()]), Some("overloaded"));
        assert_eq!(code(&[no_leader(), full(), gone()]), Some("no_leader"));
        assert_eq!(code(&[full(), unknown(), no_leader()]), Some("outcome_unknown"));
        let internal = || refusal(ErrorClass::Internal, "internal");
        assert_eq!(code(&[gone(), internal(), unknown()]), Some("outcome_unknown"));
        assert_eq!(code(&[gone(), internal()]), Some("internal"));
    }
}
