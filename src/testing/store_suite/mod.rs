//! Tests of the requirements for a store, for any implementation.
//!
//! Each test gets a store on a newly migrated, empty database and panics if a requirement is not met. All times come
//! from the database's clock. To test time limits, a test sets short ones and polls the ages that the store reports
//! until a deadline, so it works on a real database and on a paused clock.
//!
//! ```no_run
//! # use quorate::{store::{Store, memory::MemoryStore}, testing::store_suite};
//! # use std::sync::Arc;
//! # async fn test() {
//! store_suite::run_all(&|| Box::pin(async { Arc::new(MemoryStore::default()) as Arc<dyn Store> })).await;
//! # }
//! ```

// The single tests. Each is public for programs that run it alone.
#[doc(hidden)]
pub mod access;
#[doc(hidden)]
pub mod assignments;
#[doc(hidden)]
pub mod authoritative;
#[doc(hidden)]
pub mod bulk_failover;
#[doc(hidden)]
pub mod cas;
#[doc(hidden)]
pub mod catalog;
#[doc(hidden)]
pub mod census;
#[doc(hidden)]
pub mod changes;
#[doc(hidden)]
pub mod copies;
#[doc(hidden)]
pub mod epoch_logs;
#[doc(hidden)]
pub mod eras;
#[doc(hidden)]
pub mod facts;
#[doc(hidden)]
pub mod fences;
#[doc(hidden)]
pub mod foreign;
#[doc(hidden)]
pub mod forgotten;
#[doc(hidden)]
pub mod generations;
#[doc(hidden)]
pub mod history;
#[doc(hidden)]
pub mod inspection;
#[doc(hidden)]
pub mod listing;
#[doc(hidden)]
pub mod lookups;
#[doc(hidden)]
pub mod operations;
#[doc(hidden)]
pub mod primary_changes;
#[doc(hidden)]
pub mod quorum;
#[doc(hidden)]
pub mod replicas;
#[doc(hidden)]
pub mod replication;
#[doc(hidden)]
pub mod replication_claims;
#[doc(hidden)]
pub mod repositories;
#[doc(hidden)]
pub mod settings;
#[doc(hidden)]
pub mod shards;
#[doc(hidden)]
pub mod supervisors;
#[doc(hidden)]
pub mod votes;
mod world;

#[doc(hidden)]
pub use crate::renamed::store_suite::*;
pub use foreign::Foreign;

use crate::{
    rules::ids::RepositoryId,
    store::{Outcome, Store},
};
use futures_util::future::{BoxFuture, LocalBoxFuture};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// Time limit for one test, so that a hanging one does not block the others.
const STORY_DEADLINE: Duration = Duration::from_secs(120);

/// A test of one requirement.
#[derive(Clone, Copy)]
pub struct Story {
    /// File and name of the test.
    pub name: &'static str,
    /// Runs the test on a store with an empty database; panics on failure.
    pub tell: fn(Arc<dyn Store>) -> LocalBoxFuture<'static, ()>,
}

macro_rules! stories {
    ($($file:ident: $($name:ident),+;)+) => {
        /// All tests that need only the store traits.
        #[must_use]
        pub fn stories() -> Vec<Story> {
            vec![$($(Story {
                name: concat!(stringify!($file), "::", stringify!($name)),
                tell: |store| Box::pin($file::$name(store)),
            }),+),+]
        }
    };
}

