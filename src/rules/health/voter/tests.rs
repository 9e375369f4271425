use super::*;
use crate::rules::{
    health::{
        Verdict,
        consensus::{SupervisorRow, VoteRow},
        evidence::{Evidence, Hard, LocalFault, Soft},
    },
    ids::{Storage, VirtualStorage},
    time::{Age, DatabaseTime},
};
use std::time::Duration;

fn node(name: &str) -> NodeId {
    NodeId::new(VirtualStorage::new("v").unwrap(), Storage::new(name).unwrap())
}

/// Supervisor `s1` with nodes `g1` and `g2`; tests move the clock.
struct Driver {
    monitor: VoterStateMachine,
    now: Timestamp,
    settings: SettingsInForce,
}

impl Driver {
    fn new(profile: Profile) -> Self {
        let settings = SettingsInForce { revision: Revision(1), settings: Settings::of(profile) };
        let monitor =
            VoterStateMachine::new(SupervisorName::new("s1").unwrap(), settings.clone(), [node("g1"), node("g2")]);
        Driver { monitor, now: Timestamp(Duration::from_secs(100)), settings }
    }
    fn feed(&mut self, input: Input) -> Vec<Effect> {
        self.monitor.handle(self.now, input)
    }
    fn wait(&mut self, millis: u64) {
        self.now = self.now.after(Duration::from_millis(millis));
    }
    fn db(&self) -> DatabaseTime {
        DatabaseTime(i64::try_from(self.now.0.as_micros()).unwrap())
    }
    fn register(&mut self, incarnation: i64) -> Vec<Effect> {
        let reply = RegisterReply::Registered { incarnation: Incarnation(incarnation), at: self.db() };
        self.feed(Input::Registered { sent: self.now, reply: Some(reply) })
    }
    fn voting() -> Self {
        let mut driver = Driver::new(Profile::Default);
        let effects = driver.feed(Input::Tick);
        assert!(matches!(effects[..], [Effect::Register { previous: None, .. }]), "{effects:?}");
        let effects = driver.register(7);
        assert!(
            effects.contains(&Effect::ProbeAll)
                && effects.contains(&Effect::ReadFacts { all: false, rest: Duration::ZERO }),
            "{effects:?}"
        );
        driver
    }
    fn report(&mut self, name: &str, opinion: Opinion) -> Vec<Effect> {
        let evidence = if opinion == Opinion::Up { Evidence::Serving } else { Evidence::Hard(Hard::Refused) };
        self.feed(Input::Reported { node: node(name), opinion, evidence, host: None })
    }
    fn beat(&mut self, at: DatabaseTime) -> Vec<Effect> {
        let sent = self.now;
        self.feed(Input::HeartbeatAnswered { sent, reply: Some(HeartbeatReply::Alive { at }) })
    }
    /// Accepts a write of votes.
    fn written(&mut self, number: i64, votes: Vec<(NodeId, Opinion)>) -> Vec<Effect> {
        let batch = WrittenBatch { incarnation: Incarnation(7), number, votes };
        self.feed(Input::VotesWritten { batch, mine: Some(true) })
    }
    /// Answers the read in flight and the one that was requested meanwhile, so that the next heartbeat starts its own.
    fn catch_up(&mut self, votes: &[(&str, Opinion)]) {
        let _ = (self.facts(votes), self.facts(votes));
    }
    fn facts(&mut self, votes: &[(&str, Opinion)]) -> Vec<Effect> {
        let name = SupervisorName::new("s1").unwrap();
        let row = |(about, opinion): &(&str, Opinion)| VoteRow {
            supervisor: name.clone(),
            node: node(about),
            opinion: Some(*opinion),
            incarnation: Some(Incarnation(7)),
            contact_age: Some(Age(0)),
            seen_age: Some(Age(0)),
        };
        let me = SupervisorRow {
            name: name.clone(),
            incarnation: Incarnation(7),
            heartbeat_age: Age(0),
            registered_age: Age(0),
            recused: false,
        };
        let facts = HealthFacts { votes: votes.iter().map(row).collect(), supervisors: vec![me] };
        let settings = self.settings.clone();
        self.feed(Input::FactsRead(Some((facts, settings))))
    }
}

