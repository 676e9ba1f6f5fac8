//! Carrying out a request for many receipts, with one call for each partition.

use std::collections::BTreeMap;

use futures_util::future::{BoxFuture, join_all};

use crate::messages::{Error, Messages, Receipt, SettleError};
use crate::routing::Route;

pub(super) type Results = Vec<Result<(), SettleError>>;

/// Receipts, each with its index in the request.
pub(super) type Part = Vec<(usize, Receipt)>;

/// A result for each receipt of a part. `None` if the partition was split, and the part must be routed again.
pub(super) type PartReply = Option<Result<Results, Error>>;

impl Messages {
    /// Makes up to `calls_max` calls at a time, and writes their results into `all`. It fails as a whole only
    /// if every call does.
    pub(super) async fn by_partition<'a>(
        &self,
        mut all: Results,
        mut pending: Part,
        calls_max: usize,
        call: impl Fn(Route, Part) -> BoxFuture<'a, PartReply>,
    ) -> Result<Results, Error> {
        let (mut failures, mut all_failed) = (Vec::new(), true);
        while !pending.is_empty() {
            let (table, mut parts) = (self.router.slots(), BTreeMap::<Route, Part>::new());
            for item in std::mem::take(&mut pending) {
                let route = table.route(item.1.position.lane.slot());
                if parts.len() < calls_max || parts.contains_key(&route) {
                    parts.entry(route).or_default().push(item);
                } else {
                    pending.push(item);
                }
            }
            let calls = Vec::from_iter(parts.iter().map(|(route, part)| call(*route, part.clone())));
            for (part, reply) in parts.into_values().zip(join_all(calls).await) {
                match reply {
                    None => pending.extend(part),
                    Some(Ok(results)) => {
                        all_failed = false;
                        for ((index, _), result) in part.into_iter().zip(results) {
                            all[index] = result;
                        }
                    }
                    Some(Err(error)) => {
                        for (index, _) in part {
                            all[index] = Err(SettleError::Failed(error.clone()));
                        }
                        failures.push(error);
                    }
                }
            }
        }
        Error::worst(failures).filter(|_| all_failed).map_or(Ok(all), Err)
    }
}
