//! Runs the cases that the three libraries share.

use laneway_wire::queues::WorkerHints;
use serde_json::{Value, json};

use super::*;
use crate::worker::prefetch::{MESSAGES_MAX, ORDERED_HORIZON};
use crate::worker::protocol::RESULTS_BYTES_MAX;

/// Read at run time, because the published crate does not have the file.
fn shared() -> Value {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/planner-cases.json");
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn read<T: serde::de::DeserializeOwned>(value: &Value) -> T {
    T::deserialize(value).unwrap()
}

fn with_defaults(value: &Value, defaults: &Value) -> Value {
    let mut fields = defaults.as_object().unwrap().clone();
    fields.extend(value.as_object().unwrap().clone());
    fields.into()
}

fn requests(texts: &Value) -> Vec<Request> {
    let parse = |text: &Value| match text.as_str().unwrap().split(' ').collect::<Vec<_>>()[..] {
        ["poll", size, node] => Request::Poll {
            size: size.parse().unwrap(),
            node: node.parse().unwrap(),
        },
        [kind @ ("receive" | "ackAndReceive"), size, ref prefetch @ ..] => Request::Receive {
            size: size.parse().unwrap(),
            prefetch: prefetch.first().map_or(0, |count| count.parse().unwrap()),
            has_acks: kind == "ackAndReceive",
        },
        ["settle"] => Request::Settle,
        _ => panic!("unknown request {text}"),
    };
    list(texts).iter().map(parse).collect()
}

fn apply(planner: &mut Planner, event: &Value, start: Instant) {
    let at = start + Duration::from_millis(read(&event["at"]));
    match event["event"].as_str().unwrap() {
        "response" => {
            let messages = read(&event["messages"]);
            planner.on_response(
                read(&event["asked"]),
                messages,
                read(&event["mayPrefetchJobs"]),
                at,
            );
            if let Some(bytes) = read::<usize>(&event["bytes"]).checked_div(messages) {
                planner
                    .prefetch
                    .on_round_trip(Duration::from_millis(read(&event["ms"])));
                let mut hints = WorkerHints::default();
                hints.may_prefetch = read(&event["mayPrefetch"]);
                hints.one_per_group = read(&event["onePerGroup"]);
                planner
                    .prefetch
                    .on_delivery(bytes, read(&event["ordered"]), hints);
            }
        }
        "failed" => planner.on_failure(at),
        "handled" => planner.prefetch.run_ended(Usage {
            handled: 1,
            busy: Duration::from_millis(1).mul_f64(read(&event["ms"])),
            ..Usage::default()
        }),
        "stalled" => planner.prefetch.run_ended(Usage::default()),
        "concurrency" => planner.prefetch.concurrency = read(&event["to"]),
        other => panic!("unknown event {other}"),
    }
}

fn plan(case: &Value, event_defaults: &Value) -> Vec<Request> {
    let mut prefetch = Prefetch::new(
        read(&case["concurrency"]),
        read(&case["receiveMax"]),
        read(&case["prefetch"]),
    );
    prefetch.batch_size = read(&case["batchSize"]);
    let mut planner = Planner::new(prefetch);
    let mut load = Load {
        runs: read(&case["runs"]),
        open: requests(&case["open"]),
        may_receive: read(&case["mayReceive"]),
        ..Load::default()
    };
    load.held.messages = read(&case["messages"]);
    let start = Instant::now();
    for event in list(&case["events"]) {
        let event = with_defaults(event, event_defaults);
        load.has_other_site |= event["code"].as_str().is_some_and(crate::failover::is_other_site);
        for _ in 0..read::<usize>(&event["times"]) {
            apply(&mut planner, &event, start);
        }
    }
    let mut outcomes = list(&case["outcomes"]);
    loop {
        load.has_acks = !outcomes.is_empty();
        load.acks_go_alone = load.has_acks && outcomes[0] == "other";
        let Some(request) = planner.next(&load, start + Duration::from_millis(read(&case["now"]))) else {
            return load.open.split_off(list(&case["open"]).len());
        };
        load.open.push(request);
        outcomes = &outcomes[usize::from(request.has_acks())..];
    }
}

#[test]
fn shared_cases_pass() {
    let file = shared();
    for case in list(&file["cases"]).iter().chain(list(&file["jobCases"])) {
        let case = with_defaults(case, &file["defaults"]["case"]);
        let expected = &case["expect"];
        let expected = requests(expected.get("rust").unwrap_or(expected));
        assert_eq!(
            plan(&case, &file["defaults"]["event"]),
            expected,
            "{}",
            case["name"]
        );
    }
}

#[test]
fn the_file_has_our_limits() {
    let ours = json!({
        "heldMax": MESSAGES_MAX, "orderedHorizonMs": ORDERED_HORIZON.as_millis(),
        "receivesMax": RECEIVES_MAX, "receivesAfterFullMax": RECEIVES_MAX,
        "settlesMax": SETTLES_MAX, "spreadBacklogSettlesMax": SETTLES_MAX,
        "spreadSettlesMax": SPREAD_SETTLES_MAX, "ackBesidePollScore": BACKLOG_SCORE,
        "longPollMs": LONG_POLL.as_millis(), "resultBytesMax": RESULTS_BYTES_MAX,
    });
    let file = shared();
    for (name, value) in ours.as_object().unwrap() {
        assert_eq!(&file["parameters"][name]["rust"], value, "{name}");
    }
}
