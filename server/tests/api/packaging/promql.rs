//! A reader of PromQL that is just good enough to find wrong names: metrics, labels, labels' values and functions.

use std::collections::{BTreeMap, BTreeSet};

const FUNCTIONS: &[&str] = &[
    "absent",
    "avg",
    "changes",
    "clamp_max",
    "clamp_min",
    "count",
    "count_over_time",
    "delta",
    "histogram_quantile",
    "increase",
    "label_values",
    "last_over_time",
    "max",
    "max_over_time",
    "min",
    "min_over_time",
    "rate",
    "sum",
    "time",
    "topk",
    "vector",
];
const GROUPINGS: &[&str] = &["by", "without", "on", "ignoring", "group_left", "group_right"];
const OPERATORS: &[&str] = &["and", "or", "unless", "bool", "offset"];
/// Labels that Prometheus adds to what it scrapes.
const TARGET: &[&str] = &["job", "instance"];

/// A row of the table in `docs/reference/metrics.md`.
pub struct Metric {
    pub kind: String,
    pub labels: BTreeSet<String>,
    pub meaning: String,
}

/// Reads the table in `docs/reference/metrics.md`.
pub fn documented(page: &str) -> BTreeMap<String, Metric> {
    let (_, table) =
        page.split_once("\n## Every metric\n").expect("docs/reference/metrics.md has the section `Every metric`");
    let rows = table.lines().take_while(|line| !line.starts_with("## ")).filter(|line| line.starts_with("| `"));
    let metric = |row: &str| {
        let cells: Vec<&str> = row.trim_matches('|').splitn(4, '|').map(str::trim).collect();
        let [name, kind, labels, meaning] = cells[..] else { panic!("four columns: {row}") };
        let labels = labels.split('`').skip(1).step_by(2).map(str::to_owned).collect();
        (name.trim_matches('`').to_owned(), Metric { kind: kind.to_owned(), labels, meaning: meaning.to_owned() })
    };
    rows.map(metric).collect()
}

/// The names in an expression.
#[derive(Debug, Default)]
pub struct Names {
    pub metrics: BTreeSet<String>,
    /// Labels that `by` and the like name.
    pub grouped: BTreeSet<String>,
}

/// Reads an expression and checks every name in it.
pub fn check(expression: &str, known: &BTreeMap<String, Metric>) -> Result<Names, String> {
    let tokens = tokens(expression)?;
    let at = |index: usize| tokens.get(index).map_or("", String::as_str);
    let mut names = Names::default();
    let mut labels: BTreeSet<&str> = TARGET.iter().copied().collect();
    // The open brackets, each with the word before it.
    let mut open: Vec<(&str, &str)> = Vec::new();
    let mut selected: Option<&Metric> = None;
    for index in 0..tokens.len() {
        let (before, token, next) = (index.checked_sub(1).map_or("", at), at(index), at(index + 1));
        let inside = open.last().copied().unwrap_or_default();
        match token {
            "(" | "[" | "{" => open.push((token, before)),
            ")" | "]" | "}" => {
                let (opened, _) = open.pop().ok_or_else(|| format!("`{token}` closes nothing"))?;
                if !["()", "[]", "{}"].contains(&format!("{opened}{token}").as_str()) {
                    return Err(format!("`{opened}` is closed by `{token}`"));
                }
            }
            _ if !token.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_') => {}
            _ if inside.0 == "{" => {
                let metric = selected.ok_or("a selector without a metric")?;
                if !metric.labels.contains(token) && !TARGET.contains(&token) {
                    return Err(format!("`{}` has no label `{token}`", inside.1));
                }
                check_values(metric, next, at(index + 2))?;
            }
            _ if inside.0 == "(" && GROUPINGS.contains(&inside.1) => drop(names.grouped.insert(token.to_owned())),
            _ if GROUPINGS.contains(&token) || OPERATORS.contains(&token) => {}
            _ if next == "(" || GROUPINGS.contains(&next) => {
                if !FUNCTIONS.contains(&token) {
                    return Err(format!("unknown function `{token}`"));
                }
            }
            _ => {
                let (name, metric) = find(token, known)?;
                selected = Some(metric);
                labels.extend(metric.labels.iter().map(String::as_str));
                labels.extend(token.ends_with("_bucket").then_some("le"));
                names.metrics.insert(name);
            }
        }
    }
    if let Some((opened, _)) = open.pop() {
        return Err(format!("`{opened}` is not closed"));
    }
    match names.grouped.iter().find(|label| !labels.contains(label.as_str())) {
        Some(label) => Err(format!("no metric of the expression has the label `{label}`")),
        None => Ok(names),
    }
}

