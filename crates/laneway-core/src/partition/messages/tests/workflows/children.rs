//! The memory of parents, and the limits and rounds that no random history reaches.

use super::dormant::USUAL;
use super::*;

/// The children go to another queue, so that receives and charges tell them from their parents.
const CHILDREN: QueueId = DLQ;

impl Driver {
    fn send_children(&mut self, receipt: Receipt, key: &str, count: u32, sent: usize) -> WorkflowReply {
        let job = |seed| NewJob {
            queue: CHILDREN,
            ..new_job(0, seed)
        };
        let options = JobOptions {
            spec: JobSpec::default(),
            arguments: Block::default(),
        };
        self.flow(WorkflowCommand::SendChildren(Box::new(NewChildren {
            queue: SOURCE,
            receipt,
            key: key.into(),
            count,
            at: 0,
            jobs: self.new_jobs((0..).take(sent).map(job).collect()),
            options: vec![options; sent],
            lifetimes: vec![Lifetime::default(); sent],
        })))
    }

    fn running_parent(&mut self) -> (JobId, Receipt) {
        self.send_jobs(0..1, None);
        let receipt = self.receive(SOURCE, 1)[0].receipt;
        (self.tables().job_id(receipt.position).unwrap(), receipt)
    }
}

fn nap(receipt: Receipt) -> Sleep {
    let copy = SleepCopy {
        tag: receipt.nonce,
        sent: WallTime(1),
        block: Block::default(),
    };
    Sleep {
        receipt,
        seconds: 86_400,
        copy: Some(copy),
    }
}

fn wait_for_children(receipt: Receipt) -> (Sleep, Vec<NewWait>) {
    let wait = NewWait {
        key: "read".into(),
        kind: WaitKind::Children,
        timeout_seconds: None,
    };
    (nap(receipt), vec![wait])
}

/// What each of 256 sleeping jobs is charged alone, and with all else that `run` stores.
fn bytes_asleep(run: impl Fn(&mut Driver, Receipt) -> (Sleep, Vec<NewWait>)) -> (u64, u64) {
    let mut driver = Driver::new(QueueType::Standard);
    let empty = driver.machine.measure_memory();
    for batch in 0..4 {
        driver.send_jobs(batch * 64..(batch + 1) * 64, None);
        let leased = driver.receive(SOURCE, 64).into_iter();
        let sleeps = leased.map(|it| run(&mut driver, it.receipt)).collect();
        driver.run(SOURCE, Operation::Control(ControlOp::Wait(sleeps)));
    }
    driver.pass(3_600);
    driver.apply(MessageCommand::Trim);
    assert_eq!(driver.make_dormant(USUAL), 256);
    let total = driver.machine.measure_memory() - empty;
    (driver.machine.delivery_bytes(SOURCE) / 256, total / 256)
}

#[test]
fn a_sleeping_parent_takes_as_little_memory_as_a_sleeping_job() {
    let (record, sleeper) = bytes_asleep(|_, receipt| (nap(receipt), Vec::new()));
    let (parents_record, with_child) = bytes_asleep(|driver, receipt| {
        driver.send_children(receipt, "read", 1, 1);
        wait_for_children(receipt)
    });
    let parent = sleeper - record + parents_record;
    let figures = format!(
        "a sleeper has {sleeper} bytes, a parent {parent}, its child {}",
        with_child - parent
    );
    // The pack stores the key and the number of children once for each of its three names of jobs.
    assert!(parent <= sleeper + 4 && with_child - parent < 1_500, "{figures}");
}

#[test]
fn the_last_child_wakes_its_parent_only_for_a_key_that_it_awaits() {
    let mut driver = Driver::new(QueueType::Standard);
    let (id, receipt) = driver.running_parent();
    driver.send_children(receipt, "other", 1, 1);
    driver.send_children(receipt, "read", 2, 2);
    driver.run(
        SOURCE,
        Operation::Control(ControlOp::Wait(vec![wait_for_children(receipt)])),
    );
    for state in [JobState::Waiting, JobState::Waiting, JobState::Ready] {
        let child = driver.receive(CHILDREN, 1);
        driver.settle_in(CHILDREN, &child, &SettleAction::Ack, false);
        assert_eq!(driver.view(id).state, state);
    }
}

#[test]
fn cancelling_a_parent_cancels_many_children_in_bounded_rounds() {
    let mut driver = Driver::new(QueueType::Standard);
    let (id, receipt) = driver.running_parent();
    let count = ROUND_JOBS_MAX + 1;
    driver.send_children(receipt, "read", count.try_into().unwrap(), count);
    driver.flow(WorkflowCommand::CancelJob(id));
    assert_eq!(driver.counts(CHILDREN), [1, 0, 0]);
    assert!(driver.tables().needs_workflow_round(driver.wall()));
    driver.apply(MessageCommand::Trim);
    assert_eq!(driver.counts(CHILDREN), [0; 3]);
    assert_eq!(driver.tables().child_keys(id), 0);
    assert!(!driver.tables().needs_workflow_round(driver.wall()));
}

#[test]
fn a_key_needs_room_for_all_its_children_and_a_place_among_the_keys() {
    let mut driver = Driver::new(QueueType::Standard);
    let (id, receipt) = driver.running_parent();
    driver.send_children(receipt, "first", 1, 1);
    assert_eq!(
        driver.send_children(receipt, "many", CHILDREN_MAX, 1),
        WorkflowReply::Refused(WorkflowRefusal::TooManyChildren)
    );
    let memos = Append {
        receipt,
        kind: ListKind::Memos,
        at: 0,
        count: KEYS_MAX - 1,
        output_needed: 0,
        block: Block::default(),
    };
    driver.apply(MessageCommand::KeepJobs);
    driver.run(SOURCE, Operation::Control(ControlOp::Append(vec![memos])));
    assert_eq!(
        driver.send_children(receipt, "second", 1, 1),
        WorkflowReply::Refused(WorkflowRefusal::TooManyKeys)
    );
    assert_eq!(driver.view(id).record.children_sent(), 1);
}
