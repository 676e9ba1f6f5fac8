use super::*;
use crate::catalog::{CatalogCommand, CatalogLimits, CatalogRefusal, Discovery, Patch, SettingsPatch};
use crate::settings::GroupStart::{At, Beginning, Registration};

/// Reloads the machine from incremental checkpoints after every command, so each test also covers recovery
/// and snapshots.
struct Catalog {
    machine: CatalogMachine,
    rows: Vec<(CatalogRowKey, Option<crate::catalog::CatalogRow>)>,
}

fn namespace(name: &str) -> Discovery<'_> {
    Discovery {
        namespace: Some(name),
        task: None,
    }
}

impl Catalog {
    fn new(queues_max: u32) -> Self {
        Self {
            machine: CatalogMachine::new(CatalogLimits {
                queues_max,
                groups_per_queue_max: 2,
            }),
            rows: Vec::new(),
        }
    }

    fn now(&self) -> WallTime {
        self.machine.stamps().wall
    }

    fn wait(&mut self, seconds: u64) {
        let mut stamps = self.machine.stamps();
        stamps.wall = stamps.wall.plus_seconds(seconds);
        self.machine.begin_entry(stamps);
    }

    fn apply(&mut self, command: CatalogCommand) -> CatalogReply {
        self.wait(0);
        let reply = self.machine.apply(command);
        self.machine.begin_checkpoint(self.rows.is_empty());
        self.rows.extend(self.machine.checkpoint_step(1_000).rows);
        let mut loaded = CatalogMachine::new(self.machine.limits);
        for (key, row) in self.rows.clone() {
            loaded.load_row(key, row);
        }
        loaded.finish_load().unwrap();
        assert_eq!(loaded.digest(), self.machine.digest());
        assert_eq!(loaded.records.subscriptions, self.machine.records.subscriptions);
        assert_eq!(loaded.records.deletions, self.machine.records.deletions);
        let last = loaded.changes_since(CatalogVersion(0)).pop().unwrap();
        assert_eq!(
            last.version(),
            loaded.version(),
            "partitions can reach the version"
        );
        self.machine = loaded;
        reply
    }

    fn run(&mut self, command: GroupCommand) -> CatalogReply {
        self.apply(CatalogCommand::Groups(command))
    }

    fn create(&mut self, name: &str) {
        self.apply(CatalogCommand::CreateQueue {
            name: name.into(),
            listed: true,
        });
    }

    fn register(&mut self, queue: &str, start: GroupStart) {
        self.apply(CatalogCommand::RegisterGroup {
            queue: queue.into(),
            group: "g".into(),
            start,
        });
    }

    fn subscribe(&mut self, name: &str, group: &str) -> CatalogReply {
        self.run(GroupCommand::Subscribe {
            filter: namespace(name).into(),
            group: group.into(),
            conflates: false,
        })
    }

    fn delete_group(&mut self, queue: &str) -> WallTime {
        self.run(GroupCommand::Delete {
            queue: queue.into(),
            group: "g".into(),
        });
        self.now()
    }

    fn resume(&mut self, seen: WallTime) -> GroupStart {
        self.run(GroupCommand::Resume {
            queue: "q".into(),
            group: "g".into(),
            conflates: false,
            seen,
        });
        self.start("q").unwrap()
    }

    fn start(&self, queue: &str) -> Option<GroupStart> {
        Some(self.machine.group(self.machine.queue(queue)?.id, "g")?.start)
    }
}

