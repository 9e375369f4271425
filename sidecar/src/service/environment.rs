//! What the processes that a sidecar starts do not inherit.

use tokio::process::Command;

/// Keeps quorate's tokens, its configuration and systemd's socket from a service or a snapshot command.
pub fn withhold_credentials(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let own = name.to_str().and_then(|name| name.strip_prefix("QUORATE_"));
        // `__` marks a key of the configuration, such as the database's URL.
        if own.is_some_and(|key| key.contains("TOKEN") || key.contains("__")) {
            command.env_remove(name);
        }
    }
    command.env_remove("NOTIFY_SOCKET");
}
