use std::pin::pin;

use futures_util::FutureExt;
use openraft::async_runtime::mpsc::{Mpsc as _, MpscReceiver, MpscSender};
use openraft::async_runtime::watch::{Watch as _, WatchReceiver, WatchSender};
use tokio::sync::oneshot;

use super::Runtime;
use super::mpsc::Mpsc;
use super::watch::Watch;

type Suite = openraft::rt::testing::Suite<Runtime>;

#[tokio::test(start_paused = true)]
async fn mpsc_passes_openrafts_suite() {
    Suite::test_mpsc_recv_empty().await;
    Suite::test_mpsc_recv_channel_closed().await;
    Suite::test_mpsc_weak_sender_wont_prevent_channel_close().await;
    Suite::test_mpsc_weak_sender_upgrade().await;
    Suite::test_mpsc_send().await;
    Suite::test_mpsc_send_to_closed_channel().await;
    Suite::test_mpsc_buffer_size_range().await;
    Suite::test_mpsc_backpressure().await;
}

#[tokio::test(start_paused = true)]
async fn watch_passes_openrafts_suite() {
    Suite::test_watch_init_value().await;
    Suite::test_watch_overwrite_init_value().await;
    Suite::test_watch_send_error_no_receiver().await;
    Suite::test_watch_send_if_modified().await;
    Suite::test_watch_wait_until_ge().await;
    Suite::test_watch_wait_until().await;
    Suite::test_watch_changed_marks_as_seen().await;
    Suite::test_watch_borrow_and_update_marks_seen().await;
    Suite::test_watch_changed_returns_immediately_when_unseen().await;
    Suite::test_watch_changed_reports_final_value_before_close().await;
    Suite::test_watch_multiple_borrow_then_changed().await;
    Suite::test_watch_wait_loop_pattern().await;
    Suite::test_watch_multiple_receivers().await;
    Suite::test_watch_subscribe().await;
    Suite::test_watch_send_if_different().await;
    Suite::test_watch_send_if_greater().await;
}

#[tokio::test]
async fn dropped_receiver_fails_queued_and_waiting_messages() {
    let (sender, receiver) = Mpsc::channel(1);
    let (reply, mut response) = oneshot::channel::<()>();
    assert!(sender.send(Some(reply)).await.is_ok());
    let mut waiting = pin!(sender.send(None));
    assert!(waiting.as_mut().now_or_never().is_none());
    drop(receiver);
    assert_eq!(response.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    assert!(waiting.await.is_err());
}

#[tokio::test]
async fn busy_receiver_lets_other_tasks_run() {
    let (sender, mut receiver) = Mpsc::channel(1);
    let mut other = tokio::spawn(async {});
    for _ in 0..1_000 {
        sender.send(()).await.unwrap();
        receiver.recv().await.unwrap();
    }
    assert!(tokio::task::unconstrained(&mut other).now_or_never().is_some());
}

/// A lost wake-up hangs this test.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn contending_threads_lose_no_message_and_no_change() {
    const SENDERS: usize = 4;
    const EACH: usize = 2_000;
    let (sender, mut receiver) = Mpsc::channel(2);
    let (total, watcher) = Watch::channel(0);
    for number in 0..SENDERS {
        let (sender, mut watcher) = (sender.clone(), watcher.clone());
        tokio::spawn(async move {
            for sent in 0..EACH {
                sender.send((number, sent)).await.unwrap();
                watcher.wait_until_ge(&(sent + 1)).await.unwrap();
            }
        });
    }
    drop(sender);
    let mut next = [0; SENDERS];
    while let Some((number, sent)) = receiver.recv().await {
        assert_eq!(sent, next[number]);
        next[number] += 1;
        total.send(next.iter().sum()).unwrap();
    }
    assert_eq!(next, [EACH; SENDERS]);
}
