//! `repo import`: records many repositories.

mod batches;
mod list;
mod notes;
mod placement;
mod row;
mod spool;
#[cfg(test)]
mod tests;

use crate::cli::{
    Cli, Exit, How, Trouble,
    change::confirm,
    client::Client,
    print::{Output, Printer, Rows as Table, decode, note, plain},
};
use batches::{Sender, batches, request};
use clap::Args;
use futures_util::{StreamExt, stream};
use list::Format;
use placement::{Defaults, Repository};
use quorate_server::{
    model::{Answer, ImportReport, Node, Source, VERSION},
    words::{count, number},
};
use serde::Serialize;
use spool::Spool;
use std::{
    collections::BTreeSet,
    io::{IsTerminal, Read, Write},
    path::{Path, PathBuf},
};
use tokio::time::Instant;

/// Number of requests at a time.
const CONCURRENCY: usize = 2;
/// Number of repositories that `--dry-run` shows.
const SHOWN: usize = 5;

/// Record many repositories from a list. Idempotent: known ones stay as they are
#[derive(Debug, Args)]
#[command(after_help = "Example: quorate repo import repositories.csv")]
pub(crate) struct Import {
    /// The list: a path on each line, a table or JSON with the columns path, replicas and primary, an export of Praefect, or the
    /// output of `repo list`. `-`: standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// How the list is written
    #[arg(long, value_enum, default_value_t = Format::Auto)]
    format: Format,
    /// Their virtual storage, if there are several
    #[arg(long, value_name = "NAME")]
    virtual_storage: Option<String>,
    /// A node that has the latest data, where the list names no replicas. Repeat it for several; other nodes catch up
    #[arg(long = "replica", value_name = "NODE")]
    replicas: Vec<String>,
    /// The repositories without replicas in the list are new: no node has data of them
    #[arg(long, conflicts_with = "replicas")]
    new: bool,
    /// A column that says nothing about where the data is. Repeat it for several
    #[arg(long = "ignore-column", value_name = "NAME")]
    ignored: Vec<String>,
    #[command(flatten)]
    how: How,
}

impl Import {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        cli.ask(async |client, printer| import(self, client, printer).await)
    }
}

/// A line of the list that was not recorded.
#[derive(Debug, Serialize)]
struct RefusedLine {
    line: usize,
    path: String,
    error: String,
}

#[derive(Debug, Default, Serialize)]
struct Imported {
    created: u64,
    known: u64,
    /// Kept only for JSON. Other formats print their number.
    refused: Vec<RefusedLine>,
}

fn wrong(file: &Path, error: &str) -> Trouble {
    let name = if file.as_os_str() == "-" { "standard input".to_owned() } else { file.display().to_string() };
    Trouble::new(Exit::Usage, format!("{name}: {error}"))
}

/// The trouble with a temporary file.
fn unreadable(error: String) -> Trouble {
    Trouble::new(Exit::Wrong, error)
}

fn count_where(repositories: &mut Spool<Repository>, holds: impl Fn(&Repository) -> bool) -> Result<u64, Trouble> {
    repositories.values().and_then(|all| all.map(|one| Ok(u64::from(holds(&one?)))).sum()).map_err(unreadable)
}

/// The repositories of the list, and notes about its lines.
fn read(arguments: &Import) -> Result<(Spool<Repository>, Vec<String>), Trouble> {
    let Import { file, format, virtual_storage, replicas, new, ignored, .. } = arguments;
    let wrong = |error: String| wrong(file, &error);
    let source: Box<dyn Read> = if file.as_os_str() == "-" {
        Box::new(std::io::stdin().lock())
    } else {
        Box::new(std::fs::File::open(file).map_err(|error| wrong(error.to_string()))?)
    };
    let mut list = list::read(source, *format, ignored).map_err(&wrong)?;
    // A failed export leaves an empty file.
    if list.rows.len() == 0 {
        return Err(wrong("there is no repository in it".to_owned()));
    }
    let defaults = Defaults {
        replicas: replicas.iter().cloned().collect(),
        is_new: *new,
        virtual_storage: virtual_storage.clone(),
    };
    let repositories = placement::place(list.rows, &defaults, &mut list.notes).map_err(wrong)?;
    Ok((repositories, list.notes.into_lines()))
}

/// Deals with repositories for which nothing names a replica. They are recorded on all nodes, which is right only if they are new, or
/// if there is one node.
async fn check_unplaced(
    mut repositories: Spool<Repository>,
    Import { file, new, how, .. }: &Import,
    client: &Client,
) -> Result<Spool<Repository>, Trouble> {
    let is_open = |one: &Repository| one.replicas.is_empty() && (!new || one.primary.is_some());
    if count_where(&mut repositories, is_open)? == 0 {
        return Ok(repositories);
    }
    let nodes = match client.get("nodes").await {
        Err(_) if how.dry_run => Vec::new(),
        nodes => decode::<Answer<Vec<Node>>>(&nodes?)?.data,
    };
    let storages = |one: &Repository| -> BTreeSet<String> {
        let is_there = |node: &&Node| one.virtual_storage.as_ref().is_none_or(|name| *name == node.virtual_storage);
        nodes.iter().filter(is_there).map(|node| node.storage.clone()).collect()
    };
    if *new {
        let mut placed = Spool::default();
        for one in repositories.values().map_err(unreadable)? {
            let mut one = one.map_err(unreadable)?;
            // For a supervisor a primary without replicas is the only node with the data.
            if is_open(&one) {
                one.replicas = storages(&one);
            }
            placed.push(&one).map_err(unreadable)?;
        }
        return Ok(placed);
    }

    let is_unplaced = |one: &Repository| is_open(one) && (nodes.is_empty() || storages(one).len() > 1);
    let first = repositories.values().map_err(unreadable)?.find(|one| one.as_ref().map_or(true, is_unplaced));
    let Some(Repository { line, path, .. }) = first.transpose().map_err(unreadable)? else { return Ok(repositories) };
    let others = match count_where(&mut repositories, is_unplaced)? - 1 {
        0 => String::new(),
        others => format!(" and of {}", count(others, "other repository", "other repositories")),
    };
    let error = format!(
        "line {line}: nothing says which nodes have the data of {path}{others}. Name them in a column replicas or with --replica NODE, \
         or use --new if no node has any data yet"
    );
    Err(wrong(file, &error))
}

