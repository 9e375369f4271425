//! When a primary that works may be replaced: after its running writes have ended and were acknowledged.

use std::time::Duration;

/// The longest wait for running writes, unless the node asks for another. New ones are held meanwhile, and routers let them wait twice as
/// long by default.
pub(crate) const HANDOVER_MAX: Duration = Duration::from_secs(5);
/// The least time between the end of a write on its node and the change. The write's router acknowledges it meanwhile.
const ACKNOWLEDGED_MIN: Duration = Duration::from_millis(20);
/// The same at most: a change that has waited long can afford to wait for a slow database.
const ACKNOWLEDGED_MAX: Duration = Duration::from_millis(250);

/// How much longer the change waits at least; zero: it may be made. `idle`: the time since the last write ended, zero while one runs.
pub(crate) fn handover_delay(idle: Duration, waited: Duration, limit: Duration) -> Duration {
    let needed = waited.checked_div(2).unwrap_or_default().clamp(ACKNOWLEDGED_MIN, ACKNOWLEDGED_MAX);
    needed.saturating_sub(idle).min(limit.saturating_sub(waited))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_waits_for_running_writes_and_their_acknowledgement_but_not_for_ever() {
        let ms = Duration::from_millis;
        for (idle, waited, delay) in
            [(1_000, 0, 0), (5, 0, 15), (20, 20, 0), (0, 400, 200), (100, 3_000, 150), (0, 4_990, 10), (0, 5_000, 0)]
        {
            assert_eq!(handover_delay(ms(idle), ms(waited), HANDOVER_MAX), ms(delay), "{idle} {waited}");
        }
    }
}
