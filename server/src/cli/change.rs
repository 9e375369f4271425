//! How every change is made: plan, confirmation, idempotent submission, report.

use super::{
    client::Client,
    exit::{Exit, Trouble},
    print::{Rows, decode, plain},
    session::Cli,
};
use hyper::body::Bytes;
use quorate_server::{
    model::{Answer, FullStatus, PlacementOperation, PlacementRequest, ZoneOperation, ZoneRequest},
    operations::{Operation, OperationReport, OperationRequest, OperationState},
};
use serde::Serialize;
use serde_json::{Value, json};
use std::{
    io::{IsTerminal, Write},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// How long a change is retried while no supervisor responds. A supervisor that takes over needs some seconds.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// How long the plan is retried while supervisors are busy, as with counting repositories.
const BUSY_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How to change something.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "How")]
pub(crate) struct How {
    /// Why, for the history
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
    /// Only if the repository is still under this epoch
    #[arg(long, value_name = "EPOCH")]
    pub(crate) expect: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Only print the plan
    #[arg(long)]
    pub(crate) dry_run: bool,
}

impl How {
    /// `request` is posted to `path`. It has the field `dry_run`, set to `true`.
    pub(crate) fn change(self, path: &'static str, request: &impl Serialize) -> Change {
        Change { path, request: json!(request), how: self, fails_if_unfinished: false, rows: result }
    }

    pub(crate) fn operation(self, operation: Operation) -> Change {
        let (reason, expect) = (self.reason.clone(), self.expect.clone());
        self.change("operations", &OperationRequest { operation, reason, expect, dry_run: true })
    }

    pub(crate) fn placement(self, operation: PlacementOperation) -> Change {
        let request = PlacementRequest::new(operation, self.reason.clone(), self.expect.clone());
        self.change("placement", &request)
    }

    pub(crate) fn zone(self, operation: ZoneOperation) -> Change {
        let reason = self.reason.clone();
        self.change("zones", &ZoneRequest { operation, reason, dry_run: true })
    }
}

/// A request that is planned before it is carried out.
pub(crate) struct Change {
    path: &'static str,
    request: Value,
    how: How,
    fails_if_unfinished: bool,
    rows: fn(&OperationReport) -> Rows,
}

impl Change {
    /// Exits with 1 if the report names a next command.
    pub(crate) fn failing_if_unfinished(self) -> Self {
        Self { fails_if_unfinished: true, ..self }
    }

    pub(crate) fn is_dry_run(&self) -> bool {
        self.how.dry_run
    }

    /// Other columns for `-o tsv`.
    pub(crate) fn with_rows(self, rows: fn(&OperationReport) -> Rows) -> Self {
        Self { rows, ..self }
    }

    pub(crate) fn run(&self, cli: &Cli) -> Result<Exit, Trouble> {
        self.run_then(cli, async |_, report| Ok(report))
    }

    /// `then` gets the report of the change, and returns the one to print.
    pub(crate) fn run_then(
        &self,
        cli: &Cli,
        then: impl AsyncFnOnce(&Client, Bytes) -> Result<Bytes, Trouble>,
    ) -> Result<Exit, Trouble> {
        cli.ask(async |client, printer| {
            let mut response = self.plan(client).await?;
            let plan = report(&response)?;
            let is_made = plan.changes && !self.how.dry_run;
            if is_made {
                if !self.how.yes {
                    confirm(&plan.text, &plan.details, client).await?;
                }
                response = then(client, self.submit(client).await?).await?;
            }
            let printed = printer.answer(
                &response,
                |answer| (self.rows)(&answer.data),
                |answer, _| text(&answer.data, &self.how),
            )?;
            Ok(Exit::well_if(!(is_made && self.fails_if_unfinished && printed.data.next.is_some())))
        })
    }

    /// Requests the plan, and retries while the supervisor is busy.
    pub(crate) async fn plan(&self, client: &Client) -> Result<Bytes, Trouble> {
        let began = Instant::now();
        loop {
            match client.post(self.path, &self.request).await {
                Err(trouble) if trouble.retryable && trouble.exit == Exit::Wrong && began.elapsed() < BUSY_MAX => {
                    sleep(POLL_INTERVAL).await;
                }
                answer => return answer,
            }
        }
    }

    /// Sends the change until it has finished. All requests have the same idempotency key.
    pub(crate) async fn submit(&self, client: &Client) -> Result<Bytes, Trouble> {
        let mut request = self.request.clone();
        request["dry_run"] = json!(false);
        let key = uuid::Uuid::new_v4().to_string();
        let (mut heard, shows) = (Instant::now(), std::io::stderr().is_terminal());
        loop {
            match client.submit(self.path, &request, &key).await {
                Ok(answer) => {
                    let report = report(&answer)?;
                    if report.state != OperationState::Running {
                        return Ok(answer);
                    }
                    heard = Instant::now();
                    if shows && !report.text.is_empty() {
                        let _ = write!(std::io::stderr(), "\r\u{1b}[K{}", plain(&report.text));
                    }
                }
                Err(trouble) if !trouble.retryable => return Err(trouble),
                Err(trouble) if heard.elapsed() > RETRY_MAX => {
                    let text = format!("the outcome is unknown, `quorate history` shows it: {}", trouble.text);
                    return Err(Trouble::new(Exit::Unknown, text));
                }
                Err(_) => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

pub(crate) fn report(response: &Bytes) -> Result<OperationReport, Trouble> {
    decode::<Answer<_>>(response).map(|answer| answer.data)
}

/// Shows the plan with the name of the cluster, and asks whether to go on.
pub(crate) async fn confirm(plan: &str, details: &[String], client: &Client) -> Result<(), Trouble> {
    if !std::io::stdin().is_terminal() {
        let text = format!("nothing was changed, because there is no terminal to ask; --yes does it. {plan}");
        return Err(Trouble::new(Exit::Usage, text));
    }
    let status: Answer<FullStatus> = decode(&client.get("status").await?)?;
    let cluster = status.data.cluster.map(|name| format!("{}: ", plain(&name))).unwrap_or_default();
    let details: String = details.iter().map(|line| format!("  {}\n", plain(line))).collect();
    ask_to_continue(&format!("{details}{cluster}{}", plain(plan)))
}

/// Fails unless the operator at the terminal agrees.
pub(crate) fn ask_to_continue(plan: &str) -> Result<(), Trouble> {
    let mut answer = String::new();
    let asked = write!(std::io::stderr(), "{plan} Continue? [y/N] ");
    let read = asked.and_then(|()| std::io::stdin().read_line(&mut answer));
    if read.is_ok() && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        return Ok(());
    }
    Err(Trouble::new(Exit::Refused, "nothing was changed"))
}

pub(crate) fn result(report: &OperationReport) -> Rows {
    let OperationReport { text, before, after, epoch, .. } = report.clone();
    let cells = [Some(text), before, after, epoch].map(Option::unwrap_or_default);
    Rows { header: vec!["RESULT", "BEFORE", "AFTER", "EPOCH"], rows: vec![cells.into()] }
}

pub(crate) fn text(report: &OperationReport, how: &How) -> String {
    let lines = std::iter::once(&report.text).chain(&report.details).enumerate();
    let text = lines.map(|(line, text)| format!("{}{}\n", if line == 0 { "" } else { "  " }, plain(text)));
    let next = report.next.as_ref().map(|command| format!("Next: {}\n", plain(command)));
    let caveat = (how.dry_run && report.changes).then(|| "This is the plan; nothing was changed.\n".to_owned());
    text.chain(next).chain(caveat).collect()
}
