//! `quorate explain`

use crate::cli::{
    Cli, Exit, Repository, Trouble, Watch,
    print::{Printer, Rows, access, plain, verdict},
};
use hyper::body::Bytes;
use quorate_server::{
    model::{Answer, Availability, FullExplanation},
    words::{change_reason, duration},
};

/// Whether a repository is writable, and why it has its primary
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate explain group/project.git")]
pub(super) struct Explain {
    #[command(flatten)]
    repository: Repository,
    #[command(flatten)]
    watch: Watch,
}

impl Explain {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let path = format!("explain?{}", self.repository.query());
        cli.read(self.watch, async |client, printer| print(&client.get(&path).await?, printer))
    }
}

fn print(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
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
        answer.data.sidecars.iter().flatten().chain(&of.fixes).fold(text, |text, fix| text + &plain(fix) + "\n")
    };
    let answer = printer.answer(answer, rows, text)?;
    Ok(Exit::well_if(answer.data.explanation.writable))
}

/// The replicas of a repository, then its learners.
fn replicas(FullExplanation { explanation, availability, sidecars, .. }: &FullExplanation) -> Vec<Vec<String>> {
    let is = |storage: &String, role: fn(&Availability) -> &Vec<String>| {
        availability.as_ref().is_some_and(|of| role(of).contains(storage))
    };
    let recorded = explanation.replicas.iter().map(|replica| {
        let is_removed = is(&replica.storage, |of| &of.removed);
        let current = match replica.behind {
            _ if is_removed => "-".to_owned(),
            Some(0) => "yes".to_owned(),
            _ if is(&replica.storage, |of| &of.unassigned) => "unassigned".to_owned(),
            Some(_) if sidecars.is_some() => "no".to_owned(),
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