fn written(effects: &[Effect]) -> Option<(i64, Vec<(NodeId, Opinion)>)> {
    effects.iter().find_map(|effect| match effect {
        Effect::WriteVotes { batch, votes, .. } => Some((*batch, votes.clone())),
        _ => None,
    })
}

#[test]
fn a_vote_is_written_once_when_it_changes_and_never_at_rest() {
    let mut driver = Driver::voting();
    let effects = driver.report("g1", Opinion::Up);
    let (number, votes) = written(&effects).unwrap();
    assert_eq!(votes, vec![(node("g1"), Opinion::Up)]);
    let _ = driver.written(number, votes);
    for _ in 0..50 {
        driver.wait(100);
        assert_eq!(written(&driver.report("g1", Opinion::Up)), None);
        assert_eq!(written(&driver.feed(Input::Tick)), None);
    }
}

#[test]
fn one_write_at_a_time_and_the_latest_opinion_wins() {
    let mut driver = Driver::voting();
    let (first, votes) = written(&driver.report("g1", Opinion::Up)).unwrap();
    assert_eq!(written(&driver.report("g1", Opinion::Down)), None, "a write is in flight");
    assert_eq!(written(&driver.report("g2", Opinion::Up)), None);
    let batch = WrittenBatch { incarnation: Incarnation(7), number: first, votes };
    let (second, votes) = written(&driver.feed(Input::VotesWritten { batch, mine: Some(true) })).unwrap();
    assert!(second > first);
    assert_eq!(votes, vec![(node("g1"), Opinion::Down), (node("g2"), Opinion::Up)]);
}

#[test]
fn a_write_that_failed_is_tried_again_with_the_latest_opinion() {
    let mut driver = Driver::voting();
    let (number, votes) = written(&driver.report("g1", Opinion::Up)).unwrap();
    let batch = WrittenBatch { incarnation: Incarnation(7), number, votes };
    assert_eq!(written(&driver.feed(Input::VotesWritten { batch, mine: None })), None);
    let (_, votes) = written(&driver.feed(Input::Tick)).unwrap();
    assert_eq!(votes, vec![(node("g1"), Opinion::Up)]);
}

#[test]
fn a_vote_without_a_recent_probe_result_is_withdrawn() {
    let mut driver = Driver::voting();
    let (number, votes) = written(&driver.report("g1", Opinion::Up)).unwrap();
    let _ = driver.written(number, votes);
    driver.wait(4_999);
    assert_eq!(written(&driver.feed(Input::Tick)), None, "not yet");
    driver.wait(1);
    let effects = driver.feed(Input::Tick);
    assert_eq!(written(&effects).unwrap().1, vec![(node("g1"), Opinion::None)]);
    assert!(effects.contains(&Effect::PublishLocal(BTreeSet::new())));
}

/// The published set may be a predecessor's, so the first change replaces it. Copying it for each of 10,000 nodes that
/// come up would take seconds.
#[test]
fn local_health_is_published_completely_once_and_then_per_node() {
    let mut driver = Driver::voting();
    let effects = driver.report("g1", Opinion::Up);
    assert!(effects.contains(&Effect::PublishLocal([node("g1")].into())), "{effects:?}");
    for (opinion, up) in [(Opinion::Up, true), (Opinion::Down, false)] {
        let effects = driver.report("g2", opinion);
        assert!(effects.contains(&Effect::PublishOne { node: node("g2"), up }), "{effects:?}");
        assert!(!effects.iter().any(|effect| matches!(effect, Effect::PublishLocal(_))), "{effects:?}");
    }
}

#[test]
fn a_local_fault_does_not_keep_a_vote_current() {
    let mut driver = Driver::voting();
    let (number, votes) = written(&driver.report("g1", Opinion::Up)).unwrap();
    let _ = driver.written(number, votes);
    driver.wait(5_000);
    let evidence = Evidence::Ours(LocalFault::NoDescriptors);
    let _ = driver.feed(Input::Reported { node: node("g1"), opinion: Opinion::Up, evidence, host: None });
    assert_eq!(written(&driver.feed(Input::Tick)).unwrap().1, vec![(node("g1"), Opinion::None)]);
}

