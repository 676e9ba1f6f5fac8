//! Deciding the steps of a workflow, and its end.

use super::index::Pending;
use crate::messages::workflows::{StepPlan, StepState, When, WorkflowId, WorkflowState};
use crate::partition::messages::Engine;
use crate::reply::Effect;
use crate::time::WallTime;

type Steps = Vec<(StepState, WallTime)>;

/// The state of a step that has been waiting.
pub(super) fn decision(plan: &StepPlan, steps: &[(StepState, WallTime)]) -> StepState {
    let earlier = || plan.after.iter().map(|at| steps[usize::from(*at)].0);
    let runs = match plan.when {
        _ if !earlier().all(StepState::has_ended) => return StepState::Waiting,
        When::Succeeded => earlier().all(|state| state == StepState::Succeeded),
        When::Failed => earlier().any(|state| state == StepState::Failed),
        When::Ended => true,
    };
    if runs {
        StepState::Running
    } else {
        StepState::Skipped
    }
}

impl Engine<'_> {
    /// Ends the steps that have no open job, and decides those that waited for them.
    pub(crate) fn decide(&mut self, id: WorkflowId) {
        let (workflow, index) = (&self.tables.workflows[&id], &self.tables.index.steps);
        if workflow.ended.is_some() {
            return;
        }
        let (mut steps, mut has_changed) = (workflow.steps.clone(), true);
        while std::mem::take(&mut has_changed) {
            for (step, plan) in (0..).zip(&workflow.plan.steps) {
                let (old, _) = steps[usize::from(step)];
                let new = match old {
                    StepState::Waiting => decision(plan, &steps),
                    StepState::Running if index.has_open(id, step) => old,
                    StepState::Running if index.tally(id, step).failures > 0 => StepState::Failed,
                    StepState::Running => StepState::Succeeded,
                    StepState::Succeeded | StepState::Failed | StepState::Cancelled | StepState::Skipped => {
                        old
                    }
                };
                if new != old {
                    (steps[usize::from(step)], has_changed) = ((new, self.now.wall), true);
                }
            }
        }
        let states = || steps.iter().map(|(state, _)| *state);
        let state = if states().all(StepState::has_ended) {
            if states().any(|state| state == StepState::Failed) {
                WorkflowState::Failed
            } else {
                WorkflowState::Succeeded
            }
        } else if (0..)
            .zip(&steps)
            .any(|(step, _)| index.has(id, step, Pending::Parked))
        {
            WorkflowState::Parked
        } else {
            WorkflowState::Running
        };
        self.set_states(id, state, steps);
    }

    /// Ends a workflow that is running or parked. Later rounds cancel its jobs.
    pub(super) fn cancel_workflow(&mut self, id: WorkflowId) {
        let mut steps = self.tables.workflows[&id].steps.clone();
        for step in steps.iter_mut().filter(|(state, _)| !state.has_ended()) {
            *step = (StepState::Cancelled, self.now.wall);
        }
        self.set_states(id, WorkflowState::Cancelled, steps);
    }

    fn set_states(&mut self, id: WorkflowId, state: WorkflowState, steps: Steps) {
        let old = &self.tables.workflows[&id];
        if old.state == state && old.steps == steps {
            return;
        }
        if old.state != state && state != WorkflowState::Running {
            self.effects.push(Effect::Ended(id.0));
        }
        let has_ended = !matches!(state, WorkflowState::Running | WorkflowState::Parked);
        let ended = has_ended.then_some(self.now.wall);
        self.edit_workflow(id, |workflow| {
            (workflow.state, workflow.ended, workflow.steps) = (state, ended, steps);
        });
    }
}
