//! Blobs in an embedded database, by the number of their repository and their key.

use crate::proto::Blob;
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use std::{error::Error, path::Path, sync::Arc};
use tonic::Status;

const BLOBS: TableDefinition<(i64, &str), &[u8]> = TableDefinition::new("blobs");

pub struct Store(Arc<Database>);

impl Store {
    pub async fn open(path: &Path) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let store = Self(Arc::new(Database::create(path)?));
        // Creates the table.
        store.write(0, false, Vec::new()).await?;
        Ok(store)
    }

    /// Stores a blob, or replaces it.
    pub async fn put(&self, repository: i64, blob: Blob) -> Result<(), Status> {
        self.write(repository, false, vec![blob]).await
    }

    /// Replaces all blobs of a repository at once.
    pub async fn replace(&self, repository: i64, blobs: Vec<Blob>) -> Result<(), Status> {
        self.write(repository, true, blobs).await
    }

    /// Returns when the change is on disk.
    async fn write(&self, repository: i64, replaces: bool, blobs: Vec<Blob>) -> Result<(), Status> {
        let database = Arc::clone(&self.0);
        let written = tokio::task::spawn_blocking(move || {
            let transaction = database.begin_write()?;
            {
                let mut table = transaction.open_table(BLOBS)?;
                if replaces {
                    table.retain_in((repository, "")..(repository + 1, ""), |_, _| false)?;
                }
                for blob in &blobs {
                    table.insert((repository, &*blob.key), &*blob.data)?;
                }
            }
            Ok(transaction.commit()?)
        });
        written.await.map_err(failed)?.map_err(|error: redb::Error| failed(error))
    }

    pub fn get(&self, repository: i64, key: &str) -> Result<Option<Blob>, Status> {
        let table = self.0.begin_read().map_err(failed)?.open_table(BLOBS).map_err(failed)?;
        let found = table.get((repository, key)).map_err(failed)?;
        Ok(found.map(|data| Blob { key: key.to_owned(), data: data.value().to_owned() }))
    }

    pub fn list(&self, repository: i64) -> Result<Vec<Blob>, Status> {
        let table = self.0.begin_read().map_err(failed)?.open_table(BLOBS).map_err(failed)?;
        let blobs = table.range((repository, "")..(repository + 1, "")).map_err(failed)?.map(|entry| {
            let (key, data) = entry.map_err(failed)?;
            Ok(Blob { key: key.value().1.to_owned(), data: data.value().to_owned() })
        });
        blobs.collect()
    }
}

fn failed(error: impl Error) -> Status {
    Status::unavailable(error.to_string())
}
