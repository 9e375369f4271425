//! Adopting a database that Praefect created: no data is lost, and a database with an unexpected schema stays
//! unchanged.

use super::{praefect::Praefect, *};

pub(crate) const SCHEMA: &str = crate::postgres::PRAEFECT_SCHEMA;
pub(crate) const DATA: &str = include_str!("praefect_data.sql");

/// A database as Praefect left it.
pub(crate) async fn left_by_a_praefect() -> String {
    let url = cluster().database(false).await;
    let client = raw(&url).await;
    client.batch_execute(SCHEMA).await.unwrap();
    client.batch_execute(DATA).await.unwrap();
    url
}

/// Restores Praefect's notification function, as an upgrade of Praefect may.
pub(crate) async fn put_praefects_function_back(client: &tokio_postgres::Client) {
    let (_, made) = SCHEMA.split_once("CREATE FUNCTION notify_on_change()").unwrap();
    let (body, _) = made.split_once("END $$;").unwrap();
    client.batch_execute(&format!("CREATE OR REPLACE FUNCTION notify_on_change(){body}END $$;")).await.unwrap();
}

/// Receives what Praefect's caches are notified of: channel and payload. Ends with the client.
pub(crate) async fn listen_as_praefect(
    url: &str,
) -> (tokio_postgres::Client, tokio::sync::mpsc::UnboundedReceiver<(String, String)>) {
    let (listener, mut connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await.unwrap();
    let (received, receives) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(Ok(message)) = std::future::poll_fn(|context| connection.poll_message(context)).await {
            if let tokio_postgres::AsyncMessage::Notification(reported) = message {
                let _ = received.send((reported.channel().to_owned(), reported.payload().to_owned()));
            }
        }
    });
    listener.batch_execute("LISTEN repositories_updates; LISTEN storage_repositories_updates").await.unwrap();
    (listener, receives)
}

/// Creates, writes, replicates and deletes as Praefect does; its caches are notified about `path`.
pub(crate) async fn a_praefect_writes(url: &str, path: &str) {
    let (_listener, mut receives) = listen_as_praefect(url).await;
    let praefect = Praefect::new(url, "p1").await;
    let id = "SELECT repository_id, generation FROM repositories WHERE relative_path = $1";
    let row = praefect.client.query_one(id, &[&path]).await.unwrap();
    let (id, generation): (i64, i64) = (row.get(0), row.get(1));
    assert_eq!(praefect.increment(id, &["g1", "g2"]).await, super::praefect::Incremented::To(generation + 1));
    praefect.set_generation(id, "g3", path, generation + 1).await;
    praefect.create("v", "created and deleted", Some("g1"), &["g1", "g2"]).await;
    assert!(praefect.delete("v", "created and deleted").await.is_some());
    let mut reported = BTreeSet::new();
    let last = ("repositories_updates".to_owned(), "created and deleted");
    while !reported.iter().any(|(channel, about): &(String, String)| *channel == last.0 && about.contains(last.1)) {
        reported.insert(tokio::time::timeout(Duration::from_secs(10), receives.recv()).await.unwrap().unwrap());
    }
    assert!(reported.iter().any(|(channel, about)| channel == "storage_repositories_updates" && about.contains(path)));
}

/// All rows of Praefect's tables, in Praefect's columns.
async fn everything(url: &str) -> Vec<String> {
    let client = raw(url).await;
    let columns = [
        ("schema_migrations", "*"),
        ("hello_world", "*"),
        ("virtual_storages", "*"),
        ("node_status", "id, praefect_name, shard_name, node_name, last_contact_attempt_at, last_seen_active_at"),
        (
            "shard_primaries",
            "id, shard_name, node_name, elected_by_praefect, elected_at, read_only, demoted, \
             previous_writable_primary",
        ),
        ("repositories", "virtual_storage, relative_path, generation, \"primary\", repository_id, replica_path"),
        ("storage_repositories", "*"),
        ("repository_assignments", "*"),
        ("replication_queue_lock", "*"),
        ("replication_queue", "*"),
        ("replication_queue_job_lock", "*"),
        ("storage_cleanups", "*"),
    ];
    let mut all = Vec::new();
    for (table, columns) in columns {
        let sql = format!("SELECT row_to_json(x)::text FROM (SELECT {columns} FROM {table}) x ORDER BY 1");
        let rows = client.query(&sql, &[]).await.unwrap();
        assert!(!rows.is_empty(), "the fixture needs rows in every table, but {table} is empty");
        all.extend(rows.iter().map(|row| format!("{table} {}", row.get::<_, String>(0))));
    }
    all
}