#[test]
fn after_a_lapse_the_new_incarnation_probes_before_it_votes() {
    let mut driver = Driver::voting();
    let _ = driver.report("g1", Opinion::Up);
    let effects = driver.feed(Input::HeartbeatAnswered { sent: driver.now, reply: Some(HeartbeatReply::Lapsed) });
    assert!(
        effects.iter().any(|e| matches!(e, Effect::Register { previous: Some(Incarnation(7)), .. })),
        "{effects:?}"
    );
    let effects = driver.register(8);
    assert_eq!(written(&effects), None, "it probes before it votes");
    assert!(effects.contains(&Effect::ProbeAll));
    assert_eq!(written(&driver.report("g1", Opinion::Up)).unwrap(), (1, vec![(node("g1"), Opinion::Up)]));
}

#[test]
fn an_unwritten_vote_is_dropped_with_its_incarnation() {
    let mut driver = Driver::voting();
    let _ = driver.report("g1", Opinion::Up);
    let _ = driver.feed(Input::HeartbeatAnswered { sent: driver.now, reply: Some(HeartbeatReply::Lapsed) });
    let _ = driver.register(8);
    assert_eq!(written(&driver.feed(Input::Tick)), None, "no probe has ended yet");
    assert_eq!(written(&driver.report("g2", Opinion::Up)), Some((1, vec![(node("g2"), Opinion::Up)])));
}

#[test]
fn a_late_reply_does_not_end_the_next_write() {
    let mut driver = Driver::voting();
    let (number, votes) = written(&driver.report("g1", Opinion::Up)).unwrap();
    let batch = WrittenBatch { incarnation: Incarnation(7), number, votes };
    let _ = driver.feed(Input::VotesWritten { batch: batch.clone(), mine: None });
    let _ = driver.feed(Input::Tick);
    assert_eq!(driver.feed(Input::VotesWritten { batch, mine: Some(true) }), vec![], "the second write is in flight");
    assert_eq!(written(&driver.report("g2", Opinion::Up)), None);
}

#[test]
fn every_vote_is_rewritten_while_a_praefect_votes() {
    let mut driver = Driver::voting();
    let (number, votes) = written(&driver.report("g1", Opinion::Up)).unwrap();
    let _ = driver.written(number, votes);
    let praefect = VoteRow {
        supervisor: SupervisorName::new("p1").unwrap(),
        node: node("g1"),
        opinion: None,
        incarnation: None,
        contact_age: Some(Age(0)),
        seen_age: None,
    };
    let facts = HealthFacts { votes: vec![praefect], supervisors: vec![] };
    let settings = driver.settings.clone();
    let _ = driver.feed(Input::FactsRead(Some((facts, settings))));
    driver.wait(1_000);
    assert_eq!(written(&driver.feed(Input::Tick)).unwrap().1, vec![(node("g1"), Opinion::Up)]);
}

/// The node actor's health window outlives the incarnation; its `up` must not.
#[test]
fn a_missed_probe_does_not_turn_a_new_vote_to_up() {
    let mut driver = Driver::voting();
    let _ = driver.report("g1", Opinion::Up);
    let _ = driver.feed(Input::HeartbeatAnswered { sent: driver.now, reply: Some(HeartbeatReply::Lapsed) });
    let _ = driver.register(8);
    let evidence = Evidence::Soft(Soft::Timeout);
    let effects = driver.feed(Input::Reported { node: node("g1"), opinion: Opinion::Up, evidence, host: None });
    assert_eq!(written(&effects).unwrap(), (1, vec![(node("g1"), Opinion::None)]));
    let batch = WrittenBatch { incarnation: Incarnation(8), number: 1, votes: vec![(node("g1"), Opinion::None)] };
    let _ = driver.feed(Input::VotesWritten { batch, mine: Some(true) });
    let (number, votes) = written(&driver.report("g1", Opinion::Up)).unwrap();
    assert_eq!(votes, vec![(node("g1"), Opinion::Up)], "a probe succeeded");
    let batch = WrittenBatch { incarnation: Incarnation(8), number, votes };
    let _ = driver.feed(Input::VotesWritten { batch, mine: Some(true) });
    let effects = driver.feed(Input::Reported { node: node("g1"), opinion: Opinion::Up, evidence, host: None });
    assert_eq!(written(&effects), None, "one missed probe changes no vote");
}

