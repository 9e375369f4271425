//! The tables that the store queries with the DSL; only functions and handwritten SQL use the others.
//! `tests/postgres/tests/conformance/schema.rs` compares them with the migrations.

#[derive(diesel::query_builder::QueryId, diesel::sql_types::SqlType)]
#[diesel(postgres_type(name = "xid8", schema = "pg_catalog"))]
#[allow(unreachable_pub, reason = "diesel makes the type of a column public")]
pub struct Xid8;

diesel::table! {
    cluster_events (id) {
        id -> Int8,
        kind -> Text,
        subject -> Text,
        state -> Text,
        details -> Text,
        at -> Timestamptz,
    }
}

diesel::table! {
    cluster_labels (label, virtual_storage, storage) {
        label -> Text,
        virtual_storage -> Text,
        storage -> Text,
        value -> Text,
    }
}

diesel::table! {
    decisions (id) {
        id -> Text,
        at -> Timestamptz,
        supervisor -> Text,
        incarnation -> Int8,
        kind -> Text,
        why -> Text,
        evidence -> Text,
    }
}

diesel::table! {
    deletions (id) {
        id -> Int8,
        repository_id -> Int8,
        virtual_storage -> Text,
        storage -> Text,
        relative_path -> Text,
        replica_path -> Nullable<Text>,
        erases -> Bool,
        epoch -> Int8,
        due_at -> Timestamptz,
        done_at -> Nullable<Timestamptz>,
        error -> Nullable<Text>,
        attempts -> Int4,
    }
}

diesel::table! {
    epoch_logs (virtual_storage, storage) {
        virtual_storage -> Text,
        storage -> Text,
        log -> Nullable<Text>,
        highest -> Nullable<Int8>,
        recorded_at -> Timestamptz,
        inventory -> Nullable<Text>,
    }
}

diesel::table! {
    mover (single) {
        single -> Bool,
        supervisor -> Text,
        at -> Timestamptz,
    }
}

diesel::table! {
    operations (id) {
        id -> Text,
        at -> Timestamptz,
        actor -> Text,
        supervisor -> Text,
        request -> Text,
        reason -> Text,
        result -> Nullable<Text>,
    }
}

diesel::table! {
    pauses (single) {
        single -> Bool,
        until -> Timestamptz,
        actor -> Text,
        reason -> Text,
    }
}

diesel::table! {
    use diesel::sql_types::*;
    use super::Xid8;

    primary_changes (epoch) {
        epoch -> Int8,
        repository_id -> Int8,
        previous -> Nullable<Text>,
        current -> Nullable<Text>,
        decision -> Nullable<Text>,
        at -> Timestamptz,
        xid -> Nullable<Xid8>,
    }
}

diesel::table! {
    replications (id) {
        id -> Int8,
        repository_id -> Int8,
        virtual_storage -> Text,
        target -> Text,
        copies -> Int8,
        attempts -> Int4,
        supervisor -> Nullable<Text>,
        incarnation -> Nullable<Int8>,
        source -> Nullable<Text>,
        job -> Nullable<Int8>,
        free_at -> Nullable<Timestamptz>,
        error -> Nullable<Text>,
        set_at -> Nullable<Timestamptz>,
        tries -> Int4,
        first_try -> Nullable<Timestamptz>,
    }
}

diesel::table! {
    repositories (repository_id) {
        virtual_storage -> Text,
        relative_path -> Text,
        generation -> Nullable<Int8>,
        primary -> Nullable<Text>,
        repository_id -> Int8,
        replica_path -> Nullable<Text>,
        primary_epoch -> Nullable<Int8>,
        facts_version -> Int8,
    }
}

diesel::table! {
    shard_changes (epoch) {
        epoch -> Int8,
        virtual_storage -> Text,
        previous -> Nullable<Text>,
        current -> Nullable<Text>,
        decision -> Nullable<Text>,
        at -> Timestamptz,
    }
}

diesel::table! {
    storages (virtual_storage, storage) {
        virtual_storage -> Text,
        storage -> Text,
        priority -> Int4,
        draining -> Bool,
        penalty_until -> Nullable<Timestamptz>,
        penalty_reason -> Nullable<Text>,
        penalised_at -> Nullable<Timestamptz>,
        draining_until -> Nullable<Timestamptz>,
    }
}

diesel::table! {
    write_demands (supervisor) {
        supervisor -> Text,
        quorums -> Text,
        at -> Timestamptz,
        stalls -> Nullable<Text>,
        stalls_at -> Nullable<Timestamptz>,
    }
}

diesel::joinable!(primary_changes -> decisions (decision));
diesel::joinable!(replications -> repositories (repository_id));
diesel::joinable!(shard_changes -> decisions (decision));

diesel::allow_tables_to_appear_in_same_query!(primary_changes, decisions);
diesel::allow_tables_to_appear_in_same_query!(replications, repositories);
diesel::allow_tables_to_appear_in_same_query!(shard_changes, decisions);
