//! Which parts of an error its pattern ignores.

use laneway_node::{common_error, error_pattern};

#[test]
fn pattern_ignores_ids_and_numbers_and_nothing_else() {
    for (error, pattern) in [
        ("", ""),
        ("card declined", "card declined"),
        ("HTTP 503 after 1,200.5ms", "HTTP * after *"),
        (
            "job 0b0e7f0c-abcd-4a3e-beef-3f1b6c2d8e47 is gone",
            "job * is gone",
        ),
        ("commit deadbeef at 0x7ffe", "commit * at *"),
        ("req_8f3k and req_XkQpLmZaTrWbNc", "req_* and req_*"),
        ("10.0.0.7:5432 at 2027-01-03T08:00:00.123Z.", "* at *."),
        ("GET /orders/12/feed", "GET /orders/*/feed"),
        (
            "S3UploadError: ERR_InvalidStateChange",
            "S3UploadError: ERR_InvalidStateChange",
        ),
        ("a bad face-off", "a bad face-off"),
        ("größe 12 überschritten: 注文42", "größe * überschritten: 注文*"),
    ] {
        assert_eq!(error_pattern(error), pattern);
    }
    assert_eq!(
        common_error("HTTP 503 for req_1a", "HTTP 503 for req_22b"),
        "HTTP 503 for req_*"
    );
}

#[test]
fn errors_that_differ_in_ids_share_a_pattern_that_masking_keeps() {
    const TEXTS: [&str; 12] = [
        "timeout", "S3Error", "face", "ab", "é", "*", "-", ":", ".", "_", " ", "7",
    ];
    let mut state = 1_u64;
    let mut draw = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(state >> 33).unwrap()
    };
    for _ in 0..2_000 {
        let mut errors = [String::new(), String::new()];
        for _ in 0..draw() % 12 {
            let (text, is_id) = (TEXTS[draw() % TEXTS.len()], draw() % 4 == 0);
            for error in &mut errors {
                let (long, short) = (draw(), draw() & 0xffff);
                *error += &match draw() % 3 {
                    _ if !is_id => text.to_owned(),
                    0 => format!(" {long} "),
                    1 => format!(" {long:08x} "),
                    _ => format!(" {long:08x}-{short:04x}-{short:04X}-{long:012x} "),
                };
            }
        }
        let [one, other] = &errors;
        let pattern = error_pattern(one);
        for same in [other, &pattern, &common_error(one, other)] {
            assert_eq!(error_pattern(same), pattern, "{errors:?}");
        }
        assert_eq!(&common_error(one, one), one);
        assert_ne!(error_pattern(&format!("{one} refused")), pattern);
    }
}
