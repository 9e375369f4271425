//! What the operator should know about single lines of a list.

use quorate_server::words::count;

/// Number of notes that are printed. The others are only counted.
const SHOWN: usize = 20;

#[derive(Default)]
pub(super) struct Notes {
    first: Vec<String>,
    others: u64,
}

impl Notes {
    pub(super) fn push(&mut self, note: String) {
        if self.first.len() < SHOWN { self.first.push(note) } else { self.others += 1 }
    }

    pub(super) fn into_lines(mut self) -> Vec<String> {
        if self.others > 0 {
            self.first.push(format!("{} about other lines", count(self.others, "more note", "more notes")));
        }
        self.first
    }
}
