//! Reads the configuration, and the files that it names.

mod concerns;
mod renewed;
mod watched;

pub use concerns::{SUSPECT_TOKEN_LINES, UNUSABLE_CREDENTIALS};
pub use renewed::Renewed;
pub use watched::Watched;

use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    path::Path,
};

/// Maximum size of a file. A configuration with 100,000 nodes has about 12 MiB.
const SIZE_MAX: u64 = 64 * 1_024 * 1_024;

/// Reads a configuration file, or one that it names: a certificate, a key, a password. Refuses one of more than 64 MiB, so
/// that a wrong path, such as that of a device or a log, is reported soon.
pub fn read_file(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(SIZE_MAX.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > SIZE_MAX {
        return Err(io::Error::new(ErrorKind::FileTooLarge, "the file has more than 64 MiB: is this the right one?"));
    }
    Ok(bytes)
}

/// Reads a text file like [`read_file`].
pub fn read_text_file(path: impl AsRef<Path>) -> io::Result<String> {
    String::from_utf8(read_file(path)?).map_err(|_| io::Error::new(ErrorKind::InvalidData, "the file is not UTF-8"))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_an_end_is_refused() {
        let error = read_file("/dev/zero").unwrap_err();
        assert!(error.to_string().contains("more than 64 MiB"), "{error}");
        assert!(read_text_file("/dev/null").unwrap().is_empty());
    }
}
