//! What the model's test of record packs cannot see: commands in flight, sizes, and long listings.

use std::collections::BTreeMap;
use std::convert::Infallible;

use super::*;
use crate::ids::BundleId;
use crate::memory::RowKind;
use crate::state::MessagePart;

type Frames = BTreeMap<PackId, PackFrame>;

fn unread(id: PackId) -> Result<PackFrame, Infallible> {
    panic!("{id:?} was read")
}

fn chosen_send(driver: &Driver, chosen: u128) -> MessagePart {
    let lane = SendLane {
        slot: Slot(7),
        group: String::new(),
        items: vec![SendItem::default()],
        block: Block::default(),
    };
    let spec = JobSpec {
        chosen_id: Some(chosen),
        ..JobSpec::default()
    };
    let arguments = Block::default();
    MessagePart {
        queue: SOURCE,
        acks: Vec::new(),
        send: SendBatch {
            version: driver.next_version(),
            idempotency: None,
            lanes: vec![lane],
        },
        controls: vec![ControlItem::default()],
        keeps: vec![Keep::Detailed(KEEP, Box::new(JobOptions { spec, arguments }))],
    }
}

impl Driver {
    fn finish_chosen(&mut self, chosen: u128) -> JobId {
        let (id, _) = self.send_chosen(chosen, JobSpec::default());
        let leased = self.receive(SOURCE, 1);
        self.settle(&leased, SettleAction::Ack).unwrap();
        self.pass(1);
        id
    }

    /// What a leader would propose for a plan, with the frame.
    fn write_pack(&self, plan: PackPlan, frames: &Frames) -> (MessageCommand, PackFrame) {
        let (mut writer, mut labels, slot) = (PackWriter::default(), Vec::new(), plan.slot);
        for source in &plan.sources {
            match *source {
                PackSource::Record((_, id)) => {
                    writer.push(&PackEntry::of_job(
                        id,
                        &self.view(id).record,
                        &[0; 150],
                        &mut labels,
                    ));
                }
                PackSource::Pack { frame, .. } => {
                    let view = self
                        .tables()
                        .pack_view(PackId { slot, frame }, self.wall())
                        .unwrap();
                    view.entries(&frames[&view.id])
                        .for_each(|(_, entry)| writer.push(&entry));
                }
                PackSource::Lists { .. } => {}
                PackSource::LegacyPack { .. } | PackSource::Workflow(_) => {
                    unreachable!("these tests make none")
                }
            }
        }
        let (frame, summary) = writer.finish();
        let bytes = frame.len().try_into().unwrap();
        let block = Block { at: 0, bytes };
        let command = MessageCommand::StorePacks(vec![NewRecordPack { plan, summary, block }]);
        (command, PackFrame::new(frame.into()).unwrap())
    }

    fn next_plan(&self) -> PackPlan {
        let mut due = self.tables().record_packs_due(self.wall(), PackPolicy::SMALLEST);
        due.remove(0).0
    }

    /// Returns the bytes that it wrote.
    fn store_due(&mut self, policy: PackPolicy, frames: &mut Frames) -> u64 {
        let mut written = 0;
        for (plan, _) in self.tables().record_packs_due(self.wall(), policy) {
            let (command, frame) = self.write_pack(plan, frames);
            self.machine.apply(Command::Messages(command));
            let mut packs = self.tables().record_packs();
            let (id, pack) = packs.find(|(id, _)| !frames.contains_key(id)).unwrap();
            written += u64::from(pack.bytes);
            frames.insert(id, frame);
        }
        written
    }

    /// Adds records that end now, without their messages.
    fn add_finished(&mut self, slot: Slot, numbers: std::ops::Range<u128>) {
        let mut engine = self.machine.message_engine();
        for number in numbers {
            let record = JobRecord {
                keep_seconds: 86_400,
                queue_name: format!("queue{}", number % 64).into(),
                end: Some((engine.now.wall, JobEnd::Succeeded)),
                ..engine.new_record(SOURCE, engine.now.wall, number)
            };
            engine.insert_record(JobId::of(slot, SOURCE, record.message), record);
        }
    }

    fn job_bytes(&mut self) -> u64 {
        self.machine.measure_memory();
        self.machine.memory_by_kind()[RowKind::Jobs as usize]
    }
}

#[test]
fn a_chosen_id_is_a_duplicate_while_its_pack_is_in_flight() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.finish_chosen(1);
    let (pack, _) = driver.write_pack(driver.next_plan(), &Frames::new());
    let part = chosen_send(&driver, 1);
    let send = ControlOp::SendKept(part.send, part.controls, part.keeps);
    let mut send = MessageCommand::on(SOURCE, Operation::Control(send));
    let Ok(()) = driver
        .tables()
        .mark_repeats(&mut send, driver.wall(), &mut unread);
    driver.apply(pack);
    assert_eq!(driver.tables().record_count(), 0);
    assert!(matches!(driver.apply(send), MessageReply::Sent(sent) if sent[0].duplicate));
}

#[test]
fn a_record_stays_in_memory_while_a_prepared_transaction_sends_its_id() {
    let mut driver = Driver::new(QueueType::Standard);
    let part = chosen_send(&driver, 1);
    driver.machine.prepare_messages(BundleId(1), vec![part]);
    let id = driver.finish_chosen(1);
    let (pack, _) = driver.write_pack(driver.next_plan(), &Frames::new());
    driver.apply(pack);
    assert!(driver.tables().job_record(id).is_some());
}

