//! Decides what follows a failed attempt. Pure: facts in, decision out.

/// Why an attempt has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The attempt had no effect, and waiting does not help: the repository is unknown, for example.
    Final,
    /// The attempt had no effect, and waiting may help. If it does not, the error is final.
    Pending,
    /// The attempt had no effect: there was no node, the node never received a message, or its fence refused the call.
    Refused,
    /// The node may have applied the call, but its response was lost, or the database did not acknowledge the write.
    Lost,
}

/// The facts about a call after a failed attempt.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub(super) failure: Failure,
    /// Whether it is a write that this attempt or an earlier one may have applied.
    pub(super) may_be_applied: bool,
    /// Whether it is a read, or a write that may be applied twice.
    pub(super) is_idempotent: bool,
    /// Whether its request is still buffered.
    pub(super) can_replay: bool,
    /// Whether it has waited for as long as `hold` allows.
    pub(super) is_late: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Retry,
    /// Fail with the attempt's error.
    Fail,
    /// Fail with `NO_NODE`, which promises that the call had no effect.
    NoNode,
    /// Fail with `OUTCOME_UNKNOWN`.
    OutcomeUnknown,
}

pub(super) fn decide(Facts { failure, may_be_applied, is_idempotent, can_replay, is_late }: Facts) -> Decision {
    let may_retry = failure != Failure::Final && can_replay && !is_late && (is_idempotent || !may_be_applied);
    match (may_retry, may_be_applied, failure) {
        (true, _, _) => Decision::Retry,
        (false, true, _) => Decision::OutcomeUnknown,
        (false, false, Failure::Final | Failure::Pending) => Decision::Fail,
        (false, false, Failure::Refused | Failure::Lost) => Decision::NoNode,
    }
}

#[cfg(test)]
mod tests {
    use super::{Decision::*, Failure::*, *};

    #[test]
    fn a_call_is_retried_only_if_that_is_safe_and_never_said_to_have_no_effect_after_one() {
        for (failure, may_be_applied, is_idempotent, can_replay, is_late, expected) in [
            (Refused, false, false, true, false, Retry),
            (Refused, false, false, true, true, NoNode),
            (Refused, false, true, false, false, NoNode),
            (Final, false, true, true, false, Fail),
            (Pending, false, false, true, false, Retry),
            (Pending, false, false, true, true, Fail),
            // A read.
            (Lost, false, true, true, false, Retry),
            (Lost, false, true, true, true, NoNode),
            (Lost, true, false, true, false, OutcomeUnknown),
            (Lost, true, true, true, false, Retry),
            (Lost, true, true, false, false, OutcomeUnknown),
            // An earlier attempt was applied.
            (Refused, true, true, true, false, Retry),
            (Refused, true, true, true, true, OutcomeUnknown),
            (Final, true, true, true, false, OutcomeUnknown),
        ] {
            let facts = Facts { failure, may_be_applied, is_idempotent, can_replay, is_late };
            assert_eq!(decide(facts), expected, "{facts:?}");
        }
    }
}
