//! No request can end a node. `flood/charges.txt` declares what each route and action charges to the memory
//! account, and these tests flood a real process accordingly.

mod nesting;
mod node;
mod running;
mod sockets;
mod table;

use std::collections::BTreeSet;
use std::io::Write;
use std::net::TcpListener;
use std::thread;

use laneway_rig::cases;

use self::node::{MIB, Node, TOTAL_BYTES, status};
use self::table::{Declaration, Table};

const STORED_KINDS: [&str; 3] = ["catalog", "partitions", "topics"];

#[test]
fn every_route_and_action_declares_what_it_charges() {
    let (table, document) = (Table::read(), laneway_client::wire::openapi("test"));
    let mut names = BTreeSet::new();
    // Only the release check sends these requests, so a missing one would be found late.
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../chaos-tests/flood/largest.txt");
    let largest = std::fs::read_to_string(path).unwrap();
    for operation in laneway_client::wire::operations() {
        let name = format!("{} {}", operation.method.to_uppercase(), operation.path);
        if !document["paths"][operation.path][operation.method]["requestBody"].is_null() {
            let charges_it = table.charging("requests").any(|route| route.name == name);
            assert!(charges_it, "{name} has a body, so it must declare `requests`");
            let is_sample = |route: &Declaration| route.name == name && !route.body.is_empty();
            assert!(
                table.declarations.iter().any(is_sample) || largest.contains(&format!("\n{name} |")),
                "add {name} to chaos-tests/flood/largest.txt"
            );
        }
        names.insert(name);
    }
    names.extend(laneway_http::aws_actions().map(|(service, action)| format!("{service} {action}")));
    names.extend(laneway_tyo::EVENTS.map(|event| format!("tyo {event}")));
    let declared: BTreeSet<_> = table
        .declarations
        .iter()
        .map(|route| route.name.clone())
        .collect();
    let undeclared: Vec<_> = names.difference(&declared).collect();
    assert!(
        undeclared.is_empty(),
        "declare these in flood/charges.txt: {undeclared:#?}"
    );
    let unknown: Vec<_> = declared.difference(&names).collect();
    assert!(unknown.is_empty(), "these do not exist: {unknown:#?}");
}

#[test]
fn stalled_bodies_are_refused_on_every_route() {
    let (table, body) = (Table::read(), "x".repeat(MIB));
    let node = Node::with_fixtures(&table, "setup");
    for route in table
        .charging("requests")
        .filter(|route| route.is_http())
        .step_by(cases(8, 1))
    {
        let (request, leased) = (node.request(route, &body), node.prepare_essentials());
        let stall = || {
            let mut socket = node.connect();
            // The node may have refused the request and closed the connection.
            drop(socket.write_all(&request.as_bytes()[..request.len() - MIB / 8 * 7]));
            socket
        };
        let mut stalled: Vec<_> = std::iter::repeat_with(&stall).take(12).collect();
        node.wait_for_use(route, "requests", |bytes| bytes > TOTAL_BYTES / 4 * 3);
        // Requests that race for the last bytes may all be refused, which leaves room.
        node::repeat_request(route, "it is refused", || {
            stalled.push(stall());
            let response = node.exchange(&request);
            (response.is_refusal_of(route), response)
        });
        node.check_essentials(&leased);
        drop(stalled);
        node.wait_for_use(route, "requests", |bytes| bytes == 0);
    }
    node.check_peak();
}

#[test]
fn slow_readers_are_refused() {
    let table = Table::read();
    for route in table.charging("slow-readers").step_by(cases(4, 1)) {
        let node = Node::with_fixtures(&table, "setup large");
        let leased = node.prepare_essentials();
        let mut readers: Vec<_> = (0..64).map(|_| node.send(&node.sample(route))).collect();
        let statuses: Vec<_> = readers.iter().map(status).collect();
        let refused = statuses.iter().position(|status| *status != 200);
        let refusal = node::Response::read(readers.swap_remove(refused.expect("some are refused")));
        assert!(refusal.is_refusal_of(route), "{}: {refusal}", route.name);
        node.wait_for_use(route, "responses", |bytes| bytes > TOTAL_BYTES / 8);
        node.check_essentials(&leased);
        node.check_peak();
        drop(readers);
        node.wait_for_use(route, "responses", |bytes| bytes == 0);
    }
}

