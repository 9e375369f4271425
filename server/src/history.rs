//! Operations in the history: as commands to type, with what became of them.

use crate::{
    model::{
        Lookup,
        operations::{Operation, OperationRecord, OperationReport, OperationRequest},
    },
    words::{number, quoted, short_duration},
};
use quorate::{Supervisor, rules::time::Age};
use serde::{Deserialize, Serialize};
use std::fmt::Write as _;

/// The result of an operation as it is stored: the same request gets the same answer again.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Stored {
    Done(OperationReport),
    /// HTTP status, and the error.
    Refused(u16, String),
}

impl Stored {
    /// The operation has ended, even if this fails.
    pub(crate) async fn record<C: Clone + Send + Sync + 'static>(&self, at: &Supervisor<C>, id: &str) {
        if let Err(error) = at.operation_end(id, &serde_json::to_string(self).unwrap_or_default()).await {
            tracing::warn!(%error, operation = id, "the result of an operation cannot be recorded");
        }
    }
}

impl Operation {
    /// The operation as it is typed, without the program's name.
    #[must_use]
    pub fn command(&self) -> String {
        match self {
            Operation::Switchover { repository: of, to } => {
                format!("switchover {} --to {}", repository(of), quoted(to))
            }
            Operation::Drain { node, virtual_storage, for_ms } => {
                let lasting = for_ms.as_ref().map(|ms| format!(" --for {}", short_duration(*ms))).unwrap_or_default();
                format!("drain {}{lasting}{}", quoted(node), within(virtual_storage.as_ref()))
            }
            Operation::Undrain { node, virtual_storage } => {
                format!("undrain {}{}", quoted(node), within(virtual_storage.as_ref()))
            }
            Operation::Pause { for_ms } => format!("pause --for {}", short_duration(*for_ms)),
            Operation::Resume => "resume".to_owned(),
            Operation::Balance { virtual_storage } => format!("balance{}", within(virtual_storage.as_ref())),
            Operation::Priority { node, virtual_storage, priority } => {
                format!("priority {} {priority}{}", quoted(node), within(virtual_storage.as_ref()))
            }
            Operation::ClearPenalty { node, virtual_storage } => {
                format!("clear-penalty {}{}", quoted(node), within(virtual_storage.as_ref()))
            }
            Operation::ReplicationFactor { repository: of, factor } => {
                format!("replication-factor {} --copies {factor}", repository(of))
            }
            Operation::AcceptDataloss { repository: of, keep } => {
                format!("accept-dataloss {} --keep {}", repository(of), quoted(keep))
            }
            Operation::Repair => "repair".to_owned(),
            Operation::Settings { set } => set.iter().fold("settings".to_owned(), |mut text, (name, value)| {
                let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                let _ = write!(text, " {}", quoted(&format!("{name}={value}")));
                text
            }),
            Operation::RemoveSupervisor { name } => format!("remove-supervisor {}", quoted(name)),
            Operation::RepoAdd { path, virtual_storage, replicas } => {
                let on = replicas.iter().map(|name| format!(" --replica {}", quoted(name))).collect::<String>();
                format!("repo add {}{on}{}", quoted(path), within(virtual_storage.as_ref()))
            }
            Operation::RepoRename { repository: of, to } => {
                format!("repo rename {} --to {}", repository(of), quoted(to))
            }
            Operation::RepoRemove { repository: of } => format!("repo remove {}", repository(of)),
        }
    }
}

/// A repository as it is typed.
pub(crate) fn repository(of: &Lookup) -> String {
    let path = of.path.as_deref().map(quoted).unwrap_or_default();
    of.id.map_or(path, |id| format!("--id {id}")) + &within(of.virtual_storage.as_ref())
}

fn within(virtual_storage: Option<&String>) -> String {
    virtual_storage.map(|name| format!(" --virtual-storage {}", quoted(name))).unwrap_or_default()
}

/// The database records a new epoch of the same primary as a switchover, because that is allowed while failover is paused.
pub(crate) fn reason_of_change(recorded: Option<&str>, is_same_primary: bool) -> Option<String> {
    recorded.map(|why| if why == "switchover" && is_same_primary { "renewed" } else { why }.to_owned())
}

/// `None`: it has not ended.
fn stored(of: &quorate::store::Operation) -> Option<Stored> {
    serde_json::from_str(of.result.as_deref()?).ok()
}