#[test]
fn a_pack_does_not_bring_back_memos_that_were_forgotten_meanwhile() {
    let mut driver = Driver::new(QueueType::Standard);
    let (id, _) = driver.send_chosen(1, JobSpec::default());
    let leased = driver.receive(SOURCE, 1);
    let appends = [ListKind::Output, ListKind::Memos].map(|kind| Append {
        receipt: leased[0].receipt,
        kind,
        at: 0,
        count: 1,
        output_needed: 0,
        block: Block { at: 0, bytes: 9 },
    });
    driver.run(SOURCE, Operation::Control(ControlOp::Append(appends.into())));
    driver.settle(&leased, SettleAction::Ack).unwrap();
    driver.pass(1);
    let pack = |driver: &Driver| {
        let (mut plan, lists) = (driver.next_plan(), driver.tables().job_lists(id).unwrap());
        plan.sources.push(lists.pack_source(id));
        driver.write_pack(plan, &Frames::new()).0
    };
    let outdated = pack(&driver);
    driver.run(SOURCE, Operation::Control(ControlOp::ForgetMemos(id)));
    driver.apply(outdated);
    assert_eq!(driver.tables().record_packs().len(), 0);

    driver.apply(pack(&driver));
    let tables = driver.tables();
    assert_eq!((tables.record_packs().len(), tables.job_lists(id)), (1, None));
}

#[test]
fn a_merge_does_not_bring_back_a_job_that_was_deleted_meanwhile() {
    let (mut driver, mut frames) = (Driver::new(QueueType::Standard), Frames::new());
    let first = driver.finish_chosen(1);
    driver.finish_chosen(2);
    driver.store_due(PackPolicy::SMALLEST, &mut frames);
    driver.finish_chosen(3);
    let (merge, _) = driver.write_pack(driver.next_plan(), &frames);
    let (pack, entries) = (*frames.keys().next().unwrap(), vec![(0, first.0)]);
    let delete = MessageCommand::DeletePacked(PackedEntries { pack, entries });
    assert_eq!(driver.apply(delete.clone()), MessageReply::Purged(1));
    assert_eq!(driver.apply(delete), MessageReply::Purged(0));
    driver.apply(merge);
    assert_eq!(driver.tables().record_count(), 1);
    driver.store_due(PackPolicy::SMALLEST, &mut frames);
    let merged = frames.values().last().unwrap();
    assert!(merged.entries().count() == 2 && merged.entries().all(|entry| entry.id != first.0));
    driver.check_values();

    driver.pass(KEEP.into());
    driver.apply(MessageCommand::Trim);
    let tables = driver.tables();
    assert_eq!((tables.has_records(), tables.record_bytes("default")), (false, 0));
}

#[test]
fn busy_and_quiet_slots_take_under_four_bytes_for_a_job_and_copy_it_seldom() {
    for (batch, seconds, copies_max) in [(100, 2, 2), (3, 30, 16)] {
        let (mut driver, mut frames) = (Driver::new(QueueType::Standard), Frames::new());
        let mut written = 0;
        for first in (0..3_000).step_by(batch) {
            driver.add_finished(Slot(7), first..first + batch as u128);
            driver.pass(seconds + 1);
            written += driver.store_due(PackPolicy::USUAL, &mut frames);
        }
        driver.pass(30);
        written += driver.store_due(PackPolicy::USUAL, &mut frames);
        assert_eq!(driver.tables().record_count(), 0);
        assert!(driver.job_bytes() <= 4 * 3_000, "{}", driver.job_bytes());
        let stored = driver.tables().job_value_bytes();
        assert!(written <= copies_max * stored, "{written} for {stored}");
    }
}

#[test]
fn a_listing_reads_only_the_packs_that_it_needs() {
    let (mut driver, mut frames) = (Driver::new(QueueType::Standard), Frames::new());
    for slot in 0..200 {
        driver.add_finished(Slot(slot), slot.into()..u128::from(slot) + 2);
        driver.pass((slot % 2).into());
    }
    driver.store_due(PackPolicy::SMALLEST, &mut frames);
    // Returns the number of jobs that are taken, and of the frames that the first page read.
    let list = |queue: Option<&str>, is_taken: fn(&PackEntry<'_>) -> bool| {
        let mut query = PackQuery::of_jobs(&JobFilter {
            project: "default".into(),
            queue: queue.map(Into::into),
            ..JobFilter::default()
        });
        let (mut keys, mut reads) = (Vec::new(), Vec::new());
        loop {
            let (scan, mut count) = (driver.tables().packs_to_list(query.clone(), 7, driver.wall()), 0);
            let mut read = |id| {
                count += 1;
                Ok::<_, Infallible>(frames[&id].clone())
            };
            let Ok((page, end)) = scan.list(&mut read, |entry| Ok(is_taken(entry).then_some(())));
            keys.extend(page.into_iter().map(|(key, ())| key));
            reads.push(count);
            let Some(end) = end else { break };
            query.before = end;
        }
        assert!(keys.is_sorted_by(|a, b| a > b));
        (keys.len(), reads[0])
    };
    assert_eq!(list(None, |_| true), (400, 4));
    assert_eq!(list(Some("queue20"), |_| true), (6, 6));
    assert_eq!(
        list(None, |entry| JobId(entry.id).slot().0.is_multiple_of(50)),
        (8, 7 + 64)
    );
}