/// The store recognises this process's registration even if the reply was lost. So `NameInUse` means another process.
#[test]
fn a_registration_without_a_reply_is_repeated() {
    let mut driver = Driver::new(Profile::Default);
    for _ in 0..3 {
        assert!(matches!(driver.feed(Input::Tick)[..], [Effect::Register { .. }]));
        assert_eq!(driver.feed(Input::Registered { sent: driver.now, reply: None }), vec![]);
        driver.wait(1_000);
    }
}

/// A process that was killed and started twice finds the row of the second one, which ended at once.
#[test]
fn registration_under_a_used_name_is_retried_for_voter_ttl() {
    let in_use = Some(RegisterReply::NameInUse { held_by: Incarnation(2) });
    let refused = |driver: &mut Driver| {
        assert!(matches!(driver.feed(Input::Tick)[..], [Effect::Register { .. }]));
        driver.feed(Input::Registered { sent: driver.now, reply: in_use })
    };
    let ended = vec![Effect::Ended(RegistrationProblem::NameInUse { held_by: Incarnation(2) })];
    let mut driver = Driver::new(Profile::Default);
    for _ in 0..=5 {
        assert_eq!(refused(&mut driver), vec![]);
        driver.wait(1_000);
    }
    assert_eq!(refused(&mut driver), ended, "the holder is alive after `voter_ttl` of 5 s");
    let mut driver = Driver::new(Profile::Default);
    assert_eq!(refused(&mut driver), vec![]);
    assert_eq!(driver.feed(Input::Stop), ended, "the reason is reported");
    let mut driver = Driver::new(Profile::Default);
    assert_eq!(refused(&mut driver), vec![]);
    let _ = driver.feed(Input::Tick);
    let _ = driver.register(7);
    assert!(matches!(driver.feed(Input::Stop)[..], [Effect::Leave(_)]));
}

#[test]
fn a_superseded_process_ends_even_if_a_reply_was_lost() {
    let mut driver = Driver::new(Profile::Default);
    let _ = driver.feed(Input::Tick);
    let _ = driver.feed(Input::Registered { sent: driver.now, reply: None });
    let _ = driver.feed(Input::Tick);
    let _ = driver.register(7);
    driver.wait(1_000);
    let superseded = Some(HeartbeatReply::Superseded { by: Incarnation(8) });
    let effects = driver.feed(Input::HeartbeatAnswered { sent: driver.now, reply: superseded });
    assert_eq!(effects, vec![Effect::Ended(RegistrationProblem::Superseded { by: Incarnation(8) })]);
}

#[test]
fn a_superseded_registration_ends_the_supervisor() {
    let mut driver = Driver::voting();
    let reply = Some(HeartbeatReply::Lapsed);
    let _ = driver.feed(Input::HeartbeatAnswered { sent: driver.now, reply });
    let reply = Some(RegisterReply::Superseded { by: Incarnation(8) });
    let effects = driver.feed(Input::Registered { sent: driver.now, reply });
    assert_eq!(effects, vec![Effect::Ended(RegistrationProblem::Superseded { by: Incarnation(8) })]);
}

