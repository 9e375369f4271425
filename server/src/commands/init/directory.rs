//! The directory of `--out`, whose files only their owner can read.

use super::Files;
use quorate::config::read_text_file;
use std::{
    error::Error,
    fs::{self, DirBuilder, File},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

pub(super) struct Directory {
    /// Absolute and printable.
    pub(super) path: String,
}

impl Directory {
    pub(super) fn new(path: &Path) -> Result<Self, Box<dyn Error>> {
        let path = std::path::absolute(path)?;
        let text = path.to_str().filter(|text| !text.contains(char::is_control)).ok_or("it must be printable UTF-8")?;
        Ok(Self { path: text.trim_end_matches('/').to_owned() })
    }

    pub(super) fn join(&self, name: &str) -> PathBuf {
        format!("{}/{name}", self.path).into()
    }

    pub(super) fn check_empty(&self) -> Result<(), Box<dyn Error>> {
        match fs::read_dir(self.join("")).map(|mut entries| entries.next()) {
            Ok(Some(_)) => Err("it must be new or empty, so that no credential is replaced".into()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub(super) fn read(&self, name: &str) -> Result<String, String> {
        read_text_file(self.join(name)).map_err(|why| format!("{}: {why}", self.join(name).display()))
    }

    /// Replaces no file until all are written, so that a full disk parts no certificate from its key.
    pub(super) fn write(&self, files: &Files) -> Result<(), String> {
        let failed = |name: &str, why: io::Error| format!("{}: {why}", self.join(name).display());
        let draft = |name: &str| self.join(&format!("{name}.new"));
        for (name, content) in files {
            if let Err(why) = create_private(&draft(name), content) {
                for name in files.keys() {
                    _ = fs::remove_file(draft(name));
                }
                return Err(failed(name, why));
            }
        }
        files.keys().try_for_each(|name| fs::rename(draft(name), self.join(name)).map_err(|why| failed(name, why)))
    }
}

fn create_private(path: &Path, content: &str) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(content.as_bytes())?;
    file.sync_data()
}

pub(super) fn below(directory: &str, files: Files) -> Files {
    files.into_iter().map(|(name, content)| (format!("{directory}/{name}"), content)).collect()
}
