//! Moves the payloads of a large send out of the allocator before the send waits for its commit.
//!
//! Many threads take turns at large requests. Each would otherwise reserve room for several batches, which
//! `ulimit -d` counts even after they are freed.

use bytes::Bytes;
use laneway_storage::Buffer;

/// Less is not worth a copy.
const BYTES_MIN: usize = 2 << 20;

/// Replaces the payload of each item by a part of one mapped buffer, if they are large together.
pub fn map_payloads<T>(items: &mut [T], payload: fn(&mut T) -> &mut Bytes) {
    let bytes: usize = items.iter_mut().map(|item| payload(item).len()).sum();
    if bytes < BYTES_MIN {
        return;
    }
    let mut buffer = Buffer::with_capacity(bytes);
    for item in items.iter_mut() {
        buffer.extend(payload(item));
    }
    let mut rest = Bytes::from(buffer);
    for payload in items.iter_mut().map(payload) {
        *payload = rest.split_to(payload.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_keep_their_bytes() {
        let given = [
            Bytes::from("a"),
            Bytes::new(),
            vec![1; BYTES_MIN].into(),
            "z".into(),
        ];
        let mut mapped = given.clone();
        map_payloads(&mut mapped, |payload| payload);
        assert!(mapped == given && mapped[2].as_ptr() != given[2].as_ptr());
    }
}
