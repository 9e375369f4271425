//! `status`: whether users are affected, by what, and what to do.

use super::{
    super::{
        Exit, Trouble,
        client::Client,
        print::{Printer, Rows, plain},
        setup::read_config,
    },
    origin,
};
use hyper::body::Bytes;
use quorate_server::{
    model::{Answer, FullStatus, Level},
    words::duration,
};
use std::path::Path;

/// Age of the counts from which on it is said.
const OLD_COUNTS_MS: u64 = 5_000;

pub(super) async fn status(client: &Client, printer: &Printer) -> Result<Exit, Trouble> {
    print_status(&client.get("status").await?, printer)
}

/// For the time when no supervisor answers.
pub(super) async fn direct(file: &Path, printer: &Printer) -> Result<Exit, Trouble> {
    let (config, _) = read_config(file)?;
    let state = quorate_server::direct::read_all(&config).await;
    let Answer { v, from, source, age_ms, data } =
        state.map_err(|error| Trouble::new(Exit::Wrong, error.to_string()))?;
    let answer = serde_json::to_vec(&Answer { v, from, source, age_ms, data: data.status() });
    print_status(&answer.map_err(|error| Trouble::new(Exit::Wrong, error.to_string()))?.into(), printer)
}

fn print_status(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let rows = |answer: &Answer<FullStatus>| Rows {
        header: vec!["LEVEL", "STATE", "NEXT"],
        rows: std::iter::once((answer.data.status.level, answer.data.status.headline.clone(), None))
            .chain(
                answer
                    .data
                    .status
                    .problems
                    .iter()
                    .cloned()
                    .map(|problem| (problem.level, problem.text, problem.command)),
            )
            .map(|(level, text, command)| vec![level_name(level).to_owned(), text, command.unwrap_or_default()])
            .collect(),
    };
    let text = |answer: &Answer<FullStatus>, _| {
        let FullStatus { status, cluster, write_quorum, .. } = &answer.data;
        let name = cluster.as_ref().map(|name| format!("{}: ", plain(name))).unwrap_or_default();
        let mut text = format!("{name}{}\n", plain(&status.headline));
        for problem in &status.problems {
            let next = problem.command.as_ref().map(|command| format!("   {}", plain(command))).unwrap_or_default();
            text += &format!("  {}{next}\n", plain(&problem.text));
        }
        let database =
            status.database_ms.map_or_else(|| "does not answer".to_owned(), |latency| format!("{latency} ms"));
        let counted = status.repositories.as_ref().filter(|counted| counted.age_ms >= OLD_COUNTS_MS);
        let counted = counted.map(|counted| format!("repositories counted {} ago · ", duration(counted.age_ms)));
        let quorum = write_quorum.as_ref().map(|assumed| {
            let by = if assumed.routers.is_empty() { "setting" } else { "routers" };
            format!("write quorum {} ({by}) · ", plain(&assumed.quorums.join(" and ")))
        });
        text + &format!(
            "nodes {} of {} healthy · supervisors {} of {} voting · database {database} · automatic failover {} · {}{}{}\n",
            status.nodes_healthy,
            status.nodes,
            status.supervisors_voting,
            status.supervisors,
            if status.failover { "on" } else { "off" },
            quorum.unwrap_or_default(),
            counted.unwrap_or_default(),
            origin(answer),
        )
    };
    let answer = printer.answer(answer, rows, text)?;
    Ok(if answer.data.status.level == Level::Ok { Exit::Well } else { Exit::Wrong })
}

fn level_name(of: Level) -> &'static str {
    match of {
        Level::Ok => "ok",
        Level::Warning => "warning",
        Level::Critical => "critical",
    }
}
