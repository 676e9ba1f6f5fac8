//! The `kv`, `timers` and `positions` of a transaction.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::ids::{BundleId, Offset};
use laneway_core::settings::GroupStart;
use laneway_node::access::{Permission, Principal};
use laneway_node::transactions::{StateRequest, StateResult};
use laneway_wire::TransactionRequest;
use laneway_wire::limits::LANE_DEFAULT;
use laneway_wire::state::{KvResult, POSITIONS_MAX, Position, StateOperationResult};
use serde_json::value::RawValue;

use super::Api;
use super::kv::KvCall;
use super::timers::{self, TimerCall, TimerOp};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::names::{check_names, quoted};
use crate::queen::pop::subscription_mode;

const POSITIONS: Api = Api {
    code: "bad_request",
    bad_body: "bad_request",
    too_many: "bad_request",
};

#[derive(Debug, Default)]
pub(in crate::queen) struct Riders {
    kv: KvCall,
    timers: Vec<TimerOp>,
    positions: Vec<Position>,
}

/// Riders that the caller may use, with what the node needs for them.
#[derive(Debug)]
pub(in crate::queen) struct Admitted {
    pub(in crate::queen) state: StateRequest,
    kv: KvCall,
    timers: TimerCall,
}

impl Riders {
    pub(in crate::queen) fn parse(
        given: &TransactionRequest<'_>,
        positions: Option<&RawValue>,
        producer: Option<&Arc<str>>,
    ) -> Result<Self, ApiError> {
        let positions = positions
            .map(|raw| POSITIONS.operations(raw.get().as_bytes(), POSITIONS_MAX))
            .transpose()?;
        let positions = positions.iter().flatten().enumerate();
        let positions = positions
            .map(|(at, raw)| position(raw).map_err(|error| POSITIONS.malformed(error).at("position", at)));
        Ok(Self {
            kv: KvCall::parse(given.kv.as_deref().unwrap_or_default(), true)?,
            timers: timers::parse_all(given.timers.as_deref().unwrap_or_default(), producer)?,
            positions: positions.collect::<Result<_, _>>()?,
        })
    }

    /// The size of the timers' payloads, which may have been compressed.
    pub(in crate::queen) fn decoded_bytes(&self) -> u64 {
        self.timers.iter().map(TimerOp::payload_bytes).sum::<usize>() as u64
    }

    pub(in crate::queen) fn scheduled_queues(&self) -> Vec<&str> {
        self.timers.iter().filter_map(TimerOp::scheduled_queue).collect()
    }

    pub(in crate::queen) fn permissions(&self) -> impl Iterator<Item = Permission> {
        let timers = (!self.timers.is_empty()).then_some(Permission::Send);
        let positions = (!self.positions.is_empty()).then_some(Permission::QueuesUpdate);
        self.kv.permissions().chain(timers).chain(positions)
    }

    /// The caller must have the [`Self::permissions`]. The inner error says which queue of a position does
    /// not exist.
    pub(in crate::queen) async fn admit(
        mut self,
        gateway: &Gateway,
        caller: &Principal,
    ) -> Result<Result<Admitted, String>, ApiError> {
        let mut state = StateRequest::default();
        self.kv.admit(gateway, caller).await?;
        self.kv.add_to(&mut state);
        let timers = TimerCall::new(gateway, caller, self.timers, &mut state.operations)?;
        for position in &self.positions {
            caller.check_queue(&position.queue)?;
        }
        for position in &self.positions {
            let (queue, group, offset) = (&position.queue, &position.consumer_group, Offset(position.offset));
            let start = match &**group {
                laneway_node::QUEUE_MODE_GROUP => GroupStart::Beginning,
                _ => subscription_mode(
                    position.subscription_mode.as_deref(),
                    gateway.config.group_start_default,
                ),
            };
            let store = gateway.node.state();
            let added = store.add_position(&mut state, queue, lane_of(position), group, start, offset);
            if !added.await? {
                return Ok(Err(format!(
                    "a position names queue {}, which does not exist",
                    quoted(queue)
                )));
            }
        }
        Ok(Ok(Admitted {
            state,
            kv: self.kv,
            timers,
        }))
    }
}

impl Admitted {
    /// `first` is the number of acks and pushes, whose results come before these.
    pub(in crate::queen) async fn results(
        self,
        gateway: &Gateway,
        first: usize,
        results: &[StateResult],
    ) -> Result<Vec<StateOperationResult>, ApiError> {
        let mut all = Vec::new();
        for (op_index, result) in self.kv.results(gateway, results).await?.into_iter().enumerate() {
            all.push(StateOperationResult::Kv {
                op_index,
                result: KvResult {
                    index: first + op_index,
                    ..result
                },
            });
        }
        for (op_index, result) in self.timers.results(gateway, results)?.into_iter().enumerate() {
            all.push(StateOperationResult::Timer {
                index: first + all.len(),
                op_index,
                result,
            });
        }
        for op_index in 0..self.state.moves.len() {
            all.push(StateOperationResult::Position {
                index: first + all.len(),
                op_index,
                success: true,
            });
        }
        Ok(all)
    }

    /// The response to a transaction whose required operation `at` failed.
    pub(in crate::queen) fn precondition(
        &self,
        id: BundleId,
        first: usize,
        at: usize,
        result: &StateResult,
    ) -> Result<Response, ApiError> {
        #[derive(serde::Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Body<T> {
            transaction_id: String,
            success: bool,
            error: &'static str,
            results: [(); 0],
            #[serde(flatten)]
            failed: T,
        }

        let mut failed = self.kv.precondition(at, result)?;
        failed.failed_index += first;
        let error = "QKV the condition of a required KV operation failed; the transaction is rolled back, nothing was done";
        Ok(json::response(
            StatusCode::OK,
            &Body {
                transaction_id: id.to_string(),
                success: false,
                error,
                results: [],
                failed,
            },
        ))
    }
}

fn position(raw: &RawValue) -> Result<Position, ApiError> {
    let position: Position = json::parse(raw.get().as_bytes())?;
    check_names(
        &position.queue,
        Some(lane_of(&position)),
        Some(&position.consumer_group),
    )?;
    if position.consumer_group.is_empty() || position.metadata.as_ref().is_some_and(|text| !text.is_empty()) {
        return Err(ApiError::bad_request(
            "a position needs a consumerGroup, and cannot store metadata",
        ));
    }
    Ok(position)
}

fn lane_of(position: &Position) -> &str {
    position
        .partition
        .as_deref()
        .filter(|lane| !lane.is_empty())
        .unwrap_or(LANE_DEFAULT)
}