stories! {
    settings: first_start_seeds, update_raises_the_revision, running_supervisors_learn_the_revision,
        an_update_is_told;
    supervisors: incarnations_are_never_reused, registering_makes_rows_for_the_watched_nodes,
        a_lapse_is_a_death, a_removed_supervisor_is_gone, who_abstains_counts_for_nothing_and_that_is_told, a_penalty_is_raised_once_for_all_who_saw_the_deposition, the_newer_process_wins, stop_removes_row_and_votes,
        two_hosts_do_not_take_turns, a_predecessor_takes_no_name_back, a_lost_registration_is_found_again,
        a_registration_that_lands_late_supersedes_nobody, coming_back_as_oneself_is_no_takeover, a_dead_holder_is_no_obstacle,
        a_race_of_registrations_has_one_winner, watching_others_keeps_the_votes_of_those_that_stay,
        f23_two_processes_of_one_name_write_at_once;
    votes: each_opinion_stamps_what_it_should, d27_an_old_incarnation_writes_nothing,
        d27_an_old_batch_changes_nothing, a_new_incarnation_starts_its_batches_anew, batches_in_any_order,
        votes_die_with_their_incarnation, changes_are_counted, an_unwatched_node_can_be_voted_on,
        supervisors_do_not_touch_each_others_votes;
    facts: the_incumbent_is_as_the_facts_have_it, unknown_repositories_have_none, id_and_path_find_the_same,
        votes_are_those_about_the_replicas,
        members_are_read_under_half_only, storages_show_in_facts, assignments_show_in_facts,
        reading_changes_nothing, everything_a_decision_rests_on_raises_the_version, time_is_the_databases;
    cas: an_election_is_committed, a_demotion_is_committed, d25_expectations_are_null_safe,
        d03_what_moved_is_not_elected, another_era_loses, d04_old_facts_lose, facts_of_the_future_lose,
        a_strangers_proposal_loses, a_superseded_proposal_loses, a_lapsed_proposal_loses,
        under_half_anybody_may_propose, d23_the_same_decision_wins_again, a_race_has_one_winner,
        epochs_are_cluster_wide, an_unknown_repository_loses;
    bulk_failover: facts_are_what_single_reads_find, a_walk_goes_in_order_and_in_steps, a_batch_commits_what_singles_would,
        d03_what_moved_is_left_out, d04_old_facts_win_nothing, who_may_not_propose_wins_nothing,
        d23_the_same_batch_wins_again, a_planned_move_wins_against_writes, a_race_of_batches_changes_each_once, a_batch_is_told;
    repositories: creating_records_everything, a_path_belongs_to_one, an_id_belongs_to_one,
        an_id_asked_for_is_not_given_again, d14_a_repository_made_again_is_another,
        d14_facts_of_the_one_before_fit_no_other, deleting_answers_what_was_there,
        renaming_keeps_the_replicas, the_unknown_is_not_found;
    generations: only_current_replicas_move, a_copy_raises_its_replica, an_outdated_primary_acknowledges_nothing,
        the_primary_must_have_acknowledged, strangers_do_not_count, racing_increments_all_count,
        setting_raises_but_never_lowers_the_repository, setting_makes_the_row, setting_what_is_so_already_moves_nothing,
        an_unknown_repository_gets_no_records, a_secondary_that_missed_the_first_of_two_stays_behind,
        who_is_consistent_shows_in_facts;
    copies: each_write_has_its_result, outdated_replicas_are_no_copies, assigned_storages_determine_the_majority,
        several_writes_of_all_replicas_count_one_after_the_other;
    quorum: a_write_needs_what_the_rule_says, a_learner_has_no_row_until_a_copy_is_complete,
        only_a_repository_without_writes_is_discarded, an_urgent_replica_goes_first_and_beyond_the_limits,
        pauses_can_be_ended, unfinished_copies_are_listed;
    fences: d01_a_stale_write_is_not_acknowledged, stale_fences_change_nothing, the_fence_names_the_primary_too,
        an_unfenced_form_is_refused, praefect_has_the_unfenced_forms, a_demoted_repository_admits_nobody;
    replicas: a_mark_shows_in_facts, the_primary_is_not_marked, one_mark_at_a_time, marking_twice_is_done_once,
        deleting_completes_the_mark, the_primary_is_not_deleted, deleting_touches_nothing_else;
    authoritative: it_becomes_primary_and_the_only_current_one, it_makes_the_row, moved_facts_refuse_it,
        it_needs_no_current_primary, it_is_not_to_be_deleted_any_more;
    assignments: replaced_as_a_whole, moved_facts_refuse_them, none_is_allowed;
    census: no_repositories_no_rows, a_deleted_repository_is_not_counted, without_a_healthy_replica_it_is_counted,
        a_healthy_current_one_is_enough, only_outdated_ones_healthy_is_counted,
        unassigned_but_current_and_healthy_is_not_counted, a_replica_to_be_deleted_leads_nothing, two_are_counted,
        counted_by_virtual_storage_and_primary, storages_are_recorded_with_what_is_on_them;
    shards: a_virtual_storage_begins_without_a_row, its_primary_is_elected_under_an_epoch_of_the_one_sequence,
        a_demoted_primary_can_be_elected_again, its_expectations_are_null_safe, whoever_may_not_change_it_does_not,
        its_same_decision_wins_again, its_race_has_one_winner, lags_are_summed_over_all_repositories,
        what_an_election_of_it_rests_on_is_read_together;
    changes: those_on_the_latest_generation_are_up_to_date, the_unknown_has_nobody_up_to_date,
        a_poller_is_told_when_the_set_changes, a_write_that_all_acknowledged_is_told_to_nobody,
        two_pollers_do_not_disturb_each_other, d20_very_many_changes_are_told_as_one, a_listener_hears_what_pollers_read,
        a_suspicion_is_heard_by_those_who_listen_and_stored_nowhere;
    lookups: whatever_unfits_a_primary_is_told, what_leaves_a_primary_fit_is_told_to_nobody,
        d15_what_an_operator_does_to_a_primary_is_told;
    eras: what_was_given_is_the_last_epoch, d13_an_era_is_above_all_that_is_known,
        d13_two_who_repair_at_one_time_begin_one_era,
        d13_a_new_era_is_told_and_leaves_the_decisions_of_the_old_one_behind;
    forgotten: the_latest_outdated_replica_is_told, only_replicas_with_a_forgotten_write_are_up_to_date,
        a_forgotten_election_gets_a_new_epoch, what_the_database_knows_changes_nothing;
    epoch_logs: a_record_is_replaced_only_if_it_is_the_one_seen, lost_replicas_are_neither_elected_nor_read_from,
        a_late_supervisor_takes_no_repaired_replica_away, very_many_replicas_are_lost_in_batches,
        a_loss_is_told;
    replication: outdated_and_missing_replicas_are_queued, one_repository_can_be_scanned, only_hosts_get_data,
        changed_assignments_are_reported,
        replicas_without_a_source_or_a_future_are_not_queued, a_copy_is_recorded_and_reported, a_copy_lowers_nothing,
        a_copy_under_another_primary_does_not_count, no_primary_is_needed, the_queue_follows_its_repositories,
        a_node_that_lost_its_data_has_no_copies, praefect_has_a_queue;
    replication_claims: the_most_endangered_come_first, a_race_of_claims_gives_each_replica_once,
        a_superseded_supervisor_claims_nothing, an_expired_claim_is_free_again, a_renewed_claim_lasts,
        limits_per_node_hold_across_supervisors, unreachable_nodes_are_left_out,
        many_without_a_reachable_source_hide_no_others, a_failure_pauses;
    history: newest_first_and_no_more_than_asked, it_says_who_and_why, a_creation_is_in_it, an_operator_is_in_it;
    primary_changes: each_is_read_once_from_any_position, a_bulk_failover_is_in_them, a_path_is_the_current_one,
        a_deletion_is_in_them, another_database_is_a_gap;
    listing: each_repository_is_listed_once_in_order, a_list_agrees_with_the_facts;
    inspection: reasons_of_votes_belong_to_a_registration, details_contain_versions_and_storages,
        repositories_are_grouped_by_their_up_to_date_replicas, recent_changes_are_summed_up;
    operations: an_operation_is_recorded_once, a_pause_stops_failovers_and_no_planned_change,
        a_limited_drain_ends_by_itself, names_of_cluster_and_zones_are_kept, each_verdict_is_recorded_once,
        records_of_repositories_hide_no_operation;
    catalog: an_index_follows_each_change, repositories_are_found_by_path, many_repositories_are_added_at_once;
    access: demands_of_routers_outlast_their_supervisors, states_follow_assignments_marks_and_outdated_replicas;
}

