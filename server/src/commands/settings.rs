//! `quorate settings`

use crate::cli::{Cli, Exit, How, Trouble, print::Rows};
use quorate_server::operations::{Operation, OperationReport};
use serde_json::Value;

/// Show or change the settings of the whole cluster
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate settings voter_ttl=3s --reason 'faster failover'")]
pub(super) struct Settings {
    /// New values; without any the settings are shown
    #[arg(value_name = "NAME=VALUE", value_parser = setting)]
    set: Vec<(String, Value)>,
    #[command(flatten)]
    how: How,
}

impl Settings {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let lists = self.set.is_empty();
        let change = self.how.operation(Operation::Settings { set: self.set.into_iter().collect() });
        if lists { change.with_rows(values) } else { change }.run(cli)
    }
}

fn setting(text: &str) -> Result<(String, Value), String> {
    let (name, value) =
        text.split_once('=').ok_or_else(|| format!("{text:?} is not allowed: it must be NAME=VALUE"))?;
    // Numbers, true, false and null are such values; all others are text.
    Ok((name.to_owned(), serde_json::from_str(value).unwrap_or_else(|_| Value::String(value.to_owned()))))
}

fn values(report: &OperationReport) -> Rows {
    let split = |line: &String| line.splitn(2, " = ").map(str::to_owned).collect();
    Rows { header: vec!["SETTING", "VALUE"], rows: report.details.iter().map(split).collect() }
}
