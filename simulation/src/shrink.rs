//! Shrinks a history that violates an invariant. `tests/simulation.rs` compiles this file, too, and runs its test.

/// Leaves steps out as long as a promise is still broken. Returns the rest, and what they break. No single one of the rest can
/// be left out.
pub(crate) fn shortened(
    mut steps: Vec<usize>,
    mut broken: String,
    breaks: impl Fn(&[usize]) -> Option<String>,
) -> (Vec<usize>, String) {
    let mut part = steps.len().div_ceil(2);
    while part > 0 {
        let (mut at, before) = (0, steps.len());
        while at < steps.len() {
            let mut fewer = steps.clone();
            fewer.drain(at..(at + part).min(steps.len()));
            match breaks(&fewer) {
                Some(still) => (steps, broken) = (fewer, still),
                None => at += part,
            }
        }
        if steps.len() == before {
            part /= 2;
        }
    }
    (steps, broken)
}

#[cfg(test)]
mod tests {
    use super::shortened;

    #[test]
    fn a_shortened_history_has_only_steps_that_are_needed() {
        // Step 1 is needed only as long as step 7 is there.
        let breaks = |steps: &[usize]| {
            let has = |step| steps.contains(&step);
            (has(2) && has(8) && (has(1) || !has(7))).then(|| format!("{} steps", steps.len()))
        };
        assert_eq!(shortened((1..=8).collect(), String::new(), breaks), (vec![2, 8], "2 steps".to_owned()));
        assert!(shortened(vec![1, 2, 3], String::new(), |_| Some(String::new())).0.is_empty());
    }
}
