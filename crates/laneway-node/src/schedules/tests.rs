//! The stored forms. The submodules test the times of runs, and runs on a simulated clock.

mod runs;
mod timing;

use laneway_core::access::AuditAction;
use laneway_storage::codec;

use super::progress::Progress;
use super::*;

fn definition(times: Times) -> Definition {
    Definition {
        times,
        time_zone: "UTC".into(),
        queue: "q".into(),
        lane: None,
        group_id: None,
        priority: None,
        ttl_seconds: None,
        unique_key: None,
        missed: Missed::All,
        paused: false,
        job: None,
        cost: None,
    }
}

fn cron(text: &str, zone: &str) -> Definition {
    Definition {
        time_zone: zone.into(),
        ..definition(Times::Cron(text.into()))
    }
}

fn second(text: &str) -> u64 {
    let time: jiff::Timestamp = text.parse().unwrap();
    time.as_second().try_into().unwrap()
}

#[test]
fn stored_forms_are_golden() {
    #[track_caller]
    fn check<T: serde::Serialize + serde::de::DeserializeOwned + PartialEq + fmt::Debug>(
        value: T,
        bytes: &[u8],
    ) {
        assert_eq!(codec::encode(&value), bytes);
        assert_eq!(codec::decode::<T>(bytes).unwrap(), value);
    }
    let content = Content {
        body: "hi".into(),
        attributes: [("k".into(), "v".into())].into(),
    };
    check(content, b"\x01\x02hi\x01\x01k\x01v");
    let stored = Stored {
        id: 7,
        project: "p".into(),
        name: "n".into(),
        definition: Definition {
            lane: Some("l".into()),
            group_id: Some("g".into()),
            priority: Some(9),
            ttl_seconds: Some(8),
            unique_key: Some("u".into()),
            paused: true,
            ..cron("@daily", "UTC")
        },
        content: "c".into(),
        created: WallTime(2),
        updated: WallTime(3),
        since: 4,
    };
    check(
        stored,
        b"\x01\x07\x01p\x01n\x00\x06@daily\x03UTC\x01q\x01\x01l\x01\x01g\x01\x09\x01\x08\x01\x01u\x01\x01\x01c\x02\x03\x04",
    );
    check(
        (Times::EverySeconds(5), Missed::Latest, Missed::None),
        b"\x01\x01\x05\x00\x02",
    );
    let progress = Progress {
        through: 6,
        last_run: Some(5),
        error: Some((WallTime(3), "e".into())),
        version: 0,
    };
    check(progress, b"\x01\x06\x01\x05\x01\x03\x01e");
    check(AuditAction::Schedule, b"\x01\x0c");
    assert_eq!(
        key_of("default", "daily"),
        0x37a8_eec1_ce19_687d_6f31_304c_dfd0_a3a6
    );
}
