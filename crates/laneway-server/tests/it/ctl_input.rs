//! What `laneway ctl` makes of standard input and variables as people really write them.

use std::io::{Seek, Write};

use serde_json::Value;

use crate::broker::{Broker, laneway};
use crate::deployed::{assert_fails, run};

/// The address is in quotes, as an env file gives it.
fn ctl(broker: &Broker, line: &str, input: &[u8]) -> Result<String, String> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input).unwrap();
    file.rewind().unwrap();
    let mut command = laneway();
    command.env("LANEWAY_URL", format!("\"{}\"", broker.url));
    run(command.arg("ctl").args(line.split(' ')).stdin(file))
}

#[test]
fn send_stores_the_lines_before_a_bad_one_and_names_it() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(&dir.path().join("data"));
    ctl(
        &broker,
        "queues create jobs --type fifo --content-dedup true",
        b"",
    )
    .unwrap();
    let send = |input: &[u8]| ctl(&broker, "queues send jobs --group g", input);

    send("\u{feff}a\r\n\r\n b \r\nlast".as_bytes()).unwrap();
    assert_fails(send(b"mac\r\ros\r\n\xff\r"), "line 4 is not UTF-8");
    assert_fails(send(b"good\ncaf\xe9\nnever\n"), "line 2 is not UTF-8");
    assert_fails(send(b"h\0i\0\n\0"), "line 1 is UTF-16");
    assert_fails(send(b"\xff\xfeh\0i\0\n\0"), "line 1 is UTF-16");
    assert_fails(send(&vec![b'x'; (4 << 20) + 1]), "line 1: longer than");

    let peeked: Value = serde_json::from_str(&ctl(&broker, "queues peek jobs --json", b"").unwrap()).unwrap();
    let messages = peeked["messages"].as_array().unwrap().iter();
    let bodies: Vec<_> = messages.map(|message| &message["body"]).collect();
    assert_eq!(bodies, ["a", " b ", "last", "mac", "os", "good"]);
}