#[test]
fn a_stop_during_a_registration_still_removes_the_row() {
    let registered = RegisterReply::Registered { incarnation: Incarnation(8), at: DatabaseTime(0) };
    for (reply, left) in [
        (Some(registered), Some(8)),
        // It is unknown whether the registration was stored, so the previous row is removed.
        (None, Some(7)),
        (Some(RegisterReply::NameInUse { held_by: Incarnation(9) }), None),
        (Some(RegisterReply::Superseded { by: Incarnation(9) }), None),
    ] {
        let mut driver = Driver::voting();
        let _ = driver.feed(Input::HeartbeatAnswered { sent: driver.now, reply: Some(HeartbeatReply::Lapsed) });
        assert_eq!(driver.feed(Input::Stop), vec![]);
        assert!(driver.monitor.is_leaving());
        assert_eq!(driver.feed(Input::Tick), vec![], "no new registration");
        let effects = driver.feed(Input::Registered { sent: driver.now, reply });
        let name = SupervisorName::new("s1").unwrap();
        let leave = left.map(|it| Effect::Leave(Voter { name, incarnation: Incarnation(it) }));
        assert_eq!(effects, leave.into_iter().collect::<Vec<_>>(), "{reply:?}");
        assert!(!driver.monitor.is_leaving());
        assert_eq!(driver.feed(Input::Tick), vec![]);
    }
}

#[test]
fn a_reply_to_the_previous_incarnation_is_ignored() {
    let mut driver = Driver::voting();
    let (number, votes) = written(&driver.report("g1", Opinion::Up)).unwrap();
    let _ = driver.feed(Input::HeartbeatAnswered { sent: driver.now, reply: Some(HeartbeatReply::Gone) });
    let _ = driver.register(8);
    let _ = driver.report("g1", Opinion::Down);
    let effects = driver.written(number, votes);
    assert_eq!(effects, vec![], "the write of incarnation 8 is still in flight");
}

#[test]
fn a_superseded_supervisor_removes_no_row() {
    let mut driver = Driver::voting();
    let sent = driver.now;
    let reply = Some(HeartbeatReply::Superseded { by: Incarnation(9) });
    let effects = driver.feed(Input::HeartbeatAnswered { sent, reply });
    assert_eq!(effects, vec![Effect::Ended(RegistrationProblem::Superseded { by: Incarnation(9) })]);
    assert_eq!(driver.feed(Input::Tick), vec![]);
    assert_eq!(driver.feed(Input::Stop), vec![]);
    assert_eq!(driver.monitor.voter(), None);
}

#[test]
fn a_step_of_the_databases_clock_leads_to_a_new_registration() {
    for step in [6_000_000, -3_600_000_000] {
        let mut driver = Driver::voting();
        driver.wait(1_000);
        let honest = driver.db();
        assert!(
            driver.beat(honest).contains(&Effect::ReadFacts { all: false, rest: Duration::ZERO })
                || driver.monitor.reads.start(driver.now).is_none()
        );
        driver.wait(1_000);
        let stepped = DatabaseTime(driver.db().0 + step);
        let effects = driver.beat(stepped);
        assert!(effects.iter().any(|effect| matches!(effect, Effect::Register { .. })), "{effects:?}");
    }
}

#[test]
fn every_tenth_heartbeat_rewrites_a_vote_that_the_database_lost() {
    let mut driver = Driver::voting();
    let (number, votes) = written(&driver.report("g1", Opinion::Up)).unwrap();
    let _ = driver.written(number, votes);
    driver.catch_up(&[("g1", Opinion::Up)]);
    let mut rewritten_at = None;
    for beat in 1..=10 {
        driver.wait(400);
        let at = driver.db();
        let _ = driver.beat(at);
        let effects = driver.facts(&[("g1", Opinion::Down)]);
        if let Some((_, votes)) = written(&effects) {
            assert_eq!(votes, vec![(node("g1"), Opinion::Up)]);
            rewritten_at = Some(beat);
        }
    }
    assert_eq!(rewritten_at, Some(10));
}

#[test]
fn a_consensus_is_published_once_per_change_with_the_next_revision() {
    let mut driver = Driver::voting();
    let revision = |effects: &[Effect]| {
        effects.iter().find_map(|effect| match effect {
            Effect::Publish(consensus) => Some((consensus.revision.0, consensus.verdict(&node("g1")))),
            _ => None,
        })
    };
    assert_eq!(revision(&driver.facts(&[])), Some((1, Verdict::Undecided)), "the first one is published even if empty");
    assert_eq!(revision(&driver.facts(&[("g1", Opinion::Up)])), Some((2, Verdict::Healthy)));
    assert_eq!(revision(&driver.facts(&[("g1", Opinion::Up)])), None);
    assert_eq!(revision(&driver.facts(&[("g1", Opinion::Down)])), Some((3, Verdict::Unhealthy)));
}

