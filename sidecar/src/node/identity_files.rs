//! The files of [`Identity`](super::identity::Identity). Each is CBOR after its checksum. Every function blocks.
//!
//! | file | contents | written |
//! |---|---|---|
//! | `lineage` | [`Stamped`] | twice a second, in place: one sector is written atomically, and needs no free space |
//! | `cluster` | [`ClusterMemory`] | when it changes |
//! | `recovery` | [`Seal`] | when `quorate recover` fences and releases the node |

use crate::protocol::tenancy::Stamped;
use quorate::rules::{
    epoch::Epoch,
    ids::{ClusterId, Storage},
    recovery::Seal,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};
use xxhash_rust::xxh3::xxh3_64;

const LINEAGE: &str = "lineage";
const CLUSTER: &str = "cluster";
const RECOVERY: &str = "recovery";
const SECTOR: usize = 512;

/// What shows that a database was restored, even while the nodes with the forgotten data are down.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClusterMemory {
    pub(super) cluster: Option<ClusterId>,
    /// The highest epoch that any node has accepted.
    pub(super) highest: Option<Epoch>,
    /// All sidecars of the virtual storage.
    pub(super) nodes: BTreeSet<Storage>,
    /// Those of the present nodes, by which a recovery finds the ones that only the lost database had.
    #[serde(default)]
    pub(super) addresses: BTreeMap<Storage, String>,
}

pub(super) struct Files {
    directory: PathBuf,
    /// Stays open, so that no stamp reaches another volume that is mounted in its place.
    lineage: Option<File>,
    /// As last read or written.
    pub(super) memory: ClusterMemory,
}

fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    ciborium::into_writer(value, &mut body).map_err(io::Error::other)?;
    body.resize(body.len().max(SECTOR - size_of::<u64>()), 0);
    Ok([&xxh3_64(&body).to_be_bytes(), &*body].concat())
}

fn read<T: DeserializeOwned>(file: &Path) -> io::Result<Option<T>> {
    let bytes = match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", file.display())))?,
    };
    let intact = bytes.split_first_chunk().filter(|(sum, body)| u64::from_be_bytes(**sum) == xxh3_64(body));
    let value = intact.and_then(|(_, body)| ciborium::from_reader(body).ok());
    value.map(Some).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged", file.display())))
}

impl Files {
    pub(super) fn open(directory: &Path) -> Self {
        let memory = read(&directory.join(CLUSTER)).unwrap_or_else(|error| {
            tracing::warn!(%error, "the sidecar has forgotten the other nodes, until a supervisor names them");
            None
        });
        Self { directory: directory.to_owned(), lineage: None, memory: memory.unwrap_or_default() }
    }

    /// Fails with [`io::ErrorKind::InvalidData`] if the file is damaged.
    pub(super) fn read_lineage(&self) -> io::Result<Option<Stamped>> {
        read(&self.directory.join(LINEAGE))
    }

    pub(super) fn write_lineage(&mut self, lineage: &Stamped) -> io::Result<()> {
        let bytes = encode(lineage)?;
        debug_assert_eq!(bytes.len(), SECTOR);
        if let Some(file) = &self.lineage {
            file.write_all_at(&bytes, 0)?;
            return file.sync_data();
        }
        self.lineage = Some(self.replace(LINEAGE, &bytes)?);
        Ok(())
    }

    pub(super) fn read_seal(&self) -> io::Result<Option<Seal>> {
        read(&self.directory.join(RECOVERY))
    }

    pub(super) fn write_seal(&mut self, seal: &Seal) -> io::Result<()> {
        // The nodes are the same in the new cluster, and those that are down must not be forgotten.
        self.replace(RECOVERY, &encode(seal)?)?;
        self.write_memory(ClusterMemory { cluster: Some(seal.cluster.clone()), highest: None, ..self.memory.clone() })
    }

    pub(super) fn write_memory(&mut self, memory: ClusterMemory) -> io::Result<()> {
        if memory != self.memory {
            self.replace(CLUSTER, &encode(&memory)?)?;
            self.memory = memory;
        }
        Ok(())
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<File> {
        let draft = self.directory.join(format!("{name}.new"));
        let mut file = File::create(&draft)?;
        file.write_all(bytes)?;
        file.sync_data()?;
        fs::rename(draft, self.directory.join(name))?;
        File::open(&self.directory)?.sync_all()?;
        Ok(file)
    }
}
