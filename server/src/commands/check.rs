//! `quorate check`

use crate::cli::{
    Cli, Exit, Trouble, Watch,
    client::Client,
    print::{Output, Printer, Rows, decode, tabs},
};
use crate::daemon::load_checked;
use quorate_server::{
    RouterStatus,
    model::{
        Answer, AvailabilityCounts, Completeness, FullNode, FullOverview, LastBackup, Level, Placement, Status,
        SupervisorState, Verdict,
    },
    words::{beside_database, count, duration, millis, parse_duration},
};
use serde::Serialize;
use std::{path::PathBuf, time::Duration};

/// Maximum number of nodes that are named.
const NAMED_MAX: usize = 5;
/// Latency of the database above which elections take noticeably longer.
const SLOW_DATABASE_MS: u64 = 200;
/// The age at which a daily backup is overdue.
const BACKUP_OVERDUE: Duration = Duration::from_secs(26 * 3_600);

/// Run every diagnostic once
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate check --config /etc/quorate/quorate.toml")]
pub(super) struct Check {
    /// Also check this configuration file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Fail if the last complete backup is older, as in 8d, or if there is none. Default: only warn, after 26h
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    backup_max_age: Option<Duration>,
    #[command(flatten)]
    watch: Watch,
}

impl Check {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        cli.read(self.watch, async |client, printer| check(client, printer, &self).await)
    }
}

#[derive(Serialize)]
struct Finding {
    what: &'static str,
    ok: bool,
    /// Whether this is not known. With `ok` it cannot be known, and nothing is wrong; without, the supervisor has not read it yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unknown: bool,
    detail: String,
}

async fn check(client: &Client, printer: &Printer, arguments: &Check) -> Result<Exit, Trouble> {
    let mut checks = Vec::new();
    if let Some(file) = &arguments.config {
        let problem = load_checked(file).err().map(|trouble| trouble.text);
        checks.push(Finding {
            what: "configuration",
            ok: problem.is_none(),
            unknown: false,
            detail: problem.unwrap_or_else(|| "no problem".to_owned()),
        });
    }
    let state: Answer<FullOverview> = match client.get("overview").await {
        Ok(answer) => decode(&answer)?,
        Err(trouble) => {
            // What was found in the file is of use without a supervisor, too.
            printer.write(&printer.table(&rows(&checks)))?;
            return Err(trouble);
        }
    };
    let records = database_records(state.data.overview.database.stale, &state.data.completeness);
    let backups = client.get("backups").await.and_then(|answer| decode::<Answer<_>>(&answer));
    let backup = backup(&records, backups.map(|answer| answer.data), arguments.backup_max_age);
    checks.extend(of_cluster(&state.data, backup).into_iter().chain(state.data.placement.as_ref().map(placement)));
    checks.extend(state.data.router.as_ref().and_then(guessed_methods));
    let nodes: Answer<Vec<FullNode>> = decode(&client.get("nodes").await?)?;
    let sidecars = nodes.data.iter().filter(|node| node.version.is_some() && node.programs.is_none());
    checks.extend(digests(&Vec::from_iter(sidecars.map(|node| (node.node.storage.as_str(), node.has_digest)))));
    checks.extend(probes(&nodes.data));
    checks.extend(state.data.router.iter().flat_map(refusing_listeners));
    checks.extend(credentials(&state.data));
    let beside = Some(&state.data.nodes_beside_database).filter(|nodes| !nodes.is_empty());
    checks.extend(beside.map(|nodes| warning("database host", &beside_database(&named(nodes)))));
    checks.push(records);
    let mut unread: Vec<&str> = state.data.unread.iter().map(String::as_str).collect();
    // Supervisors up to 0.1.5 name no unread parts.
    unread.extend(state.data.overview.status.repositories.is_none().then_some("repositories"));
    mark_unread(&mut checks, &unread);
    let exit = if checks.iter().all(|check| check.ok) { Exit::Well } else { Exit::Wrong };
    let rows = rows(&checks);
    match printer.output {
        Output::Table => printer.write(&printer.table(&rows))?,
        Output::Tsv => printer.write(&tabs(&rows))?,
        Output::Jsonl => printer.lines(&checks)?,
        Output::Json => {
            let Answer { v, from, source, age_ms, .. } = state;
            printer.lines(&Answer { v, from, source, age_ms, data: checks })?;
        }
    }
    Ok(exit)
}

