//! `repo import`: records many repositories.

mod list;
mod placement;
mod row;
#[cfg(test)]
mod tests;

use crate::cli::{
    Cli, Exit, How, Trouble,
    change::confirm,
    client::Client,
    print::{Printer, Rows as Table, decode, note, plain},
};
use clap::Args;
use futures_util::{StreamExt, stream};
use list::Format;
use placement::{Defaults, Repository};
use quorate_server::{
    model::{Answer, FullImport, FullNewRepository, ImportReport, NewRepository, Node, Source, VERSION},
    words::{count, number},
};
use serde::Serialize;
use std::{
    collections::BTreeSet,
    io::{IsTerminal, Read, Write},
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// Maximum size of a list, about 20 million repositories.
const SIZE_MAX: u64 = 2 * 1_024 * 1_024 * 1_024;
/// Number of repositories in a request.
const BATCH_SIZE: usize = 1_000;
/// Number of requests at a time.
const CONCURRENCY: usize = 2;
/// Number of repositories that `--dry-run` shows.
const SHOWN: usize = 5;
/// Number of notes about single lines that are printed.
const NOTES_MAX: usize = 20;
/// How long a request is retried while no supervisor responds.
const RETRY_MAX: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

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
    pub(crate) fn run(self, cli: &Cli) -> std::result::Result<Exit, Trouble> {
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
struct Result {
    created: u64,
    known: u64,
    refused: Vec<RefusedLine>,
}

fn wrong(file: &Path, error: &str) -> Trouble {
    let name = if file.as_os_str() == "-" { "standard input".to_owned() } else { file.display().to_string() };
    Trouble::new(Exit::Usage, format!("{name}: {error}"))
}

/// The repositories of the list, and notes about its lines.
fn read(arguments: &Import) -> std::result::Result<(Vec<Repository>, Vec<String>), Trouble> {
    let Import { file, format, virtual_storage, replicas, new, ignored, .. } = arguments;
    let wrong = |error: String| wrong(file, &error);
    let mut bytes = Vec::new();
    let source: Box<dyn Read> = if file.as_os_str() == "-" {
        Box::new(std::io::stdin().lock())
    } else {
        Box::new(std::fs::File::open(file).map_err(|error| wrong(error.to_string()))?)
    };
    source.take(SIZE_MAX + 1).read_to_end(&mut bytes).map_err(|error| wrong(error.to_string()))?;
    if bytes.len() as u64 > SIZE_MAX {
        return Err(wrong("the list has more than 2 GiB: split it".to_owned()));
    }
    let mut list = list::read(bytes, *format, ignored).map_err(&wrong)?;
    // A failed export leaves an empty file.
    if list.rows.is_empty() {
        return Err(wrong("there is no repository in it".to_owned()));
    }
    let defaults = Defaults {
        replicas: replicas.iter().cloned().collect(),
        is_new: *new,
        virtual_storage: virtual_storage.clone(),
    };
    let repositories = placement::place(list.rows, &defaults, &mut list.notes).map_err(wrong)?;
    if let Some(more) = list.notes.len().checked_sub(NOTES_MAX).filter(|more| *more > 0) {
        list.notes.truncate(NOTES_MAX);
        list.notes.push(format!("{} about other lines", count(more as u64, "more note", "more notes")));
    }
    Ok((repositories, list.notes))
}

/// Deals with repositories for which nothing names a replica. They are recorded on all nodes, which is right only if they are new, or
/// if there is one node.
async fn check_unplaced(
    repositories: &mut [Repository],
    Import { file, new, how, .. }: &Import,
    client: &Client,
) -> std::result::Result<(), Trouble> {
    let is_open = |one: &&mut Repository| one.replicas.is_empty() && (!new || one.primary.is_some());
    let mut open = repositories.iter_mut().filter(is_open).peekable();
    if open.peek().is_none() {
        return Ok(());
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
        // For a supervisor a primary without replicas is the only node with the data.
        open.for_each(|one| one.replicas = storages(one));
        return Ok(());
    }
    let mut unplaced = open.filter(|one| nodes.is_empty() || storages(one).len() > 1);
    let Some(Repository { line, path, .. }) = unplaced.next() else { return Ok(()) };
    let others = match unplaced.count() as u64 {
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
fn plan(repositories: &[Repository], mut details: Vec<String>) -> (String, Vec<String>) {
    let having = |replicas: usize| repositories.iter().filter(|one| one.replicas.len() == replicas).count() as u64;
    let all = repositories.len() as u64;
    let listed = match having(0) {
        0 => "with up-to-date replicas on the named nodes only".to_owned(),
        new if new == all => "with replicas on all nodes".to_owned(),
        new => format!("{} with replicas on all nodes, the others on the named nodes only", number(new)),
    };
    let text = format!(
        "{} will be recorded, {listed}. Known ones stay as they are. Other nodes replace what they have of them by a copy.",
        count(all, "repository", "repositories")
    );
    if having(1) > 0 {
        details.push(format!(
            "{} on a single node, and cannot be written while it is down, until a copy exists elsewhere",
            count(having(1), "repository is", "repositories are")
        ));
    }
    (text, details)
}

async fn import(arguments: Import, client: &Client, printer: &Printer) -> std::result::Result<Exit, Trouble> {
    let (mut repositories, notes) = read(&arguments)?;
    check_unplaced(&mut repositories, &arguments, client).await?;
    let ((text, details), how) = (plan(&repositories, notes), arguments.how);
    if how.dry_run {
        let first = repositories.iter().take(SHOWN).map(Repository::to_string);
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
    let mut result = Result::default();
    let batches = batches(repositories, how.reason.as_deref());
    let sent = batches.into_iter().map(|(rows, request)| async move { (send(&request, client).await, rows) });
    let mut sent = stream::iter(sent).buffered(CONCURRENCY);
    let (mut done, shows) = (0, std::io::stderr().is_terminal());
    let is_own_virtual_storage = |one: &Repository| one.virtual_storage != arguments.virtual_storage;
    while let Some((report, rows)) = sent.next().await {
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
            result.refused.push(RefusedLine { line: *line, path: path.clone(), error: refused.error });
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
    let exit = if result.refused.is_empty() { Exit::Well } else { Exit::Wrong };
    print(result, printer)?;
    Ok(exit)
}

/// Requests for the repositories, each for one virtual storage.
fn batches(repositories: Vec<Repository>, reason: Option<&str>) -> Vec<(Vec<Repository>, FullImport)> {
    let mut batches: Vec<(Vec<Repository>, FullImport)> = Vec::new();
    for one in repositories {
        let Repository { path, replica_path, virtual_storage, replicas, primary, .. } = one.clone();
        let new = NewRepository { path, replicas: replicas.into_iter().collect(), primary };
        let new = FullNewRepository::new(new, replica_path);
        match batches.last_mut() {
            Some((known, request)) if known.len() < BATCH_SIZE && request.virtual_storage == virtual_storage => {
                known.push(one);
                request.repositories.push(new);
            }
            _ => batches.push((vec![one], FullImport::new(virtual_storage, vec![new], reason.map(str::to_owned)))),
        }
    }
    batches
}

/// Sends a request until a supervisor has answered. Repeated, it finds what it has recorded before.
async fn send(request: &FullImport, client: &Client) -> std::result::Result<ImportReport, Trouble> {
    let began = Instant::now();
    loop {
        match client.post("repositories", request).await {
            Ok(answer) => return Ok(decode::<Answer<ImportReport>>(&answer)?.data),
            Err(trouble) if !trouble.retryable || began.elapsed() > RETRY_MAX => return Err(trouble),
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

fn print(result: Result, printer: &Printer) -> std::result::Result<(), Trouble> {
    let answer = Answer { v: VERSION, from: String::new(), source: Source::Database, age_ms: 0, data: result };
    let answer = serde_json::to_vec(&answer).map_err(|error| Trouble::new(Exit::Wrong, error.to_string()))?;
    let number = |of: &serde_json::Value| of.as_u64().unwrap_or(0);
    let counts = |answer: &Answer<serde_json::Value>| {
        let refused = answer.data["refused"].as_array().map_or(0, Vec::len) as u64;
        [number(&answer.data["created"]), number(&answer.data["known"]), refused]
    };
    let rows = |answer: &Answer<serde_json::Value>| Table {
        header: vec!["RECORDED", "KNOWN", "REFUSED"],
        rows: vec![counts(answer).map(|count| count.to_string()).into()],
    };
    let text = |answer: &Answer<serde_json::Value>, _| {
        let [created, known, refused] = counts(answer);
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
