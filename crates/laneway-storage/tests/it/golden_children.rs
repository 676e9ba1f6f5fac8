//! The forms of feature level 10 for the children of jobs.

use laneway_core::command::Block;
use laneway_core::ids::{CatalogVersion, LaneId, MessageId, Offset, QueueId};
use laneway_core::messages::jobs::*;
use laneway_core::messages::workflows::*;
use laneway_core::messages::{MessageCommand, Position, Receipt};
use laneway_core::time::WallTime;
use laneway_storage::codec::{decode, encode};

use crate::golden::golden;

fn command() -> MessageCommand {
    let block = Block { at: 1, bytes: 2 };
    let job = NewJob {
        step: 0,
        key: None,
        queue: QueueId(3),
        seed: 4,
        priority: 5,
        delay_seconds: Some(6),
        block,
    };
    let position = Position {
        lane: LaneId(7),
        offset: Offset(8),
    };
    MessageCommand::Workflow(WorkflowCommand::SendChildren(Box::new(NewChildren {
        queue: QueueId(9),
        receipt: Receipt { position, nonce: 10 },
        key: "read".into(),
        count: 12,
        at: 11,
        jobs: NewJobs {
            version: CatalogVersion(13),
            jobs: vec![job],
        },
        options: vec![JobOptions {
            spec: JobSpec::default(),
            arguments: block,
        }],
        lifetimes: vec![Lifetime {
            keep_seconds: Some(14),
            ttl_ms: Some(15),
        }],
    })))
}

fn spec(bond: Bond) -> JobSpec {
    let parent = Parent {
        id: JobId(16),
        chosen_id: Some(17),
        key: "read".into(),
        index: 18,
        count: 19,
        number: 20,
        depth: 2,
        bond,
    };
    let family = Family {
        parent: Some(parent),
        sent: 22,
        forgotten: 21,
    };
    JobSpec {
        family: Some(Box::new(family)),
        ..JobSpec::default()
    }
}

fn id_of_a_child() -> JobId {
    let parent = JobRecord {
        queue: QueueId(9),
        project: "default".into(),
        queue_name: "q".into(),
        message: MessageId(23),
        sent: WallTime(24),
        keep_seconds: 60,
        position: None,
        end: None,
        attempts: 0,
        error: None,
        progress: None,
        result: None,
        value_bytes: [0; 2],
        member: None,
        details: None,
        start: JobStart::default(),
        stored_attempts: None,
        sleep: None,
    };
    parent.child_id(JobId(16), 20)
}

#[test]
fn children_and_their_ids_are_golden() {
    use WorkflowRefusal::{CountChanged, NoParent, TooDeep, TooManyChildren, TooManyKeys};
    let all = (
        command(),
        [Bond::Held, Bond::Replayed, Bond::Released].map(spec),
        [NoParent, CountChanged(25), TooDeep, TooManyChildren, TooManyKeys],
        id_of_a_child(),
    );
    assert_eq!(decode(&golden("children-1.bin", &encode(&all))).ok(), Some(all));
}
