//! The stored bytes of group commands, subscriptions and group deletions.

use laneway_core::catalog::{
    CatalogCommand, CatalogEntry, CatalogRow, CatalogRowKey, GroupCommand, GroupDeletion, GroupRecord,
    QueueFilter, Subscription,
};
use laneway_core::ids::{CatalogVersion, QueueId};
use laneway_core::settings::{GroupRow, GroupStart};
use laneway_core::time::{Stamps, WallTime};
use laneway_storage::codec::{decode, decode_catalog_entry, encode, encode_catalog_entry};

use crate::golden::{golden, origin};

fn filter() -> QueueFilter {
    QueueFilter {
        namespace: Some("shop".into()),
        task: None,
    }
}

#[test]
fn group_commands_are_golden() {
    let commands = [
        GroupCommand::Subscribe {
            filter: filter(),
            group: "g".into(),
            conflates: true,
        },
        GroupCommand::Unsubscribe("g".into()),
        GroupCommand::Delete {
            queue: "q".into(),
            group: "g".into(),
        },
        GroupCommand::Resume {
            queue: "q".into(),
            group: "g".into(),
            conflates: false,
            seen: WallTime(9),
        },
        GroupCommand::Renew(QueueId(3)),
        GroupCommand::Expire,
    ];
    let entry = CatalogEntry {
        stamps: Stamps::default(),
        commands: commands.map(CatalogCommand::Groups).into(),
    };
    let stored = golden(
        "catalog-entry-group-commands-v1.bin",
        &encode_catalog_entry(origin(), &entry),
    );
    assert_eq!(decode_catalog_entry(&stored.into()), Ok((origin(), entry)));
}

#[test]
fn group_records_are_golden() {
    let group = GroupRow {
        name: "g".into(),
        start: GroupStart::Beginning,
        registered: WallTime(7),
        version: CatalogVersion(4),
    };
    let rows = [
        GroupRecord::Subscription(Subscription {
            filter: filter(),
            group,
            conflates: true,
        }),
        GroupRecord::Deletion(GroupDeletion {
            queue: QueueId(3),
            group: "g".into(),
            at: WallTime(8),
        }),
    ]
    .map(|record| {
        (
            CatalogRowKey::GroupRecord(CatalogVersion(5)),
            CatalogRow::GroupRecord(record),
        )
    });
    let stored = golden("catalog-rows-group-records-v1.bin", &encode(&rows));
    assert_eq!(decode(&stored), Ok(rows));
}