/// Fails the checks that rest on a part which the supervisor has not read.
fn mark_unread(checks: &mut Vec<Finding>, unread: &[&str]) {
    let parts = [
        ("repositories", "repositories"),
        ("redundancy", "repositories"),
        ("old transactions", "history"),
        ("placement", "placement"),
        ("database records", "recovery"),
    ];
    for (what, _) in parts.into_iter().filter(|(_, part)| unread.contains(part)) {
        let unknown =
            Finding { what, ok: false, unknown: true, detail: "still being read from the database".to_owned() };
        match checks.iter_mut().find(|check| check.what == what) {
            Some(check) if check.ok => *check = unknown,
            Some(_) => {}
            None => checks.push(unknown),
        }
    }
}

fn rows(of: &[Finding]) -> Rows {
    let row = |check: &Finding| {
        let result = match check {
            Finding { unknown: true, .. } => "unknown",
            Finding { ok: false, .. } => "WRONG",
            Finding { .. } => "ok",
        };
        vec![check.what.to_owned(), result.to_owned(), check.detail.clone()]
    };
    Rows { header: vec!["CHECK", "RESULT", "DETAIL"], rows: of.iter().map(row).collect() }
}

fn of_cluster(full: &FullOverview, backup: Finding) -> Vec<Finding> {
    let FullOverview { overview: all, outdated_database_servers, vacuum_blocker, availability, .. } = full;
    let named =
        |names: Vec<&str>, good: String| if names.is_empty() { (true, good) } else { (false, names.join(", ")) };
    let check = |what, (ok, detail): (bool, String)| Finding { what, ok, unknown: false, detail };
    let down: Vec<&str> =
        all.nodes.iter().filter(|node| node.verdict != Verdict::Healthy).map(|node| node.storage.as_str()).collect();
    let disputed = all.nodes.iter().filter(|node| {
        let mut opinions = node.votes.iter().map(|vote| vote.opinion.as_str()).filter(|opinion| *opinion != "none");
        opinions.next().is_some_and(|first| opinions.any(|other| other != first))
    });
    let silent = all.supervisors.iter().filter(|one| one.state != SupervisorState::Voting).map(|one| one.name.as_str());
    let differing = all.supervisors.iter().filter(|one| !one.missing_nodes.is_empty()).map(|one| one.name.as_str());
    let versions: std::collections::BTreeSet<&str> = all.supervisors.iter().map(|one| one.version.as_str()).collect();
    let database = match (&all.database.error, all.database.latency_ms) {
        (Some(error), _) => (false, error.clone()),
        (None, Some(_)) if !outdated_database_servers.is_empty() => {
            (false, format!("a server is out of date and not used: {}", outdated_database_servers.join("; ")))
        }
        (None, Some(latency)) => (latency < SLOW_DATABASE_MS, format!("answers in {latency} ms")),
        (None, None) => (false, "does not answer".to_owned()),
    };
    let healthy = count(all.nodes.len() as u64, "node is healthy", "nodes are healthy");
    vec![
        check("database", database),
        check(
            "old transactions",
            match vacuum_blocker {
                Some(which) => (false, format!("{which}: it makes the database slower each hour, so end it")),
                None => (true, "none is known".to_owned()),
            },
        ),
        backup,
        check("nodes", named(down, healthy)),
        check("votes", named(disputed.map(|node| node.storage.as_str()).collect(), "supervisors agree".to_owned())),
        check("supervisors", named(silent.chain(full.missing_supervisors.as_deref()).collect(), "all vote".to_owned())),
        check("configurations", named(differing.collect(), "all supervisors probe the same nodes".to_owned())),
        check("versions", (versions.len() <= 1, versions.into_iter().collect::<Vec<_>>().join(", "))),
        check("automatic failover", failover(&all.status)),
        check("repositories", (all.status.level != Level::Critical, all.status.headline.clone())),
        redundancy(availability.as_ref()),
    ]
}

