//! The cluster's settings: the first start stores them, and operators change them.

use super::{Supervisor, retry};
use crate::{
    actors::works_in_rounds,
    config::{Config, ConfigError, Problem},
    error::Error,
    rules::settings::Settings,
    store::{HealthStore, StoredSettings},
    telemetry,
};
use std::time::Duration;

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// The cluster's current settings.
    #[must_use]
    pub fn settings(&self) -> Settings {
        self.inner.shared.settings.borrow().settings.clone()
    }

    /// Changes the settings of the whole cluster. Running supervisors take them over with their next heartbeat. The
    /// profile cannot be changed while supervisors run. Errors: [`Error::Config`], [`Error::StoreUnavailable`].
    pub async fn settings_update(&self, wanted: &Settings) -> Result<StoredSettings, Error> {
        let mut problems: Vec<Problem> =
            wanted.problems().into_iter().map(|what| Problem::new("settings", what)).collect();
        let current = self.settings().profile;
        if wanted.profile != current {
            let what =
                format!("{:?} is not allowed: the profile of a running cluster stays {:?}", wanted.profile, current);
            problems.push(Problem::new("settings.profile", what));
        }
        problems.extend(heartbeat_problem(self.inner.config.borrow().heartbeat, wanted));
        if !problems.is_empty() {
            return Err(ConfigError { problems }.into());
        }
        self.within(self.inner.store.settings_update(wanted)).await
    }
}

/// Reads the cluster's settings. Stores those of the configuration if there are none.
pub(super) async fn load_or_seed_settings<S: HealthStore + ?Sized>(
    config: &Config,
    store: &S,
) -> Result<StoredSettings, Error> {
    let seeded = || async { Ok(store.settings_seed(&config.settings).await?) };
    let stored = retry::retry_while_unavailable(config.start_timeout, "answer", seeded).await?;
    report_differences(&config.settings, &stored.settings);
    Ok(stored)
}

/// The problem of a heartbeat so rare that this supervisor would count as dead. Profile `praefect` has another rule.
pub(super) fn heartbeat_problem(heartbeat: Duration, settings: &Settings) -> Option<Problem> {
    let is_too_slow = heartbeat.saturating_mul(3) >= settings.voter_ttl && !works_in_rounds(settings.profile);
    is_too_slow.then(|| {
        let what = format!("{heartbeat:?} × 3 must be below the cluster's voter_ttl = {:?}", settings.voter_ttl);
        Problem::new("heartbeat", what)
    })
}

/// Logs which of the cluster's settings differ from the configuration. The cluster's take precedence.
fn report_differences(ours: &Settings, stored: &Settings) {
    let (Ok(ours), Ok(stored)) = (serde_json::to_value(ours), serde_json::to_value(stored)) else { return };
    let (Some(ours), Some(stored)) = (ours.as_object(), stored.as_object()) else { return };
    let problems: Vec<Problem> = ours
        .iter()
        .filter(|(key, value)| stored.get(*key) != Some(value))
        .map(|(key, value)| {
            let holds = stored.get(key).map(ToString::to_string).unwrap_or_default();
            Problem::new(key.clone(), format!("configured {value}, stored {holds}"))
        })
        .collect();
    if !problems.is_empty() {
        telemetry::settings_differ(&ConfigError { problems });
    }
}
