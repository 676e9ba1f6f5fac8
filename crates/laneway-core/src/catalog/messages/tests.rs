use super::AdminResult;
use crate::catalog::{CatalogLimits, CatalogMachine};
use crate::ids::{CatalogVersion, QueueId};
use crate::messages::on_expired::OnExpired;
use crate::messages::*;

struct Driver(CatalogMachine);

fn dead_letter_to(name: &str) -> QueuePatch {
    QueuePatch {
        dead_letter: Some(Some((QueueKey::parse(name), 3))),
        ..QueuePatch::default()
    }
}

fn named(name: &str) -> NewQueue {
    NewQueue {
        name: name.into(),
        ..NewQueue::default()
    }
}

impl Driver {
    /// `a` dead-letters to `b`, and `b` to `c`.
    fn new() -> Self {
        let mut driver = Self(CatalogMachine::new(CatalogLimits::default()));
        driver.create(named("c")).unwrap();
        driver
            .create(NewQueue {
                settings: dead_letter_to("c"),
                ..named("b")
            })
            .unwrap();
        driver
            .create(NewQueue {
                settings: dead_letter_to("b"),
                ..named("a")
            })
            .unwrap();
        driver
            .create(NewQueue {
                queue_type: QueueType::Fifo,
                ..named("fifo")
            })
            .unwrap();
        driver
            .create(NewQueue {
                project: "other".into(),
                ..named("foreign")
            })
            .unwrap();
        driver
    }

    /// Continues on a machine restored from a checkpoint.
    fn apply(&mut self, idempotency: Option<Idempotency>, action: AdminAction) -> AdminResult {
        let result = self.0.apply_admin_command(AdminCommand { idempotency, action });
        let mut restored = CatalogMachine::new(CatalogLimits::default());
        self.0.begin_checkpoint(true);
        while let Some((key, row)) = self.0.checkpoint_step(1).rows.pop() {
            restored.load_row(key, row);
        }
        restored.finish_load().unwrap();
        assert_eq!(
            restored.changes_since(CatalogVersion(0)),
            self.0.changes_since(CatalogVersion(0))
        );
        self.0 = restored;
        result
    }

    fn create(&mut self, new: NewQueue) -> AdminResult {
        self.apply(None, AdminAction::Create(new))
    }

    fn id(&self, name: &str) -> QueueId {
        self.0
            .messages()
            .find("", &QueueKey::parse(name))
            .unwrap()
            .queue_id()
    }

    fn change(&mut self, name: &str, action: QueueAction) -> AdminResult {
        self.apply(None, AdminAction::Change(self.id(name), action))
    }
}

#[test]
fn invalid_settings_are_rejected() {
    let mut driver = Driver::new();
    let queue_scope = QueuePatch {
        dedup_scope: Some(DedupScope::Queue),
        ..QueuePatch::default()
    };
    for (name, patch, error) in [
        ("c", dead_letter_to("a"), AdminError::Cycle),
        ("c", dead_letter_to("c"), AdminError::SelfTarget),
        ("c", dead_letter_to("fifo"), AdminError::TypeMismatch),
        (
            "c",
            dead_letter_to("foreign"),
            AdminError::DeadLetterQueueNotFound,
        ),
        ("c", queue_scope.clone(), AdminError::FifoOnly),
        ("fifo", queue_scope, AdminError::ScopeFixed),
    ] {
        assert_eq!(driver.change(name, QueueAction::Update(patch)), Err(error));
    }
    assert_eq!(driver.0.queues().count(), 0, "lane queues are separate");
}

#[test]
fn creating_again_compares_settings_or_replays_the_key() {
    let mut driver = Driver::new();
    assert_eq!(driver.create(named("a")), Err(AdminError::QueueExists));
    assert!(matches!(
        driver.create(NewQueue {
            compare_given_only: true,
            ..named("a")
        }),
        Ok(AdminReply::Queue { created: false, .. })
    ));
    let mut create = |content| {
        driver.apply(
            Some(Idempotency { key: 1, content }),
            AdminAction::Create(named("new")),
        )
    };
    let first = create(1).unwrap();
    assert_eq!(create(1), Ok(first));
    assert_eq!(create(2), Err(AdminError::IdempotencyMismatch));
}

#[test]
fn dead_letter_queue_is_deleted_only_by_force_and_rebound_by_name() {
    let mut driver = Driver::new();
    assert_eq!(
        driver.change("b", QueueAction::Delete { force: false }),
        Err(AdminError::QueueInUse("a".into()))
    );
    driver
        .change("b", QueueAction::Subscribe(NewSubscription::default()))
        .unwrap();
    driver.change("b", QueueAction::Delete { force: true }).unwrap();
    driver.create(named("b")).unwrap();
    let catalog = driver.0.messages();
    assert_eq!(catalog.sources(catalog.queue(driver.id("b")).unwrap()).count(), 1);
    assert_eq!(catalog.all_subscriptions().count(), 0);
}

