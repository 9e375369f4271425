//! Checks of a whole configuration: ranges, and relations between values. Each problem shows both values.

use super::{
    Config, Problem,
    table::{Draft, FILE},
};
use crate::rules::{health::error_tracker::ErrorLimits, settings::Profile};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The shortest interval of HTTP/2 PINGs.
const KEEPALIVE_MIN: Duration = Duration::from_millis(100);

/// All problems of a configuration, read from a file or built in code.
pub(super) fn problems(config: &Config) -> Vec<Problem> {
    let mut found = Vec::new();
    check_keys(config, &mut found);
    check_durations(config, &mut found);
    check_database(config, &mut found);
    check_error_limits(config, &mut found);
    check_client_certificate(config, &mut found);
    check_virtual_storages(config, &mut found);
    // Praefects know only the nodes in their files.
    if config.settings.profile == Profile::Praefect {
        found.extend(config.excessive_factors(config));
    }
    if config.name.is_none() && config.listen.is_none() {
        found.push(Problem::new("name", "is missing: set `name` or `listen`"));
    }
    if config.listen.as_deref().is_some_and(str::is_empty) {
        found.push(Problem::new("listen", "\"\" is not allowed: it must be an address such as \"10.0.0.1:2305\""));
    }
    found.extend(config.settings.problems().into_iter().map(|what| Problem::new("consensus", what)));
    found
}

/// The nodes that have the address of an earlier one in their virtual storage.
pub(super) fn shared_addresses(config: &Config) -> Vec<Problem> {
    let mut found = Vec::new();
    for (row, cluster) in config.virtual_storages.iter().enumerate() {
        let mut first_at = BTreeMap::new();
        for (index, node) in cluster.nodes.iter().enumerate() {
            let first = first_at.entry(&node.address).or_insert(node);
            if !std::ptr::eq(*first, node) {
                let what = format!("{} has the same address: they may share one copy of the data", first.storage);
                found.push(Problem::new(format!("virtual_storage[{row}].node[{index}].address"), what));
            }
        }
    }
    found
}

impl Config {
    /// The default replication factors above the number of nodes, both in this file and `in_use`, with those of the database.
    pub(crate) fn excessive_factors(&self, in_use: &Config) -> Vec<Problem> {
        let mut found = Vec::new();
        for (index, (cluster, used)) in self.virtual_storages.iter().zip(&in_use.virtual_storages).enumerate() {
            let factor = cluster.default_replication_factor;
            let many = cluster.nodes.len().max(used.nodes.len());
            if factor as usize > many {
                let what = format!(
                    "{factor} is not allowed: it must be from 0 to {many}, the number of nodes of virtual storage {:?}",
                    cluster.name
                );
                found.push(Problem::new(format!("virtual_storage[{index}].default_replication_factor"), what));
            }
        }
        found
    }
}

/// Only a start or a reload can refuse these, because it knows the nodes in the database.
pub(super) fn factors_beyond_the_file(config: &Config) -> Vec<Problem> {
    let what = "is above the number of nodes in the file: the others must have been added by `quorate add-node`";
    config.excessive_factors(config).into_iter().map(|problem| Problem::new(problem.key, what)).collect()
}

/// Each value must be within its range, and one that the profile does not use must be unset.
fn check_keys(config: &Config, found: &mut Vec<Problem>) {
    let is_praefect = config.settings.profile == Profile::Praefect;
    let (mut draft, mut defaults) = (Draft::of(config.clone()), Draft::of(Config::new(config.settings.profile, "")));
    // The cluster's settings have their own checks, below.
    for key in FILE.iter().filter(|key| !key.path.starts_with("consensus.")) {
        if let Some(what) = key.slot.problem(&mut draft) {
            found.push(Problem::new(key.path, what));
        } else if is_praefect && !key.used_by_praefect && key.slot.value(&mut draft) != key.slot.value(&mut defaults) {
            let value = key.slot.value(&mut draft);
            let what = format!("{value} has no effect in profile praefect: remove the key");
            found.push(Problem::new(key.path, what));
        }
    }
}

fn check_database(config: &Config, found: &mut Vec<Problem>) {
    let database = &config.database;
    if !["sqlite", "postgres", "postgresql"].contains(&database.url.scheme()) && !database.url.expose().is_empty() {
        let scheme = database.url.scheme();
        found.push(Problem::new(
            "database.url",
            format!("scheme {scheme:?} is not allowed: it must be `sqlite:` or `postgres://`"),
        ));
    }
    let Some(session) = &database.session_pooled else { return };
    if !database.url.is_postgres() || !session.is_postgres() {
        let what = "is not allowed: it needs `postgres://` addresses here and in `database`";
        found.push(Problem::new("database.session_pooled", what));
    }
}

