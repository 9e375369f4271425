//! The age of the last backup. Its only record is an operation in the history, which all supervisors read.

use super::requests::{Context, Prepared, Request, Terms, done};
use crate::{
    access::Role,
    history::Stored,
    model::{CompletedBackup, LastBackup},
    refusal::Refusal,
    target,
    words::{age_ms, quoted},
};
use quorate::{
    Error, Supervisor,
    store::{Operation, OperationSearch},
    telemetry::metrics,
};
use std::time::{Duration, SystemTime};

/// How long operations are kept.
const KEPT: Duration = Duration::from_secs(365 * 86_400);
/// The number of records that are read. The last ones may be unfinished, or of an old backup that was resumed.
const RECORDS: u32 = 20;
const METRIC_INTERVAL: Duration = Duration::from_secs(60);

/// Does not begin with `repo`, so that the index of operators' changes has it.
fn command(virtual_storage: &str) -> String {
    format!("backup --virtual-storage {} --all", quoted(virtual_storage))
}

impl Request for CompletedBackup {
    fn role(&self) -> Role {
        Role::Admin
    }

    fn terms(&self) -> Terms<'_> {
        Terms { reason: self.reason.as_deref(), expect: None, dry_run: self.dry_run }
    }

    fn recorded(&self) -> String {
        command(&self.virtual_storage)
    }

    async fn prepare<C: Clone + Send + Sync + 'static>(self, context: Context<C>) -> Result<Prepared, Refusal> {
        let name = target::virtual_storage(Some(&self.virtual_storage), &context.supervisor)?;
        let text = format!("A complete backup of {name} is recorded.");
        let report = done(text.clone(), self.age_ms.to_string());
        Ok(Prepared::new(text, None, async { Ok(report) }))
    }
}

/// The present age of a recorded backup, in milliseconds.
fn age_of(record: &Operation) -> Option<u64> {
    let Stored::Done(report) = serde_json::from_str(record.result.as_deref()?).ok()? else { return None };
    Some(age_ms(record.age).saturating_add(report.after?.parse().ok()?))
}

/// Of each virtual storage that has sidecars or a recorded backup. Also updates the metric.
pub(crate) async fn last_backups<C: Clone + Send + Sync + 'static>(
    supervisor: &Supervisor<C>,
) -> Result<Vec<LastBackup>, Error> {
    let mut backups = Vec::new();
    for name in supervisor.config().virtual_storages.iter().map(|config| &config.name) {
        let command = command(name.as_str());
        let mut search = OperationSearch::new(KEPT, RECORDS).without_records();
        search.containing = Some(command.clone());
        let records = supervisor.operations_search(&search).await?;
        let age_ms = records.iter().filter(|record| record.request == command).filter_map(age_of).min();
        if age_ms.is_none() && !supervisor.has_sidecars(name) {
            continue;
        }

        if let Some(recorder) = supervisor.meter().recorder() {
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            let time = age_ms.map_or(0, |age| now.saturating_sub(Duration::from_millis(age)).as_secs());
            recorder.set(&metrics::LAST_BACKUP, &[name.as_str()], time as f64);
        }
        backups.push(LastBackup { virtual_storage: name.to_string(), age_ms });
    }
    Ok(backups)
}

/// Keeps the metric up to date, because scrapes read only memory.
pub(crate) async fn measure_backups<C: Clone + Send + Sync + 'static>(supervisor: Supervisor<C>) {
    while !supervisor.is_stopping() {
        // After an error the metric keeps its time, so the backup goes on ageing.
        _ = last_backups(&supervisor).await;
        tokio::time::sleep(METRIC_INTERVAL).await;
    }
}