/// Most of these responses fit into a socket's buffer, so slow readers of another route fill the memory.
#[test]
fn every_large_read_is_refused_while_the_memory_is_full() {
    let table = Table::read();
    let node = Node::with_fixtures(&table, "setup large many");
    let routes: Vec<_> = table.charging("responses").collect();
    let leased = node.prepare_essentials();
    let readers = node.fill_with_slow_readers(table.charging("slow-readers").next().unwrap());
    // More connections than this would be refused before their routes are reached.
    for routes in routes.chunks(32) {
        check_all(routes, |route| {
            let response = node.exchange(&node.sample(route));
            (!response.is_refusal_of(route)).then(|| response.to_string())
        });
    }
    node.check_essentials(&leased);
    drop(readers);
    for route in routes {
        let response = node.exchange_when_free(&node.sample(route));
        assert!(response.status < 300, "{}: {response}", route.name);
    }
    node.check_peak();
}

#[test]
fn every_write_that_stores_is_charged_and_refused_at_the_limit() {
    let table = Table::read();
    let node = Node::with_fixtures(&table, "setup");
    let leased = node.prepare_essentials();
    let jobs = running::start_jobs(&node);
    let (mut routes, mut socket) = (Vec::new(), node.connect_tyo());
    socket.confirm("SUBSCRIBE", &crate::tyo::subscription());
    for kind in STORED_KINDS {
        for route in table.charging(kind).filter(|route| route.is_http()) {
            let before = node.used(kind);
            node.repeat_until(route, &format!("{kind} grows"), |response| {
                assert!(response.status < 300, "{}: {response}", route.name);
                node.used(kind) > before
            });
            routes.push(route);
        }
    }
    for route in table.charging("fills") {
        node.repeat_until(route, "it is refused", |response| response.is_refusal_of(route));
    }
    check_all(&routes, |route| {
        node.repeat_until(route, "it is refused", |response| response.is_refusal_of(route));
        None
    });
    let stored: u64 = STORED_KINDS.iter().map(|kind| node.used(kind)).sum();
    assert!((TOTAL_BYTES / 4..TOTAL_BYTES).contains(&stored), "{stored}");
    sockets::check_stored_events_are_refused(&node, &table, &mut socket);
    running::finish_jobs(&node, &jobs);
    node.check_essentials(&leased);
    node.check_peak();
}

#[test]
fn messages_for_silent_urls_are_charged() {
    let table = Table::read();
    for route in table.charging("deliveries").filter(|route| route.is_http()) {
        let mut node = Node::with_fixtures(&table, "setup");
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        node.define("url", &format!("http://{}/", silent.local_addr().unwrap()));
        let leased = node.prepare_essentials();
        let subscribed = node.exchange(&node.sample(route));
        assert!(subscribed.status < 300, "{}: {subscribed}", route.name);
        node.run_fixtures(&table, "backlog");
        node.wait_for_use(route, "deliveries", |bytes| bytes > MIB as u64);
        node.check_essentials(&leased);
        node.check_peak();
    }
}

/// Checks all routes at once, because a refusal takes seconds. `check` returns what is wrong.
fn check_all<'a>(routes: &[&'a Declaration], check: impl Fn(&Declaration) -> Option<String> + Sync) {
    let faults: Vec<String> = thread::scope(|scope| {
        let check = &check;
        let start = |route: &'a Declaration| {
            scope.spawn(move || check(route).map(|fault| format!("{route}: {fault}")))
        };
        let threads: Vec<_> = routes.iter().copied().map(start).collect();
        threads
            .into_iter()
            .filter_map(|thread| thread.join().unwrap())
            .collect()
    });
    assert!(faults.is_empty(), "{faults:#?}");
}
