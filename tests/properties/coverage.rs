//! A property with a precondition passes if no case meets it. So each module with such properties also tests its generator.

use proptest::{
    strategy::{Strategy, ValueTree as _},
    test_runner::TestRunner,
};

/// The least number of cases that such a property gets.
const CASES: usize = 512;

/// The same generated cases in every run.
pub(crate) struct Sample<T>(Vec<T>);

impl<T> Sample<T> {
    pub(crate) fn of(strategy: impl Strategy<Value = T>) -> Self {
        let mut runner = TestRunner::deterministic();
        Self((0..CASES).map(|_| strategy.new_tree(&mut runner).unwrap().current()).collect())
    }

    /// Fails unless at least `minimum` cases meet the condition.
    #[track_caller]
    pub(crate) fn demand(&self, minimum: usize, what: &str, condition: impl Fn(&T) -> bool) {
        let count = self.0.iter().filter(|case| condition(case)).count();
        println!("{count} of {CASES} cases have {what}");
        assert!(count >= minimum, "only {count} of {CASES} cases have {what}, and {minimum} are demanded");
    }
}
