use super::*;

const QUICK: Duration = Duration::from_millis(1);
/// The scan of a large virtual storage.
const SLOW: Duration = Duration::from_secs(10);

fn at(ms: u64) -> Timestamp {
    Timestamp(Duration::from_millis(ms))
}
fn vs() -> VirtualStorage {
    VirtualStorage::new("v").unwrap()
}
fn path(number: usize) -> RelativePath {
    RelativePath::new(format!("r{number}")).unwrap()
}
fn whole(after: RepositoryId) -> Scan {
    Scan { virtual_storage: vs(), only: None, after }
}
fn single(number: usize) -> Scan {
    Scan { only: Some(path(number)), ..whole(START) }
}

impl ReplicationSchedule {
    /// The next query at this time, with 8 free transfers.
    fn at(&mut self, ms: u64) -> Next {
        self.next(at(ms), 8, |_| false)
    }
}

/// A schedule at rest: the first scan found nothing, and the queue is empty.
fn resting() -> ReplicationSchedule {
    resting_after_a_scan_of(SLOW)
}

fn resting_after_a_scan_of(took: Duration) -> ReplicationSchedule {
    let mut schedule = ReplicationSchedule::new(ReplicationOptions::default(), at(0));
    schedule.observe(at(0), &[vs()].into(), 0);
    assert_eq!(schedule.at(0), Next::Scan(whole(START)));
    schedule.scanned(at(0), &whole(START), 0, None, took);
    assert_eq!(schedule.at(0), Next::Claim(8));
    schedule.claimed(at(0), 0);
    assert_eq!(schedule.at(1_000), Next::Count);
    schedule.counted(at(1_000), 0, 0, QUICK);
    schedule
}

#[test]
fn without_outdated_replicas_only_full_scans_are_left() {
    let mut schedule = resting();
    let due = 3_240_000;
    assert_eq!(schedule.at(1_000), Next::At(at(due)));
    schedule.observe(at(due), &[vs()].into(), 0);
    assert_eq!(schedule.at(due), Next::Scan(whole(START)));
}

#[test]
fn a_scan_continues_after_a_pause_as_long_as_its_last_batch() {
    let mut schedule = ReplicationSchedule::new(ReplicationOptions::default(), at(0));
    schedule.observe(at(0), &[vs()].into(), 0);
    assert_eq!(schedule.at(0), Next::Scan(whole(START)));
    schedule.scanned(at(40), &whole(START), 3, Some(RepositoryId(500)), Duration::from_millis(40));
    assert_eq!(schedule.at(40), Next::Claim(8), "work begins during the scan");
    schedule.claimed(at(41), 8);
    assert_eq!(schedule.next(at(41), 0, |_| false), Next::At(at(80)));
    assert_eq!(schedule.next(at(80), 0, |_| false), Next::Scan(whole(RepositoryId(500))));
}

#[test]
fn several_changes_of_a_repository_cause_one_scan() {
    let mut schedule = resting();
    for ms in [2_000, 2_100, 2_400] {
        schedule.repository_changed(at(ms), &vs(), &path(1));
    }
    assert_eq!(schedule.at(2_400), Next::At(at(2_500)));
    assert_eq!(schedule.at(2_500), Next::Scan(single(1)));
    schedule.repository_changed(at(2_501), &vs(), &path(1));
    schedule.scanned(at(2_502), &single(1), 1, None, QUICK);
    assert_eq!(schedule.at(2_502), Next::Claim(8));
    assert_eq!(schedule.at(3_001), Next::Scan(single(1)), "it changed during the scan");
    schedule.repository_changed(at(3_001), &VirtualStorage::new("w").unwrap(), &path(1));
    assert_eq!(schedule.repositories.len(), 0, "not configured here");
}

#[test]
fn many_changes_cause_one_scan_of_the_virtual_storage_a_minute() {
    let mut schedule = resting();
    (0..=REPOSITORIES_MAX).for_each(|number| schedule.repository_changed(at(2_000), &vs(), &path(number)));
    assert_eq!(schedule.repositories.len(), 0);
    assert_eq!(schedule.at(2_000), Next::At(at(60_000)), "the last scan ended at 0");
    assert_eq!(schedule.at(60_000), Next::Scan(whole(START)));
    schedule.everything_changed(at(60_001));
    schedule.scanned(at(60_002), &whole(START), 0, None, SLOW);
    assert_eq!(schedule.at(60_002), Next::Claim(8));
    schedule.claimed(at(60_002), 0);
    assert_eq!(schedule.at(61_002), Next::Count);
    assert_eq!(schedule.at(61_002), Next::At(at(120_002)), "changes during the scan cause another one");
}

#[test]
fn a_change_after_an_import_into_a_small_virtual_storage_is_scanned_within_seconds() {
    for imported in [900, REPOSITORIES_MAX] {
        let mut schedule = resting_after_a_scan_of(Duration::from_millis(100));
        (0..imported).for_each(|number| schedule.repository_changed(at(2_000), &vs(), &path(number)));
        schedule.repository_changed(at(2_001), &vs(), &path(imported));

        let found_at = (2_001..100_000).find(|ms| {
            let Next::Scan(scan) = schedule.at(*ms) else { return false };
            schedule.scanned(at(*ms), &scan, 0, None, QUICK);
            scan == whole(START) || scan == single(imported)
        });
        assert!(found_at.is_some_and(|ms| ms < 4_000), "{imported} imported: {found_at:?}");
    }
}

#[test]
fn a_returned_node_is_served_at_once_and_its_virtual_storage_scanned() {
    let mut schedule = resting();
    schedule.node_returned(at(2_000), &vs());
    assert_eq!(schedule.at(2_000), Next::Claim(8));
    schedule.claimed(at(2_000), 0);
    assert_eq!(schedule.at(2_500), Next::Scan(whole(START)));
}