fn check_durations(config: &Config, found: &mut Vec<Problem>) {
    let health = &config.health;
    let settings = &config.settings;
    if config.feed.failsafe_ttl < config.feed.ttl {
        let what = format!("{:?} must be at least feed.ttl = {:?}", config.feed.failsafe_ttl, config.feed.ttl);
        found.push(Problem::new("feed.failsafe_ttl", what));
    }
    let mut below = |key: &str, value: Duration, (limit_key, limit): (&str, Duration), why: &str| {
        if value >= limit {
            found.push(Problem::new(key, format!("{value:?} must be below {limit_key} = {limit:?}: {why}")));
        }
    };
    let feed_ttl = ("feed.ttl", config.feed.ttl);
    for (key, value) in [("feed.check × 2", config.feed.check), ("feed.poll × 2", config.feed.poll)] {
        below(key, value.saturating_mul(2), feed_ttl, "otherwise one lost answer disables the caches");
    }
    let vote_ttl = ("consensus.vote_ttl", settings.vote_ttl);
    below("health.timeout", health.timeout, vote_ttl, "a probe must end before the vote that it renews expires");
    if settings.profile != Profile::Praefect {
        let voter_ttl = ("consensus.voter_ttl", settings.voter_ttl);
        let heartbeats = config.heartbeat.saturating_mul(3);
        let why = "otherwise two lost heartbeats make a supervisor count as dead";
        below("heartbeat × 3", heartbeats, voter_ttl, why);
        let time_to_vote_down = health.timeout.saturating_mul(health.thresholds.fall);
        let why = "a node that does not answer must be voted down before its supervisors can expire";
        below("health.timeout × health.fall", time_to_vote_down, voter_ttl, why);
        let why = "a dead node must be voted down before its supervisors can expire";
        below("health.restart_grace", health.restart_grace, voter_ttl, why);
        let why = "after that time the others count this supervisor as dead, not as abstaining";
        below("health.stall_limit", health.stall_limit, voter_ttl, why);
        below("health.interval", health.interval, vote_ttl, "a node must be probed before its vote expires");
        let all = health.for_nodes(config.nodes().count()).interval;
        if all > health.interval {
            let why =
                "this is the shortest interval for so many nodes, and each must be probed before its vote expires";
            below("250µs × virtual_storage.node", all, vote_ttl, why);
        }
    }
    if !health.keepalive.is_zero() && health.keepalive < KEEPALIVE_MIN {
        let what =
            format!("{:?} is not allowed: it must be 0s (no PINGs) or from {KEEPALIVE_MIN:?} to 1h", health.keepalive);
        found.push(Problem::new("health.keepalive", what));
    }
    if let Some(floor) = health.timeout_floor.filter(|floor| *floor > health.timeout) {
        let what = format!("{floor:?} must not be above health.timeout = {:?}", health.timeout);
        found.push(Problem::new("health.timeout_floor", what));
    }
    let thresholds = &health.thresholds;
    for (key, value) in
        [("health.fall", thresholds.fall), ("health.rise", thresholds.rise), ("health.first", thresholds.first)]
    {
        if value > thresholds.window {
            let window = health.thresholds.window;
            found.push(Problem::new(
                key,
                format!("{value} is not allowed: it must be from 1 to health.window = {window}"),
            ));
        }
    }
}

fn check_error_limits(config: &Config, found: &mut Vec<Problem>) {
    for (key, what) in config.health.errors.iter().flat_map(ErrorLimits::problems) {
        let key = format!("failover.{key}");
        if !found.iter().any(|problem| problem.key == key) {
            found.push(Problem::new(key, what));
        }
    }
}

/// A client certificate and its key are only useful together.
fn check_client_certificate(config: &Config, found: &mut Vec<Problem>) {
    let health = &config.health;
    for (key, path, other_key, other) in [
        ("health.tls_cert", &health.tls_cert, "health.tls_key", &health.tls_key),
        ("health.tls_key", &health.tls_key, "health.tls_cert", &health.tls_cert),
    ] {
        if let (None, Some(other)) = (path, other) {
            found.push(Problem::new(key, format!("is missing: {other_key} = {other:?} requires it")));
        }
    }
}

fn check_virtual_storages(config: &Config, found: &mut Vec<Problem>) {
    if config.virtual_storages.is_empty() {
        found.push(Problem::new("virtual_storage", "is missing: at least one is needed"));
    }
    let mut names = BTreeSet::new();
    for (index, cluster) in config.virtual_storages.iter().enumerate() {
        let key = format!("virtual_storage[{index}]");
        if !names.insert(&cluster.name) {
            found.push(Problem::new(
                format!("{key}.name"),
                format!("{:?} is not allowed: another virtual storage has this name", cluster.name),
            ));
        }
        if cluster.nodes.is_empty() {
            let what = format!("virtual storage {:?} has no nodes: at least one is needed", cluster.name);
            found.push(Problem::new(format!("{key}.node"), what));
        }
        let mut storages = BTreeSet::new();
        for (number, node) in cluster.nodes.iter().enumerate() {
            if !storages.insert(&node.storage) {
                found.push(Problem::new(
                    format!("{key}.node[{number}].storage"),
                    format!(
                        "{:?} is not allowed: another node of virtual storage {:?} has this name",
                        node.storage, cluster.name
                    ),
                ));
            }
        }
    }
}
