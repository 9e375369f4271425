//! `quorate history`

use crate::cli::{
    Cli, Exit, Repository, Trouble, Watch,
    client::{Client, encoded},
    print::{Output, Printer, Rows, change_row, decode, moved, note},
};
use jiff::{Timestamp, ZonedDateTime, civil::DateTime, tz::TimeZone};
use quorate_server::{
    model::{Answer, FullChange, PrimaryChange, Verdict},
    words::{change_reason, count, millis, parse_duration},
};
use std::time::Duration;

/// Maximum number of changes in an answer.
const LISTED_MAX: usize = 1_000;
/// The same for one repository, without `--since` and `--until`.
const OF_REPOSITORY_MAX: usize = 100;
/// How far the history goes back.
const KEPT: Duration = Duration::from_secs(365 * 86_400);

/// What happened, newest first: failovers, node verdicts and operations
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate history --since 7d --node g1")]
pub(super) struct History {
    /// Path of a repository; all repositories if it is left out
    #[arg(value_name = "REPO", conflicts_with = "id")]
    path: Option<String>,
    /// Its id, instead of the path
    #[arg(long)]
    id: Option<i64>,
    /// Its virtual storage, if there are several
    #[arg(long, value_name = "NAME")]
    virtual_storage: Option<String>,
    /// Only later changes: a time ago such as 30d, or a local time such as 2026-12-24 or '2026-12-24 08:00'
    #[arg(long, value_name = "TIME", value_parser = parse_ago)]
    since: Option<Duration>,
    /// Only earlier changes. Without --since: the last 1,000 before this time
    #[arg(long, value_name = "TIME", value_parser = parse_ago)]
    until: Option<Duration>,
    /// Only changes of this kind. Records of repositories are listed only with `repository`
    #[arg(long = "type", value_enum, conflicts_with_all = ["path", "id"])]
    kind: Option<Kind>,
    /// Only changes that concern this node
    #[arg(long, value_name = "NODE", conflicts_with_all = ["path", "id"])]
    node: Option<String>,
    #[command(flatten)]
    watch: Watch,
}

impl History {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let repository =
            Repository { path: self.path.clone(), id: self.id, virtual_storage: self.virtual_storage.clone() };
        cli.read(self.watch, async |client, printer| match repository {
            Repository { path: None, id: None, .. } => history(&self, client, printer).await,
            _ => changes(&repository.query(), &self, client, printer).await,
        })
    }
}

/// A kind of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Kind {
    /// Primaries have moved
    Failover,
    /// An operator has changed something
    Operation,
    /// Records of repositories were added, changed or removed
    Repository,
    /// A node went down or came back
    Node,
}

/// Adds the time of each change: the local one at the left for people, and one with its zone at the right for programs,
/// which count columns.
fn with_times(mut rows: Rows, ages: impl Iterator<Item = u64>, printer: &Printer) -> Rows {
    let (now, for_people) = (ZonedDateTime::now(), printer.output == Output::Table);
    let position = if for_people { 0 } else { rows.header.len() };
    rows.header.insert(position, "TIME");
    for (row, age) in rows.rows.iter_mut().zip(ages) {
        let at = now.saturating_sub(Duration::from_millis(age));
        let format = if for_people { "%F %T" } else { "%FT%T%:z" };
        row.insert(position, at.strftime(format).to_string());
    }
    rows
}

/// Reads a time ago, as in `30d`, or a time, as in `2026-12-24`, `2026-12-24 08:00` or `2026-12-24T08:00:00Z`. Without a zone
/// it is a local time.
fn parse_ago(text: &str) -> Result<Duration, String> {
    if let Ok(ago) = parse_duration(text) {
        return Ok(ago);
    }
    let at = text.parse::<Timestamp>().ok().or_else(|| {
        let local = text.parse::<DateTime>().ok()?;
        TimeZone::system().to_timestamp(local).ok()
    });
    let at = at.ok_or_else(|| {
        format!("{text:?} is not allowed: it must be a time ago such as 30d, or a time such as 2026-12-24 or '2026-12-24 08:00'")
    })?;
    let ago = Timestamp::now().duration_since(at);
    Ok(ago.try_into().unwrap_or(Duration::ZERO))
}

