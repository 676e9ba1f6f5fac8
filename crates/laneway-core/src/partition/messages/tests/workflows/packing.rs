use super::*;

const FRAME_BYTES: u32 = 900;

impl Driver {
    fn workflow_plans(&mut self) -> Vec<PackPlan> {
        self.pass(31);
        let due = self.tables().record_packs_due(self.wall(), PackPolicy::USUAL);
        due.into_iter().map(|(plan, _)| plan).collect()
    }

    fn store_workflow(&mut self, plan: PackPlan) {
        let summary = PackSummary {
            count: 1,
            expires: self.wall().plus_seconds(KEEP.into()),
            ..PackSummary::default()
        };
        let block = Block {
            at: 0,
            bytes: FRAME_BYTES,
        };
        self.apply(MessageCommand::StorePacks(vec![NewRecordPack {
            plan,
            summary,
            block,
        }]));
        self.machine.check_gauge();
    }

    /// A workflow with one step, whose jobs are all cancelled.
    fn cancelled(jobs: usize) -> Self {
        let mut driver = Self::new(QueueType::Standard);
        driver.create(plan(&[(&[], When::Succeeded)]), &[jobs]);
        driver.flow(WorkflowCommand::Cancel(FLOW));
        driver.apply(MessageCommand::Trim);
        driver
    }
}

#[test]
fn parts_are_stored_once_and_in_order_and_then_count_with_their_size() {
    let mut driver = Driver::cancelled(1_100);
    let [first, second] = driver.workflow_plans().try_into().unwrap();
    let mut rows_after = |plan: &PackPlan| {
        driver.store_workflow(plan.clone());
        driver.tables().record_count()
    };
    assert_eq!(
        [&second, &first, &first, &second, &second].map(&mut rows_after),
        [1_101, 78, 78, 0, 0]
    );
    assert_eq!(
        driver.tables().record_bytes("default"),
        2 * (384 + u64::from(FRAME_BYTES))
    );
}

#[test]
fn workflow_that_is_deleted_after_its_plan_is_not_packed() {
    let mut driver = Driver::cancelled(3_000);
    driver.apply(MessageCommand::Trim);
    let plan = driver.workflow_plans().remove(0);
    // One round removes only a part of its rows.
    driver.delete_records(RecordKind::Workflow, 0, vec![FLOW.0]);
    driver.store_workflow(plan);
    assert_eq!(driver.tables().record_packs().len(), 0);
}

#[test]
fn workflow_that_has_timed_out_keeps_its_row_for_the_warning() {
    let mut driver = Driver::new(QueueType::Standard);
    let plan = Plan {
        timeout_seconds: 5,
        ..branches()
    };
    driver.create(plan, &[1, 1, 1]);
    driver.pass(5);
    driver.apply(MessageCommand::Trim);
    assert_eq!(driver.states().0, WorkflowState::Cancelled);
    assert_eq!(driver.workflow_plans(), []);
}
