//! The tables that the store uses. `tests/stores/sqlite/schema.rs` compares them with the migrations.
//!
//! A `STRICT` table has only one type for 64-bit numbers and booleans, which `diesel print-schema` prints as `Integer`.
//! Here each column has the type of its values. Stamps are milliseconds since 1970.

diesel::table! {
    changes (id) {
        id -> BigInt,
        kind -> Text,
        key -> Text,
        at -> BigInt,
    }
}

diesel::table! {
    cluster_events (id) {
        id -> BigInt,
        kind -> Text,
        subject -> Text,
        state -> Text,
        details -> Text,
        at -> BigInt,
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
    counters (name) {
        name -> Text,
        value -> BigInt,
    }
}

diesel::table! {
    decisions (id) {
        id -> Text,
        at -> BigInt,
        supervisor -> Nullable<Text>,
        incarnation -> Nullable<BigInt>,
        kind -> Text,
        why -> Text,
        evidence -> Text,
    }
}

diesel::table! {
    deletions (id) {
        id -> BigInt,
        repository_id -> BigInt,
        virtual_storage -> Text,
        storage -> Text,
        relative_path -> Text,
        replica_path -> Nullable<Text>,
        erases -> Bool,
        epoch -> BigInt,
        due_at -> BigInt,
        done_at -> Nullable<BigInt>,
        error -> Nullable<Text>,
        attempts -> BigInt,
    }
}

diesel::table! {
    epoch_logs (virtual_storage, storage) {
        virtual_storage -> Text,
        storage -> Text,
        log -> Nullable<Text>,
        highest -> Nullable<BigInt>,
        recorded_at -> BigInt,
        inventory -> Nullable<Text>,
    }
}

diesel::table! {
    eras (era) {
        era -> BigInt,
        since -> BigInt,
        system_identifier -> Nullable<Text>,
        timeline -> Nullable<Text>,
        reason -> Text,
    }
}

diesel::table! {
    later_migrations (version) {
        version -> Text,
    }
}

diesel::table! {
    mover (single) {
        single -> BigInt,
        supervisor -> Text,
        at -> BigInt,
    }
}

diesel::table! {
    moves (id) {
        id -> BigInt,
        repository_id -> BigInt,
        virtual_storage -> Text,
        source -> Nullable<Text>,
        target -> Nullable<Text>,
        reason -> Text,
        rank -> BigInt,
        bytes -> BigInt,
        copies -> BigInt,
        stage -> Text,
        cancelled -> Bool,
        since -> BigInt,
    }
}

diesel::table! {
    node_status (id) {
        id -> BigInt,
        praefect_name -> Text,
        shard_name -> Text,
        node_name -> Text,
        last_contact_attempt_at -> Nullable<BigInt>,
        last_seen_active_at -> Nullable<BigInt>,
        verdict -> Nullable<Text>,
        incarnation -> Nullable<BigInt>,
        vote_number -> Nullable<BigInt>,
    }
}

diesel::table! {
    operations (id) {
        id -> Text,
        at -> BigInt,
        actor -> Text,
        supervisor -> Text,
        request -> Text,
        reason -> Text,
        result -> Nullable<Text>,
    }
}

diesel::table! {
    pauses (single) {
        single -> BigInt,
        until -> BigInt,
        actor -> Text,
        reason -> Text,
    }
}

diesel::table! {
    placement_settings (name) {
        name -> Text,
        value -> Text,
    }
}

diesel::table! {
    primary_changes (epoch) {
        epoch -> BigInt,
        repository_id -> BigInt,
        previous -> Nullable<Text>,
        current -> Nullable<Text>,
        decision -> Nullable<Text>,
        at -> BigInt,
    }
}

diesel::table! {
    replication_queue (id) {
        id -> BigInt,
        state -> Text,
        created_at -> BigInt,
        updated_at -> Nullable<BigInt>,
        attempt -> BigInt,
        lock_id -> Nullable<Text>,
        job -> Nullable<Text>,
        meta -> Nullable<Text>,
    }
}

diesel::table! {
    replication_queue_job_lock (job_id, lock_id) {
        job_id -> BigInt,
        lock_id -> Text,
        triggered_at -> BigInt,
    }
}

diesel::table! {
    replication_queue_lock (id) {
        id -> Text,
        acquired -> Bool,
    }
}

diesel::table! {
    replications (id) {
        id -> BigInt,
        repository_id -> BigInt,
        virtual_storage -> Text,
        target -> Text,
        copies -> BigInt,
        attempts -> BigInt,
        supervisor -> Nullable<Text>,
        incarnation -> Nullable<BigInt>,
        source -> Nullable<Text>,
        free_at -> Nullable<BigInt>,
        error -> Nullable<Text>,
        set_at -> Nullable<BigInt>,
        tries -> Integer,
        first_try -> Nullable<BigInt>,
    }
}

diesel::table! {
    repositories (repository_id) {
        virtual_storage -> Text,
        relative_path -> Text,
        generation -> Nullable<BigInt>,
        primary -> Nullable<Text>,
        repository_id -> BigInt,
        replica_path -> Nullable<Text>,
        primary_epoch -> Nullable<BigInt>,
        facts_version -> BigInt,
    }
}

diesel::table! {
    repository_assignments (virtual_storage, relative_path, storage) {
        virtual_storage -> Text,
        relative_path -> Text,
        storage -> Text,
        repository_id -> BigInt,
    }
}

diesel::table! {
    settings (id) {
        id -> BigInt,
        cluster_id -> Text,
        revision -> BigInt,
        profile -> Text,
        policy -> Text,
        expected_supervisors -> Nullable<BigInt>,
        voter_ttl_ms -> BigInt,
        vote_ttl_ms -> BigInt,
        decision_ttl_ms -> BigInt,
        without_candidate -> Text,
        praefect_notifications -> Bool,
    }
}

diesel::table! {
    shard_changes (epoch) {
        epoch -> BigInt,
        virtual_storage -> Text,
        previous -> Nullable<Text>,
        current -> Nullable<Text>,
        decision -> Nullable<Text>,
        at -> BigInt,
    }
}

diesel::table! {
    shard_primaries (id) {
        id -> BigInt,
        shard_name -> Text,
        node_name -> Text,
        elected_by_praefect -> Text,
        elected_at -> BigInt,
        read_only -> Bool,
        demoted -> Bool,
        previous_writable_primary -> Nullable<Text>,
        epoch -> Nullable<BigInt>,
    }
}

diesel::table! {
    sqlite_sequence (name) {
        name -> Text,
        seq -> BigInt,
    }
}

diesel::table! {
    storage_repositories (virtual_storage, relative_path, storage) {
        virtual_storage -> Text,
        relative_path -> Text,
        storage -> Text,
        generation -> BigInt,
        repository_id -> BigInt,
        verified_at -> Nullable<BigInt>,
        verification_leased_until -> Nullable<BigInt>,
    }
}

diesel::table! {
    storages (virtual_storage, storage) {
        virtual_storage -> Text,
        storage -> Text,
        priority -> BigInt,
        draining -> Bool,
        penalty_until -> Nullable<BigInt>,
        penalty_reason -> Nullable<Text>,
        penalised_at -> Nullable<BigInt>,
        draining_until -> Nullable<BigInt>,
    }
}

diesel::table! {
    stored_nodes (virtual_storage, storage) {
        virtual_storage -> Text,
        storage -> Text,
        address -> Nullable<Text>,
        state -> Text,
    }
}

diesel::table! {
    supervisors (name) {
        name -> Text,
        incarnation -> BigInt,
        registered_at -> BigInt,
        superseded_live_at -> Nullable<BigInt>,
        heartbeat_at -> BigInt,
        recused_since -> Nullable<BigInt>,
        recused_reason -> Nullable<Text>,
        version -> Nullable<Text>,
        address -> Nullable<Text>,
        process -> Nullable<Text>,
        attempt -> Nullable<BigInt>,
    }
}

diesel::table! {
    vote_reasons (supervisor, virtual_storage, storage) {
        supervisor -> Text,
        incarnation -> BigInt,
        virtual_storage -> Text,
        storage -> Text,
        reason -> Text,
    }
}

diesel::table! {
    write_demands (supervisor) {
        supervisor -> Text,
        quorums -> Text,
        at -> BigInt,
        stalls -> Nullable<Text>,
        stalls_at -> Nullable<BigInt>,
    }
}

diesel::joinable!(primary_changes -> decisions (decision));
diesel::joinable!(primary_changes -> repositories (repository_id));
diesel::joinable!(replications -> repositories (repository_id));
diesel::joinable!(shard_changes -> decisions (decision));

// Only the tables that meet: the code grows with the square of a list's length.
diesel::allow_tables_to_appear_in_same_query!(
    replication_queue,
    repositories,
    repository_assignments,
    settings,
    storage_repositories,
    storages
);
diesel::allow_tables_to_appear_in_same_query!(decisions, primary_changes, repositories);
diesel::allow_tables_to_appear_in_same_query!(decisions, shard_changes);
diesel::allow_tables_to_appear_in_same_query!(node_status, supervisors);
diesel::allow_tables_to_appear_in_same_query!(replication_queue, replication_queue_job_lock);
diesel::allow_tables_to_appear_in_same_query!(replications, repositories);
diesel::allow_tables_to_appear_in_same_query!(deletions, moves, repositories);
