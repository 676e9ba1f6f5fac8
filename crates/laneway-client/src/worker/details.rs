//! The class and stack trace of a handler's error.
//!
//! `Failure::Error` is released with only a text, so the conversion that `?` makes leaves the rest in a
//! task-local.

use std::any::{Any, type_name};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::Cell;
use std::error::Error;
use std::fmt::Write as _;
use std::panic::{AssertUnwindSafe, Location};

use futures_util::{FutureExt, TryFutureExt};
use serde_json::Value;

use super::Failure;

/// The broker keeps no more.
const CLASS_BYTES_MAX: usize = 256;
const STACK_BYTES_MAX: usize = 4_096;

/// A chain of sources may have a cycle.
pub(crate) const SOURCES_MAX: usize = 16;

tokio::task_local! {
    /// The last error that the running handler converted, with its text.
    static CONVERTED: Cell<Option<(String, Details)>>;
}

#[derive(Debug)]
pub(super) struct Details {
    class: &'static str,
    stack: String,
    backtrace: Backtrace,
}

impl Details {
    /// Keeps the details of an error of type `E`, if a handler is running.
    #[track_caller]
    pub(super) fn note<E>(error: &dyn Error, text: &str) {
        let location = Location::caller();
        let _ = CONVERTED.try_with(|converted| {
            let mut stack = format!("at {location}");
            for source in std::iter::successors(error.source(), |error| (*error).source()).take(SOURCES_MAX) {
                let _ = write!(stack, "\ncaused by: {source}");
            }
            let details = Self {
                class: type_name::<E>(),
                stack,
                backtrace: Backtrace::capture(),
            };
            converted.set(Some((text.to_owned(), details)));
        });
    }

    /// Runs a handler. A failure comes with the details of the error or panic that caused it.
    pub(super) async fn watch(
        handler: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), (Failure, Option<Self>)> {
        let describe = |failure: Failure| {
            // The handler may have recovered from the error that it converted last.
            let last = CONVERTED.with(Cell::take).filter(
                |(last, _)| matches!(&failure, Failure::Error(text) | Failure::DeadLetter(text) if text == last),
            );
            (failure, last.map(|(_, details)| details))
        };
        let watched = Self::catch_panic(handler).map_err(describe);
        CONVERTED.scope(Cell::new(None), watched).await
    }

    pub(super) fn catch_panic(
        handler: impl Future<Output = Result<(), Failure>>,
    ) -> impl Future<Output = Result<(), Failure>> {
        AssertUnwindSafe(handler).catch_unwind().map(|result| {
            result.unwrap_or_else(|panic| {
                let text = "the handler panicked".to_owned();
                let _ = CONVERTED.try_with(|last| last.set(Some((text.clone(), Self::of_panic(&*panic)))));
                Err(Failure::Error(text))
            })
        })
    }

    fn of_panic(panic: &(dyn Any + Send)) -> Self {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Self {
            class: "panic",
            stack: text.unwrap_or_default().to_owned(),
            backtrace: Backtrace::disabled(),
        }
    }

    /// Adds them to a nack or a lane's ack.
    pub(super) fn add_to(&self, item: &mut Value) {
        let mut stack = self.stack.clone();
        if self.backtrace.status() == BacktraceStatus::Captured {
            let _ = write!(stack, "\n{}", self.backtrace);
        }
        item["errorClass"] = self.class[..self.class.floor_char_boundary(CLASS_BYTES_MAX)].into();
        item["stack"] = stack[..stack.floor_char_boundary(STACK_BYTES_MAX)].into();
    }
}
