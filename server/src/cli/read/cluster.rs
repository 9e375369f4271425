//! Nodes and supervisors.

use super::{
    super::{
        Exit, Trouble,
        print::{Printer, Rows, plain},
    },
    verdict,
};
use hyper::body::Bytes;
use quorate_server::{
    model::{Answer, FullNode, FullWhatIf, Supervisor, SupervisorState, Verdict},
    words::{count, duration},
};

fn unhealthy(nodes: &[FullNode]) -> Exit {
    if nodes.iter().all(|node| node.node.verdict == Verdict::Healthy) { Exit::Well } else { Exit::Wrong }
}

pub(super) fn nodes(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let row = |FullNode { node, zone, .. }: &FullNode| {
        let votes = node.votes.iter().map(|vote| format!("{} {}", vote.supervisor, vote.opinion));
        let mut notes = Vec::new();
        if node.draining {
            notes.push("draining".to_owned());
        }
        if node.penalty_ms > 0 {
            notes.push(format!("avoided for {}", printer.duration(node.penalty_ms)));
        }
        if node.priority != 100 {
            notes.push(format!("priority {}", node.priority));
        }
        vec![
            node.virtual_storage.clone(),
            node.storage.clone(),
            verdict(node.verdict).to_owned(),
            node.since_ms.map(|since| printer.duration(since)).unwrap_or_default(),
            node.primaries.map(|primaries| printer.number(primaries)).unwrap_or_default(),
            votes.collect::<Vec<_>>().join(", "),
            notes.join(", "),
            node.address.clone(),
            zone.clone().unwrap_or_default(),
        ]
    };
    let header = vec!["VIRTUAL STORAGE", "NODE", "HEALTH", "SINCE", "PRIMARIES", "VOTES", "NOTES", "ADDRESS", "ZONE"];
    let rows = |answer: &Answer<Vec<FullNode>>| Rows { header, rows: answer.data.iter().map(row).collect() };
    Ok(unhealthy(&printer.answer(answer, rows, |_, table| table)?.data))
}

pub(super) fn node_details(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let row = |FullNode { node, .. }: &FullNode| {
        let votes = node.votes.iter().map(|vote| {
            let reason = vote.reason.clone().unwrap_or_default();
            vec![node.virtual_storage.clone(), vote.supervisor.clone(), vote.opinion.clone(), reason]
        });
        votes.collect::<Vec<_>>()
    };
    let rows = |answer: &Answer<Vec<FullNode>>| Rows {
        header: vec!["VIRTUAL STORAGE", "SUPERVISOR", "VOTE", "REASON"],
        rows: answer.data.iter().flat_map(row).collect(),
    };
    let text = |answer: &Answer<Vec<FullNode>>, table: String| {
        let mut text = String::new();
        for FullNode { node, zone, .. } in &answer.data {
            let zone = zone.as_ref().map(|zone| format!(", in zone {}", plain(zone))).unwrap_or_default();
            let since = node.since_ms.map(|since| format!(" for {}", duration(since))).unwrap_or_default();
            let primaries = node
                .primaries
                .map(|primaries| format!(", primary of {}", count(primaries, "repository", "repositories")));
            text += &format!(
                "{} of {} ({}) is {}{since}{}{zone}{}\n",
                plain(&node.storage),
                plain(&node.virtual_storage),
                plain(&node.address),
                verdict(node.verdict),
                primaries.unwrap_or_default(),
                if node.draining { ", draining" } else { "" },
            );
        }
        text + &table
    };
    Ok(unhealthy(&printer.answer(answer, rows, text)?.data))
}

pub(super) fn supervisors(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let row = |one: &Supervisor| {
        let state = match one.state {
            SupervisorState::Voting => "voting",
            SupervisorState::Recused => "recused",
            SupervisorState::Silent => "silent",
        };
        let missing =
            (!one.missing_nodes.is_empty()).then(|| format!("does not probe {}", one.missing_nodes.join(", ")));
        let notes: Vec<String> = one.reason.clone().into_iter().chain(missing).collect();
        vec![
            one.name.clone(),
            state.to_owned(),
            printer.duration(one.heartbeat_ms),
            one.version.clone(),
            notes.join(", "),
        ]
    };
    let header = vec!["SUPERVISOR", "STATE", "HEARTBEAT", "VERSION", "NOTES"];
    let rows = |answer: &Answer<Vec<Supervisor>>| Rows { header, rows: answer.data.iter().map(row).collect() };
    let answer = printer.answer(answer, rows, |_, table| table)?;
    let is_well = |one: &Supervisor| one.state == SupervisorState::Voting && one.missing_nodes.is_empty();
    Ok(if answer.data.iter().all(is_well) { Exit::Well } else { Exit::Wrong })
}

pub(super) fn what_if(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let row = |FullWhatIf { what_if: one, readable_only, under_replicated, .. }: &FullWhatIf| {
        let moves = one.moves.iter().map(|to| format!("{} to {}", printer.number(to.repositories), to.to));
        vec![
            one.virtual_storage.clone(),
            one.storage.clone(),
            printer.number(one.unavailable.saturating_sub(*readable_only)),
            printer.number(one.primaries),
            moves.collect::<Vec<_>>().join(", "),
            printer.number(*readable_only),
            printer.number(*under_replicated),
        ]
    };
    let header = vec![
        "VIRTUAL STORAGE",
        "IF THIS FAILS",
        "BECOME UNAVAILABLE",
        "PRIMARIES",
        "WOULD MOVE",
        "BECOME READABLE ONLY",
        "BECOME UNDER-REPLICATED",
    ];
    let rows = |answer: &Answer<Vec<FullWhatIf>>| Rows { header, rows: answer.data.iter().map(row).collect() };
    let none = || "No node is healthy, so no other one can fail.\n".to_owned();
    let answer = printer.answer(answer, rows, |_, table| if table.is_empty() { none() } else { table })?;
    Ok(if answer.data.iter().all(|one| one.what_if.unavailable == 0) { Exit::Well } else { Exit::Wrong })
}
