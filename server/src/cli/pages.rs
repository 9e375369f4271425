//! Prints long lists page by page, so that the output begins at once.

use super::{
    client::{Client, encoded},
    exit::Trouble,
    print::{Output, Printer, Rows, access, decode, tabs},
};
use quorate_server::model::{Answer, FullRepository, Node, RepositoryState};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::collections::BTreeSet;

const PAGE_SIZE: usize = 1_000;

#[derive(Deserialize)]
struct Page<T> {
    #[serde(rename = "repositories", alias = "replicas")]
    entries: Vec<T>,
    /// An id or a path.
    next: Option<Value>,
}

/// All virtual storages, or those with this node.
pub(crate) async fn virtual_storages(client: &Client, node: Option<&String>) -> Result<BTreeSet<String>, Trouble> {
    let nodes = decode::<Answer<Vec<Node>>>(&client.get("nodes").await?)?.data.into_iter();
    Ok(nodes.filter(|one| node.is_none_or(|node| one.storage == *node)).map(|one| one.virtual_storage).collect())
}

/// This virtual storage, or all.
pub(crate) async fn selected(client: &Client, only: Option<&String>) -> Result<BTreeSet<String>, Trouble> {
    match only {
        Some(only) => Ok([only.clone()].into()),
        None => virtual_storages(client, None).await,
    }
}

/// Prints what a request lists in each virtual storage, and returns the number of entries. `limit`: `None` if the request takes none.
pub(crate) async fn print<T: Serialize + DeserializeOwned>(
    client: &Client,
    printer: &Printer,
    request: &str,
    virtual_storages: BTreeSet<String>,
    limit: Option<usize>,
    rows: impl Fn(&[T]) -> Rows,
) -> Result<usize, Trouble> {
    let (mut found, mut has_header, mut whole) = (0, false, None::<Answer<Vec<T>>>);
    let mut write = |text: String| {
        let is_continued = has_header;
        has_header |= !text.is_empty();
        printer.write(text.split_once('\n').filter(|_| is_continued).map_or(&text, |(_, rows)| rows))
    };
    for within in virtual_storages {
        let mut after = Some(String::new());
        while let Some(position) = after.filter(|_| printer.is_read.get() && limit.is_none_or(|limit| found < limit)) {
            let size = limit.map(|limit| format!("&limit={}", (limit - found).min(PAGE_SIZE))).unwrap_or_default();
            let page = client.get(&format!("{request}&virtual_storage={}{size}{position}", encoded(&within))).await?;
            let Answer { v, from, source, age_ms, data: Page { entries, next } } = decode(&page)?;
            found += entries.len();
            after = next.map(|next| format!("&after={}", next.as_str().map_or_else(|| next.to_string(), encoded)));
            match printer.output {
                Output::Json => {
                    whole.get_or_insert(Answer { v, from, source, age_ms, data: Vec::new() }).data.extend(entries)
                }
                Output::Jsonl => printer.lines(&entries)?,
                Output::Tsv => write(tabs(&rows(&entries)))?,
                Output::Table => write(printer.table(&rows(&entries)))?,
            }
        }
    }
    whole.iter().try_for_each(|whole| printer.lines(whole))?;
    Ok(found)
}

/// Prints the repositories that a request lists, in one virtual storage or in all.
pub(crate) async fn repositories(
    client: &Client,
    printer: &Printer,
    request: &str,
    only: Option<&String>,
    limit: Option<usize>,
) -> Result<usize, Trouble> {
    let within = selected(client, only).await?;
    let rows = |page: &[FullRepository]| Rows {
        header: vec!["REPOSITORY", "STATE", "PRIMARY", "UP TO DATE", "HEALTHY", "OUTDATED", "NOTES"],
        rows: page.iter().map(row).collect(),
    };
    print(client, printer, request, within, limit.or(Some(usize::MAX)), rows).await
}

/// `quorate repo import` reads these rows back.
fn row(FullRepository { repository: one, availability, .. }: &FullRepository) -> Vec<String> {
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