#[test]
fn redrive_is_exclusive_and_fails_without_its_destination() {
    let mut driver = Driver::new();
    let new = NewRedrive {
        destination: Some(QueueKey::parse("a")),
        ..NewRedrive::default()
    };
    let start = QueueAction::StartRedrive(new, RedriveEstimate::default());
    assert_eq!(
        driver.change("a", start.clone()),
        Err(AdminError::NotADeadLetterQueue)
    );
    let Ok(AdminReply::Redrive(redrive)) = driver.change("c", start.clone()) else {
        panic!("not started")
    };
    assert_eq!(
        driver.change("c", start),
        Err(AdminError::RedriveActive(redrive.id))
    );
    assert_eq!(
        driver.change("a", QueueAction::Delete { force: false }),
        Err(AdminError::QueueInUse("c".into()))
    );
    driver.change("a", QueueAction::Delete { force: true }).unwrap();
    let finished = driver.change(
        "c",
        QueueAction::FinishRedrive(redrive.id, RedriveCounts::default()),
    );
    assert!(matches!(finished, Ok(AdminReply::Redrive(redrive)) if redrive.status == RedriveStatus::Failed));
    assert_eq!(driver.0.messages().redriving().count(), 0);
}

#[test]
fn expiry_policy_lasts_as_long_as_its_redrive() {
    let mut driver = Driver::new();
    let queue = driver.id("c");
    let start = |driver: &mut Driver, dry_run| {
        let new = NewRedrive {
            dry_run,
            ..NewRedrive::default()
        };
        let start = QueueAction::StartDeadLetterRedrive(new, RedriveEstimate::default(), OnExpired::Skip);
        let Ok(AdminReply::Redrive(redrive)) = driver.change("c", start) else {
            panic!("not started")
        };
        redrive.id
    };
    start(&mut driver, true);
    assert_eq!(driver.0.messages().on_expired(queue), None);
    let id = start(&mut driver, false);
    driver.change("c", QueueAction::CancelRedrive(id)).unwrap();
    assert_eq!(driver.0.messages().on_expired(queue), Some(OnExpired::Skip));
    driver
        .change("c", QueueAction::FinishRedrive(id, RedriveCounts::default()))
        .unwrap();
    assert_eq!(driver.0.messages().on_expired(queue), None);
    start(&mut driver, false);
    driver.change("c", QueueAction::Delete { force: true }).unwrap();
    assert_eq!(driver.0.messages().on_expired(queue), None);
}

#[test]
fn only_an_implicit_queue_without_a_source_is_deleted_as_an_orphan() {
    let mut driver = Driver::new();
    driver.change("c", QueueAction::KeepDeadJobs).unwrap();
    for name in ["c-dead", "fifo"] {
        let refused = driver.change(name, QueueAction::DeleteOrphan);
        assert_eq!(refused, Err(AdminError::QueueInUse(name.into())));
    }
    driver.change("c", QueueAction::Delete { force: true }).unwrap();
    let deleted = driver.change("c-dead", QueueAction::DeleteOrphan);
    assert_eq!(deleted, Ok(AdminReply::Deleted));
}

#[test]
fn each_topic_gets_one_queue_for_failed_copies_that_it_shares_with_nothing() {
    let mut driver = Driver::new();
    driver.change("c", QueueAction::KeepDeadJobs).unwrap();
    let mut keep = |name: &str, key| {
        let topic = TopicSource {
            project: String::new(),
            name: name.into(),
            key,
            queue_type: QueueType::Standard,
        };
        match driver.apply(None, AdminAction::KeepFailedCopies(topic)) {
            Ok(AdminReply::Queue { queue, .. }) => queue.name.clone(),
            other => panic!("{other:?}"),
        }
    };
    let long = "x".repeat(200);
    for _ in 0..2 {
        assert_eq!(keep("t", 1), "t-dead");
        assert_eq!(keep("c", 2), "c-dead-2");
        assert_eq!(keep(&long, 3), format!("{}-dead-2", &long[..73]));
        assert_eq!(keep(&format!("{long}y"), 4), format!("{}-dead-3", &long[..73]));
    }
    driver.create(named("t")).unwrap();
    let Ok(AdminReply::Queue { queue, .. }) = driver.change("t", QueueAction::KeepDeadJobs) else {
        panic!("the queue exists");
    };
    assert_ne!(queue.settings.dead_letter.as_ref().unwrap().queue_name, "t-dead");
}