/// Whether the last 24 hours are meant.
const DAY: &str = "in the last 24 hours";

async fn history(
    History { since, until, kind, node, .. }: &History,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Trouble> {
    let since_ms = millis(since.unwrap_or(if until.is_some() { KEPT } else { Duration::from_secs(86_400) }));
    if until.is_some_and(|until| millis(until) >= since_ms) {
        let earliest = if since.is_some() { "--since" } else { "365 days ago, where the history ends" };
        return Err(Trouble::new(Exit::Usage, format!("--until is not allowed: it must be later than {earliest}")));
    }
    let named = node.as_ref();
    let kind = kind.map(|kind| match kind {
        Kind::Failover => "&type=failover",
        Kind::Operation => "&type=operation",
        Kind::Repository => "&type=repository",
        Kind::Node => "&type=node",
    });
    let until = until.map(|until| format!("&until_ms={}", millis(until))).unwrap_or_default();
    let node = node.as_ref().map(|node| format!("&node={}", encoded(node))).unwrap_or_default();
    let path = format!("history?since_ms={since_ms}{until}{}{node}", kind.unwrap_or_default());
    let answer = client.get(&path).await?;
    if let Some(name) = named
        && decode::<Answer<Vec<FullChange>>>(&answer)?.data.is_empty()
    {
        // A misspelled name finds nothing, either.
        client.get(&format!("nodes/{}", encoded(name))).await?;
    }
    let header = vec!["AGO", "WHAT", "PRIMARY", "REASON", "BY", "EPOCH"];
    let row = |one: &FullChange| match (&one.node, one.verdict) {
        (Some(node), Some(verdict)) => {
            let text = if verdict == Verdict::Healthy { "is healthy" } else { "is down" };
            let what = format!("{node} {text}");
            vec![printer.duration(one.change.age_ms), what, String::new(), String::new(), String::new(), String::new()]
        }
        _ => change_row(&one.change, printer),
    };
    let rows = |answer: &Answer<Vec<FullChange>>| {
        let rows = answer.data.iter().map(row).collect();
        with_times(Rows { header, rows }, answer.data.iter().map(|one| one.change.age_ms), printer)
    };
    let within = if since.is_none() && until.is_empty() { DAY } else { "in that time" };
    let none = || format!("Nothing changed {within}.\n");
    let answer = printer.answer(&answer, rows, |_, table| if table.is_empty() { none() } else { table })?;
    if answer.data.len() >= LISTED_MAX {
        note("these are the last 1,000 changes; --until lists earlier ones");
    }
    Ok(Exit::Well)
}

/// The changes of one repository. `of`: the part of the query that names it.
async fn changes(
    of: &str,
    History { since, until, .. }: &History,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Trouble> {
    if since.zip(*until).is_some_and(|(since, until)| until >= since) {
        return Err(Trouble::new(Exit::Usage, "--until is not allowed: it must be later than --since"));
    }
    let times = [("since_ms", since), ("until_ms", until)];
    let times: String =
        times.iter().filter_map(|(name, time)| Some(format!("&{name}={}", millis((**time)?)))).collect();
    let answer = client.get(&format!("history?{of}{times}")).await?;
    let row = |change: &PrimaryChange| {
        vec![
            printer.duration(change.age_ms),
            moved(change.from.as_ref(), change.to.as_ref(), "none"),
            change.why.as_deref().map(change_reason).unwrap_or_default(),
            change.supervisor.clone().unwrap_or_default(),
            change.epoch.clone(),
        ]
    };
    let header = vec!["AGO", "PRIMARY", "REASON", "SUPERVISOR", "EPOCH"];
    let rows = |answer: &Answer<Vec<PrimaryChange>>| {
        let rows = Rows { header, rows: answer.data.iter().map(row).collect() };
        with_times(rows, answer.data.iter().map(|change| change.age_ms), printer)
    };
    let limit = if times.is_empty() { OF_REPOSITORY_MAX } else { LISTED_MAX };
    if printer.answer(&answer, rows, |_, table| table)?.data.len() >= limit {
        note(&format!("these are the last {}; --until lists earlier ones", count(limit as u64, "change", "changes")));
    }
    Ok(Exit::Well)
}
