//! Text that is never shown.

use super::token_file;
use crate::support::files::{SUSPECT_TOKEN_LINES, Watched, read_text_file};
use std::{fmt, io, panic::AssertUnwindSafe, path::PathBuf, sync::Arc};

/// A password or a token. `Debug` shows `***`. Two from the same file are equal, whatever it held when each was read.
#[derive(Clone)]
pub struct Secret {
    text: String,
    file: Option<Arc<TokenFile>>,
}

struct TokenFile {
    path: PathBuf,
    /// At least one. The wrapper keeps `Config` unwind safe.
    tokens: AssertUnwindSafe<Watched<Arc<[String]>>>,
}

impl Secret {
    /// Wraps a secret.
    pub fn new(secret: impl Into<String>) -> Self {
        Self { text: secret.into(), file: None }
    }

    /// Follows a file of 1 to 16 tokens, one on each line: the first is sent, and all are accepted. A change applies within a
    /// second. While the file is missing or invalid, or its disk hangs, the last good tokens stay. Clones share the thread that reads it.
    ///
    /// A file without a token fails with [`io::ErrorKind::UnexpectedEof`].
    pub fn from_file(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        let source = path.clone();
        let concerns = SUSPECT_TOKEN_LINES.register();
        let tokens = Watched::new([path.clone()], move || {
            let parsed = token_file::parse(&read_text_file(&source)?)?;
            let suspects = parsed.suspects.iter().map(|line| format!("{}: {line}", source.display()));
            if concerns.replace(&Vec::from_iter(suspects)) {
                token_file::log_suspect_token_lines();
            }
            io::Result::Ok(parsed.tokens)
        })?;
        let text = tokens.settled().first().cloned().unwrap_or_default();
        Ok(Self { text, file: Some(Arc::new(TokenFile { path, tokens: AssertUnwindSafe(tokens) })) })
    }

    /// The secret itself, as it was at first. [`Secret::current`] follows its file.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// The secret to send now.
    #[must_use]
    pub fn current(&self) -> String {
        let first = self.of_file().and_then(|tokens| tokens.first().cloned());
        first.unwrap_or_else(|| self.text.clone())
    }

    /// The current tokens of the file, if there is one.
    pub(crate) fn of_file(&self) -> Option<Arc<[String]>> {
        self.file.as_ref().map(|file| file.tokens.settled())
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        match (&self.file, &other.file) {
            (Some(own), Some(other)) => own.path == other.path,
            (None, None) => self.text == other.text,
            (Some(_), None) | (None, Some(_)) => false,
        }
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}