/// Counts all named objects of the catalog, to show that nothing was changed.
async fn objects(url: &str) -> i64 {
    let sql = "SELECT (SELECT count(*) FROM pg_class) + (SELECT count(*) FROM pg_attribute) + (SELECT count(*) FROM pg_proc) \
               + (SELECT count(*) FROM pg_trigger) + (SELECT count(*) FROM pg_namespace)";
    raw(url).await.query_one(sql, &[]).await.unwrap().get(0)
}

#[tokio::test]
async fn a_praefects_database_is_adopted_without_loss() {
    let url = left_by_a_praefect().await;
    let before = everything(&url).await;
    let (one, two) = tokio::join!(
        PostgresStore::connect(&url, PostgresOptions::default()),
        PostgresStore::connect(&url, PostgresOptions::default())
    );
    let (store, _) = (one.unwrap(), two.unwrap());
    assert_eq!(everything(&url).await, before, "existing data is unchanged, including Praefect's list of migrations");
    assert_eq!(
        PostgresStore::connect(&url, PostgresOptions::default()).await.map(drop).map_err(|e| e.to_string()),
        Ok(())
    );
    store.settings_seed(&patient()).await.unwrap();
    assert_eq!(everything(&url).await, before);

    let facts = async |id| store.election_facts(&Target::Id(RepositoryId(id))).await.unwrap().unwrap().facts;
    let led = facts(1).await;
    assert_eq!((led.primary.clone(), led.generation), (Some(storage("g1")), Some(Generation(3))));
    let generations: Vec<_> = led.replicas.iter().map(|replica| replica.generation.0).collect();
    assert_eq!(generations, [3, 3, 2]);
    let history = store.primary_history(RepositoryId(1), 10).await.unwrap();
    let [first] = &history[..] else { panic!("{history:?}") };
    assert_eq!((Some(first.epoch), &first.current, &first.supervisor), (led.epoch, &Some(storage("g1")), &None));
    let (never, without, assigned) = (facts(2).await, facts(3).await, facts(4).await);
    assert_eq!((never.primary, never.epoch), (None, None), "a repository without a primary has no epoch");
    assert_eq!(without.generation, None);
    assert_eq!(assigned.assignments, storages(&["g2", "g3"]));
    let marked: Vec<_> = assigned.replicas.iter().filter(|r| r.marked).map(|r| r.storage.to_string()).collect();
    assert_eq!(marked, ["g1"], "a pending deletion job became a mark");
    let epochs: BTreeSet<_> = [led.epoch, without.epoch, assigned.epoch].into_iter().flatten().collect();
    assert_eq!(epochs.len(), 3, "every primary has an epoch of its own");

    // Writes count at once, under the epoch that the recorded primary received.
    let fence = Fence { epoch: led.epoch.unwrap(), primary: storage("g1") };
    let written = store.generation_increment(RepositoryId(1), Some(&fence), &set(&["g1", "g2"])).await.unwrap();
    assert_eq!(written, Outcome::Done(Generation(4)));
    let next = store.repository_create(&new_repository("new", Some("g1"))).await.unwrap();
    let Outcome::Done(next) = next else { panic!("{next:?}") };
    assert_eq!(next.repository, RepositoryId(5), "its ids continue");
}

#[tokio::test]
async fn a_praefects_caches_still_get_notifications() {
    let url = left_by_a_praefect().await;
    let store = connect(&url).await;
    let seeded = store.settings_seed(&Settings::of(Profile::Default)).await.unwrap();
    assert!(seeded.settings.praefect_notifications, "although the default is not to notify");
    let silent = Settings::of(Profile::Default);
    let updated = store.settings_update(&silent).await.unwrap();
    assert!(!updated.settings.praefect_notifications, "until an operator changes it");
    let alone = connect(&cluster().database(true).await).await;
    assert!(!alone.settings_seed(&silent).await.unwrap().settings.praefect_notifications);
}

/// An upgrade of Praefect may run its old migrations again, which replace the function and keep the triggers.
#[tokio::test]
async fn praefects_notification_function_may_be_restored() {
    let url = left_by_a_praefect().await;
    let store = connect(&url).await;
    store.settings_seed(&Settings::of(Profile::Praefect)).await.unwrap();
    a_praefect_writes(&url, "led").await;
    put_praefects_function_back(&raw(&url).await).await;
    a_praefect_writes(&url, "led").await;
}

