//! Methods that no list classifies: what their names suggest, and which of them were called.

use quorate::rules::health::error_tracker::Traffic;
use std::{
    collections::BTreeMap,
    sync::{
        PoisonError, RwLock,
        atomic::{AtomicBool, Ordering},
    },
};

/// Maximum number of guessed methods that a router remembers. Clients choose the names.
const METHODS_MAX: usize = 100;
/// Maximum length of a remembered method, in bytes.
const PATH_MAX: usize = 200;

/// Words that announce a second action, as in `CheckAndSet` and `ReadModifyWrite`.
const CONNECTORS: [&str; 4] = ["and", "modify", "or", "then"];
/// Words that may stand between a connector and its verb, as in `FindAndBulkUpdate`.
const QUALIFIERS: [&str; 10] =
    ["atomic", "atomically", "auto", "batch", "bulk", "else", "force", "maybe", "soft", "try"];
#[rustfmt::skip]
const WRITING_VERBS: &[&str] = &[
    "accept", "accumulate", "ack", "acknowledge", "acquire", "activate", "add", "advance", "allocate", "append",
    "apply", "approve", "archive", "assign", "bump", "cancel", "charge", "claim", "clean", "cleanup", "clear", "close",
    "commit", "compute", "consume", "create", "debit", "dec", "decr", "decrement", "deduct", "del", "delete", "dequeue",
    "destroy", "disable", "drain", "drop", "edit", "enable", "enqueue", "erase", "evict", "exchange", "execute",
    "expire", "extend", "fix", "flush", "generate", "grant", "import", "inc", "incr", "increment", "init", "initialize",
    "insert", "invalidate", "issue", "lease", "lock", "make", "mark", "merge", "migrate", "modify", "move", "mutate",
    "new", "patch", "persist", "pop", "provision", "prune", "publish", "purge", "push", "put", "record", "redeem",
    "refresh", "register", "release", "remove", "rename", "renew", "repair", "replace", "reserve", "reset", "restore",
    "revoke", "rotate", "save", "send", "set", "start", "stop", "store", "sub", "submit", "subtract", "swap", "sync",
    "take", "toggle", "touch", "transfer", "trim", "truncate", "unlock", "unset", "update", "upgrade", "upload",
    "upsert", "write",
];

/// What a method does whose name begins like a read: it writes if a connector and a writing verb follow.
pub(super) fn by_later_words(path: &str) -> Traffic {
    let is_in = |list: &[&str], word: &str| list.iter().any(|listed| listed.eq_ignore_ascii_case(word));
    let name = path.rsplit('/').next().unwrap_or(path);
    let mut follows_connector = false;
    for word in words(name) {
        if follows_connector && is_in(WRITING_VERBS, word) {
            return Traffic::Write;
        }
        follows_connector = is_in(&CONNECTORS, word) || (follows_connector && is_in(&QUALIFIERS, word));
    }
    Traffic::Read
}

/// The words of a name in camel or snake case. An acronym is one word: `GetIDOrCreate` has four.
fn words(name: &str) -> impl Iterator<Item = &str> {
    name.split(|letter: char| !letter.is_ascii_alphabetic()).flat_map(|mut rest| {
        std::iter::from_fn(move || {
            let letters = rest.as_bytes();
            let is_lower = |index: usize| letters.get(index).is_some_and(u8::is_ascii_lowercase);
            let begins_word = |index: &usize| !is_lower(*index) && (is_lower(index - 1) || is_lower(index + 1));
            let (word, later) = rest.split_at((1..letters.len()).find(begins_word).unwrap_or(letters.len()));
            rest = later;
            (!word.is_empty()).then_some(word)
        })
    })
}

/// The methods that one router has classified by their names.
#[derive(Default)]
pub(super) struct Guesses {
    methods: RwLock<BTreeMap<String, Traffic>>,
    is_truncated: AtomicBool,
}

impl Guesses {
    pub(super) fn record(&self, path: &str, kind: Traffic) {
        // Nearly all calls need only the shared lock.
        if self.methods.read().unwrap_or_else(PoisonError::into_inner).contains_key(path) {
            return;
        }
        let mut methods = self.methods.write().unwrap_or_else(PoisonError::into_inner);
        if methods.len() < METHODS_MAX && path.len() <= PATH_MAX {
            methods.insert(path.to_owned(), kind);
        } else {
            self.is_truncated.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn list(&self, kind: Traffic) -> Vec<String> {
        let methods = self.methods.read().unwrap_or_else(PoisonError::into_inner);
        methods.iter().filter(|(_, guess)| **guess == kind).map(|(path, _)| path.clone()).collect()
    }

    pub(super) fn is_truncated(&self) -> bool {
        self.is_truncated.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RouterOptions;

    #[test]
    fn a_name_with_a_connector_before_a_writing_verb_is_a_write() {
        let writes = "CheckAndSet GetOrCreate GetOrCreateUser ReadModifyWriteRow CheckAndMutateRow FindOneAndUpdate \
                      FindAndModify GetAndIncrement FetchAndAdd GetIDOrCreate GetV2AndDelete CheckAndPut2 GetOrElseUpdate \
                      FindAndBulkDelete ReadThenWrite Get_or_create Check_AND_SET get_or_create checkAndSet getorcreate";
        let reads = "Get GetOrder GetOrderUpdate WatchUpdateEvents ListOrganizations GetAndroidSettings GetAndroidUpdate \
                     GetOrDefault ListAndWatch GetUserAndSettings GetModifyTime GetVendorUpdate GetCommandSet GetXORSet \
                     ListBranchesAndLastCommit GetNameOrAddress Get_order GetOr GetÜber";
        for (names, expected) in [(writes, Traffic::Write), (reads, Traffic::Read)] {
            for name in names.split_whitespace() {
                let method = RouterOptions::default().classify(&format!("/my.SearchAndReplace/{name}")).unwrap();
                assert_eq!(method.kind, expected, "{name}");
            }
        }
    }

    #[test]
    fn only_a_bounded_number_of_short_names_is_remembered() {
        let guesses = Guesses::default();
        guesses.record(&"x".repeat(PATH_MAX + 1), Traffic::Read);
        assert!(guesses.is_truncated() && guesses.list(Traffic::Read).is_empty());

        let guesses = Guesses::default();
        for number in 0..10 * METHODS_MAX {
            guesses.record(&format!("/a.B/Get{}", number / 2), Traffic::Read);
            assert_eq!(guesses.is_truncated(), number / 2 >= METHODS_MAX);
        }
        assert_eq!(guesses.list(Traffic::Read).len(), METHODS_MAX);
    }
}
