//! What is wrong with the credential files of this supervisor and of the sidecars.

use super::problem::{LISTED_MAX, problem};
use crate::{
    facts::Facts,
    model::{Level, Problem},
};
use quorate::rules::sidecar::Details;

/// Maximum number of texts of each kind.
const NAMED_MAX: usize = 20;

pub(super) fn unusable(facts: &Facts) -> Vec<String> {
    of_all(facts, &facts.unusable_credentials, |details| &details.unusable_credentials)
}

pub(super) fn suspect_lines(facts: &Facts) -> Vec<String> {
    of_all(facts, &facts.suspect_token_lines, |details| &details.suspect_token_lines)
}

/// Each text begins with the name of its process.
fn of_all(facts: &Facts, own: &[String], of_sidecar: fn(&Details) -> &Vec<String>) -> Vec<String> {
    let own = own.iter().map(|text| format!("{}: {text}", facts.name));
    let sidecars = facts.sidecar_details.iter();
    let sidecars = sidecars
        .flat_map(|(node, details)| of_sidecar(details).iter().map(move |text| format!("{}: {text}", node.storage)));
    own.chain(sidecars).take(NAMED_MAX).collect()
}

pub(super) fn problems(facts: &Facts) -> impl Iterator<Item = Problem> {
    unusable(facts).into_iter().take(LISTED_MAX).map(|why| {
        let text =
            format!("Changed credentials cannot be used, so the old ones stay, and the next start fails on {why}");
        problem(Level::Warning, text, "quorate check".to_owned())
    })
}
