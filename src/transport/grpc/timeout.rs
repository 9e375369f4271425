//! The header `grpc-timeout`: at most eight digits and a unit.

use http::{HeaderMap, HeaderValue};
use std::time::Duration;

const KEY: &str = "grpc-timeout";
const AMOUNT_MAX: u32 = 99_999_999;
const UNITS: [(char, Duration); 6] = [
    ('n', Duration::from_nanos(1)),
    ('u', Duration::from_micros(1)),
    ('m', Duration::from_millis(1)),
    ('S', Duration::from_secs(1)),
    ('M', Duration::from_secs(60)),
    ('H', Duration::from_secs(3_600)),
];

/// The time that a client gives its call. `None`: it has no deadline, or an unreadable one.
#[must_use]
pub fn grpc_timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(KEY)?.to_str().ok()?;
    let (amount, unit) = UNITS.iter().find_map(|(letter, unit)| Some((text.strip_suffix(*letter)?, unit)))?;
    Some(unit.saturating_mul(amount.parse().ok().filter(|amount| *amount <= AMOUNT_MAX)?))
}

/// Sets the timeout of a call. Rounds up, so that the server's deadline does not pass before the caller's.
pub fn set_grpc_timeout(headers: &mut HeaderMap, timeout: Duration) {
    let amount = |unit: &Duration| timeout.as_nanos().div_ceil(unit.as_nanos()).max(1);
    let mut amounts = UNITS.iter().map(|(letter, unit)| (amount(unit), *letter));
    let (amount, letter) = amounts.find(|(amount, _)| *amount <= AMOUNT_MAX.into()).unwrap_or((AMOUNT_MAX.into(), 'H'));
    if let Ok(value) = HeaderValue::try_from(format!("{amount}{letter}")) {
        headers.insert(KEY, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_of_any_length_has_eight_digits_and_is_never_shortened() {
        let seconds = Duration::from_secs;
        for (timeout, text) in [
            (Duration::ZERO, "1n"),
            (Duration::from_nanos(100_000_001), "100001u"),
            (seconds(7_200), "7200000m"),
            (seconds(30 * 86_400), "2592000S"),
            (seconds(99_999_999 * 3_600), "99999999H"),
        ] {
            let mut headers = HeaderMap::new();
            set_grpc_timeout(&mut headers, timeout);
            assert_eq!(headers[KEY], text);
            assert!(grpc_timeout(&headers) >= Some(timeout));
        }
        for unreadable in ["", "S", "5", "5s", "-5S", "100000000S"] {
            let headers = HeaderMap::from_iter([(KEY.parse().unwrap(), unreadable.parse().unwrap())]);
            assert_eq!(grpc_timeout(&headers), None, "{unreadable}");
        }
    }
}