fn outcome(of: &Stored) -> &'static str {
    match of {
        Stored::Done(_) => "done",
        Stored::Refused(504, _) => "outcome unknown",
        Stored::Refused(..) => "refused",
    }
}

/// A recorded operation for the history. `None`: it changed nothing.
pub(crate) fn record(of: &quorate::store::Operation) -> Option<OperationRecord> {
    let result = match stored(of) {
        Some(Stored::Done(report)) if !report.changes => return None,
        Some(Stored::Done(report)) => Some(report.text),
        Some(ref refused @ Stored::Refused(_, ref error)) => Some(format!("{}: {error}", outcome(refused))),
        // What supervisors do by themselves has a sentence as its result.
        None => of.result.as_deref().and_then(|result| serde_json::from_str(result).ok()),
    };
    let asked = serde_json::from_str::<OperationRequest>(&of.request);
    Some(OperationRecord {
        id: of.id.clone(),
        command: asked.map_or_else(|_| of.request.clone(), |asked| asked.operation.command()),
        actor: of.actor.clone(),
        reason: of.reason.clone(),
        result,
    })
}

/// One or several recorded operations for the history.
pub(crate) struct Recorded {
    pub(crate) last: Age,
    pub(crate) first: Age,
    pub(crate) supervisor: String,
    pub(crate) record: OperationRecord,
}

/// The number of repositories that a command is about.
fn repositories(command: &str) -> u64 {
    command.strip_prefix("repo import ").and_then(|many| many.parse().ok()).unwrap_or(1)
}

/// Operations for the history, newest first. Those on records of repositories that one client asked for in a row, for the same reason
/// and with the same outcome, are summed up.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) entries: Vec<Recorded>,
    /// The number of repositories in the last entry.
    repositories: u64,
    /// That of its operations.
    outcome: Option<&'static str>,
}

impl History {
    /// `operations`: the newest first.
    pub(crate) fn of(operations: &[quorate::store::Operation]) -> History {
        let mut history = History::default();
        for (operation, record) in operations.iter().filter_map(|operation| Some((operation, record(operation)?))) {
            history.add(operation, record);
        }
        history
    }

    /// Adds an operation that is older than all others.
    pub(crate) fn add(&mut self, operation: &quorate::store::Operation, record: OperationRecord) {
        let kind = |command: &str| command.split(' ').take(2).collect::<Vec<_>>().join(" ");
        let earlier = stored(operation).as_ref().map(outcome);
        let is_alike = std::mem::replace(&mut self.outcome, earlier) == earlier;
        let continued = self.entries.last_mut().filter(|later| {
            let own = kind(&record.command);
            let is_same = (&later.record.actor, &later.record.reason) == (&record.actor, &record.reason);
            own.starts_with("repo ") && kind(&later.record.command) == own && is_same && is_alike
        });
        let Some(later) = continued else {
            self.repositories = repositories(&record.command);
            let (last, supervisor) = (operation.age, operation.supervisor.clone());
            self.entries.push(Recorded { last, first: last, supervisor, record });
            return;
        };
        self.repositories += repositories(&record.command);
        later.first = operation.age;
        later.record.result = self.outcome.map(str::to_owned);
        later.record.command = format!("{} ({} repositories)", kind(&record.command), number(self.repositories));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_new_epoch_of_the_same_primary_is_no_switchover() {
        let reasons = [true, false].map(|is_same| reason_of_change(Some("switchover"), is_same).unwrap());
        assert_eq!(reasons, ["renewed", "switchover"]);
    }

    #[test]
    fn every_operation_can_be_typed_again() {
        let typed = |of: Value| serde_json::from_value::<Operation>(of).unwrap().command();
        let repository = json!({ "path": "it's.git", "virtual_storage": "v" });
        let switchover = json!({ "do": "switchover", "repository": repository, "to": "g2" });
        assert_eq!(typed(switchover), r"switchover 'it'\''s.git' --virtual-storage v --to g2");
        assert_eq!(typed(json!({ "do": "drain", "node": "g1", "for_ms": 5_400_000 })), "drain g1 --for 1h30m");
        assert_eq!(typed(json!({ "do": "settings", "set": { "voter_ttl": "3s" } })), "settings voter_ttl=3s");
        let unknown = serde_json::from_value::<Operation>(json!({ "do": "drain", "node": "g1", "froce": true }));
        assert!(unknown.unwrap_err().to_string().contains("froce"));
    }
}