#[test]
fn changed_votes_with_the_same_verdict_refresh_the_consensus() {
    let mut driver = Driver::voting();
    let _ = driver.facts(&[("g1", Opinion::Down)]);
    let effects = driver.facts(&[("g1", Opinion::Misconfigured)]);
    let [Effect::Refresh(consensus)] = &effects[..] else { panic!("{effects:?}") };
    let known = &consensus.nodes[&node("g1")];
    assert_eq!((consensus.revision.0, known.verdict, known.tally.misconfigured), (1, Verdict::Unhealthy, 1));
    assert_eq!(driver.facts(&[("g1", Opinion::Misconfigured)]), vec![], "refreshed once");
}

#[test]
fn a_read_that_failed_publishes_nothing() {
    let mut driver = Driver::voting();
    assert_eq!(driver.feed(Input::FactsRead(None)), vec![]);
}

#[test]
fn stored_settings_take_precedence() {
    let mut driver = Driver::voting();
    driver.settings.settings.vote_ttl = Duration::from_millis(50);
    driver.settings.revision = Revision(2);
    let effects = driver.facts(&[]);
    assert!(effects.contains(&Effect::SettingsChanged(driver.settings.clone())), "{effects:?}");
    let effects = driver.facts(&[]);
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::SettingsChanged(_))), "reported once");
}

#[test]
fn a_round_probes_every_node_once_and_a_missing_answer_means_down() {
    let mut driver = Driver::new(Profile::Praefect);
    let effects = driver.feed(Input::Tick);
    assert!(effects.contains(&Effect::OpenRound { round: 1 }), "{effects:?}");
    let _ = driver.register(7);
    assert_eq!(driver.feed(Input::RoundReported { round: 1, node: node("g1"), up: true }), vec![]);
    let tick = driver.feed(Input::Tick);
    assert!(!tick.iter().any(|effect| matches!(effect, Effect::OpenRound { .. })), "late ticks are skipped: {tick:?}");
    let effects = driver.feed(Input::RoundOver { round: 1 });
    assert!(effects.contains(&Effect::PublishLocal([node("g1")].into())));
    assert_eq!(written(&effects).unwrap().1, vec![(node("g1"), Opinion::Up), (node("g2"), Opinion::Down)]);
    assert_eq!(driver.feed(Input::RoundReported { round: 1, node: node("g2"), up: true }), vec![], "too late");
    let effects = driver.feed(Input::Tick);
    assert!(effects.contains(&Effect::OpenRound { round: 2 }));
    assert_eq!(
        driver.feed(Input::RoundReported { round: 1, node: node("g2"), up: true }),
        vec![],
        "from the previous round"
    );
}

#[test]
fn a_round_that_ends_before_the_registration_is_not_lost() {
    let mut driver = Driver::new(Profile::Praefect);
    let _ = driver.feed(Input::Tick);
    let _ = driver.feed(Input::RoundReported { round: 1, node: node("g1"), up: true });
    let effects = driver.feed(Input::RoundReported { round: 1, node: node("g2"), up: true });
    assert_eq!(written(&effects), None);
    let effects = driver.register(7);
    assert_eq!(written(&effects).unwrap().1.len(), 2);
}

#[path = "recused_tests.rs"]
mod recused;
#[path = "votes_tests.rs"]
mod votes;
#[path = "watch_tests.rs"]
mod watch;

#[test]
fn reads_of_votes_pause_once_after_a_node_was_voted_down() {
    let mut driver = Driver::voting();
    driver.catch_up(&[("g1", Opinion::Up)]);
    for (opinion, pause) in [(Opinion::Up, 0), (Opinion::Down, 50), (Opinion::Down, 0)] {
        let _ = driver.facts(&[("g1", opinion)]);
        let effects = driver.beat(driver.db());
        assert!(effects.contains(&Effect::ReadFacts { all: false, rest: Duration::from_millis(pause) }), "{effects:?}");
        driver.wait(pause);
    }
}
