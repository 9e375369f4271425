//! A queue in front of a modelled server, in steps of a millisecond.

#![expect(clippy::arithmetic_side_effects, reason = "an overflow fails the test")]

use super::*;
use crate::rules::time::Timestamp;
use std::collections::{BTreeMap, VecDeque};

const DEADLINE: u64 = 1_000;
const HOT: Tenant = Tenant::Repository(0);
const QUIET: Tenant = Tenant::Repository(1);

fn at(millis: u64) -> Timestamp {
    Timestamp(Duration::from_millis(millis))
}

/// Serves calls in order with so many workers, whether or not their clients still wait.
#[derive(Default)]
struct Server {
    workers: usize,
    takes: u64,
    /// Whether it refuses the calls for which it has no worker.
    sheds: bool,
    /// Whether all calls take turns on its one worker, so that none ends early.
    shares: bool,
    /// Whether its calls are writes that replicas execute.
    writes: bool,
    timeout: u64,
    stalled_until: u64,
    now: u64,
    queue: Queue,
    calls: BTreeMap<Ticket, (Tenant, u64)>,
    backlog: VecDeque<Ticket>,
    working: BTreeMap<Ticket, u64>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Tally {
    in_time: u64,
    failed: u64,
    slowest: u64,
    shed: u64,
}

impl Server {
    /// One that has had a light load for a while.
    fn new(workers: usize, takes: u64) -> Self {
        let mut server = Self { workers, takes, timeout: DEADLINE, ..Self::default() };
        server.run(5, [(HOT, 4)]);
        server
    }

    /// Each tenant sends so many calls a second.
    fn run<const N: usize>(&mut self, seconds: u64, rates: [(Tenant, u64); N]) -> [Tally; N] {
        let mut tallies = BTreeMap::<Tenant, Tally>::new();
        for _ in 0..seconds * 1_000 {
            self.now += 1;
            for (tenant, rate) in rates {
                for _ in (self.now - 1) * rate / 1_000..self.now * rate / 1_000 {
                    let arrival = Arrival { tenant, method: 0, timeout: Some(Duration::from_millis(self.timeout)) };
                    match self.queue.arrive(at(self.now), arrival) {
                        Some(ticket) => _ = self.calls.insert(ticket, (tenant, self.now)),
                        None => tallies.entry(tenant).or_default().failed += 1,
                    }
                }
            }
            self.step(&mut tallies);
        }
        rates.map(|(tenant, _)| tallies.get(&tenant).copied().unwrap_or_default())
    }

