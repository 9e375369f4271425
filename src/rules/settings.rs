//! The settings of a cluster. They are stored in the database, so that all supervisors use the same ones.

use super::health::QuorumPolicy;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A set of rules for a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// Majority of the live voters, votes written on change, fenced writes.
    #[default]
    Default,
    /// The default rules with faster probes and a shorter `voter_ttl`.
    Lan,
    /// Praefect's exact rules, for comparison and for sharing a database with Praefect.
    Praefect,
}

impl Profile {
    /// The name in the configuration and the database.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Profile::Default => "default",
            Profile::Lan => "lan",
            Profile::Praefect => "praefect",
        }
    }
}

/// What happens to a recorded primary that is not eligible any more while there is no other candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WithoutCandidate {
    /// The primary stays recorded, as in Praefect since 14.7.
    #[default]
    Keep,
    /// The primary is set to NULL, once, as in Praefect 14.4.
    Demote,
}

/// The stored settings of a cluster. The first start stores the configured ones; after that the stored ones apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The set of rules.
    pub profile: Profile,
    /// The rule that turns votes into a verdict.
    pub policy: QuorumPolicy,
    /// Minimum electorate size. `None`: only live supervisors count, so a single survivor can decide alone.
    pub expected_supervisors: Option<u32>,
    /// How long after its last heartbeat a supervisor's votes count. After that it must register again.
    #[serde(with = "millis")]
    pub voter_ttl: Duration,
    /// How long a vote stays without a new probe result. In profile `praefect`, how long a successful probe counts.
    #[serde(with = "millis")]
    pub vote_ttl: Duration,
    /// Maximum age of the facts that a decision is based on.
    #[serde(with = "millis")]
    pub decision_ttl: Duration,
    /// What happens to an ineligible primary without another candidate.
    pub without_candidate: WithoutCandidate,
    /// Whether changes are also sent to Praefect's own notification channels.
    pub praefect_notifications: bool,
}

impl Settings {
    /// Returns the settings of a profile (docs/reference/configuration.md).
    #[must_use]
    pub fn of(profile: Profile) -> Settings {
        let (voter_ttl, vote_ttl) = match profile {
            Profile::Default => (Duration::from_secs(5), Duration::from_secs(5)),
            Profile::Lan => (Duration::from_secs(2), Duration::from_secs(2)),
            Profile::Praefect => (Duration::from_secs(60), Duration::from_secs(10)),
        };
        let policy = if profile == Profile::Praefect { QuorumPolicy::Half } else { QuorumPolicy::Majority };
        Settings {
            profile,
            policy,
            expected_supervisors: None,
            voter_ttl,
            vote_ttl,
            decision_ttl: Duration::from_secs(1),
            without_candidate: WithoutCandidate::Keep,
            praefect_notifications: profile == Profile::Praefect,
        }
    }

    /// Returns every problem of these settings, each with the value and the allowed range.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (key, value) in
            [("voter_ttl", self.voter_ttl), ("vote_ttl", self.vote_ttl), ("decision_ttl", self.decision_ttl)]
        {
            if value < Duration::from_millis(10) || value > Duration::from_secs(3_600) {
                found.push(format!("{key} = {value:?} is not allowed: it must be 10 ms to 1 h"));
            }
        }
        if self.decision_ttl >= self.voter_ttl {
            found.push(format!(
                "decision_ttl = {:?} must be below voter_ttl = {:?}: a decision may not outlive its proposer",
                self.decision_ttl, self.voter_ttl
            ));
        }
        if self.expected_supervisors.is_some_and(|n| n == 0 || n > 1_000) {
            found.push(format!(
                "expected_supervisors = {:?} is not allowed: it must be 1 to 1000",
                self.expected_supervisors
            ));
        }
        if (self.profile == Profile::Praefect) != (self.policy == QuorumPolicy::Half) {
            found.push(format!(
                "quorum policy {} is not allowed in profile {}: `half` belongs to `praefect` alone",
                self.policy.as_str(),
                self.profile.as_str()
            ));
        }
        found
    }
}

/// Durations as whole milliseconds, the unit of the settings row.
pub(crate) mod millis {
    use serde::{Deserialize, Deserializer, Serializer};
    use std::time::Duration;

    pub(crate) fn serialize<S: Serializer>(value: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(u64::try_from(value.as_millis()).unwrap_or(u64::MAX))
    }
    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        u64::deserialize(deserializer).map(Duration::from_millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_profile_has_valid_settings() {
        for profile in [Profile::Default, Profile::Lan, Profile::Praefect] {
            assert_eq!(Settings::of(profile).problems(), Vec::<String>::new(), "{profile:?}");
        }
    }

    #[test]
    fn all_problems_are_reported_together() {
        let mut settings = Settings::of(Profile::Default);
        settings.voter_ttl = Duration::from_millis(1);
        settings.expected_supervisors = Some(0);
        settings.policy = QuorumPolicy::Half;
        assert_eq!(settings.problems().len(), 4, "{:?}", settings.problems());
    }
}
