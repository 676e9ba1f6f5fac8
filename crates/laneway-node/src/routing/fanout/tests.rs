use super::*;

/// Serves reads that each take some milliseconds and return some bytes. Returns the sizes in the response,
/// and how long it took.
async fn served(reads: &[(u32, usize)]) -> (Vec<usize>, Duration) {
    let requests: Vec<_> = (0..=u8::MAX).map(|at| vec![Bytes::from(vec![at])]).collect();
    let start = |request: Bytes| {
        let (ms, bytes) = reads[usize::from(request[0])];
        Some(async move {
            tokio::time::sleep(Duration::from_millis(ms.into())).await;
            Ok(vec![Bytes::from(vec![0; bytes])])
        })
    };
    let started = Instant::now();
    let response = serve(pack(&requests[..reads.len()]), start).await.unwrap();
    let responses = unpack(response.concat().into()).unwrap();
    (responses.iter().map(Bytes::len).collect(), started.elapsed())
}

#[tokio::test(start_paused = true)]
async fn stuck_read_is_left_out() {
    let reads = [(0, 1), (u32::MAX, 2), (0, 3)];
    assert_eq!(served(&reads).await, (vec![1, 0, 3], PROGRESS_TIMEOUT));
}

#[tokio::test(start_paused = true)]
async fn equally_slow_reads_stay_together_and_keep_their_order() {
    assert_eq!(served(&[(950, 1), (900, 2)]).await.0, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn trickle_of_responses_is_cut_off() {
    let reads: Vec<_> = (0..7).map(|at| (at * 90, 1)).collect();
    assert_eq!(served(&reads).await, (vec![1, 1, 1, 1, 1, 0, 0], HOLD_MAX));
}

#[tokio::test(start_paused = true)]
async fn response_that_does_not_fit_is_left_out() {
    assert_eq!(served(&[(0, 1), (1, RESPONSE_BYTES_MAX)]).await.0, [1, 0]);
}

#[test]
fn envelope_is_golden_and_checked() {
    let packed = pack(&[vec![Bytes::from("a"), Bytes::from("b")], Vec::new()]);
    assert_eq!(packed, &b"\x02\0\0\0ab\0\0\0\0"[..]);
    for end in [3, 5, 9] {
        assert!(unpack(packed.slice(..end)).is_err(), "cut at {end}");
    }
    assert!(unpack(pack(&vec![Vec::new(); READS_MAX + 1])).is_err());
}