    fn step(&mut self, tallies: &mut BTreeMap<Tenant, Tally>) {
        let now = at(self.now);
        if self.shares {
            // Ten calls have begun for good, and outlive their clients.
            let given_up: Vec<_> =
                self.working.keys().filter(|ticket| !self.calls.contains_key(ticket)).copied().collect();
            given_up.iter().skip(10).for_each(|ticket| _ = self.working.remove(ticket));
            let turn = usize::try_from(self.now).unwrap() % self.working.len().max(1);
            self.working.values_mut().enumerate().for_each(|(place, end)| *end += u64::from(place != turn));
        }
        for (ticket, _) in self.working.extract_if(.., |_, end| *end <= self.now) {
            if let Some((tenant, arrived)) = self.calls.remove(&ticket) {
                let tally = tallies.entry(tenant).or_default();
                tally.in_time += 1;
                tally.slowest = tally.slowest.max(self.now - arrived);
                self.queue.end(now, ticket, Ending::Answered);
            }
        }
        if self.now.is_multiple_of(20) {
            self.calls.retain(|ticket, (tenant, arrived)| {
                let has_failed = self.now - *arrived >= self.timeout || self.queue.is_overdue(now, *ticket);
                if has_failed {
                    tallies.entry(*tenant).or_default().failed += 1;
                    self.queue.end(now, *ticket, if self.writes { Ending::AbandonedWrite } else { Ending::Abandoned });
                }
                !has_failed
            });
        }

        self.backlog.extend(std::iter::from_fn(|| self.queue.admit_next(now)));
        while (self.shares || self.working.len() < self.workers)
            && let Some(ticket) = self.backlog.pop_front()
        {
            self.working.insert(ticket, self.now.max(self.stalled_until) + self.takes);
        }
        while let Some(ticket) = self.backlog.pop_front_if(|_| self.sheds) {
            let (tenant, _) = self.calls.remove(&ticket).unwrap();
            tallies.entry(tenant).or_default().shed += 1;
            self.queue.end(now, ticket, Ending::Refused);
        }
    }
}

#[test]
fn an_overloaded_server_keeps_its_goodput_and_recovers_at_once() {
    for (workers, takes) in [(2, 2), (1, 20), (8, 100), (200, 100)] {
        for factor in [2, 5] {
            let capacity = workers * 1_000 / takes;
            let mut server = Server::new(usize::try_from(workers).unwrap(), takes);
            server.run(4, [(HOT, factor * capacity)]);
            let [overloaded] = server.run(10, [(HOT, factor * capacity)]);
            assert!(overloaded.in_time >= 9 * capacity, "{factor} times {capacity} a second: {overloaded:?}");

            server.run(2, [(HOT, capacity / 2)]);
            let [afterwards] = server.run(3, [(HOT, capacity / 2)]);
            assert_eq!(afterwards.failed, 0, "after {factor} times {capacity} a second");
        }
    }
}

#[test]
fn an_overloaded_node_whose_speed_varies_lets_few_calls_expire() {
    let mut server = Server { workers: 20, takes: 20, timeout: DEADLINE, queue: Queue::of_node(), ..Server::default() };
    server.run(2, [(HOT, 300)]);
    let mut in_time = 0;
    for takes in [20, 20, 40].repeat(5) {
        server.takes = takes;
        in_time += server.run(1, [(HOT, 2_500), (QUIET, 2_500)]).iter().map(|tally| tally.in_time).sum::<u64>();
    }
    assert!(in_time > 12_450, "of 12,500: {in_time}");
}

#[test]
fn a_server_that_serves_few_calls_within_a_deadline_keeps_its_goodput() {
    for (takes, percent) in [(50, 95), (100, 80), (125, 50)] {
        let capacity = 1_000 / takes;
        let mut server = Server::new(1, takes);
        server.run(12, [(HOT, 3 * capacity)]);
        let [overloaded] = server.run(60, [(HOT, 3 * capacity)]);
        assert!(100 * overloaded.in_time >= percent * 60 * capacity, "{takes} ms: {overloaded:?}");
    }
}

#[test]
fn an_overload_in_which_all_calls_expire_ends_within_a_few_timeouts() {
    for (shares, takes, timeout) in [(false, 2, 60), (true, 300, 2_000), (true, 110, 10_000), (true, 300, 10_000)] {
        let mut server = Server { workers: 1, takes, shares, writes: true, timeout, ..Server::default() };
        server.run(10, [(HOT, 2)]);
        let rates = [0, 1, 2].map(|number| (Tenant::Repository(number), 1_700 / takes));
        server.run((4 * timeout).div_ceil(1_000), rates);
        let seconds = takes / 3 + 2;
        let in_time: u64 = server.run(seconds, rates).iter().map(|later| later.in_time).sum();
        assert!(in_time * takes > seconds * 800, "{takes} of {timeout} ms: {in_time}");
    }
}

#[test]
fn writes_that_expire_behind_a_long_backlog_do_not_lift_the_limit() {
    let mut server = Server { workers: 1, takes: 100, writes: true, timeout: DEADLINE, ..Server::default() };
    server.run(10, [(HOT, 2)]);
    let [first, second] = server.run(60, [(HOT, 25), (QUIET, 25)]);
    assert!(first.in_time + second.in_time > 450, "of 600: {first:?} {second:?}");
}

#[test]
fn a_slow_start_refuses_no_call_that_has_no_deadline() {
    let mut rate = DrainRate::default();
    (0..6).for_each(|turn| rate.observe(at(turn * 150), 1, 600));
    let refuses = |now| rate.is_too_long(at(now), 600, None, Duration::ZERO);
    assert_eq!([refuses(1_000), refuses(6_000)], [false, true]);
}

#[test]
fn a_busy_repository_fails_no_call_of_a_quiet_one_and_no_urgent_call() {
    let mut server = Server::new(4, 40);
    // The limit is found within the first seconds.
    for slowest in [DEADLINE, 300] {
        let [hot, quiet, urgent] = server.run(10, [(HOT, 200), (QUIET, 10), (Tenant::Urgent, 20)]);
        assert!(hot.failed > 1_000 && quiet.slowest < slowest, "{hot:?} {quiet:?}");
        assert_eq!((quiet.failed, urgent.failed), (0, 0));
    }
}

#[test]
fn a_slow_server_with_room_gets_all_calls() {
    let [all] = Server::new(usize::MAX, 400).run(10, [(HOT, 1_000)]);
    assert_eq!(all.failed, 0);
}

#[test]
fn calls_that_become_slower_without_a_queue_are_soon_all_served_again() {
    let mut server = Server::new(usize::MAX, 50);
    server.run(2, [(HOT, 1_000)]);
    server.takes = 200;
    server.run(5, [(HOT, 1_000)]);
    let [later] = server.run(10, [(HOT, 1_000)]);
    assert_eq!(later.failed, 0);
}

#[test]
fn a_few_calls_that_become_much_slower_are_soon_all_served_again() {
    for (rate, takes, timeout, seconds) in [(30, 600, DEADLINE, 6), (10, 1_500, 5_000, 9), (15, 1_500, 5_000, 12)] {
        let mut server = Server { workers: usize::MAX, takes: 50, timeout, ..Server::default() };
        server.run(5, [(HOT, rate)]);
        server.takes = takes;
        server.run(seconds, [(HOT, rate)]);
        let [later] = server.run(10, [(HOT, rate)]);
        assert_eq!(later.failed, 0, "{rate} calls of {takes} ms a second");
    }
}

#[test]
fn a_node_whose_calls_all_take_200_ms_under_load_keeps_its_concurrency() {
    let mut server = Server { workers: 100, takes: 5, timeout: DEADLINE, queue: Queue::of_node(), ..Server::default() };
    server.run(5, [(HOT, 4)]);
    server.takes = 200;
    let [all] = server.run(3, [(HOT, 1_000)]);
    assert!(all.in_time > 1_200, "{all:?}");
}

#[test]
fn a_single_stall_fails_no_call() {
    let mut server = Server::new(100, 20);
    server.run(2, [(HOT, 2_000)]);
    server.working.values_mut().for_each(|end| *end += 300);
    server.stalled_until = server.now + 300;
    let [all] = server.run(5, [(HOT, 2_000)]);
    assert!(all.failed == 0 && all.slowest >= 300, "{all:?}");
}

#[test]
fn a_server_that_sheds_load_seldom_has_to() {
    let mut server = Server { sheds: true, ..Server::new(5, 100) };
    let [all] = server.run(20, [(HOT, 100)]);
    assert!(all.in_time > 950 && all.shed < 10, "{all:?}");
}

fn long_poll() -> Arrival {
    Arrival { tenant: HOT, method: 1, timeout: Some(Duration::from_secs(60)) }
}

/// 200 clients poll for about a second each, beside ten writes a second. The server has room for all. Returns the longest wait of
/// a write in milliseconds, and the polls of the last five seconds.
fn poll_and_write(mut queue: Queue) -> (u64, usize) {
    let write = Arrival { tenant: HOT, method: 0, timeout: Some(Duration::from_millis(DEADLINE)) };
    let mut writes = BTreeMap::new();
    let mut running = BTreeMap::new();
    let mut idle_pollers = 200;
    let mut longest_wait = 0;
    let mut polls = 0;
    for now in 1..20_000 {
        if now % 100 == 0 {
            writes.insert(queue.arrive(at(now), write).unwrap(), now);
        }
        if idle_pollers > 0 && queue.arrive(at(now), long_poll()).is_some() {
            idle_pollers -= 1;
        }
        while let Some(ticket) = queue.admit_next(at(now)) {
            let wait = writes.get(&ticket).map(|arrived| now - arrived);
            longest_wait = longest_wait.max(wait.unwrap_or(0));
            // The first polls find work at once.
            running.insert(ticket, now + if wait.is_some() || now < 20 { 2 } else { 500 + now * 7_919 % 1_000 });
        }
        for (ticket, _) in running.extract_if(.., |_, end| *end <= now) {
            queue.end(at(now), ticket, Ending::Answered);
            if writes.remove(&ticket).is_none() {
                idle_pollers += 1;
                polls += usize::from(now >= 15_000);
            }
        }
    }
    (longest_wait, polls)
}

#[test]
fn polls_that_begin_to_wait_delay_no_write_and_are_soon_all_served() {
    let (longest_wait, polls) = poll_and_write(Queue::default());
    assert!(longest_wait == 0 && polls > 900, "{longest_wait} {polls}");
}

#[test]
fn one_refusal_of_an_idle_server_fails_no_later_write() {
    let mut queue = Queue::default();
    queue.arrive(at(0), long_poll());
    let refused = queue.admit_next(at(0)).unwrap();
    queue.end(at(0), refused, Ending::Refused);
    let (longest_wait, polls) = poll_and_write(queue);
    assert!(longest_wait < DEADLINE / 2 && polls > 900, "{longest_wait} {polls}");
}

/// For a minute, 20 calls a second expire after 10 s, in so many repositories. Returns whether any call has to wait.
fn expiries_lower_the_limit(ending: Ending, repositories: u64, is_prompt: impl Fn(u64) -> bool) -> bool {
    let mut queue = Queue::default();
    let mut running = BTreeMap::new();
    for now in (0..60_000).step_by(50) {
        let tenant = Tenant::Repository(now / 50 % repositories);
        queue.arrive(at(now), Arrival { tenant, method: 0, timeout: Some(Duration::from_secs(10)) });
        let Some(ticket) = queue.admit_next(at(now)) else { return true };
        running.insert(ticket, if is_prompt(now) { (now, Ending::Answered) } else { (now + 10_000, ending) });
        for (ticket, (_, ending)) in running.extract_if(.., |_, (end, _)| *end <= now) {
            queue.end(at(now), ticket, ending);
        }
        assert_eq!(queue.admit_next(at(now)), None);
    }
    false
}

#[test]
fn expiring_polls_and_stuck_repositories_are_no_overload() {
    assert!(expiries_lower_the_limit(Ending::AbandonedWrite, 5, |now| now == 0), "a collapse");
    assert!(!expiries_lower_the_limit(Ending::Abandoned, 5, |now| now == 0), "polls");
    assert!(!expiries_lower_the_limit(Ending::AbandonedWrite, 1, |now| now == 0), "one stuck repository");
    assert!(!expiries_lower_the_limit(Ending::AbandonedWrite, 5, |now| now % 1_000 == 0), "other calls are served");
}

#[test]
fn polls_of_any_length_beside_rare_prompt_calls_never_wait() {
    let mut queue = Queue::default();
    let mut running = BTreeMap::new();
    for now in (0..60_000).step_by(50) {
        queue.arrive(at(now), long_poll());
        let ticket = queue.admit_next(at(now)).expect("no call waits");
        let is_prompt = now < 1_000 || now % 500 == 0;
        running.insert(ticket, if is_prompt { now } else { now + now * 7_919 % 1_999 });
        for (ticket, _) in running.extract_if(.., |_, end| *end <= now) {
            queue.end(at(now), ticket, Ending::Answered);
        }
        assert_eq!(queue.admit_next(at(now)), None);
    }
}

#[test]
fn ten_thousand_long_polls_are_admitted_within_two_seconds() {
    let mut queue = Queue::default();
    assert!((0..10_000).all(|_| queue.arrive(at(0), long_poll()).is_some()));
    let admitted: usize = (0..40).map(|tick| std::iter::from_fn(|| queue.admit_next(at(tick * 50))).count()).sum();
    assert_eq!(admitted, 10_000);
}

#[test]
fn a_report_names_the_busiest_of_many_repositories_until_the_refusals_end() {
    let mut refusals = Refusals::default();
    for number in 0..1_000 {
        refusals.record(at(number), Resource::Service, &number.to_string(), 1);
        refusals.record(at(number), Resource::Service, "hot", 1);
    }
    let [overload] = &refusals.overloads(at(5_000))[..] else { panic!("one resource is saturated") };
    assert_eq!((overload.refused, overload.repositories.first().unwrap().as_str()), (2_000, "hot"));
    assert_eq!(refusals.overloads(at(6_000)), []);
}

#[test]
fn a_router_retries_a_thousand_calls_a_second_after_a_burst_of_four_thousand() {
    let mut budget = RetryBudget::default();
    let spent = [0, 1_000, 60_000].map(|now| (0..10_000).filter(|_| budget.try_spend(at(now))).count());
    assert_eq!(spent, [4_000, 1_000, 4_000]);
}
