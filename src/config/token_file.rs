//! The lines of a token file. No error and no remark quotes one.

use crate::support::files::SUSPECT_TOKEN_LINES;
use std::{io, sync::Arc};

/// Maximum number of tokens in a file. A wrong signature is checked against each.
const TOKENS_MAX: usize = 16;
/// Maximum length of a token in a file, in bytes.
const TOKEN_BYTES_MAX: usize = 65_536;
/// Maximum length of a label, in bytes. A random token that happens to end with a colon is longer, or has other characters.
const LABEL_BYTES_MAX: usize = 24;
const BYTE_ORDER_MARK: char = '\u{feff}';

pub(super) struct Parsed {
    /// At least one.
    pub(super) tokens: Arc<[String]>,
    /// A remark for each line that probably does not mean what it says.
    pub(super) suspects: Vec<String>,
}

/// Whether a line only names the next one, as `old:` and `[old]` do. Such a token could be guessed.
fn is_label(line: &str) -> bool {
    let name = line.strip_suffix(':').or_else(|| line.strip_prefix('[')?.strip_suffix(']'));
    let is_plain = |letter: char| letter.is_alphanumeric() || " _-.()".contains(letter);
    name.is_some_and(|name| name.chars().all(is_plain) && (name.len() <= LABEL_BYTES_MAX || name.contains(' ')))
}

/// What became part of a token, although its writer probably did not mean that. It stays a part, because other nodes have the same file.
fn decoration(token: &str) -> Option<&'static str> {
    if ['"', '\''].iter().any(|quote| token.starts_with(*quote) && token.ends_with(*quote)) {
        Some("its quotes are")
    } else if token.contains(" #") {
        Some("its comment is")
    } else {
        token.find(": ").filter(|colon| token.get(..=*colon).is_some_and(is_label)).map(|_| "its label is")
    }
}

pub(super) fn parse(text: &str) -> io::Result<Parsed> {
    let mut tokens = Vec::new();
    let mut suspects = Vec::new();
    let mut remark = |number: usize, what: String| {
        if suspects.len() < TOKENS_MAX {
            suspects.push(format!("line {number}{what}"));
        }
    };
    for (number, line) in (1..).zip(text.trim_start_matches(BYTE_ORDER_MARK).lines()) {
        if line.starts_with(BYTE_ORDER_MARK) {
            remark(number, " begins with a byte order mark, which is ignored".to_owned());
        }
        let line = line.trim_start_matches(BYTE_ORDER_MARK).trim();
        if is_label(line) {
            remark(number, " is a label, and is ignored".to_owned());
        } else if !line.is_empty() && tokens.len() <= TOKENS_MAX {
            if let Some(what) = decoration(line) {
                remark(number, format!(": {what} part of the token"));
            }
            tokens.push(line.to_owned());
        }
    }

    let is_token = |token: &String| token.len() <= TOKEN_BYTES_MAX && !token.contains(char::is_control);
    if !(1..=TOKENS_MAX).contains(&tokens.len()) || !tokens.iter().all(is_token) {
        let allowed = format!(
            "it must have 1 to {TOKENS_MAX} lines with a token, each of at most {TOKEN_BYTES_MAX} bytes of text"
        );
        let kind = if tokens.is_empty() { io::ErrorKind::UnexpectedEof } else { io::ErrorKind::InvalidData };
        return Err(io::Error::new(kind, allowed));
    }
    // A comment or the first line of a key can be guessed, and would be accepted as a token.
    if tokens.len() > 1 && tokens.iter().any(|token| token.starts_with("-----BEGIN") || token.starts_with('#')) {
        let allowed = "each line is a token: it must have no comment and no PEM";
        return Err(io::Error::new(io::ErrorKind::InvalidData, allowed));
    }
    Ok(Parsed { tokens: tokens.into(), suspects })
}

/// Logs the remarks about all token files of this process. Call it when the log starts, which may be after their first read.
pub fn log_suspect_token_lines() {
    for remark in SUSPECT_TOKEN_LINES.list() {
        tracing::warn!(remark, "a token file has a suspect line");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_never_a_token() {
        let parsed = parse("new:\nhunter2\n\n[old]\nThe token until the end of May:\nhunter3").unwrap();
        assert_eq!(*parsed.tokens, ["hunter2", "hunter3"]);
        assert_eq!(parsed.suspects, [1, 4, 5].map(|line| format!("line {line} is a label, and is ignored")));
        assert!(parse("old:").is_err());
    }

    #[test]
    fn a_decorated_line_is_named_without_its_text() {
        for (line, token, remark) in [
            ("\"hunter2\"", "\"hunter2\"", Some("line 2: its quotes are part of the token")),
            ("hunter2 # old", "hunter2 # old", Some("line 2: its comment is part of the token")),
            ("old: hunter2", "old: hunter2", Some("line 2: its label is part of the token")),
            ("\u{feff}hunter2", "hunter2", Some("line 2 begins with a byte order mark, which is ignored")),
            ("Bearer hunter2", "Bearer hunter2", None),
            ("x#7/hunter2:", "x#7/hunter2:", None),
        ] {
            let parsed = parse(&format!("\u{feff}first\r\n{line}\r\n")).unwrap();
            assert_eq!(*parsed.tokens, ["first", token]);
            assert_eq!(parsed.suspects, Vec::from_iter(remark), "{line}");
        }
    }
}
