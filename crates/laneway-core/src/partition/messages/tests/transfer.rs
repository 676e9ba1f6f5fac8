use super::*;

fn transfer(driver: &mut Driver, from: QueueId, receipt: Receipt, to: Option<QueueId>) -> MessageReply {
    let to = to.map(|queue| (queue, Block::default()));
    driver.run(from, Operation::Transfer(vec![Transfer { receipt, to }]))
}

fn settled(result: Result<(), ReceiptError>) -> MessageReply {
    MessageReply::Settled {
        results: vec![result],
        dead_letters_due: false,
    }
}

#[test]
fn only_the_latest_receipt_transfers_and_only_once() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[0, 0]);
    let first = driver.receive(SOURCE, 1);
    driver.settle(&first, NACK).unwrap();
    let latest = driver.receive(SOURCE, 1)[0].receipt;
    for (receipt, result) in [
        (first[0].receipt, Err(ReceiptError::Superseded)),
        (latest, Ok(())),
        (latest, Err(ReceiptError::Gone)),
    ] {
        assert_eq!(transfer(&mut driver, SOURCE, receipt, Some(DLQ)), settled(result));
    }
    assert_eq!([driver.counts(SOURCE), driver.counts(DLQ)], [[1, 0, 0]; 2]);
    assert_eq!(driver.receive(DLQ, 1)[0].receive_count, 1);
}

#[test]
fn unread_message_survives_a_failed_transfer_and_can_be_deleted() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[0, 0, 0, 0]);
    let position = driver.receive(SOURCE, 1)[0]
        .receipt
        .position
        .successor()
        .successor();
    let receipt = Receipt { position, nonce: 0 };
    assert_eq!(
        transfer(&mut driver, DLQ, receipt, None),
        settled(Err(ReceiptError::Gone))
    );
    driver.delete(DLQ);
    assert_eq!(
        transfer(&mut driver, SOURCE, receipt, Some(DLQ)),
        MessageReply::Rejected(Rejection::QueueGone)
    );
    assert_eq!(transfer(&mut driver, SOURCE, receipt, None), settled(Ok(())));
    assert_eq!(offsets(&driver.receive(SOURCE, 9)), [1, 3]);
}