/// Whether all repositories have the copies that they should have.
fn redundancy(counts: Option<&AvailabilityCounts>) -> Finding {
    let lacking = counts.map(|counts| counts.under_replicated);
    let detail = match lacking {
        None => "the repositories have not been counted".to_owned(),
        Some(0) => "no repository is under-replicated".to_owned(),
        Some(many) => format!("{} under-replicated", count(many, "repository is", "repositories are")),
    };
    Finding { what: "redundancy", ok: lacking.unwrap_or(0) == 0, unknown: lacking.is_none(), detail }
}

/// Suspect lines are only advice, because the cluster may work with them.
fn credentials(overview: &FullOverview) -> impl Iterator<Item = Finding> {
    let unusable = overview.unusable_credentials.iter().map(|why| Finding {
        what: "credentials",
        ok: false,
        unknown: false,
        detail: format!("the next start fails on {why}"),
    });
    unusable.chain(overview.suspect_token_lines.iter().map(|line| warning("token file", line)))
}

fn warning(what: &'static str, text: &str) -> Finding {
    Finding { what, ok: true, unknown: true, detail: format!("warning: {text}") }
}

/// Only advice, because `--ready` is optional.
fn probes(nodes: &[FullNode]) -> Option<Finding> {
    let lacking = nodes.iter().filter(|node| node.programs.as_ref().is_some_and(|programs| programs.lacks_probe));
    let lacking: Vec<_> = lacking.map(|node| node.node.storage.clone()).collect();
    let text = format!("a hung program on {} goes unnoticed. Give the sidecars `--ready`", named(&lacking));
    (!lacking.is_empty()).then(|| warning("probes", &text))
}

fn refusing_listeners(router: &RouterStatus) -> impl Iterator<Item = Finding> {
    router.listeners.iter().filter_map(|listener| {
        let detail = format!("{} has refused its last connection: {}", listener.listen, listener.refusal.as_ref()?);
        Some(Finding { what: "listener", ok: false, unknown: false, detail })
    })
}

/// Only advice, because digests are optional. Takes whether the service of each sidecar has them.
fn digests(sidecars: &[(&str, Option<bool>)]) -> Option<Finding> {
    let lacking = sidecars.iter().filter(|(_, has_digest)| *has_digest == Some(false));
    let lacking: Vec<String> = lacking.map(|(name, _)| (*name).to_owned()).collect();
    let is_offered = lacking.is_empty() && sidecars.iter().any(|(_, has_digest)| has_digest.is_some());
    let detail = if is_offered {
        "the service offers them".to_owned()
    } else if lacking.is_empty() {
        "the next write shows whether the service has a digest".to_owned()
    } else {
        let nodes = named(&lacking);
        format!(
            "warning: the service on {nodes} has no digest, so replicas can differ unnoticed. Implement `Digest`, or give `--digest`"
        )
    };
    (!sidecars.is_empty()).then_some(Finding { what: "digests", ok: true, unknown: !is_offered, detail })
}

/// Only advice, because most guesses are right. `None`: the router reports none.
fn guessed_methods(router: &RouterStatus) -> Option<Finding> {
    let lists = [("reads", &router.guessed_reads), ("writes", &router.guessed_writes)];
    let lists = lists.iter().filter(|(_, methods)| !methods.is_empty());
    let mut parts: Vec<String> = lists.map(|(kind, methods)| format!("as {kind}: {}", methods.join(" "))).collect();
    if router.guesses_truncated {
        parts.push("some are not shown".to_owned());
    }
    if parts.is_empty() {
        return None;
    }
    let advice = "A read that writes is not replicated: list each in `router.reads` or `router.writes`";
    Some(Finding {
        what: "guessed methods",
        ok: true,
        unknown: true,
        detail: format!("{}. {advice}", parts.join("; ")),
    })
}