/// Monitoring tools add views, tables and types to the same schema.
#[tokio::test]
async fn objects_of_extensions_are_ignored() {
    let url = left_by_a_praefect().await;
    let client = raw(&url).await;
    let brought = "CREATE TABLE statements_reset (at timestamptz);
                   CREATE VIEW pg_stat_statements AS SELECT now() AS at;
                   CREATE TYPE statement_kind AS ENUM ('top', 'nested')";
    client.batch_execute(brought).await.unwrap();
    let refused = PostgresStore::connect(&url, PostgresOptions::default()).await.unwrap_err();
    let unknown = ["pg_stat_statements is unknown", "statement_kind is unknown", "statements_reset is unknown"];
    assert_eq!(refused.kind(), &StoreErrorKind::SchemaDiffers(unknown.map(str::to_owned).to_vec()));
    let owned = "ALTER EXTENSION plpgsql ADD TABLE statements_reset;
                 ALTER EXTENSION plpgsql ADD VIEW pg_stat_statements;
                 ALTER EXTENSION plpgsql ADD TYPE statement_kind";
    client.batch_execute(owned).await.unwrap();
    connect(&url).await;
}

#[tokio::test]
async fn a_database_that_differs_is_refused_unchanged_with_every_difference() {
    let url = left_by_a_praefect().await;
    raw(&url)
        .await
        .batch_execute(
            "ALTER TABLE storage_repositories DROP COLUMN verified_at;
             ALTER TABLE shard_primaries ALTER COLUMN elected_by_praefect TYPE text, ALTER COLUMN demoted DROP DEFAULT;
             ALTER TABLE repository_assignments ALTER COLUMN repository_id DROP NOT NULL;
             ALTER TABLE repositories ADD COLUMN object_format text;
             DROP INDEX delete_replica_unique_index;
             DROP INDEX repository_lookup_index CASCADE;
             ALTER TABLE storage_repositories DROP CONSTRAINT storage_repositories_repository_id_fkey;
             ALTER TABLE storage_repositories ADD FOREIGN KEY (repository_id) REFERENCES repositories ON DELETE SET NULL;
             ALTER TABLE replication_queue ADD CHECK (attempt < 4);
             CREATE UNIQUE INDEX one_each ON storage_cleanups (storage);
             CREATE INDEX harmless ON storage_cleanups (storage);
             DROP INDEX replication_queue_target_index;
             CREATE INDEX replication_queue_target_index ON replication_queue
                 ((job ->> 'virtual_storage'), (job ->> 'relative_path'), (job ->> 'target_node_storage'), (job ->> 'change'))
                 WHERE state NOT IN ('completed', 'dead');
             ALTER TYPE replication_job_state ADD VALUE 'acknowledged';
             DROP VIEW repository_generations;
             DROP TRIGGER notify_on_insert ON storage_repositories;
             ALTER TABLE repositories DISABLE TRIGGER notify_on_delete;
             DROP TABLE hello_world;
             CREATE TABLE partitions (id bigint)",
        )
        .await
        .unwrap();
    let before = objects(&url).await;
    let refused = PostgresStore::connect(&url, PostgresOptions::default()).await.unwrap_err();
    assert_eq!(objects(&url).await, before, "nothing was changed");
    let StoreErrorKind::SchemaDiffers(differences) = refused.kind() else { panic!("{refused}") };
    let expected = [
        "hello_world is missing",
        "partitions is unknown",
        "replication_job_state: itself is an enumeration of ready, in_progress, completed, cancelled, failed, dead, \
         acknowledged, not an enumeration of ready, in_progress, completed, cancelled, failed, dead",
        "replication_queue: check CHECK ((attempt < 4)) is unknown (there)",
        "replication_queue: index delete_replica_unique_index is missing (unique btree \
         (job ->> 'virtual_storage'::text), (job ->> 'relative_path'::text), for cancelled change completed dead \
         delete_replica job state)",
        "replication_queue: index replication_queue_target_index is plain btree (job ->> 'virtual_storage'::text), \
         (job ->> 'relative_path'::text), (job ->> 'target_node_storage'::text), (job ->> 'change'::text), for \
         completed dead state, not plain btree (job ->> 'virtual_storage'::text), (job ->> 'relative_path'::text), \
         (job ->> 'target_node_storage'::text), (job ->> 'change'::text), for cancelled completed dead state",
        "repositories: column object_format is unknown (text)",
        "repositories: index repository_lookup_index is missing (unique btree virtual_storage, relative_path)",
        "repositories: trigger notify_on_delete is after delete, disabled, not after delete",
        "repository_assignments: column repository_id is bigint, not bigint, not null",
        "repository_assignments: foreign key FOREIGN KEY (virtual_storage, relative_path) REFERENCES \
         repositories(virtual_storage, relative_path) ON UPDATE CASCADE ON DELETE CASCADE is missing (there)",
        "repository_generations is missing",
        "shard_primaries: column demoted is boolean, not null, not boolean, not null, default false",
        "shard_primaries: column elected_by_praefect is text, not null, not character varying(255), not null",
        "storage_cleanups: index one_each is unknown (unique btree storage)",
        "storage_repositories: column verified_at is missing (timestamp with time zone)",
        "storage_repositories: foreign key FOREIGN KEY (repository_id) REFERENCES repositories(repository_id) \
         ON DELETE CASCADE is missing (there)",
        "storage_repositories: foreign key FOREIGN KEY (repository_id) REFERENCES repositories(repository_id) \
         ON DELETE SET NULL is unknown (there)",
        "storage_repositories: index verification_queue is missing (plain btree verified_at nulls first, for \
         verification_leased_until)",
        "storage_repositories: trigger notify_on_insert is missing (after insert)",
    ];
    assert_eq!(differences, &expected, "{differences:#?}");
    let text = refused.to_string();
    assert!(expected.iter().all(|difference| text.contains(difference)), "{text}");
    let forbidden = PostgresOptions { migrate: false, ..PostgresOptions::default() };
    let outstanding = PostgresStore::connect(&url, forbidden).await.unwrap_err();
    assert!(matches!(outstanding.kind(), StoreErrorKind::NotMigrated(_)), "{outstanding}");
}

