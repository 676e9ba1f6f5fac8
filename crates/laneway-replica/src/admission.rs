//! Limits the work in progress. ractor's mailboxes are unbounded, so each request carries a permit.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::{ErrorClass, ErrorCode, RequestError};
use crate::options::NodeLimits;

/// Limits one replica's commands and payload bytes, from their submission until they are applied.
#[derive(Debug)]
pub(crate) struct Admission {
    commands: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    commands_max: usize,
    bytes_max: u32,
}

/// Allows one command to be in progress until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    _command: OwnedSemaphorePermit,
    _bytes: Option<OwnedSemaphorePermit>,
}

pub(crate) fn overloaded(what: &str) -> RequestError {
    let message = format!(
        "too many {what} are in progress in the partition, more than its disk keeps up with; retry after a moment"
    );
    RequestError::of(ErrorClass::Overloaded, ErrorCode::Overloaded, message)
}

impl Admission {
    pub(crate) fn new(limits: &NodeLimits) -> Self {
        Self {
            commands: Arc::new(Semaphore::new(limits.commands_max as usize)),
            bytes: Arc::new(Semaphore::new(limits.in_flight_bytes_max as usize)),
            commands_max: limits.commands_max as usize,
            bytes_max: limits.in_flight_bytes_max,
        }
    }

    pub(crate) fn commands_in_flight(&self) -> usize {
        self.commands_max - self.commands.available_permits()
    }

    pub(crate) fn bytes_in_flight(&self) -> usize {
        self.bytes_max as usize - self.bytes.available_permits()
    }

    /// Takes a permit, or fails at once with `Overloaded`.
    pub(crate) fn admit(&self, bytes: usize) -> Result<Permit, RequestError> {
        let command = Arc::clone(&self.commands)
            .try_acquire_owned()
            .map_err(|_| overloaded("commands"))?;
        // A push larger than the whole limit takes all of it, or it could never be admitted.
        let wanted = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes_max);
        let bytes = match wanted {
            0 => None,
            wanted => {
                let bytes = Arc::clone(&self.bytes).try_acquire_many_owned(wanted);
                Some(bytes.map_err(|_| overloaded("payload bytes"))?)
            }
        };
        Ok(Permit {
            _command: command,
            _bytes: bytes,
        })
    }
}
