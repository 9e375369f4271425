//! Exit codes, and the errors that carry them.

use std::process::ExitCode;

/// What a command ended with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Done, or all is well.
    Well = 0,
    /// Answered, and something is wrong.
    Wrong = 1,
    /// The arguments or the configuration are wrong.
    Usage = 2,
    /// No supervisor could be reached.
    Unreachable = 3,
    /// Refused: nothing was changed.
    Refused = 4,
    /// A change was sent, and its outcome is unknown.
    Unknown = 5,
    /// Another process took over this supervisor's name. systemd must not restart this one.
    Superseded = 6,
}

impl Exit {
    pub(crate) fn well_if(is_well: bool) -> Exit {
        if is_well { Exit::Well } else { Exit::Wrong }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// Why a command failed.
#[derive(Debug)]
pub(crate) struct Trouble {
    pub(crate) exit: Exit,
    pub(crate) text: String,
    /// Whether the same request may succeed later.
    pub(crate) retryable: bool,
}

impl Trouble {
    pub(crate) fn new(exit: Exit, text: impl Into<String>) -> Trouble {
        Trouble { exit, text: text.into(), retryable: exit == Exit::Unreachable }
    }
}

impl std::fmt::Display for Trouble {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Trouble {}