/// Views are compared by their results, because their texts may differ. Here one limit of each is changed by the
/// smallest step.
#[tokio::test]
async fn a_view_with_another_definition_is_refused_by_name() {
    for (view, from, to, reported) in [
        ("healthy_storages", "'00:00:10'", "'00:00:11'", "returns other rows than in releases 15.0 to 18.9"),
        ("healthy_storages", "'00:01:00'", "'00:00:59'", "returns other rows than in releases 15.0 to 18.9"),
        ("healthy_storages", "ceil(", "floor(", "returns other rows than in releases 15.0 to 18.9"),
        ("healthy_storages", "ceil(", "public.half(", "cannot be created on the tables of releases 15.0 to 18.9"),
        ("repository_generations", "max(", "min(", "returns other rows than in releases 15.0 to 18.9"),
        ("valid_primaries", "'cancelled'", "'failed'", "returns other rows than in releases 15.0 to 18.9"),
        (
            "valid_primaries",
            "sr.generation = r.generation",
            "sr.generation >= 0",
            "returns other rows than in releases 15.0 to 18.9",
        ),
        ("valid_primaries", "o.assigned", "false", "returns other rows than in releases 15.0 to 18.9"),
    ] {
        let url = left_by_a_praefect().await;
        let client = raw(&url).await;
        let text = format!("SELECT pg_get_viewdef('{view}'::regclass)");
        let before: String = client.query_one(&text, &[]).await.unwrap().get(0);
        assert!(before.contains(from), "{view}: {before}");
        // A function in another schema, which the comparison's tables do not see.
        let half = "CREATE FUNCTION half(x numeric) RETURNS numeric LANGUAGE sql AS 'SELECT ceil(x)'";
        client.batch_execute(half).await.unwrap();
        client.batch_execute(&format!("CREATE OR REPLACE VIEW {view} AS {}", before.replace(from, to))).await.unwrap();
        let (changed, objects_before): (String, i64) =
            (client.query_one(&text, &[]).await.unwrap().get(0), objects(&url).await);
        let refused = PostgresStore::connect(&url, PostgresOptions::default()).await.unwrap_err();
        let expected = StoreErrorKind::SchemaDiffers(vec![format!("{view}: {reported}")]);
        assert_eq!(refused.kind(), &expected, "{from} to {to}");
        assert_eq!(client.query_one(&text, &[]).await.unwrap().get::<_, String>(0), changed);
        assert_eq!(objects(&url).await, objects_before, "nothing was changed");
    }
}

