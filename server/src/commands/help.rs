//! Groups the commands in `--help` by task. clap has headings only for arguments.

use clap::Command;

const TASKS: &[(&str, &str)] = &[
    ("Set up and run", "dev init serve sidecar config token migrate settings"),
    ("See what is going on", "status check nodes node supervisors history events what-if"),
    ("Work with repositories and backups", "repo primary explain output exec verify replication-factor"),
    (
        "Do maintenance, and move primaries",
        "drain undrain trial switchover balance priority clear-penalty pause resume",
    ),
    ("Grow and shrink", "add-node zone rebalance moves cancel-moves decommission remove-node remove-supervisor"),
    ("Recover from a loss", "dataloss accept-dataloss repair recover"),
    ("Set up your shell", "completions man"),
];

pub(super) fn grouped(program: Command) -> Command {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let width = program.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (task, names) in TASKS {
        template += &format!("\n{header}{task}:{header:#}\n");
        for command in names.split(' ').filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().cloned().unwrap_or_default();
            template += &format!("  {literal}{:width$}{literal:#}  {about}\n", command.get_name());
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::{super::Arguments, *};
    use clap::CommandFactory as _;

    #[test]
    fn each_visible_command_is_under_one_task() {
        let help = grouped(Arguments::command()).render_help().to_string();
        for command in Arguments::command().get_subcommands() {
            let listed = help.matches(&format!("\n  {} ", command.get_name())).count();
            assert_eq!(listed, usize::from(!command.is_hide_set()), "{} in TASKS", command.get_name());
        }
        assert!(help.contains("--server") && help.contains("Exit codes"), "{help}");
    }
}
