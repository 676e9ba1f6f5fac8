//! `POST /api/v1/traces`, `GET /api/v1/traces/:partitionId/:transactionId`, `/by-name/:name`, `/names`

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use laneway_core::ids::UuidText;
use laneway_node::access::LaneObject;
use laneway_node::state::TraceReader;
use laneway_node::{Buffer, PoppedMessage, Trace, TraceFilter};
use laneway_wire::limits::{
    NAMES_BYTES_MAX, TRACE_BYTES_MAX, TRACE_NAMES_MAX, TRACES_DEFAULT, TRACES_MAX, TRACES_SKIP_MAX,
};
use laneway_wire::{
    Pagination, Text, TraceList, TraceNameList, TraceNameRow, TraceRequest, TraceResponse, TraceRow,
};

use super::listing::{self, ArrayWriter, Listing};
use super::message::Address;
use crate::access::scope;
use crate::error::ApiError;
use crate::gateway::{Gateway, peak};
use crate::json;
use crate::names::{Segments, check_group, check_name, check_transaction_id, quoted};
use crate::query::Query;
use crate::stamp;

/// What happened, of a trace that does not say it.
const EVENT_DEFAULT: &str = "info";

pub(crate) async fn record(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, mut received) = gateway.receive(request).await?;
    let trace = parse(&received.bytes)?;
    let peak = peak::batch(trace.body.len() * (trace.names.len() + 1));
    gateway.bodies.reserve_peak(&mut received, peak).await?;
    let lane = trace.lane;
    scope::check_objects(&gateway, gateway.principal(), &[LaneObject::Lane(lane)]).await?;
    let Some(id) = gateway.node.record_trace(trace).await? else {
        return Err(ApiError::not_found(format!(
            "Partition not found: there is no lane {lane}; take the partitionId of the message"
        )));
    };
    let answer = TraceResponse {
        success: true,
        trace_id: UuidText::new(id).to_string(),
    };
    Ok(json::response(StatusCode::CREATED, &answer))
}

/// Reads and checks a body.
pub(crate) fn parse(body: &[u8]) -> Result<Trace, ApiError> {
    // It is stored once for each of its names.
    if body.len() > TRACE_BYTES_MAX {
        return Err(ApiError::too_large_for("the trace", body.len(), TRACE_BYTES_MAX));
    }
    let request: TraceRequest<'_> = json::parse(body)?;
    let needed = |text: &Option<Text<'_>>, key: &str| match text.as_deref() {
        Some(text) if !text.is_empty() => Ok(text.to_owned()),
        _ => Err(ApiError::bad_request(format!("{key} is missing"))),
    };
    let transaction_id = needed(&request.transaction_id, "transactionId")?;
    check_transaction_id(|| "transactionId".to_owned(), &transaction_id)?;
    let lane = needed(&request.partition_id, "partitionId")?;
    let lane = lane.parse().map_err(|_| {
        let lane = quoted(&lane);
        ApiError::not_found(format!(
            "Partition not found: {lane} is not a lane id; take the partitionId of the message"
        ))
    })?;
    check_group(request.consumer_group.as_deref().unwrap_or_default())?;
    let names = request.trace_names.iter().flatten().map(|name| &**name);
    let names: BTreeSet<&str> = names.filter(|name| !name.is_empty()).collect();
    if names.len() > TRACE_NAMES_MAX {
        let count = names.len();
        let message = format!("the trace has {count} traceNames, the limit is {TRACE_NAMES_MAX}");
        return Err(ApiError::bad_request(message));
    }
    for name in &names {
        check_trace_name(name)?;
    }
    Ok(Trace {
        lane,
        transaction_id: transaction_id.into(),
        names: names.into_iter().map(Arc::from).collect(),
        body: Bytes::from(serde_json::to_vec(&request).expect("plain data is written to memory")),
    })
}

fn check_trace_name(name: &str) -> Result<(), ApiError> {
    check_name("the trace name", name)?;
    if name.len() <= NAMES_BYTES_MAX {
        return Ok(());
    }
    let bytes = name.len();
    Err(ApiError::name_too_long(format!(
        "the trace name has {bytes} bytes, the limit is {NAMES_BYTES_MAX}"
    )))
}

pub(crate) async fn of_message(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let pagination = pagination(&request)?;
    let address = Address::of(request.uri().path())?;
    let Some(lane) = address.lane else {
        return Ok(json::response(StatusCode::OK, &whole(Vec::new(), 0, pagination)));
    };
    list(
        gateway,
        TraceFilter::Message(lane, address.transaction_id.into()),
        pagination,
    )
    .await
}

pub(crate) async fn by_name(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let pagination = pagination(&request)?;
    let name = Segments::of(request.uri().path()).get(4)?;
    check_trace_name(&name)?;
    list(gateway, TraceFilter::Name(name.into()), pagination).await
}

pub(crate) async fn names(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let pagination = pagination(&request)?;
    let _memory = laneway_node::budget::reserve_for_listing().await?;
    let (total, names) = gateway
        .node
        .trace_names(pagination.offset, pagination.limit)
        .await?;
    let rows = names.into_iter().map(|name| TraceNameRow {
        trace_name: name.name,
        trace_count: name.traces,
        message_count: name.messages,
        last_seen: stamp::micros(name.newest),
    });
    let list = TraceNameList {
        trace_names: rows.collect(),
        total,
        pagination,
    };
    Ok(json::response(StatusCode::OK, &list))
}

