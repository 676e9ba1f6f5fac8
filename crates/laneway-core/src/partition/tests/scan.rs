use super::*;
use crate::partition::{LaneScan, Visit};

#[test]
fn steps_are_bounded_by_lanes_and_groups_and_visit_each_lane_once() {
    let mut driver = Driver::new();
    for group in 1..40 {
        driver.register(&group.to_string(), GroupStart::Beginning);
    }
    let mut lanes: Vec<LaneId> = (0..30).map(|name| driver.push(&name.to_string(), 1)).collect();
    lanes.sort();
    let (mut scan, mut seen) = (LaneScan::new(None), Vec::new());
    while !scan.is_done() {
        let before = seen.len();
        scan.step(&driver.machine, 200, |lane, _| {
            seen.push(lane);
            Visit::Next
        });
        assert!(seen.len() - before <= 4);
        driver.push(&format!("new {before}"), 1);
    }
    seen.retain(|lane| lanes.contains(lane));
    assert_eq!(seen, lanes);
}

#[test]
fn scan_resumes_skips_and_stops_across_queues() {
    let mut driver = Driver::new();
    driver.put_queue(2, |_| {});
    for (queue, lane) in [(1, "a"), (1, "b"), (2, "a"), (2, "b")] {
        driver.apply(Command::Push(Push {
            queue: QueueId(queue),
            items: vec![PushItem::Store],
            ..push_to(lane)
        }));
    }
    let visited = |queue, then| {
        let (mut scan, mut queues) = (LaneScan::new(queue), Vec::new());
        while !scan.is_done() {
            scan.step(&driver.machine, 1, |_, view| {
                queues.push(view.queue.0);
                then
            });
        }
        queues
    };
    assert_eq!(visited(None, Visit::Next), [1, 1, 2, 2]);
    assert_eq!(visited(Some(QUEUE), Visit::Next), [1, 1]);
    assert_eq!(visited(None, Visit::SkipQueue), [1, 2]);
    assert_eq!(visited(None, Visit::Stop), [1]);
}