/// Advice is no failure: an upgrade must not turn a cluster's check red.
fn placement(of: &Placement) -> Finding {
    let advice = "dead nodes are not rebuilt. Recommended: `quorate settings rebuild=true`";
    let detail =
        of.stuck.first().map_or(if of.rebuild { "no move is stuck" } else { advice }, String::as_str).to_owned();
    Finding { what: "placement", ok: of.stuck.is_empty(), unknown: false, detail }
}

/// Whether failed primaries are replaced. The status says why not.
fn failover(status: &Status) -> (bool, String) {
    let why = status.problems.iter().find(|problem| problem.text.starts_with("Automatic failover"));
    let off = || why.map_or_else(|| "off".to_owned(), |problem| problem.text.clone());
    (status.failover, if status.failover { "on".to_owned() } else { off() })
}

/// Whether the database is older than its nodes know, as after the restore of a backup.
fn database_records(is_stale: bool, completeness: &Completeness) -> Finding {
    let Completeness { compared, unknown, restored, lost, unrecovered, .. } = completeness;
    let (ok, mut detail) = if is_stale {
        (false, "an older backup than its nodes know".to_owned())
    } else if !lost.is_empty() {
        let ids: Vec<String> = lost.iter().map(ToString::to_string).collect();
        (false, format!("acknowledged writes are lost; ids of the repositories: {}", ids.join(" ")))
    } else if !unrecovered.is_empty() {
        (false, format!("some repositories are not recovered, such as {}", unrecovered.join(", ")))
    } else if compared.is_empty() {
        (true, "no node keeps records that would reveal an older backup".to_owned())
    } else {
        (true, format!("not older than {} know", named(compared)))
    };
    if !compared.is_empty() && !unknown.is_empty() {
        detail.push_str(&format!("; {} could not be asked", named(unknown)));
    }
    if *restored > 0 {
        let restored = count(*restored, "repository was", "repositories were");
        detail.push_str(&format!("; it was older, and {restored} corrected"));
    }
    Finding { what: "database records", ok, unknown: ok && compared.is_empty(), detail }
}

/// Without `max_age` the age is only advice, because the data may be backed up by other means.
fn backup(records: &Finding, backups: Result<Vec<LastBackup>, Trouble>, max_age: Option<Duration>) -> Finding {
    // Monitors written for 0.1.0 learn of a stale database from this line.
    if !records.ok {
        return Finding { what: "backup", ok: false, unknown: false, detail: records.detail.clone() };
    }
    let oldest = backups.map(|all| all.into_iter().max_by_key(|backup| backup.age_ms.unwrap_or(u64::MAX)));
    let (is_recent, detail) = match oldest {
        Err(why) => (false, format!("its age cannot be read: {why}")),
        Ok(None) => (false, "none is recorded, and `repo backup` needs sidecars".to_owned()),
        Ok(Some(LastBackup { virtual_storage, age_ms: None, .. })) => {
            (false, format!("warning: none of {virtual_storage} is recorded. Run `quorate repo backup --all`"))
        }
        Ok(Some(LastBackup { virtual_storage, age_ms: Some(age), .. })) => {
            let is_recent = age <= millis(max_age.unwrap_or(BACKUP_OVERDUE));
            let warning = if is_recent { "" } else { "warning: " };
            (is_recent, format!("{warning}the last complete one of {virtual_storage} is {} old", duration(age)))
        }
    };
    let unknown = !is_recent && max_age.is_none();
    Finding { what: "backup", ok: is_recent || unknown, unknown, detail }
}