#[test]
fn a_claim_is_due_when_the_pause_of_a_replica_ends() {
    let mut schedule = resting();
    schedule.paused(at(7_300));
    schedule.claims_possible(at(2_000));
    assert_eq!(schedule.at(2_000), Next::Claim(8));
    schedule.claimed(at(2_000), 0);
    assert_eq!(schedule.at(3_000), Next::Count);
    schedule.counted(at(3_000), 0, 0, QUICK);
    assert_eq!(schedule.at(3_000), Next::At(at(7_300)));
    assert_eq!(schedule.at(7_300), Next::Claim(8));
    assert!(matches!(schedule.at(7_300), Next::At(due) if due > at(60_000)), "only once");
}

#[test]
fn claims_are_repeated_with_growing_pauses_while_others_wait_in_the_queue() {
    let mut schedule = resting();
    let (mut now, mut pauses) = (2_000, Vec::new());
    schedule.claims_possible(at(now));
    for _ in 0..7 {
        assert_eq!(schedule.at(now), Next::Claim(8));
        schedule.claimed(at(now), 0);
        now += 1_000;
        assert_eq!(schedule.at(now), Next::Count);
        schedule.counted(at(now), 5, 0, QUICK);
        let Next::At(due) = schedule.at(now) else { panic!("nothing is due") };
        pauses.push(due.since(at(now)).as_secs());
        now = u64::try_from(due.0.as_millis()).unwrap();
    }
    assert_eq!(pauses, [1, 2, 4, 8, 10, 10, 10]);
    assert_eq!(schedule.at(now), Next::Claim(8));
    schedule.claimed(at(now), 2);
    assert_eq!(schedule.at(now + 1_000), Next::Count);
    schedule.counted(at(now + 1_000), 2, 2, QUICK);
    assert!(matches!(schedule.at(now + 1_000), Next::At(due) if due > at(now + 60_000)), "both are being copied");
}

#[test]
fn a_changed_repository_waits_for_claims_but_not_for_long() {
    let mut schedule = resting();
    schedule.repository_changed(at(2_000), &vs(), &path(1));
    for ms in [2_600, 5_000, 7_400] {
        schedule.claims_possible(at(ms));
        assert_eq!(schedule.at(ms), Next::Claim(8));
        schedule.count = None;
    }
    schedule.claims_possible(at(7_501));
    assert_eq!(schedule.at(7_501), Next::Scan(single(1)));
}

#[test]
fn nothing_is_claimed_without_a_free_transfer_or_scanned_while_paused() {
    let mut schedule = resting();
    schedule.node_returned(at(2_000), &vs());
    schedule.repository_changed(at(2_000), &vs(), &path(1));
    schedule.count = None;
    assert!(matches!(schedule.next(at(5_000), 0, |_| true), Next::At(due) if due > at(60_000)));
    assert_eq!(schedule.next(at(5_000), 1, |_| true), Next::Claim(1));
}

#[test]
fn after_a_database_error_the_same_query_is_repeated_with_growing_pauses() {
    for query in [Next::Scan(single(1)), Next::Claim(8), Next::Count] {
        let mut schedule = resting();
        let (mut now, mut pauses) = (2_000, Vec::new());
        for _ in 0..7 {
            assert_eq!(schedule.failed(at(now), &query), pauses.is_empty());
            let Next::At(due) = schedule.at(now) else { panic!("nothing may be asked now") };
            pauses.push(due.since(at(now)).as_millis());
            now = u64::try_from(due.0.as_millis()).unwrap();
            assert_eq!(schedule.at(now), query);
        }
        assert_eq!(pauses, [250, 500, 1_000, 2_000, 4_000, 8_000, 10_000]);
    }
}

#[cfg(feature = "runtime")]
#[test]
fn short_transfers_are_replaced_by_one_claim() {
    let mut schedule = resting();
    schedule.transfer_ended(at(2_000), 2);
    schedule.transfer_ended(at(2_001), 1);
    assert_eq!(schedule.at(2_001), Next::At(at(2_010)), "the last one may take long");
    schedule.transfer_ended(at(2_002), 0);
    assert_eq!(schedule.at(2_002), Next::Claim(8));
}

#[test]
fn scans_of_many_changed_repositories_leave_the_database_to_others() {
    let mut schedule = resting();
    (0..BACKLOG.0 + 3).for_each(|number| schedule.repository_changed(at(2_000), &vs(), &path(number)));
    let mut after_scan = |ms, queued| {
        let Next::Scan(scan) = schedule.next(at(ms), 0, |_| false) else { panic!("no scan at {ms}") };
        schedule.scanned(at(ms + 1), &scan, queued, None, QUICK);
        schedule.next(at(ms + 1), 0, |_| false)
    };
    assert_eq!(after_scan(2_500, 1), Next::At(at(2_510)));
    assert_eq!(after_scan(2_510, 0), Next::At(at(2_540)));
    assert!(matches!(after_scan(2_540, 0), Next::Scan(_)), "few are left");
}

#[test]
fn many_scans_that_queue_nothing_share_one_claim() {
    let mut schedule = resting();
    (0..2 * BACKLOG.0).for_each(|number| schedule.repository_changed(at(2_000), &vs(), &path(number)));
    for ms in (2_500..3_000).step_by(30) {
        let Next::Scan(scan) = schedule.at(ms) else { panic!("no scan at {ms}") };
        schedule.scanned(at(ms), &scan, 0, None, QUICK);
    }
    assert_eq!(schedule.at(3_000), Next::Claim(8));
    schedule.scanned(at(3_001), &single(0), 1, None, QUICK);
    assert_eq!(schedule.at(3_001), Next::Claim(8), "a queued replica does not wait");
}