/// The metric that a series belongs to. Histograms have no series with their own name.
fn find<'a>(series: &str, known: &'a BTreeMap<String, Metric>) -> Result<(String, &'a Metric), String> {
    let part =
        |suffix| series.strip_suffix(suffix).filter(|name| known.get(*name).is_some_and(|m| m.kind == "histogram"));
    let name = ["_bucket", "_sum", "_count"].into_iter().find_map(part).unwrap_or(series);
    match known.get(name) {
        Some(metric) if metric.kind == "histogram" && name == series => Err(format!("`{name}` is a histogram")),
        Some(metric) => Ok((name.to_owned(), metric)),
        None => Err(format!("docs/reference/metrics.md has no metric `{series}`")),
    }
}

/// A selected value must be among those that the metric's meaning lists. Excluded ones are not checked: the codes of
/// errors and the results of probes are listed elsewhere.
fn check_values(metric: &Metric, operator: &str, value: &str) -> Result<(), String> {
    let value = value.trim_matches('"');
    if operator.starts_with('!') || value.starts_with('$') {
        return Ok(());
    }
    let mut words = metric.meaning.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let mut is_listed = |value: &str| words.any(|word| word == value);
    match value.split('|').find(|value| !is_listed(value)) {
        Some(value) => Err(format!("docs/reference/metrics.md does not list the value `{value}`")),
        None => Ok(()),
    }
}

/// Words, texts, numbers with their units, operators and brackets.
fn tokens(expression: &str) -> Result<Vec<String>, String> {
    let mut rest = expression.trim_start();
    let mut tokens = Vec::new();
    while let Some(first) = rest.chars().next() {
        let is_word = |letter: char| letter.is_ascii_alphanumeric() || "_:.$".contains(letter);
        let length = if first == '"' {
            rest[1..].find('"').ok_or("a text without an end")? + 2
        } else if is_word(first) {
            rest.find(|letter| !is_word(letter)).unwrap_or(rest.len())
        } else if "=!<>".contains(first) {
            rest.find(|letter| !"=!<>~".contains(letter)).unwrap_or(rest.len())
        } else {
            first.len_utf8()
        };
        tokens.push(rest[..length].to_owned());
        rest = rest[length..].trim_start();
    }
    Ok(tokens)
}

#[test]
fn wrong_expressions_are_found() {
    let known = documented(&super::read("docs/reference/metrics.md"));
    for (expression, problem) in [
        ("sum(quorate_settling", "`(` is not closed"),
        ("sum(quorate_settling]", "`(` is closed by `]`"),
        ("quorate_settling)", "`)` closes nothing"),
        ("summ(quorate_settling)", "unknown function `summ`"),
        ("quorate_settled", "docs/reference/metrics.md has no metric `quorate_settled`"),
        ("quorate_settling_count", "docs/reference/metrics.md has no metric `quorate_settling_count`"),
        ("quorate_round_seconds", "`quorate_round_seconds` is a histogram"),
        ("quorate_settling{storage=\"g1\"}", "`quorate_settling` has no label `storage`"),
        ("sum by (storage) (quorate_settling)", "no metric of the expression has the label `storage`"),
        ("sum by (le) (quorate_round_seconds_count)", "no metric of the expression has the label `le`"),
        ("quorate_node_verdict{verdict=\"down\"}", "docs/reference/metrics.md does not list the value `down`"),
        ("quorate_node_votes{vote=~\"down|upp\"}", "docs/reference/metrics.md does not list the value `upp`"),
    ] {
        assert_eq!(check(expression, &known).expect_err(expression), problem, "{expression}");
    }
}
