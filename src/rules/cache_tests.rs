use super::*;
use crate::rules::ids::RepositoryId;

fn source(age: u64, heard: bool, down: bool) -> Option<Source> {
    let ms = Duration::from_millis;
    CacheTtls { ttl: ms(2_000), failsafe_ttl: ms(60_000) }.source(ms(age), heard, down)
}

#[test]
fn answers_are_served_for_ttl_after_the_last_feed_check() {
    assert_eq!(source(1_999, true, false), Some(Source::Memory));
    assert_eq!(source(2_000, true, false), None);
    assert_eq!(source(0, false, false), None, "the feed is disconnected");
}

#[test]
fn while_the_database_is_down_answers_are_served_as_failsafe() {
    assert_eq!(source(2_000, false, true), Some(Source::Failsafe));
    assert_eq!(source(59_999, true, true), Some(Source::Failsafe));
    assert_eq!(source(60_000, false, true), None);
    assert_eq!(source(1_000, true, true), Some(Source::Memory), "the feed is still connected");
}

fn path(text: &str) -> Target {
    Target::Path("v".parse().unwrap(), text.parse().unwrap())
}
fn changed(text: &str) -> Scope {
    Scope::Repository("v".parse().unwrap(), text.parse().unwrap())
}
fn lead(reads: &mut InFlightReads<()>, target: &Target) -> InFlightRead {
    match reads.board(target, || ()) {
        ReadRole::Lead(read) => read,
        ReadRole::Join(()) => panic!("{target:?} is being read"),
    }
}

#[test]
fn concurrent_callers_share_a_read_until_it_ends() {
    let mut reads = InFlightReads::default();
    let first = lead(&mut reads, &path("a"));
    assert_eq!(reads.board(&path("a"), || ()), ReadRole::Join(()));
    lead(&mut reads, &path("b"));
    assert!(reads.end(&first));
    lead(&mut reads, &path("a"));
}

#[test]
fn the_same_path_in_two_virtual_storages_shares_no_read() {
    let mut reads = InFlightReads::default();
    let here = lead(&mut reads, &path("a"));
    let there = lead(&mut reads, &Target::Path("other".parse().unwrap(), "a".parse().unwrap()));
    assert!(reads.end(&here) && reads.end(&there));
}

#[test]
fn any_change_may_concern_a_read_by_id() {
    let mut reads = InFlightReads::default();
    let (by_id, by_path) = (lead(&mut reads, &Target::Id(RepositoryId(1))), lead(&mut reads, &path("a")));
    reads.forget(&changed("b"));
    assert!(!reads.end(&by_id));
    assert!(reads.end(&by_path));
}

#[test]
fn a_failed_node_may_concern_any_read_in_its_virtual_storage() {
    for (virtual_storage, current) in [("v", false), ("w", true)] {
        let mut reads = InFlightReads::default();
        let read = lead(&mut reads, &path("a"));
        reads.forget(&Scope::LedBy(NodeId::new(virtual_storage.parse().unwrap(), "g1".parse().unwrap())));
        assert_eq!(reads.end(&read), current, "{virtual_storage}");
    }
}

#[test]
fn a_read_from_before_a_change_does_not_end_the_one_after_it() {
    let mut reads = InFlightReads::default();
    let before = lead(&mut reads, &path("a"));
    reads.forget(&changed("a"));
    let after = lead(&mut reads, &path("a"));
    assert!(!reads.end(&before));
    assert!(reads.end(&after));
}
