use super::super::running::{self, Undo};
use super::*;
use crate::cluster::operation::OperationId;

impl World {
    /// Plans a change, and carries out none of its moves.
    fn begin(&mut self, change: &PlacementChange) -> Vec<Undo> {
        let undo = Undo::of(change, &self.layout);
        self.layout = operations::apply(self.layout.clone(), &self.survey, change, |_| None).unwrap();
        assert_eq!(
            Undo::of(change, &self.layout),
            None,
            "a retry must keep the first record"
        );
        undo.into_iter().collect()
    }

    fn running(&self, undos: &[Undo]) -> Vec<String> {
        let running = running::list(&plan(&self.layout, &self.survey), &self.survey, undos, false);
        running
            .iter()
            .map(|one| format!("{}: {}", one.id, one.waiting_for))
            .collect()
    }

    fn cancel(&mut self, undos: &[Undo], id: OperationId) {
        self.layout = running::cancel(self.layout.clone(), &self.survey, undos, id).unwrap();
    }
}

#[test]
fn add_waits_for_the_machine_and_then_for_its_moves() {
    let mut world = World::new(3, 4, 0);
    let peer = Some("host:4".into());
    let undos = world.begin(&AddNode { node: 4, peer });
    assert_eq!(
        world.running(&undos),
        ["add-node-4: node 4 does not respond at host:4"]
    );
    world.start(4);
    assert_eq!(world.running(&undos), ["add-node-4: 3 move(s) left"]);
    // Without the record, these could be the moves of a rebuild.
    assert_eq!(world.running(&[]), ["rebalance: 3 move(s) left"]);
    assert!(running::cancel(world.layout.clone(), &world.survey, &[], OperationId::Rebalance).is_err());

    world.survey.leaderless.push(PartitionId(9));
    world.cancel(&undos, OperationId::AddNode(4));
    assert_eq!(
        world.running(&undos),
        ["remove-node-4: partition 9 has no leader"]
    );
    assert_eq!((world.settle(), world.load(4)), (0, (0, 0)));
}

#[test]
fn cancelled_changes_leave_the_members_as_they_were_and_copy_nothing() {
    let replace = ReplaceNode {
        node: 2,
        peer: "new:2".into(),
    };
    for (change, id, waiting_for) in [
        (
            replace,
            OperationId::ReplaceNode(2),
            "node 2 does not respond at new:2",
        ),
        (RemoveNode(4), OperationId::RemoveNode(4), "move(s) left"),
        (Drain(1), OperationId::Drain(1), "9 group(s) have no other leader"),
        (factor(4), OperationId::Configure, "8 move(s) left"),
        (factor(1), OperationId::Configure, "8 move(s) left"),
    ] {
        let mut world = World::new(4, 8, 0);
        if id == OperationId::ReplaceNode(2) {
            world.stop(2, 0);
        }
        let before = world.layout.clone();
        let undos = world.begin(&change);
        let running = world.running(&undos).join("\n");
        assert!(
            running.starts_with(&format!("{id}: ")) && running.contains(waiting_for),
            "{running}"
        );
        world.cancel(&undos, id);
        assert_eq!(
            (&world.layout.nodes, world.layout.replicas),
            (&before.nodes, before.replicas)
        );
        assert_eq!(world.settle(), 0, "{id}");
        assert_eq!(world.running(&undos), [""; 0], "{id}");
    }
}

#[test]
fn finished_change_is_not_running() {
    let mut world = World::new(4, 8, 0);
    let undos = world.begin(&factor(4));
    world.settle();
    assert_eq!(world.running(&undos), [""; 0]);
}

#[test]
fn node_that_is_in_some_groups_and_not_in_the_catalog_is_being_added() {
    let mut survey = World::new(3, 2, 0).survey;
    assert_eq!(running::list_without_layout(&survey), []);
    survey
        .groups
        .get_mut(&PartitionId(0))
        .unwrap()
        .voters
        .insert(node_id(4, 0));
    survey
        .groups
        .get_mut(&PartitionId(1))
        .unwrap()
        .learners
        .insert(node_id(4, 0));
    // A member's new data directory is no new node.
    survey
        .groups
        .get_mut(&PartitionId(1))
        .unwrap()
        .learners
        .insert(node_id(2, 1));
    let [operation] = running::list_without_layout(&survey).try_into().unwrap();
    assert_eq!(operation.id, OperationId::AddNode(4));
    assert!(
        operation.waiting_for.contains("in 2 group(s), and is down"),
        "{operation:?}"
    );
}