#[tokio::test]
async fn a_database_with_another_applications_tables_is_not_adopted() {
    let url = cluster().database(false).await;
    raw(&url).await.batch_execute("CREATE TABLE orders (id bigint)").await.unwrap();
    connect(&url).await;
    let url = cluster().database(false).await;
    raw(&url)
        .await
        .batch_execute("CREATE TABLE node_status (id bigint); CREATE TABLE shard_primaries (id bigint)")
        .await
        .unwrap();
    let refused = PostgresStore::connect(&url, PostgresOptions::default()).await.unwrap_err();
    assert!(matches!(refused.kind(), StoreErrorKind::SchemaDiffers(_)), "{refused}");
}

/// Runs each of Praefect's statements, unchanged, on the adopted database.
#[tokio::test]
async fn praefects_statements_work_after_the_adoption() {
    use super::praefect::Incremented;
    let url = left_by_a_praefect().await;
    let store = connect(&url).await;
    store.settings_seed(&Settings::of(Profile::Praefect)).await.unwrap();
    let praefect = Praefect::new(&url, "p1").await;
    praefect.client.batch_execute("DELETE FROM node_status").await.unwrap();
    praefect.round("v", &[("g3", false), ("g2", true), ("g1", false)]).await;
    let facts = async |id| store.election_facts(&Target::Id(RepositoryId(id))).await.unwrap().unwrap().facts;

    let before = facts(1).await;
    let elected = praefect.primary(1).await.unwrap();
    assert_eq!(elected, (Some("g2".into()), Some("g1".into())));
    let after = facts(1).await;
    assert_eq!(after.primary, Some(storage("g2")));
    assert!(after.epoch > before.epoch, "{:?} after {:?}", after.epoch, before.epoch);
    let history = store.primary_history(RepositoryId(1), 10).await.unwrap();
    assert_eq!((Some(history[0].epoch), &history[0].previous), (after.epoch, &Some(storage("g1"))));
    assert_eq!((&history[0].supervisor, &history[0].why), (&None, &None), "a foreign change has no decision");
    assert_eq!(praefect.primary(1).await.unwrap(), (Some("g2".into()), Some("g2".into())));
    assert_eq!(facts(1).await.epoch, after.epoch, "a steady lookup takes no epoch");
    assert_eq!(praefect.primary(99).await, None);

    let moved = async |id, before: i64| facts(id).await.facts_version.0 > before;
    let version = after.facts_version.0;
    assert_eq!(praefect.increment(1, &["g2", "g1", "g3"]).await, Incremented::To(4));
    assert!(moved(1, version).await, "an increment moves the facts");
    assert_eq!(praefect.increment(1, &["g3"]).await, Incremented::WriteToOutdatedNodes);
    assert_eq!(praefect.increment(99, &["g3"]).await, Incremented::NotFound);
    let version = facts(1).await.facts_version.0;
    praefect.set_generation(1, "g3", "led", 6).await;
    assert!(moved(1, version).await && facts(1).await.generation == Some(Generation(6)));
    praefect.set_generation(1, "g3", "led", 2).await;
    assert_eq!(facts(1).await.generation, Some(Generation(6)), "the generation is never lowered");
    praefect.set_generation(99, "g3", "led", 2).await;
    assert!(praefect.authoritative("v", "led", "g1").await);
    assert!(!praefect.authoritative("v", "unknown", "g1").await);
    let now = facts(1).await;
    let current: Vec<_> = now.replicas.iter().filter(|r| Some(r.generation) == now.generation).collect();
    assert_eq!((now.generation, current.len(), &current[0].storage), (Some(Generation(7)), 1, &storage("g1")));

    let id = praefect.create("v", "created", Some("g1"), &["g1", "g2"]).await;
    let created = facts(id).await;
    assert!(created.epoch > after.epoch && created.primary == Some(storage("g1")));
    praefect.assign(id, "g3").await;
    assert_eq!(facts(id).await.assignments, storages(&["g1", "g2", "g3"]));
    praefect.delete_replica_later(id, "g2").await;
    assert!(facts(id).await.replicas.iter().any(|r| r.storage == storage("g2") && r.marked));
    assert_eq!(praefect.primary(id).await.unwrap().0, Some("g1".into()), "the only healthy one is to be deleted");
    praefect.replica_deleted(id).await;
    assert!(facts(id).await.replicas.iter().all(|r| r.storage != storage("g2")));
    assert_eq!(praefect.delete("v", "created").await, Some(vec!["g1".to_owned()]));
    assert_eq!(praefect.delete("v", "created").await, None);
    assert_eq!(store.election_facts(&Target::Id(RepositoryId(id))).await.unwrap(), None);
}
