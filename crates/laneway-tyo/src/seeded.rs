//! Repeatable random input for property tests.

use crate::ids::hash;

pub(crate) struct Seeded(pub(crate) u128);

impl Seeded {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = hash(&[&self.0.to_string()]);
        usize::try_from(self.0 % bound as u128).unwrap()
    }

    /// One to `count_max` of the choices, with repeats.
    pub(crate) fn pick<'a>(&mut self, choices: &[&'a str], count_max: usize) -> Vec<&'a str> {
        (0..=self.below(count_max))
            .map(|_| choices[self.below(choices.len())])
            .collect()
    }
}
