//! Tells from memory that a request id is not in the request tables, which holds for nearly every write: a counting Bloom filter.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// With the rows of ten minutes at 1,000 writes a second, about one new id in 14 is looked up in vain.
const COUNTERS: usize = 4 << 20;

/// Rows are named by a hash of their key. A counter that has reached its maximum stays there, because its count is unknown.
pub(super) struct RowFilter(Mutex<Vec<u8>>);

/// Both are in one line of the processor's cache.
fn places(row: u64) -> [usize; 2] {
    [row, row ^ (row >> 58)].map(|place| place as usize % COUNTERS)
}

impl RowFilter {
    pub(super) fn new() -> Self {
        Self(Mutex::new(vec![0; COUNTERS]))
    }

    fn counters(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, row: u64) {
        self.change(row, 1);
    }

    /// The row must have been added.
    pub(super) fn remove(&self, row: u64) {
        self.change(row, -1);
    }

    fn change(&self, row: u64, by: i8) {
        let mut counters = self.counters();
        for place in places(row) {
            if counters[place] < u8::MAX {
                counters[place] = counters[place].wrapping_add_signed(by);
            }
        }
    }

    pub(super) fn may_have(&self, row: u64) -> bool {
        let counters = self.counters();
        places(row).iter().all(|place| counters[*place] > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_stays_known_however_many_others_have_shared_its_counter() {
        for others in [1, 254, 255, 256, 1_000] {
            let filter = RowFilter::new();
            let row = |number: u64| (number.min(1) + 1) << 58 | number << 32;
            (0..=others).for_each(|number| filter.add(row(number)));
            assert!(filter.may_have(row(0)));
            (1..=others).for_each(|number| filter.remove(row(number)));
            assert!(filter.may_have(row(0)));
            assert_eq!(filter.may_have(row(1)), others >= 255);
        }
    }
}
