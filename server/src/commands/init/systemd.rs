//! What the units of the package need: their users' files, and the sidecar's variables.

use super::{
    Files,
    layout::{Layout, shell_line},
    machine::{Machine, SIDECAR_PORT},
};

const ENVIRONMENT_FILE: &str = "sidecar.env";
/// The sidecar's user cannot read the supervisor's directory.
const OF_SIDECAR: &str = "/etc/quorate-sidecar";
const UNPRIVILEGED_PORT_MIN: u16 = 1_024;

/// In double quotes, with a backslash before each of these characters.
fn quoted(text: &str, special: &[char]) -> String {
    let escaped = text.chars().flat_map(|letter| special.contains(&letter).then_some('\\').into_iter().chain([letter]));
    format!("\"{}\"", String::from_iter(escaped))
}

/// The file of a machine's sidecar unit, if it has one.
pub(super) fn files(layout: &Layout, machine: &Machine<'_>) -> Files {
    let Some(name) = machine.node.clone().filter(|_| layout.systemd) else { return Files::new() };
    let host = machine.host;
    // systemd removes one level of quotes when it reads the file, and another when it splits the command.
    let words = layout.command.iter().map(|word| quoted(&host.fill(word), &['"', '\\']));
    let mut flags =
        format!("--tls-certificate {OF_SIDECAR}/tls.pem --tls-key {OF_SIDECAR}/tls.key --tls-ca {OF_SIDECAR}/ca.pem");
    flags.extend(layout.flags.iter().map(|flag| format!(" {}", quoted(flag, &['"', '\\']))));
    let mut variables = vec![
        ("SIDECAR_NAME", name),
        ("SIDECAR_LISTEN", host.listen(SIDECAR_PORT).to_string()),
        ("SIDECAR_TOKEN_FILE", format!("{OF_SIDECAR}/token")),
        ("SIDECAR_FLAGS", flags),
        ("SERVICE_COMMAND", Vec::from_iter(words).join(" ")),
    ];
    variables.extend(layout.service.as_ref().map(|address| ("SERVICE_ADDRESS", host.fill(address))));

    let line = |(key, value): (&str, String)| match value.contains('\'') {
        true => format!("{key}={}\n", quoted(&value, &['"', '\\', '$', '`'])),
        false => format!("{key}='{value}'\n"),
    };
    [(ENVIRONMENT_FILE.to_owned(), variables.into_iter().map(line).collect())].into()
}

/// The commands that copy a machine's files. rsync renames each into place with its owner, so they also serve for a rotation.
pub(super) fn copy(machine: &Machine<'_>, source: &str) -> String {
    let rsync = |group: &str, filters: &[&str], directory: &str| {
        let owner = format!("root:{group}");
        let target = format!("root@{}:{directory}/", machine.host.in_url());
        shell_line(
            &[&["rsync", "-rcpog", "--chmod", "D750,F640", "--chown", &owner], filters, &[source, &target]].concat(),
        )
    };
    let mut lines = rsync("quorate", &[], &machine.directory);
    if machine.node.is_some() {
        let filters = ["--include", "token", "--include", "ca.pem", "--include", "tls.*", "--exclude", "*"];
        lines += &rsync("quorate-sidecar", &filters, OF_SIDECAR);
    }
    lines
}

/// The command that starts a machine's units. It does not wait for them, because a supervisor waits for the other machines.
pub(super) fn start(layout: &Layout, machine: &Machine<'_>) -> String {
    let mut script = String::new();
    if machine.node.is_some() && layout.service.is_none() {
        script +=
            "install -D -m 644 -t /etc/systemd/system/quorate-sidecar.service.d /usr/share/quorate/files.conf && ";
    }
    if machine.supervisor.is_some() && layout.listeners.iter().any(|listener| listener.port < UNPRIVILEGED_PORT_MIN) {
        script += "install -D -m 644 -t /etc/systemd/system/quorate.service.d /usr/share/quorate/low-ports.conf && ";
    }
    script += "systemctl enable --now --no-block";
    script.extend(machine.supervisor.as_ref().map(|_| " quorate"));
    script.extend(machine.node.as_ref().map(|_| " quorate-sidecar"));
    shell_line(&["ssh", "-n", &format!("root@{}", machine.host), &script])
}
