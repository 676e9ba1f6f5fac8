//! The entry point of `laneway-fuzz`.

use crate::envelope;
use crate::key::Key;
use crate::names::{self, Upload};
use crate::record::Record;
use crate::store::fuzz_s3;
use crate::time::{format_time, parse_time};

/// Gives the input to each parser of bytes from a store or a user.
pub fn fuzz(input: &[u8]) {
    // With a checksum that fits, the input reaches the code behind it.
    let object = [input, &envelope::checksum("name", input)].concat();
    for key in [None, Key::new(&[b'k'; 32]).ok()] {
        drop(envelope::open(key.as_ref(), "name", &object));
    }
    if let Ok(record) = Record::decode(2, input) {
        format_time(record.links().clock);
    }
    drop(Key::new(input));
    fuzz_s3(input);
    let text = String::from_utf8_lossy(input);
    std::hint::black_box((names::record_number(&text), Upload::of_object(&text)));
    drop(parse_time(&text).map(format_time));
}
