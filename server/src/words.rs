//! Numbers, durations and reasons as text for people.

use quorate::rules::time::Age;
use std::time::Duration;

/// Formats a number with separators, as in `120,344`.
#[must_use]
pub fn number(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (position, digit) in digits.chars().enumerate() {
        if position > 0 && (digits.len() - position).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A number with its noun, as in `1 repository` and `2 repositories`.
#[must_use]
pub fn count(count: u64, one: &str, many: &str) -> String {
    format!("{} {}", number(count), if count == 1 { one } else { many })
}

/// Formats milliseconds with the two largest units, as in `4m 12s`.
#[must_use]
pub fn duration(millis: u64) -> String {
    let seconds = millis / 1_000;
    match seconds {
        0 => format!("{millis} ms"),
        1..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m {}s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{}h {}m", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{}d {}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

/// Formats milliseconds as they are typed, as in `1h30m`.
#[must_use]
pub fn short_duration(millis: u64) -> String {
    humantime::format_duration(Duration::from_millis(millis)).to_string().replace(' ', "")
}

/// Reads a duration such as `90s`, `1h30m` or `2d`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let wrong = |error| format!("{text:?} is not allowed: it must be a time such as 90s, 30m, 2h or 1d ({error})");
    humantime::parse_duration(text).map_err(wrong)
}

/// Whole milliseconds.
#[must_use]
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Whole milliseconds; 0 for a timestamp in the future.
pub(crate) fn age_ms(Age(micros): Age) -> u64 {
    u64::try_from(micros / 1_000).unwrap_or(0)
}

/// The reason of a vote as a phrase, from the word that is stored. Words of newer versions are returned as they are.
#[must_use]
pub fn vote_reason(word: &str) -> String {
    let phrase = match word {
        "refused" => "connection refused",
        "reset" => "connection closed",
        "not_serving" => "says it does not serve",
        "service_unknown" => "does not know the health service's name",
        "timeout" => "no answer in time",
        "would_block" => "its socket is full",
        "host_unreachable" => "no route to the host",
        "unavailable" => "unavailable",
        "tls" => "TLS handshake failed",
        "client_certificate_missing" => "asks for a client certificate",
        "client_certificate_refused" => "refuses the client certificate",
        "unauthenticated" => "asks for credentials: its `token` is missing or wrong",
        "clock_skew" => "its clock and the supervisor's are more than five minutes apart",
        "permission_denied" => "refuses the credentials",
        "unimplemented" => "has no health service",
        "wrong_node" => "another node or its disk is at this address",
        "foreign_fence" => "belongs to another cluster: if the database was lost, see `quorate recover`",
        "read_error_rate" => "too many reads failed",
        "write_error_rate" => "too many writes failed",
        other => return other.replace('_', " "),
    };
    phrase.to_owned()
}

/// What a replica lacks that is so many generations behind. The writes of sidecars raise no generation.
#[must_use]
pub(crate) fn missed_writes(generations: u64, is_sidecar: bool) -> String {
    if is_sidecar { "an unknown number of writes".to_owned() } else { count(generations, "write", "writes") }
}

/// A size as in `1.5 MB`.
#[must_use]
pub fn size(bytes: u64) -> String {
    let unit = [(1e9, "GB"), (1e6, "MB"), (1e3, "kB")].into_iter().find(|(unit, _)| bytes as f64 >= *unit);
    unit.map_or_else(|| format!("{bytes} B"), |(unit, name)| format!("{:.1} {name}", bytes as f64 / unit))
}

/// Why a supervisor withholds its votes, from the word that is stored.
#[must_use]
pub fn recusal_reason(word: &str) -> String {
    let phrase = match word {
        "stalled" => "its event loop stalled",
        "clock_jumped" => "its clock jumped",
        "blind" => "it lost the network",
        other => return other.replace('_', " "),
    };
    phrase.to_owned()
}

/// Why a primary was replaced, from the word that is stored.
#[must_use]
pub fn change_reason(word: &str) -> String {
    let phrase = match word {
        "none_recorded" => "first election",
        "unhealthy" => "its node was down",
        "outdated" => "its replica was outdated",
        "replica_gone" => "its replica was removed",
        "marked" => "its replica was marked for deletion",
        "unassigned" => "it was no longer assigned",
        "never_primary" => "its priority was set to 0",
        "draining" => "it was drained",
        "not_configured" => "it was no longer configured",
        "virtual_storage" => "the virtual storage's primary changed",
        "writes_failed" => "its writes failed",
        "replication_failed" => "its writes reached too few replicas",
        "catch_up_failed" => "a replica could not catch up from it",
        "unreachable" => "it was unreachable, and the supervisors that voted it up were silent",
        "forgotten" => "the database had forgotten a later election",
        "program_failed" => "its program failed",
        "handed_over" => "its sidecar could not vouch for its data",
        "switchover" => "planned switchover",
        "renewed" => "a new epoch, so that a former node can get a replica again",
        "balance" => "primaries were spread",
        "authoritative" => "data loss was accepted",
        other => return other.replace('_', " "),
    };
    phrase.to_owned()
}

pub use quorate_router::quoted;

/// The advice about methods that sidecars have found to be long.
#[doc(hidden)]
pub fn long_flags<'a>(methods: impl IntoIterator<Item = &'a String>) -> String {
    let flags: Vec<_> = methods.into_iter().map(|method| format!("--long {}", quoted(method))).collect();
    format!(
        "Streams or calls have kept cuts waiting. List those that only read in router.reads, raise --settle for slow \
         writes, and for the rest give the sidecars {}",
        flags.join(" ")
    )
}

/// The warning for nodes, or hosts, whose machines also run the database.
#[must_use]
pub fn beside_database(nodes: &str) -> String {
    format!(
        "the database runs on the machine of {nodes}. If such a machine is lost, writes stop until the database is back or has \
         failed over, also where that node is no primary. Give the database a machine of its own"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_separators() {
        let shown: Vec<String> = [0, 12, 999, 1_000, 120_344, 1_000_000].into_iter().map(number).collect();
        assert_eq!(shown, ["0", "12", "999", "1,000", "120,344", "1,000,000"]);
    }

    #[test]
    fn durations_have_two_units() {
        let shown: Vec<String> = [104, 5_900, 252_000, 7_260_000, 90_000_000].into_iter().map(duration).collect();
        assert_eq!(shown, ["104 ms", "5s", "4m 12s", "2h 1m", "1d 1h"]);
    }

    #[test]
    fn durations_can_be_typed_as_they_are_shown() {
        for (text, seconds) in [("90s", 90), ("1h30m", 5_400), ("2d", 172_800)] {
            let read = parse_duration(text).unwrap();
            assert_eq!(read, Duration::from_secs(seconds));
            assert_eq!(parse_duration(&short_duration(millis(read))).unwrap(), read);
        }
        assert!(parse_duration("5 parsecs").unwrap_err().contains("30m"));
    }

    #[test]
    fn names_are_safe_in_a_shell() {
        assert_eq!(quoted("group/project.git"), "group/project.git");
        assert_eq!(quoted("a; rm -rf 'x'"), r"'a; rm -rf '\''x'\'''");
        assert_eq!(quoted("$(id)"), "'$(id)'");
        assert_eq!(quoted(""), "''");
    }
}
