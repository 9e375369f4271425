//! Growing pauses between attempts.
//!
//! A type of our own, because the loops that use it need neither jitter nor floating point, and the iterators of crates such as
//! `backon` would have to be wrapped to be reset and to be read without a step.

use std::time::Duration;

/// Pauses of which each is twice as long as the one before, up to a longest one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    next: Duration,
}

impl Backoff {
    /// Begins with `first`.
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, next: first }
    }

    /// The same with a first repetition without a pause.
    pub(crate) const fn at_once(self) -> Self {
        Self { next: Duration::ZERO, ..self }
    }

    /// The next pause.
    #[must_use]
    pub const fn next(&self) -> Duration {
        self.next
    }

    /// Returns the next pause, and doubles the one after it.
    pub fn pause(&mut self) -> Duration {
        let pause = self.next;
        self.next = pause.saturating_mul(2).clamp(self.first, self.longest);
        pause
    }

    /// Begins with the first pause again.
    pub fn reset(&mut self) {
        self.next = self.first;
    }

    /// The next `count` pauses.
    #[cfg(any(test, feature = "runtime"))]
    pub(crate) fn times(mut self, count: usize) -> impl Iterator<Item = Duration> {
        std::iter::repeat_with(move || self.pause()).take(count)
    }

    /// The next pauses, as long as their sum is at most `total`.
    #[cfg(any(test, feature = "runtime"))]
    pub(crate) fn within(mut self, mut total: Duration) -> impl Iterator<Item = Duration> {
        std::iter::from_fn(move || {
            total = total.checked_sub(self.next)?;
            Some(self.pause())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn pauses_double_up_to_the_longest_until_they_are_reset() {
        let mut backoff = Backoff::new(10 * MS, 50 * MS);
        let pauses = |backoff: Backoff| backoff.times(5).map(|pause| pause.as_millis()).collect::<Vec<_>>();
        assert_eq!(pauses(backoff), [10, 20, 40, 50, 50]);
        assert_eq!(pauses(backoff.at_once()), [0, 10, 20, 40, 50]);
        assert_eq!((backoff.pause(), backoff.next()), (10 * MS, 20 * MS));
        backoff.reset();
        assert_eq!(backoff.next(), 10 * MS);
    }

    #[test]
    fn pauses_end_before_their_sum_exceeds_the_total() {
        let count = |total| Backoff::new(10 * MS, 50 * MS).within(total * MS).count();
        assert_eq!([9, 10, 119, 120].map(count), [0, 1, 3, 4]);
    }
}
