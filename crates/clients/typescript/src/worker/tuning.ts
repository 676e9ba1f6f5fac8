/** The planner's values that differ between the libraries. `crates/clients/planner-cases.json` explains each. */
export const TUNING = {
  heldMax: 2_000,
  orderedHorizonMs: 1_000,
  refillShare: 1,
  fillsIdleLane: false,
  staggers: true,
  receivesMax: 1,
  receivesAfterFullMax: 4,
  pollsAtOnce: false,
  longPollMs: 10_000,
  settlesMax: 2,
  spreadBacklogSettlesMax: 2,
  spreadSettlesMax: 8,
  receivesCountAsSettles: false,
  ackBesidePollScore: 6,
  resultBytesMax: 1_000_000,
};