/// A few names, or the number of nodes.
fn named(nodes: &[String]) -> String {
    if nodes.len() <= NAMED_MAX { nodes.join(" ") } else { count(nodes.len() as u64, "node", "nodes") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_unread_is_not_ok_and_what_is_wrong_stays_so() {
        let finding = |what, ok| Finding { what, ok, unknown: false, detail: String::new() };
        let mut checks = vec![finding("nodes", true), finding("repositories", true), finding("redundancy", false)];
        mark_unread(&mut checks, &["repositories", "placement"]);
        let shown: Vec<String> = rows(&checks).rows.iter().map(|row| row[..2].join(" ")).collect();
        assert_eq!(shown, ["nodes ok", "repositories unknown", "redundancy WRONG", "placement unknown"]);
        assert!(checks[1..].iter().all(|check| !check.ok));
    }

    #[test]
    fn guessed_methods_are_listed_without_failing_the_check() {
        let shown = |router: &RouterStatus| guessed_methods(router).map(|finding| rows(&[finding]).rows[0].join(": "));
        let of_former_release = r#"{"waiting": 0, "longest_ms": 0, "repositories": []}"#;
        let mut router: RouterStatus = serde_json::from_str(of_former_release).unwrap();
        assert_eq!(shown(&router), None);

        router.guessed_reads = vec!["/a.B/Get".to_owned(), "/a.B/List".to_owned()];
        router.guessed_writes = vec!["/a.B/GetOrAdd".to_owned()];
        router.guesses_truncated = true;
        let expected =
            "guessed methods: unknown: as reads: /a.B/Get /a.B/List; as writes: /a.B/GetOrAdd; some are not shown.";
        assert!(shown(&router).unwrap().starts_with(expected), "{:?}", shown(&router));
    }

    #[test]
    fn a_service_without_a_digest_gets_a_warning_that_does_not_fail_the_check() {
        let shown = |sidecars| digests(sidecars).map(|finding| rows(&[finding]).rows[0][1..].join(": "));
        assert_eq!(shown(&[]), None);
        assert_eq!(shown(&[("g1", Some(true)), ("g2", None)]).unwrap(), "ok: the service offers them");
        let warning = shown(&[("g1", Some(true)), ("g2", Some(false))]).unwrap();
        assert!(warning.starts_with("unknown: warning: the service on g2 has no digest"), "{warning}");
    }

    #[test]
    fn by_default_the_line_backup_fails_for_a_stale_database_and_not_for_a_missing_backup() {
        for is_stale in [false, true] {
            let records = database_records(is_stale, &Completeness::default());
            let aged = |age: Option<u64>| {
                Ok(serde_json::from_value(serde_json::json!([{"virtual_storage": "v", "age_ms": age}])).unwrap())
            };
            let of_former_supervisor = Err(Trouble::new(Exit::Usage, "no such route"));
            for backups in [aged(Some(1)), aged(Some(1 << 32)), aged(None), Ok(Vec::new()), of_former_supervisor] {
                let line = backup(&records, backups, None);
                assert_eq!((line.what, line.ok), ("backup", !is_stale));
                assert_eq!(line.detail == "an older backup than its nodes know", is_stale);
            }
        }
    }

    #[test]
    fn the_databases_age_is_unknown_without_records_of_nodes() {
        let result = |compared: &[&str], unknown: &[&str], restored, lost: &[i64]| {
            let names = |names: &[&str]| names.iter().map(ToString::to_string).collect();
            let mut known = Completeness::default();
            (known.compared, known.unknown) = (names(compared), names(unknown));
            (known.restored, known.lost) = (restored, lost.to_vec());
            rows(&[database_records(false, &known)]).rows.remove(0)[1..].join(": ")
        };
        assert_eq!(result(&["g1", "g2"], &[], 0, &[]), "ok: not older than g1 g2 know");
        assert_eq!(result(&["g1"], &["g2"], 0, &[]), "ok: not older than g1 know; g2 could not be asked");
        assert_eq!(result(&[], &["g1"], 0, &[]), "unknown: no node keeps records that would reveal an older backup");
        let restored = "ok: not older than g1 g2 know; it was older, and 1 repository was corrected";
        assert_eq!(result(&["g1", "g2"], &[], 1, &[]), restored);
        let lost = "WRONG: acknowledged writes are lost; ids of the repositories: 7";
        assert_eq!(result(&["g1"], &[], 0, &[7]), lost);
    }
}
