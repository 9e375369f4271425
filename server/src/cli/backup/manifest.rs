//! The lines of a backup's manifest, and their reader.

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeMap,
    io::{self, BufRead, Read as _},
};

pub(crate) const FORMAT: u32 = 1;
/// Maximum length of a line, in bytes. Several times that of the longest path.
const LINE_MAX: u64 = 64 * 1_024;

/// The repositories that a command is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
pub(crate) struct Selection {
    /// Path of one repository
    #[arg(value_name = "REPO", required_unless_present = "all", conflicts_with = "all")]
    pub(crate) path: Option<String>,
    /// All repositories
    #[arg(long)]
    pub(crate) all: bool,
    /// Only in this virtual storage
    #[arg(long, value_name = "NAME")]
    pub(crate) virtual_storage: Option<String>,
}

impl Selection {
    pub(crate) fn contains(&self, name: &Name) -> bool {
        self.path.iter().all(|path| *path == name.path)
            && self.virtual_storage.iter().all(|of| *of == name.virtual_storage)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Name {
    pub(crate) virtual_storage: String,
    pub(crate) path: String,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "StoredSnapshot", into = "StoredSnapshot")]
pub(crate) struct Snapshot {
    pub(crate) name: Name,
    /// It has all writes that were acknowledged before.
    pub(crate) time: String,
    /// Of the export.
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
    /// The primary's version of the data. It needs no checksum: a damaged one matches nothing.
    pub(crate) etag: Option<String>,
}

/// A resumed restore would take a damaged line for another snapshot, and restore its repository a second time.
#[derive(Serialize, Deserialize)]
struct StoredSnapshot {
    #[serde(flatten)]
    name: Name,
    time: String,
    bytes: u64,
    sha256: String,
    /// Of the fields above. Version 0.1.0 neither writes nor reads it.
    checksum: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
}

impl Snapshot {
    fn checksum(&self) -> u32 {
        let Self { name: Name { virtual_storage, path }, time, bytes, sha256, .. } = self;
        let hash = digest(&SHA256, format!("{virtual_storage}\0{path}\0{time}\0{bytes}\0{sha256}").as_bytes());
        u32::from_be_bytes(hash.as_ref().first_chunk().copied().unwrap_or_default())
    }
}

impl From<Snapshot> for StoredSnapshot {
    fn from(snapshot: Snapshot) -> Self {
        let checksum = Some(snapshot.checksum());
        let Snapshot { name, time, bytes, sha256, etag } = snapshot;
        Self { name, time, bytes, sha256, checksum, etag }
    }
}

impl TryFrom<StoredSnapshot> for Snapshot {
    type Error = &'static str;

    fn try_from(
        StoredSnapshot { name, time, bytes, sha256, checksum, etag }: StoredSnapshot,
    ) -> Result<Self, Self::Error> {
        let snapshot = Self { name, time, bytes, sha256, etag };
        if checksum.is_some_and(|checksum| checksum != snapshot.checksum()) {
            return Err("its `checksum` does not match (remove that field to accept the line as it is)");
        }
        Ok(snapshot)
    }
}

/// A line of the manifest.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Line {
    Begin {
        format: u32,
        of: Selection,
        /// The checksum of `cluster.json`, if there is one.
        #[serde(skip_serializing_if = "Option::is_none")]
        cluster: Option<String>,
    },
    Snapshot(Snapshot),
    End {
        snapshots: usize,
    },
}

pub(crate) struct Manifest {
    pub(crate) of: Selection,
    pub(crate) cluster: Option<String>,
    pub(crate) snapshots: BTreeMap<Name, Snapshot>,
    pub(crate) is_complete: bool,
}

impl Manifest {
    pub(crate) fn of(lines: Vec<Line>) -> Result<Manifest, String> {
        let mut lines = lines.into_iter();
        let mut manifest = match lines.next() {
            Some(Line::Begin { format: FORMAT, of, cluster }) => {
                Manifest { of, cluster, snapshots: BTreeMap::new(), is_complete: false }
            }
            Some(Line::Begin { format, .. }) => {
                return Err(format!("it has format {format}, and this version reads {FORMAT}"));
            }
            _ => return Err("its first line is missing".to_owned()),
        };
        for line in lines {
            manifest.is_complete = matches!(line, Line::End { snapshots } if snapshots == manifest.snapshots.len());
            if let Line::Snapshot(snapshot) = line {
                manifest.snapshots.insert(snapshot.name.clone(), snapshot);
            }
        }
        Ok(manifest)
    }
}

/// The finished JSON lines, and their length. The last one may lack its line break.
pub(super) fn read_lines<T: DeserializeOwned>(mut file: impl BufRead) -> io::Result<(Vec<T>, u64)> {
    let mut lines = Vec::new();
    let mut length = 0;
    loop {
        let mut line = Vec::new();
        let read = file.by_ref().take(LINE_MAX).read_until(b'\n', &mut line)? as u64;
        if read == 0 {
            return Ok((lines, length));
        }
        let damaged = |error| io::Error::other(format!("line {} is damaged: {error}", lines.len() + 1));
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
        let parsed = Some(line.trim_ascii()).filter(|line| !line.is_empty()).map(serde_json::from_slice::<T>);
        if matches!(parsed, Some(Err(_))) && !line.ends_with(b"\n") && read < LINE_MAX {
            return Ok((lines, length));
        }
        let parsed = parsed.transpose().map_err(damaged)?;
        lines.extend(parsed);
        length += read;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{prelude::*, test_runner::RngSeed};

    fn snapshot(path: &str) -> Snapshot {
        let name = Name { virtual_storage: "default".into(), path: path.into() };
        Snapshot { name, time: "2026-01-02T03:04:05Z".into(), bytes: 12, sha256: "ab12".into(), etag: None }
    }

    fn written(snapshots: &[Snapshot]) -> Vec<u8> {
        let of = Selection { path: None, all: true, virtual_storage: None };
        let mut lines = vec![Line::Begin { format: FORMAT, of, cluster: None }];
        lines.extend(snapshots.iter().cloned().map(Line::Snapshot));
        lines.push(Line::End { snapshots: snapshots.len() });
        lines.iter().flat_map(|line| (serde_json::to_string(line).unwrap() + "\n").into_bytes()).collect()
    }

    fn complete(bytes: &[u8]) -> Option<Vec<Snapshot>> {
        let manifest = Manifest::of(read_lines(bytes).ok()?.0).ok()?;
        manifest.is_complete.then(|| manifest.snapshots.into_values().collect())
    }

    #[test]
    fn a_manifest_may_have_a_byte_order_mark() {
        let bytes = ["\u{feff}".as_bytes(), &written(&[snapshot("a")])].concat();
        assert_eq!(complete(&bytes), Some(vec![snapshot("a")]));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 2_000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[test]
        fn a_damaged_manifest_is_refused_or_has_the_same_snapshots(path: String, offset: usize, bit in 0..8) {
            let snapshots = vec![snapshot(&path), snapshot(&format!("{path}2"))];
            let mut bytes = written(&snapshots);
            prop_assert_eq!(complete(&bytes), Some(snapshots.clone()));
            let offset = offset % bytes.len();
            prop_assert_eq!(complete(&bytes[..offset]).is_some(), offset == bytes.len() - 1);
            bytes[offset] ^= 1_u8 << bit;
            prop_assert!(complete(&bytes).is_none_or(|read| read == snapshots));
        }
    }
}
