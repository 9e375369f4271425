//! The commands that change something: plan, question, result.

mod arguments;
mod copies;

pub(super) use arguments::{ChangeCommand, How};

use super::{
    Exit, Trouble,
    client::Client,
    import::import,
    print::{Printer, Rows, decode, note, plain},
    read::{encoded, list_by_path, repeated},
};
use arguments::{ListArguments, RepoCommand, Request};
use hyper::body::Bytes;
use quorate_server::{
    model::{Answer, FullStatus},
    operations::{Operation, OperationReport, OperationRequest, OperationState},
    words::{duration, millis},
};
use std::{
    io::{IsTerminal, Write},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// How long a change is repeated while no supervisor answers. A supervisor that takes over needs some seconds.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long a plan is asked for while supervisors are busy, as with counting repositories.
const BUSY_MAX: Duration = Duration::from_secs(10);
/// Pause between two requests for the progress.
const PAUSE: Duration = Duration::from_millis(200);
/// Pause between two questions whether a node can be stopped, and the longest pause before a drain is repeated.
const WAIT_PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));

pub(super) async fn run(command: ChangeCommand, client: &Client, printer: &Printer) -> Result<Exit, Trouble> {
    let wait = match command {
        ChangeCommand::Drain { wait: true, wait_timeout, .. } => Some(wait_timeout),
        _ => None,
    };
    let (request, yes, dry_run) = match command {
        ChangeCommand::Repo { command: RepoCommand::Outdated(which) } => {
            return copies::outdated(which, client, printer).await;
        }
        ChangeCommand::Repo { command: RepoCommand::Import(list) } => return import(list, client, printer).await,
        ChangeCommand::Repo { command: RepoCommand::List(which) } => {
            return repeated(which.watch, printer, async || list(&which, client, printer).await).await;
        }
        ChangeCommand::Repo { command: RepoCommand::Copied(copy) } => {
            return copies::copied(copy, client, printer).await;
        }
        command => command.request().ok_or_else(|| Trouble::new(Exit::Usage, "this command plans nothing"))?,
    };
    let answer = plan(&request, client).await?;
    let plan = decode::<Answer<OperationReport>>(&answer)?.data;
    if dry_run || !plan.changes {
        return print(&request, &answer, printer).map(|_| Exit::Well);
    }
    if !yes {
        ask(&plan.text, &plan.details, client).await?;
    }
    let mut answer = submit(&request.clone().confirmed(), client).await?;
    if let Some(limit) = wait {
        answer = until_stoppable(&request, answer, limit, client).await?;
    }
    let report = print(&request, &answer, printer)?;
    Ok(if request.may_stay_undone() && report.next.is_some() { Exit::Wrong } else { Exit::Well })
}

/// Repeats a drain until its nodes can be stopped, and returns the last report. In between it only asks for the plan, which is not
/// recorded in the history. `answer`: the report of the first drain.
async fn until_stoppable(
    request: &Request,
    mut answer: Bytes,
    limit: Duration,
    client: &Client,
) -> Result<Bytes, Trouble> {
    let report = |answer: &Bytes| decode::<Answer<OperationReport>>(answer).map(|answer| answer.data);
    let (began, mut pause, lasts) = (Instant::now(), WAIT_PAUSES.0, duration(millis(limit)));
    let left = || limit.saturating_sub(began.elapsed());
    if let OperationReport { text, next: Some(_), .. } = report(&answer)? {
        note(&format!("{text} Waiting for at most {lasts}."));
    }
    while report(&answer)?.next.is_some() {
        if left().is_zero() {
            note(&format!(
                "gave up after {lasts}; --wait-timeout sets this limit. The drain goes on until `quorate undrain`."
            ));
            break;
        }
        sleep(pause.min(left())).await;
        while !left().is_zero() {
            match client.post(request.path(), request).await {
                Ok(plan) if report(&plan)?.next.is_none() => break,
                // Supervisors may be restarted meanwhile, too.
                Err(trouble) if !trouble.retryable => return Err(trouble),
                Ok(_) | Err(_) => sleep(WAIT_PAUSES.0.min(left())).await,
            }
        }
        answer = submit(&request.clone().confirmed(), client).await?;
        pause = (pause * 2).min(WAIT_PAUSES.1);
    }
    Ok(answer)
}

