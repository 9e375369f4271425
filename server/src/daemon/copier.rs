//! The copier: has storage nodes bring outdated replicas up to date.

use super::settings::{Settings, deserialized};
use quorate::{
    ConfigError, Error, Supervisor,
    config::Problem,
    node::NodeTransfer,
    replication::{ReplicationHandle, ReplicationOptions},
};
use quorate_server::words::parse_duration;
use serde::{Deserialize, Deserializer, de::Error as _};
use std::{sync::Arc, time::Duration};
use toml::Value;

/// Pause after a failed copy. Nodes copy by themselves, so an attempt costs the supervisor one call. Writes may wait for the replica.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// The table `copier` of the configuration file. Other absent limits have the defaults of [`ReplicationOptions`].
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct CopierSettings {
    /// Whether this supervisor has replicas copied.
    enabled: bool,
    transfers: Option<u32>,
    per_node: Option<u32>,
    #[serde(deserialize_with = "time")]
    deadline: Option<Duration>,
    #[serde(deserialize_with = "time")]
    first_pause: Option<Duration>,
    #[serde(deserialize_with = "time")]
    longest_pause: Option<Duration>,
    #[serde(deserialize_with = "time")]
    full_scan: Option<Duration>,
    #[serde(deserialize_with = "time")]
    write_hold: Option<Duration>,
}

fn time<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Duration>, D::Error> {
    parse_duration(&String::deserialize(value)?).map(Some).map_err(D::Error::custom)
}

impl Default for CopierSettings {
    fn default() -> Self {
        Self {
            enabled: true,
            transfers: None,
            per_node: None,
            deadline: None,
            first_pause: None,
            longest_pause: None,
            full_scan: None,
            write_hold: None,
        }
    }
}

impl CopierSettings {
    /// Reads the table, and the variables `QUORATE_COPIER__…`, which override it.
    pub(super) fn read(
        copier: Option<Value>,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let settings: Self = deserialized("copier", copier, variables)?.unwrap_or_default();
        let problems = settings.options().problems().into_iter();
        let problems: Vec<Problem> =
            problems.map(|(field, what)| Problem::new(format!("copier.{field}"), what)).collect();
        if problems.is_empty() { Ok(settings) } else { Err(ConfigError { problems }) }
    }

    fn options(&self) -> ReplicationOptions {
        let mut options = ReplicationOptions::default();
        options.transfers = self.transfers.unwrap_or(options.transfers);
        options.per_node = self.per_node.unwrap_or(options.per_node);
        options.deadline = self.deadline.unwrap_or(options.deadline);
        options.first_pause = self.first_pause.unwrap_or(FIRST_PAUSE);
        options.longest_pause = self.longest_pause.unwrap_or(options.longest_pause);
        options.full_scan = self.full_scan.unwrap_or(options.full_scan);
        options.write_hold = self.write_hold.unwrap_or(options.write_hold);
        options
    }
}

/// Starts copying. `None`: it is disabled, or Praefect copies in this cluster.
pub(super) async fn start(supervisor: &Supervisor, settings: &Settings) -> Result<Option<ReplicationHandle>, Error> {
    let CopierSettings { enabled, .. } = settings.copier;
    if !enabled || supervisor.takes_unfenced() {
        return Ok(None);
    }
    supervisor.start_replication(Arc::new(NodeTransfer), settings.copier.options()).await.map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;
    use toml::Table;

    fn read(text: &str, variables: &[(&str, &str)]) -> Result<CopierSettings, String> {
        let mut table: Table = text.parse().unwrap();
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        CopierSettings::read(table.remove("copier"), variables).map_err(|error| error.to_string())
    }

    #[test]
    fn it_is_on_and_has_the_limits_of_the_library_unless_set() {
        let mut expected = ReplicationOptions::default();
        expected.first_pause = FIRST_PAUSE;
        assert_eq!(read("", &[]).unwrap().options(), expected);
        assert!(read("", &[]).unwrap().enabled && !read("copier.enabled = false", &[]).unwrap().enabled);
        let set = read("copier = { per_node = 2, deadline = '3h' }", &[("QUORATE_COPIER__PER_NODE", "3")]).unwrap();
        assert_eq!((set.options().per_node, set.options().deadline.as_secs()), (3, 10_800));
    }

    #[test]
    fn a_wrong_key_or_value_is_named_with_what_is_allowed() {
        for (text, expected) in [
            ("copier.enable = true", ["`enable`", "`enabled`"]),
            ("copier.deadline = 'soon'", ["soon", "90s"]),
            ("copier.transfers = 0", ["copier.transfers", "1 to 1000"]),
            ("copier = 1", ["integer", "table"]),
        ] {
            let error = read(text, &[]).unwrap_err();
            assert!(expected.iter().all(|part| error.contains(part)), "{text}: {error}");
        }
    }
}
