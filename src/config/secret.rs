//! Text that is never shown.

use crate::support::files::{Watched, read_text_file};
use std::{
    fmt, io,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Maximum number of tokens in a file. A wrong signature is checked against each.
const TOKENS_MAX: usize = 16;
/// Maximum length of a token in a file, in bytes.
const TOKEN_BYTES_MAX: usize = 65_536;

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
        let tokens = Watched::new([path.clone()], move || read_tokens(&source))?;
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

/// No error quotes the file.
fn read_tokens(path: &Path) -> io::Result<Arc<[String]>> {
    let text = read_text_file(path)?;
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).filter(|line| !line.is_empty());
    let tokens: Arc<[String]> = lines.take(TOKENS_MAX + 1).map(str::to_owned).collect();
    let is_token = |token: &String| token.len() <= TOKEN_BYTES_MAX && !token.contains(char::is_control);
    if !(1..=TOKENS_MAX).contains(&tokens.len()) || !tokens.iter().all(is_token) {
        let allowed = format!("it must have 1 to {TOKENS_MAX} lines of text, each of at most {TOKEN_BYTES_MAX} bytes");
        let kind = if tokens.is_empty() { io::ErrorKind::UnexpectedEof } else { io::ErrorKind::InvalidData };
        return Err(io::Error::new(kind, allowed));
    }
    // A comment or the first line of a key can be guessed, and would be accepted as a token.
    if tokens.len() > 1 && tokens.iter().any(|token| token.starts_with("-----BEGIN") || token.starts_with('#')) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "each line is a token: it must have no comment and no PEM",
        ));
    }
    Ok(tokens)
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
