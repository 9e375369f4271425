//! Repositories and their primaries.

use super::{
    super::{
        Exit, Trouble,
        arguments::{Endangered, Output},
        client::Client,
        print::{Printer, Rows, decode, part, plain, tabs},
    },
    encoded, verdict,
};
use hyper::body::Bytes;
use quorate_server::{
    model::{
        Answer, Availability, FullExplanation, FullPage, FullRepository, Node, Primary, RepositoryAccess,
        RepositoryState,
    },
    words::{change_reason, duration},
};
use std::collections::BTreeSet;

/// Number of repositories that are read at once.
const PAGE: usize = 1_000;

pub(super) fn primary(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let row = |of: &Primary| {
        vec![of.storage.clone(), of.epoch.clone().unwrap_or_default(), of.address.clone().unwrap_or_default()]
    };
    let rows =
        |answer: &Answer<Primary>| Rows { header: vec!["PRIMARY", "EPOCH", "ADDRESS"], rows: vec![row(&answer.data)] };
    // One line for scripts.
    let text = |answer: &Answer<Primary>, _| plain(&row(&answer.data).join(" ")) + "\n";
    printer.answer(answer, rows, text)?;
    Ok(Exit::Well)
}

/// The replicas of a repository, then its learners.
fn replicas(FullExplanation { explanation, availability, .. }: &FullExplanation) -> Vec<Vec<String>> {
    let is = |storage: &String, role: fn(&Availability) -> &Vec<String>| {
        availability.as_ref().is_some_and(|of| role(of).contains(storage))
    };
    let recorded = explanation.replicas.iter().map(|replica| {
        let is_removed = is(&replica.storage, |of| &of.removed);
        let current = match replica.behind {
            _ if is_removed => "-".to_owned(),
            Some(0) => "yes".to_owned(),
            _ if is(&replica.storage, |of| &of.unassigned) => "unassigned".to_owned(),
            Some(missing) => format!("{missing} behind"),
            None => "lost".to_owned(),
        };
        let health = if is_removed { "removed" } else { verdict(replica.verdict) };
        let can = replica.refusal.as_ref().map_or_else(|| "yes".to_owned(), |why| format!("no: {why}"));
        vec![replica.storage.clone(), health.to_owned(), current, can]
    });
    let learners = availability.iter().flat_map(|of| &of.learners);
    let learners = learners.filter(|storage| explanation.replicas.iter().all(|replica| replica.storage != **storage));
    let learner = |storage: &String| [storage, "-", "learner", "no: it has no replica yet"].map(str::to_owned).into();
    recorded.chain(learners.map(learner)).collect()
}

fn access(of: RepositoryAccess) -> &'static str {
    match of {
        RepositoryAccess::Unavailable => "unavailable",
        RepositoryAccess::ReadableOnly => "readable only",
        RepositoryAccess::Writable => "writable",
    }
}

pub(super) fn explain(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let rows = |answer: &Answer<FullExplanation>| Rows {
        header: vec!["REPLICA", "HEALTH", "UP TO DATE", "CAN BE PRIMARY"],
        rows: replicas(&answer.data),
    };
    let text = |answer: &Answer<FullExplanation>, table: String| {
        let of = &answer.data.explanation;
        let mut text = format!("{}\n", plain(&of.headline));
        if let Some(found @ Availability { copies, wanted, needed, .. }) = &answer.data.availability {
            let (access, lacks) =
                (access(found.access), if found.under_replicated { ", under-replicated" } else { "" });
            text += &format!("State: {access}{lacks}. Copies: {copies} of {wanted}; a write needs {needed}.\n");
        }
        if let Some(since) = &of.since {
            let why = since.why.as_deref().map_or_else(|| "it was created".to_owned(), change_reason);
            let from = since.from.as_ref().map(|from| format!(", before that {from}")).unwrap_or_default();
            let to = since.to.as_deref().unwrap_or("none");
            text +=
                &plain(&format!("Primary since {}: {to} (epoch {}){from}: {why}", duration(since.age_ms), since.epoch));
            text.push('\n');
        }
        text += &table;
        of.fixes.iter().fold(text, |text, fix| text + &plain(fix) + "\n")
    };
    let answer = printer.answer(answer, rows, text)?;
    Ok(if answer.data.explanation.writable { Exit::Well } else { Exit::Wrong })
}

pub(super) async fn dataloss(
    client: &Client,
    printer: &Printer,
    state: Endangered,
    only: Option<String>,
) -> Result<Exit, Trouble> {
    let found = list(client, printer, state.query(), only).await?;
    if found == 0 && printer.output == Output::Table {
        printer.write(match state {
            Endangered::Unavailable => "All repositories can be written.\n",
            Endangered::ReadableOnly => "No repository is readable only.\n",
            Endangered::AtRisk => "All repositories can be written, and none is at risk.\n",
            Endangered::UnderReplicated => "No repository is under-replicated.\n",
        })?;
    }
    Ok(if found == 0 { Exit::Well } else { Exit::Wrong })
}