/// What will happen, for the question.
fn plan(repositories: &mut Spool<Repository>, mut details: Vec<String>) -> Result<(String, Vec<String>), Trouble> {
    let on_one_node = count_where(repositories, |one| one.replicas.len() == 1)?;
    let all = repositories.len() as u64;
    let listed = match count_where(repositories, |one| one.replicas.is_empty())? {
        0 => "with up-to-date replicas on the named nodes only".to_owned(),
        new if new == all => "with replicas on all nodes".to_owned(),
        new => format!("{} with replicas on all nodes, the others on the named nodes only", number(new)),
    };
    let text = format!(
        "{} will be recorded, {listed}. Known ones stay as they are. Other nodes replace what they have of them by a copy.",
        count(all, "repository", "repositories")
    );
    if on_one_node > 0 {
        details.push(format!(
            "{} on a single node, and cannot be written while it is down, until a copy exists elsewhere",
            count(on_one_node, "repository is", "repositories are")
        ));
    }
    Ok((text, details))
}

async fn import(arguments: Import, client: &Client, printer: &Printer) -> Result<Exit, Trouble> {
    let (repositories, notes) = read(&arguments)?;
    let mut repositories = check_unplaced(repositories, &arguments, client).await?;
    let (text, details) = plan(&mut repositories, notes)?;
    let how = arguments.how;
    if how.dry_run {
        let first = repositories.values().and_then(|all| all.take(SHOWN).map(|one| Ok(one?.to_string())).collect());
        let first: Vec<String> = first.map_err(unreadable)?;
        let lines = [text].into_iter().chain(details).chain(first).map(|line| plain(&line) + "\n");
        printer.write(&lines.collect::<String>())?;
        return Ok(Exit::Well);
    }
    if how.yes {
        details.iter().for_each(|line| note(line));
    } else {
        confirm(&text, &details, client).await?;
    }
    let (total, began) = (repositories.len(), Instant::now());
    let mut result = Imported::default();
    let mut refusals = 0;
    let reason = how.reason.as_deref();
    let post = &async |part: &[Repository]| {
        let response = client.post("repositories", &request(part, reason)).await?;
        Ok(decode::<Answer<ImportReport>>(&response)?.data)
    };
    let sender = &Sender::default();
    let sent = batches(repositories.values().map_err(unreadable)?).map(|rows| async move {
        let rows = rows.map_err(unreadable)?;
        Ok::<_, Trouble>((sender.send(&rows, post).await, rows))
    });
    let mut sent = stream::iter(sent).buffered(CONCURRENCY);
    let (mut done, shows) = (0, std::io::stderr().is_terminal());
    let is_own_virtual_storage = |one: &Repository| one.virtual_storage != arguments.virtual_storage;
    while let Some((report, rows)) = sent.next().await.transpose()? {
        let report = match report {
            // Its virtual storage does not exist.
            Err(trouble) if trouble.exit == Exit::Usage && rows.iter().any(is_own_virtual_storage) => {
                ImportReport::refusing(rows.len(), &trouble.text)
            }
            report => report.inspect_err(|_| {
                note("not all are recorded. Repeat the command to go on: those that are stay as they are");
            })?,
        };
        done += rows.len();
        result.created += report.created;
        result.known += report.known;
        for refused in report.refused {
            let Some(Repository { line, path, .. }) = rows.get(refused.index) else { continue };
            note(&format!("line {line}: {path}: {}", refused.error));
            refusals += 1;
            if matches!(printer.output, Output::Json | Output::Jsonl) {
                result.refused.push(RefusedLine { line: *line, path: path.clone(), error: refused.error });
            }
        }
        if shows {
            let each_second = done as f64 / began.elapsed().as_secs_f64().max(0.001);
            let progress =
                format!("{} of {}, {} a second", number(done as u64), number(total as u64), number(each_second as u64));
            let _ = write!(std::io::stderr(), "\r\u{1b}[K{progress}");
        }
    }
    if shows {
        let _ = write!(std::io::stderr(), "\r\u{1b}[K");
    }
    print(result, refusals, printer)?;
    Ok(Exit::well_if(refusals == 0))
}

fn print(result: Imported, refused: u64, printer: &Printer) -> Result<(), Trouble> {
    let Imported { created, known, .. } = result;
    let answer = Answer { v: VERSION, from: String::new(), source: Source::Database, age_ms: 0, data: result };
    let answer = serde_json::to_vec(&answer).map_err(|error| Trouble::new(Exit::Wrong, error.to_string()))?;
    let rows = |_: &Answer<serde_json::Value>| Table {
        header: vec!["RECORDED", "KNOWN", "REFUSED"],
        rows: vec![[created, known, refused].map(|count| count.to_string()).into()],
    };
    let text = |_: &Answer<serde_json::Value>, _| {
        let mut text = format!("{} recorded.", count(created, "repository was", "repositories were"));
        if known > 0 {
            text += &format!(" {} recorded already.", count(known, "was", "were"));
        }
        if refused > 0 {
            text += &format!(" {} refused, as said above.", count(refused, "was", "were"));
        }
        text + "\n"
    };
    printer.answer(&answer.into(), rows, text).map(drop)
}
