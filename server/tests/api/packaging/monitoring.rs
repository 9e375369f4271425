//! The dashboard and the alert rules.

use super::{
    list, need,
    promql::{self, Names},
    read, text, yaml,
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, fs, process::Command};

const DASHBOARD: &str = "packaging/grafana/quorate.json";
const ALERTS: &str = "packaging/prometheus/alerts.yml";

fn dashboard() -> Value {
    serde_json::from_str(&read(DASHBOARD)).unwrap_or_else(|error| panic!("{DASHBOARD}: {error}"))
}

fn alerts() -> Vec<Value> {
    let [file] = &yaml(ALERTS)[..] else { panic!("{ALERTS} is one document") };
    list(file, "/groups").iter().flat_map(|group| list(group, "/rules").to_vec()).collect()
}

/// Checks an expression, and that it yields each label that a text shows between `{{` and `}}`.
fn check(expression: &str, shown: &str, place: &str) -> Names {
    let known = promql::documented(&read("docs/reference/metrics.md"));
    let names = promql::check(expression, &known).unwrap_or_else(|problem| panic!("{place}: {problem}\n{expression}"));
    for field in shown.split("{{").skip(1).map(|rest| rest.split("}}").next().unwrap_or_default().trim()) {
        let label = field.strip_prefix("$labels.").unwrap_or(field);
        assert!(
            label.starts_with("$value") || names.grouped.contains(label),
            "{place}: no label {label}\n{expression}"
        );
    }
    names
}

#[test]
fn the_dashboard_shows_documented_metrics() {
    let dashboard = dashboard();
    let source = "${datasource}";
    let [first, queries @ ..] = list(&dashboard, "/templating/list") else { panic!("the dashboard has variables") };
    assert_eq!((text(first, "/name"), text(first, "/type")), ("datasource", "datasource"));
    for variable in queries {
        let query = text(variable, "/query/query");
        let asked = query.strip_prefix("label_values(").and_then(|rest| rest.strip_suffix(')'));
        let (series, label) = asked.and_then(|asked| asked.rsplit_once(", ")).expect("label_values(series, label)");
        check(&format!("count by ({label}) ({series})"), "", query);
        assert_eq!(text(variable, "/datasource/uid"), source, "{query}");
    }
    let panels = list(&dashboard, "/panels");
    assert_eq!(text(&panels[0], "/title"), "Are users affected?");
    let ids: BTreeSet<String> = panels.iter().map(|panel| panel["id"].to_string()).collect();
    assert_eq!(ids.len(), panels.len(), "every panel has a number of its own");
    for panel in panels.iter().filter(|panel| panel["type"] != "row") {
        let title = text(panel, "/title");
        assert_eq!(text(panel, "/datasource/uid"), source, "{title}");
        assert!(!text(panel, "/description").is_empty(), "{title}");
        assert!(!list(panel, "/targets").is_empty(), "{title}");
        for target in list(panel, "/targets") {
            check(text(target, "/expr"), text(target, "/legendFormat"), title);
        }
    }
}

#[test]
fn missing_metrics_do_not_look_healthy() {
    let dashboard = dashboard();
    for panel in list(&dashboard, "/panels").iter().filter(|panel| panel["type"] == "stat") {
        let mappings = list(panel, "/fieldConfig/defaults/mappings");
        // Without it Grafana shows the colour of the lowest value.
        let missing = mappings.iter().find(|mapping| mapping["options"]["match"] == "null+nan");
        let color = missing.map(|mapping| text(mapping, "/options/result/color"));
        assert!(color.is_some_and(|color| color != "green"), "{}: {color:?}", panel["title"]);
    }
}

#[test]
fn panels_do_not_overlap() {
    let dashboard = dashboard();
    let mut taken = BTreeSet::new();
    for panel in list(&dashboard, "/panels") {
        let [x, y, w, h] = ["x", "y", "w", "h"].map(|side| panel["gridPos"][side].as_u64().expect("a position"));
        assert!(x + w <= 24, "{} is too wide", panel["title"]);
        for cell in (x..x + w).flat_map(|column| (y..y + h).map(move |line| (column, line))) {
            assert!(taken.insert(cell), "{} covers another panel", panel["title"]);
        }
    }
}

#[test]
fn every_alert_names_the_next_command() {
    let mut alerted = BTreeSet::new();
    for rule in alerts() {
        let name = text(&rule, "/alert");
        let [summary, description] = ["summary", "description"].map(|of| text(&rule, &format!("/annotations/{of}")));
        assert!(["critical", "warning"].contains(&text(&rule, "/labels/severity")), "{name}");
        let command = description.split('`').nth(1).unwrap_or_default();
        assert!(
            ["quorate ", "journalctl "].iter().any(|program| command.starts_with(program)),
            "{name}: {description}"
        );
        alerted.extend(check(text(&rule, "/expr"), &format!("{summary}{description}"), name).metrics);
    }
    let page = read("docs/operations/alerts.md");
    let (_, section) = page.split_once("\n## Alerts\n").expect("docs/operations/alerts.md has the section `Alerts`");
    let rows = section.lines().take_while(|line| !line.starts_with("## ")).filter(|line| line.starts_with("| `"));
    for row in rows {
        assert!(
            alerted.iter().any(|metric| row.split(" | ").next().unwrap_or(row).contains(metric)),
            "no alert: {row}"
        );
    }
}

/// The dashboard's expressions as recording rules, named after panel and query, as in `Nodes_down:A`.
fn dashboard_as_rules() -> Value {
    let dashboard = dashboard();
    let mut rules = Vec::new();
    for panel in list(&dashboard, "/panels").iter().filter(|panel| panel["targets"].is_array()) {
        let words = text(panel, "/title").split(|letter: char| !letter.is_ascii_alphanumeric());
        let name = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("_");
        for target in list(panel, "/targets") {
            let chosen = [("$__rate_interval", "5m"), ("$job", "q"), ("$virtual_storage", ".*")];
            let expression = chosen
                .iter()
                .fold(text(target, "/expr").to_owned(), |text, (variable, value)| text.replace(variable, value));
            rules.push(json!({ "record": format!("{name}:{}", text(target, "/refId")), "expr": expression }));
        }
    }
    json!({ "groups": [{ "name": "dashboard", "rules": rules }] })
}

/// Runs `promtool` in a folder with the alert rules, the dashboard's expressions and the tests of both.
fn promtool(arguments: &[&str]) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let put = |name: &str, text: &str| fs::write(folder.path().join(name), text).expect(name);
    put("alerts.yml", &read(ALERTS));
    // JSON is YAML.
    put("dashboard.yml", &dashboard_as_rules().to_string());
    for test in ["alerts_test.yml", "gaps_test.yml", "dashboard_test.yml"] {
        put(test, &read(&format!("server/tests/api/packaging/{test}")));
    }
    need(Command::new("promtool").args(arguments).current_dir(folder.path()), "it comes with Prometheus");
}

#[test]
fn promtool_accepts_rules_and_dashboard() {
    promtool(&["check", "rules", "alerts.yml", "dashboard.yml"]);
}

#[test]
fn alerts_fire_when_they_should() {
    promtool(&["test", "rules", "alerts_test.yml"]);
}

#[test]
fn a_gap_in_scraping_neither_raises_nor_hides_an_alert() {
    promtool(&["test", "rules", "gaps_test.yml"]);
}

#[test]
fn the_dashboard_shows_the_first_failover_and_nothing_new_after_a_gap() {
    promtool(&["test", "rules", "dashboard_test.yml"]);
}