fn pagination(request: &Request) -> Result<Pagination, ApiError> {
    let query = Query::parse(request.uri().query().unwrap_or_default())?;
    Ok(Pagination {
        limit: query.size("limit", 1..=TRACES_MAX)?.unwrap_or(TRACES_DEFAULT),
        offset: query.size("offset", 0..=TRACES_SKIP_MAX)?.unwrap_or(0),
    })
}

async fn list(gateway: Gateway, filter: TraceFilter, pagination: Pagination) -> Result<Response, ApiError> {
    let traces = Traces {
        reader: gateway
            .node
            .trace_reader(filter, pagination.offset, pagination.limit)
            .await?,
        pagination,
        total: None,
        rows: ArrayWriter::new(r#"{"traces":["#),
        is_second_pass: false,
    };
    listing::respond(gateway, traces).await
}

/// The response has every row twice, under `traces` and `events`. A page of several parts is therefore read
/// twice.
struct Traces {
    reader: TraceReader,
    pagination: Pagination,
    /// As of the first part.
    total: Option<usize>,
    rows: ArrayWriter,
    is_second_pass: bool,
}

impl Listing for Traces {
    const VERB: &str = "traces";

    async fn write_part(&mut self, text: &mut Buffer) -> Result<bool, ApiError> {
        let part = self.reader.read().await?;
        let rows = part.traces.iter().map(row);
        if self.total.is_none() && self.reader.is_complete() {
            let list = whole(rows.collect::<Result<_, _>>()?, part.total, self.pagination);
            serde_json::to_writer(text, &list).expect("plain data is written to memory");
            return Ok(true);
        }
        let total = *self.total.get_or_insert(part.total);
        self.rows.write(text, rows)?;
        if !self.reader.is_complete() {
            return Ok(false);
        }
        if self.is_second_pass {
            listing::write_end(text, &whole(Vec::new(), total, self.pagination));
            return Ok(true);
        }
        self.reader.rewind();
        self.rows = ArrayWriter::new(r#"],"events":["#);
        self.is_second_pass = true;
        Ok(false)
    }
}

fn whole(traces: Vec<TraceRow<'_>>, total: usize, pagination: Pagination) -> TraceList<'_> {
    TraceList {
        events: traces.clone(),
        traces,
        total,
        pagination,
    }
}

fn row(trace: &PoppedMessage) -> Result<TraceRow<'_>, ApiError> {
    let stored: TraceRequest<'_> = serde_json::from_slice(&trace.payload).map_err(|error| {
        ApiError::internal(format!(
            "a stored trace cannot be read: the data on disk is corrupt ({error})"
        ))
    })?;
    let text = |text: Option<Text<'_>>| text.map(|text| Cow::Owned(text.0.into_owned()));
    let transaction_id = text(stored.transaction_id).unwrap_or_default();
    let partition_id = text(stored.partition_id).unwrap_or_default();
    let event_type = text(stored.event_type).unwrap_or(Cow::Borrowed(EVENT_DEFAULT));
    let consumer_group = text(stored.consumer_group);
    let created_at = stamp::micros(trace.created);
    let names = stored.trace_names.into_iter().flatten();
    let trace_names: Vec<Cow<'_, str>> = names.map(|name| Cow::Owned(name.0.into_owned())).collect();
    Ok(TraceRow {
        id: UuidText::new(trace.trace_id.unwrap_or_default()).to_string(),
        transaction_id_camel: transaction_id.clone(),
        transaction_id,
        partition_id_camel: partition_id.clone(),
        partition_id,
        event_type_camel: event_type.clone(),
        event_type,
        consumer_group_camel: consumer_group.clone(),
        consumer_group,
        data: stored.data,
        created_at_camel: created_at.clone(),
        created_at,
        trace_names_camel: trace_names.clone(),
        trace_names,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trace_names_what_it_is_about() {
        let trace = parse(
            br#"{"transactionId":"t","partitionId":"17","traceNames":["b","","a","b"],"data":{"x": 1},"more":2}"#,
        )
        .unwrap();
        assert_eq!((trace.lane.0, &*trace.transaction_id), (17, "t"));
        assert_eq!(trace.names, ["a".into(), "b".into()]);
        let stored =
            r#"{"transactionId":"t","partitionId":"17","traceNames":["b","","a","b"],"data":{"x": 1}}"#;
        assert_eq!(trace.body, stored);
        for (bad, status, part) in [
            (r#"{"partitionId":"17"}"#, 400, "transactionId is missing"),
            (r#"{"transactionId":"t"}"#, 400, "partitionId is missing"),
            (
                r#"{"transactionId":"t","partitionId":"x"}"#,
                404,
                "\"x\" is not a lane id",
            ),
            (
                r#"{"transactionId":"t","partitionId":"1","traceNames":["\u0002"]}"#,
                400,
                "control character",
            ),
        ] {
            let error = parse(bad.as_bytes()).unwrap_err();
            assert_eq!(error.parts().0, status, "{bad}");
            assert!(error.parts().2.contains(part), "{}", error.parts().2);
        }
    }
}