/// Runs all tests. `make` returns a store on an empty database for each.
pub async fn run_all(make: &impl Fn() -> BoxFuture<'static, Arc<dyn Store>>) {
    for story in stories() {
        run(&story, make().await).await;
    }
}

/// Runs one test. Skips those of optional methods that the store lacks: of `epoch_logs` without an
/// [`epoch_log_store`](crate::store::HealthStore::epoch_log_store), of `inspection` without an
/// [`inspection_store`](crate::store::HealthStore::inspection_store), of `operations` without an
/// [`operation_store`](crate::store::HealthStore::operation_store), of `catalog` without
/// [`repositories_changed`](crate::store::InspectionStore::repositories_changed), of `access` without
/// [`write_demand_set`](crate::store::OperationStore::write_demand_set), of `replication` and `replication_claims` without a
/// [`replication_store`](crate::store::RepositoryStore::replication_store), of `quorum` without
/// [`repository_discard`](crate::store::RepositoryStore::repository_discard), and those of
/// [`primary_changes`](crate::store::ElectionStore::primary_changes),
/// [`repositories_page`](crate::store::RepositoryStore::repositories_page) and
/// [`writes_acknowledge`](crate::store::RepositoryStore::writes_acknowledge).
pub async fn run(story: &Story, store: Arc<dyn Store>) {
    let is_missing = match story.name.split("::").next() {
        Some("replication" | "replication_claims") => store.replication_store().is_none(),
        Some("copies") => matches!(store.writes_acknowledge(&[]).await, Ok(None)),
        Some("quorum") => !matches!(store.repository_discard(RepositoryId(0)).await, Ok(Outcome::NotFound)),
        Some("inspection") => store.inspection_store().is_none(),
        Some("operations") => store.operation_store().is_none(),
        Some("access") => match store.operation_store().filter(|_| store.inspection_store().is_some()) {
            Some(operations) => {
                matches!(operations.write_demand_set(None, &BTreeSet::new()).await, Ok(false))
            }
            None => true,
        },
        Some("epoch_logs") => store.epoch_log_store().is_none(),
        Some("catalog") => match store.inspection_store() {
            Some(inspection) => matches!(inspection.repositories_changed(None).await, Ok(None)),
            None => true,
        },
        Some("primary_changes") => matches!(store.primary_changes(None, 1).await, Ok(None)),
        Some("listing") => {
            matches!(store.repositories_page(&world::virtual_storage("v"), None, 1).await, Ok(None))
        }
        _ => false,
    };
    if is_missing {
        return;
    }
    run_bounded(story.name, (story.tell)(store)).await;
}

async fn run_bounded(name: &str, story: LocalBoxFuture<'static, ()>) {
    // The test harness shows this only for failed tests.
    eprintln!("story: {name}");
    let ended = tokio::time::timeout(STORY_DEADLINE, story).await;
    assert!(ended.is_ok(), "the story {name} did not end within {STORY_DEADLINE:?}");
}
