//! The methods for which no cut waits: those of `--long`, and those that have kept one waiting.
//!
//! A cold start makes any method look long, and its calls then risk an unknown outcome in each failover. So a method counts as
//! short again after enough prompt calls in a row. A busy long poll has those too, and therefore needs more each time.

use quorate::rules::pattern;
use std::collections::{BTreeMap, BTreeSet};

/// The number of prompt calls after which a method is first taken for short again.
const PROBATION: u64 = 32;
/// The most that a method ever needs.
const PROBATION_MAX: u64 = 16_384;
/// Maximum number of methods that are learnt.
const METHODS_MAX: usize = 1_024;

struct Learnt {
    probation: u64,
    prompt_calls: u64,
}

impl Learnt {
    fn is_long(&self) -> bool {
        self.prompt_calls < self.probation
    }
}

pub(crate) struct LongMethods {
    patterns: Vec<String>,
    learnt: BTreeMap<String, Learnt>,
}

impl LongMethods {
    pub(crate) fn new(patterns: Vec<String>) -> Self {
        Self { patterns, learnt: BTreeMap::new() }
    }

    pub(crate) fn is_listed(&self, method: &str) -> bool {
        self.patterns.iter().any(|listed| pattern::matches(listed, method))
    }

    pub(crate) fn contains(&self, method: &str) -> bool {
        self.is_listed(method) || self.learnt.get(method).is_some_and(Learnt::is_long)
    }

    /// A call has outlasted `--settle`, or streams its response. Returns whether that is news.
    pub(crate) fn note_long(&mut self, method: &str) -> bool {
        let was_long = self.contains(method);
        if let Some(learnt) = self.learnt.get_mut(method) {
            learnt.prompt_calls = 0;
            if !was_long {
                learnt.probation = PROBATION_MAX.min(learnt.probation * 8);
            }
        } else if !was_long && self.learnt.len() < METHODS_MAX {
            self.learnt.insert(method.to_owned(), Learnt { probation: PROBATION, prompt_calls: 0 });
        }
        !was_long && self.contains(method)
    }

    pub(crate) fn note_prompt(&mut self, method: &str) {
        if let Some(learnt) = self.learnt.get_mut(method) {
            learnt.prompt_calls += 1;
        }
    }

    pub(crate) fn learnt(&self) -> BTreeSet<String> {
        self.learnt.iter().filter(|(_, learnt)| learnt.is_long()).map(|(method, _)| method.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_methods_that_no_pattern_lists_are_learnt_and_reported() {
        let mut long = LongMethods::new(vec!["/a.B/Poll*".to_owned()]);
        assert!(long.contains("/a.B/PollTask") && !long.contains("/a.B/Lock"));
        let news = ["/a.B/PollTask", "/a.B/Lock", "/a.B/Lock"].map(|method| long.note_long(method));
        assert_eq!(news, [false, true, false]);
        assert_eq!(long.learnt(), ["/a.B/Lock".to_owned()].into());
    }

    #[test]
    fn a_method_needs_ever_more_prompt_calls_to_count_as_short_again() {
        let mut long = LongMethods::new(Vec::new());
        for needed in [32, 256, 2_048, 16_384, 16_384] {
            long.note_long("/a.B/Put");
            for _ in 0..needed {
                assert!(long.contains("/a.B/Put"));
                long.note_prompt("/a.B/Put");
            }
            assert!(!long.contains("/a.B/Put") && long.learnt().is_empty());
        }
    }
}