/// Asks for the plan, again while a supervisor is busy.
async fn plan(request: &Request, client: &Client) -> Result<Bytes, Trouble> {
    let began = Instant::now();
    loop {
        match client.post(request.path(), request).await {
            Err(trouble) if trouble.retryable && trouble.exit == Exit::Wrong && began.elapsed() < BUSY_MAX => {
                sleep(PAUSE).await;
            }
            answer => return answer,
        }
    }
}

async fn list(which: &ListArguments, client: &Client, printer: &Printer) -> Result<Exit, Trouble> {
    let fields = [("pattern", &which.pattern), ("primary", &which.primary), ("node", &which.node)];
    let selection = fields.iter().filter_map(|(name, value)| Some(format!("&{name}={}", encoded(value.as_ref()?))));
    let selection = selection.chain(which.state.map(|state| format!("&{}", state.query())));
    let (selection, nodes) = (selection.collect::<String>(), which.primary.iter().chain(&which.node));
    list_by_path(client, printer, &selection, nodes, which.virtual_storage.as_ref(), which.limit).await
}

/// Shows the plan with the name of the cluster, and asks whether to go on.
pub(super) async fn ask(plan: &str, details: &[String], client: &Client) -> Result<(), Trouble> {
    if !std::io::stdin().is_terminal() {
        let text = format!("nothing was changed, because there is no terminal to ask; --yes does it. {plan}");
        return Err(Trouble::new(Exit::Usage, text));
    }
    let status: Answer<FullStatus> = decode(&client.get("status").await?)?;
    let cluster = status.data.cluster.map(|name| format!("{}: ", plain(&name))).unwrap_or_default();
    let details: String = details.iter().map(|line| format!("  {}\n", plain(line))).collect();
    let mut answer = String::new();
    let asked = write!(std::io::stderr(), "{details}{cluster}{} Continue? [y/N] ", plain(plan));
    let read = asked.and_then(|()| std::io::stdin().read_line(&mut answer));
    if read.is_ok() && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        return Ok(());
    }
    Err(Trouble::new(Exit::Refused, "nothing was changed"))
}

/// Sends a change until it has ended. All requests have the same key, so that it is done once.
async fn submit(request: &Request, client: &Client) -> Result<Bytes, Trouble> {
    let key = uuid::Uuid::new_v4().to_string();
    let (mut heard, shows) = (Instant::now(), std::io::stderr().is_terminal());
    loop {
        match client.submit(request.path(), request, &key).await {
            Ok(answer) => {
                let report = decode::<Answer<OperationReport>>(&answer)?.data;
                if report.state != OperationState::Running {
                    return Ok(answer);
                }
                heard = Instant::now();
                if shows && !report.text.is_empty() {
                    let _ = write!(std::io::stderr(), "\r\u{1b}[K{}", plain(&report.text));
                }
            }
            Err(trouble) if !trouble.retryable => return Err(trouble),
            Err(trouble) if heard.elapsed() > PATIENCE => {
                let text = format!("the outcome is unknown, `quorate history` shows it: {}", trouble.text);
                return Err(Trouble::new(Exit::Unknown, text));
            }
            Err(_) => {}
        }
        sleep(PAUSE).await;
    }
}

fn print(request: &Request, answer: &Bytes, printer: &Printer) -> Result<OperationReport, Trouble> {
    let lists = matches!(
        request,
        Request::Operation(OperationRequest { operation: Operation::Settings { set }, .. }) if set.is_empty()
    );
    let rows = |answer: &Answer<OperationReport>| {
        if lists {
            let split = |line: &String| line.splitn(2, " = ").map(str::to_owned).collect();
            return Rows { header: vec!["SETTING", "VALUE"], rows: answer.data.details.iter().map(split).collect() };
        }
        let OperationReport { text, before, after, epoch, .. } = answer.data.clone();
        let cells = [Some(text), before, after, epoch].map(Option::unwrap_or_default);
        Rows { header: vec!["RESULT", "BEFORE", "AFTER", "EPOCH"], rows: vec![cells.into()] }
    };
    let text = |answer: &Answer<OperationReport>, _| {
        let report = &answer.data;
        let lines = std::iter::once(&report.text).chain(&report.details).enumerate();
        let text = lines.map(|(line, text)| format!("{}{}\n", if line == 0 { "" } else { "  " }, plain(text)));
        let next = report.next.as_ref().map(|command| format!("Next: {}\n", plain(command)));
        text.chain(next).collect()
    };
    Ok(printer.answer(answer, rows, text)?.data)
}