/// Prints page by page, so that a long list begins at once. Without a virtual storage lists all of them. Returns the number
/// of repositories.
pub(super) async fn list(
    client: &Client,
    printer: &Printer,
    selection: &str,
    only: Option<String>,
) -> Result<u64, Trouble> {
    let configured: Answer<Vec<Node>> = decode(&client.get("nodes").await?)?;
    let all: BTreeSet<String> = configured.data.into_iter().map(|node| node.virtual_storage).collect();
    let (mut found, mut whole) = (0, None::<Answer<Vec<FullRepository>>>);
    for of in only.map_or(all, |only| [only].into()) {
        let mut after = String::new();
        loop {
            let path = format!("repositories?{selection}&limit=1000&virtual_storage={}{after}", encoded(&of));
            let page: Answer<FullPage<i64>> = decode(&client.get(&path).await?)?;
            let Answer { v, from, source, age_ms, data: FullPage { repositories, next, .. } } = page;
            let whole = whole.get_or_insert(Answer { v, from, source, age_ms, data: Vec::new() });
            print_page(&repositories, found == 0, whole, printer)?;
            found += repositories.len() as u64;
            if !printer.is_read.get() {
                return Ok(found);
            }
            match next {
                Some(next) => after = format!("&after={next}"),
                None => break,
            }
        }
    }
    if let Some(whole) = whole.filter(|_| printer.output == Output::Json) {
        printer.lines(&whole)?;
    }
    Ok(found)
}

/// Lists repositories in order of path, page by page, at most `limit`.
pub(in crate::cli) async fn list_by_path(
    client: &Client,
    printer: &Printer,
    selection: &str,
    nodes: impl Iterator<Item = &String>,
    only: Option<&String>,
    limit: Option<usize>,
) -> Result<Exit, Trouble> {
    let configured: Answer<Vec<Node>> = decode(&client.get("nodes").await?)?;
    let all: BTreeSet<String> = configured.data.into_iter().map(|node| node.virtual_storage).collect();
    let (mut found, mut whole) = (0, None::<Answer<Vec<FullRepository>>>);
    for of in only.map_or(all, |only| [only.clone()].into()) {
        let mut after = String::new();
        while limit.is_none_or(|limit| found < limit) {
            let size = limit.map_or(PAGE, |limit| (limit - found).min(PAGE));
            let path = format!("repositories/by-path?limit={size}&virtual_storage={}{selection}{after}", encoded(&of));
            let page: Answer<FullPage<String>> = decode(&client.get(&path).await?)?;
            let Answer { v, from, source, age_ms, data: FullPage { repositories, next, .. } } = page;
            let whole = whole.get_or_insert(Answer { v, from, source, age_ms, data: Vec::new() });
            print_page(&repositories, found == 0, whole, printer)?;
            found += repositories.len();
            match next {
                Some(next) if printer.is_read.get() => after = format!("&after={}", encoded(&next)),
                _ => break,
            }
        }
    }
    if found == 0 {
        // A misspelled name finds nothing, either. Removed nodes can still have replicas.
        for name in nodes {
            client.get(&format!("nodes/{}", encoded(name))).await?;
        }
    }
    match (printer.output, whole) {
        (Output::Json, Some(whole)) => printer.lines(&whole)?,
        (Output::Table, _) if found == 0 => printer.write("There is no such repository.\n")?,
        _ => {}
    }
    Ok(Exit::Well)
}

/// Prints a page of a list. JSON is collected in `whole`.
fn print_page(
    repositories: &[FullRepository],
    is_first: bool,
    whole: &mut Answer<Vec<FullRepository>>,
    printer: &Printer,
) -> Result<(), Trouble> {
    let rows = || Rows {
        header: vec!["REPOSITORY", "STATE", "PRIMARY", "UP TO DATE", "HEALTHY", "OUTDATED", "NOTES"],
        rows: repositories.iter().map(endangered).collect(),
    };
    match printer.output {
        Output::Json => {
            whole.data.extend(repositories.iter().cloned());
            Ok(())
        }
        Output::Jsonl => printer.lines(&repositories),
        Output::Tsv => printer.write(part(&tabs(&rows()), is_first)),
        Output::Table => printer.write(part(&printer.table(&rows()), is_first)),
    }
}

/// `quorate repo import` reads these rows back.
fn endangered(FullRepository { repository: one, availability, .. }: &FullRepository) -> Vec<String> {
    let state = match one.state {
        RepositoryState::Unavailable => availability.as_ref().map_or("unavailable", |of| access(of.access)),
        RepositoryState::AtRisk => "at risk",
        RepositoryState::Ok => "ok",
    };
    let notes = availability.iter().flat_map(|of| {
        let roles = [("learner", &of.learners), ("unassigned", &of.unassigned), ("removed", &of.removed)];
        let roles = roles.into_iter().filter(|(_, names)| !names.is_empty());
        let lacks = of.under_replicated.then(|| format!("under-replicated: {} of {}", of.copies, of.wanted));
        lacks.into_iter().chain(roles.map(|(role, names)| format!("{role}: {}", names.join(" "))))
    });
    let (primary, notes) = (one.primary.clone().unwrap_or_default(), notes.collect::<Vec<_>>().join(", "));
    let [up_to_date, healthy, outdated] = [&one.up_to_date, &one.healthy, &one.outdated].map(|names| names.join(" "));
    vec![one.path.clone(), state.to_owned(), primary, up_to_date, healthy, outdated, notes]
}