#[test]
fn new_queue_registers_its_subscribers() {
    let mut catalog = Catalog::new(9);
    catalog.create("shop.old");
    catalog.subscribe("shop", "g");
    catalog.create("shop.new");
    catalog.create("mail.new");
    assert_eq!(
        ["shop.old", "shop.new", "mail.new"].map(|name| catalog.start(name)),
        [None, Some(Beginning), None]
    );

    catalog.delete_group("shop.new");
    for name in ["shop.new", "mail.new"] {
        let patch = SettingsPatch {
            namespace: Patch::Set("shop".into()),
            retry_limit: Patch::Set(77),
            ..SettingsPatch::keep()
        };
        catalog.apply(CatalogCommand::Configure {
            name: name.into(),
            patch,
            merge: true,
        });
    }
    assert_eq!(
        catalog.start("mail.new"),
        Some(Beginning),
        "moved into the namespace"
    );
    assert_eq!(catalog.start("shop.new"), None, "a deleted group stays deleted");

    catalog.run(GroupCommand::Unsubscribe("g".into()));
    catalog.create("shop.last");
    assert_eq!(catalog.start("shop.last"), None);
}

#[test]
fn subscriptions_have_their_own_limits_and_survive_a_full_catalog() {
    let mut catalog = Catalog::new(1);
    for group in ["g", "h", "g"] {
        assert_eq!(catalog.subscribe("shop", group), CatalogReply::Done);
    }
    assert_eq!(
        catalog.subscribe("shop", "i"),
        CatalogReply::Refused(CatalogRefusal::GroupsFull)
    );
    assert_eq!(
        catalog.subscribe("mail", "g"),
        CatalogReply::Refused(CatalogRefusal::QueuesFull)
    );
    catalog.create("shop.only");
    assert_eq!(catalog.start("shop.only"), Some(Beginning));
}

#[test]
fn resumed_group_starts_at_the_change_that_its_pop_had_not_seen() {
    let mut catalog = Catalog::new(9);
    catalog.create("q");
    catalog.register("q", Registration);
    let seen = catalog.now();
    assert_eq!(catalog.resume(seen), Registration);
    let deleted = catalog.delete_group("q");
    assert_eq!(catalog.resume(seen), At(deleted));
    let seen = catalog.delete_group("q");
    assert_eq!(catalog.resume(seen), Registration);
    catalog.apply(CatalogCommand::DeleteQueue { name: "q".into() });
    catalog.create("q");
    assert_eq!(catalog.resume(seen), Beginning);
}

#[test]
fn idle_unlisted_queues_and_old_deletions_expire() {
    let mut catalog = Catalog::new(9);
    for name in ["polled", "typo", "listed"] {
        catalog.register(name, Registration);
    }
    catalog.create("listed");
    catalog.delete_group("listed");
    assert!(!catalog.machine.has_expired_rows(catalog.now()));
    catalog.wait(UNLISTED_IDLE_SECONDS - 1);
    catalog.run(GroupCommand::Renew(catalog.machine.queue("polled").unwrap().id));
    catalog.run(GroupCommand::Expire);
    assert_eq!(catalog.machine.queues().count(), 3);
    assert!(catalog.machine.tables.group_records.is_empty());
    catalog.wait(1);
    assert!(catalog.machine.has_expired_rows(catalog.now()));
    catalog.run(GroupCommand::Expire);
    let names: Vec<_> = catalog.machine.queues().map(|row| &row.name).collect();
    assert_eq!(names, ["listed", "polled"]);
}

#[test]
fn hidden_queues_of_old_data_become_subscriptions() {
    let mut catalog = Catalog::new(9);
    let by_task = Discovery {
        namespace: None,
        task: Some(""),
    };
    catalog.create("shop.old");
    for by in [namespace("shop"), by_task] {
        catalog.register(&by.queue(), Beginning);
    }
    catalog.create("shop.unseen");
    assert_eq!(
        catalog.start("shop.unseen"),
        None,
        "old commands keep their meaning"
    );
    catalog.wait(UNLISTED_IDLE_SECONDS);
    catalog.run(GroupCommand::Expire);
    assert!(catalog.machine.queues().all(QueueRow::is_shown));
    assert!(catalog.machine.is_subscribed(&by_task.into(), "g"));
    catalog.create("shop.new");
    assert_eq!(
        ["shop.old", "shop.unseen", "shop.new"].map(|name| catalog.start(name)),
        [None, Some(Beginning), Some(Beginning)]
    );
}
