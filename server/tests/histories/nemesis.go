package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"quorate.test/server/tests/rig"
)

// A subject is what the nemesis knows of the service and its clients.
type subject interface {
	// primary is a guess, and can be empty.
	primary(path string) string
	// rush has the clients make calls for the next fault to interrupt.
	rush()
	awaitWrites(paths ...string)
	recovers(limit time.Duration) bool
	// served counts the acknowledged calls so far.
	served() tally
}

// reexecuted is the service of service.go, which runs on all replicas.
type reexecuted struct{ *nemesis }

func (n reexecuted) primary(path string) string  { return n.clients.view(path).primary }
func (n reexecuted) awaitWrites(paths ...string) { n.clients.awaitWrites(paths...) }
func (n reexecuted) served() tally               { return n.clients.served() }

// Its writes pause around their commit instead.
func (reexecuted) rush() {}

// A nemesis inflicts faults in rounds, in which up to three overlap.
type nemesis struct {
	*cluster
	subject
	clients *clients // of re-execution
	random  *rand.Rand
	chosen  []fault
	deck    []fault // so that each fault comes once before any comes again
	count   int
	cloned  string // the node whose address is that of the clone

	minimum, exercised tally
}

// newNemesis takes all faults of the test, and the calls that must be acknowledged while it runs.
func newNemesis(c *cluster, faults []fault, calls tally) *nemesis {
	n := &nemesis{cluster: c, random: rand.New(rand.NewPCG(*seed, 0)), chosen: chooseFaults(faults), minimum: calls}
	if c.hasVolumes = c.canMountImages(); !c.hasVolumes && hasAny(n.chosen, needingVolumes) {
		rig.CannotRun(fmt.Sprint("these faults need loop devices and mkfs.ext4: ", needingVolumes))
	}
	if playsAllFaults() {
		n.minimum.faults = faultsMin
		n.minimum.takeovers = takeoversMin
	} else {
		// The named faults may disturb no primary.
		n.minimum.faults = len(n.chosen)
	}
	n.minimum.faults = max(n.minimum.faults, *leastFaults)
	return n
}

func playsAllFaults() bool { return *names == "" || *names == "all" }

func (f fault) isIn(names []string) bool { return slices.Contains(names, f.name) }

// chooseFaults returns the named faults, or all that apply to the service.
func chooseFaults(faults []fault) (chosen []fault) {
	var impossible []string
	if !*hasDigest {
		impossible = needingDigest
	}
	if playsAllFaults() {
		return slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return f.isIn(impossible) })
	}
	for name := range strings.SplitSeq(*names, ",") {
		i := slices.IndexFunc(faults, func(f fault) bool { return f.name == name })
		if i < 0 {
			must(fmt.Errorf("there is no fault %q: faults.go and files_faults.go list them", name))
		} else if faults[i].isIn(impossible) {
			must(fmt.Errorf("the fault %q needs a service with a digest", name))
		}
		chosen = append(chosen, faults[i])
	}
	return chosen
}

func shuffled[T any](random *rand.Rand, all []T) []T {
	all = slices.Clone(all)
	random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

func hasAny(round []fault, names []string) bool {
	return slices.ContainsFunc(round, func(f fault) bool { return f.isIn(names) })
}

// deal returns the faults of the next round.
func (n *nemesis) deal() (round []fault) {
	for range 1 + min(n.random.IntN(4), 2) {
		if len(n.deck) == 0 {
			n.deck = shuffled(n.random, n.chosen)
		}
		next := n.deck[0]
		if hasAny(round, solitary) || next.isIn(solitary) && len(round) > 0 || next.isIn(losingData) && hasAny(round, losingData) {
			break
		}
		round, n.deck = append(round, next), n.deck[1:]
	}
	return round
}

// run plays faults for the given time, and beyond it until the minimum is reached. So a slow machine takes longer, and tests no less.
func (n *nemesis) run() {
	before := n.total()
	end := now() + time.Duration(*seconds)*time.Second
	for now() < end || n.count < n.minimum.faults || !n.exercised.reaches(n.minimum) && now() < end+overtimeMax {
		round := n.deal()
		if rests := n.random.IntN(2) == 0; hasAny(round, losingData) || hasAny(round, solitary) {
			n.mustRecover()
		} else if n.hasFiles {
			// Otherwise a program that starts slowly would never serve. Overlapping faults still interrupt starts.
			n.awaitWrites(repositories...)
		} else if rests {
			n.recovers(3 * time.Second)
		}
		n.inflict(round)
		time.Sleep(time.Duration(n.random.Int64N(int64(time.Second))))
		n.exercised = n.total().since(before)
	}
}

func (n *nemesis) inflict(round []fault) {
	var running sync.WaitGroup
	locks := map[string]*sync.Mutex{}
	for _, host := range hosts {
		locks[host] = new(sync.Mutex)
	}
	for _, f := range round {
		// Short faults end before they are noticed, long ones after the failover.
		lasting := time.Duration(n.random.Int64N(int64([]time.Duration{time.Second, 4 * time.Second, 7 * time.Second}[n.random.IntN(3)])))
		w := n.cast()
		n.count++
		running.Go(func() {
			for _, host := range slices.Sorted(slices.Values(f.takes(w))) {
				locks[host].Lock()
				defer locks[host].Unlock()
			}
			n.rush()
			began := now()
			about, heal := f.begin(n, w)
			say(began, "%s %v", f.name, about)
			time.Sleep(lasting)
			heal()
			say(now(), "    %s has ended", f.name)
		})
		time.Sleep(time.Duration(n.random.Int64N(int64(1500 * time.Millisecond))))
	}
	running.Wait()
}

func (n *nemesis) cast() cast {
	w := cast{repository: shuffled(n.random, repositories)[0], supervisor: shuffled(n.random, supervisors)[0], shuffled: shuffled(n.random, hosts)}
	w.random = rand.New(rand.NewPCG(n.random.Uint64(), 0))
	order := shuffled(n.random, nodes)
	if primary := n.primary(w.repository); n.random.IntN(3) > 0 && primary != "" {
		order = append([]string{primary}, except(order, primary)...)
	}
	w.node, w.peer = order[0], order[1]
	return w
}

// recovers waits until each repository has taken a new write, all disks are equal up to that, and quorate calls all replicas up to date.
// It ends the run if quorate says so about disks that differ: a later fault could repair them unseen.
func (n reexecuted) recovers(limit time.Duration) bool {
	began := now()
	lastCredible := began
	values := map[string]int{}
	return rig.Await(limit, func() bool {
		records := n.records()
		var problem error
		isWhole := true
		for _, path := range repositories {
			if view := n.clients.view(path); view.written >= began && values[path] == 0 {
				values[path] = view.value
			}
			if values[path] != 0 && records[path].isWhole() {
				problem = errors.Join(problem, n.compareUpTo(path, values[path]))
			} else {
				isWhole = false
			}
		}
		if problem == nil {
			lastCredible = now()
		} else if now()-lastCredible > droppedWithin {
			must(fmt.Errorf("all replicas count as up to date, but %w", problem))
		}
		return isWhole && problem == nil
	})
}

// compareUpTo compares the journals on all disks, up to an acknowledged value.
func (n *nemesis) compareUpTo(path string, value int) error {
	var states []state
	for _, host := range withClone(n.cloned) {
		r, err := n.disk(host).load(path)
		at := slices.Index(r.Journal, value)
		if at < 0 {
			return errors.Join(fmt.Errorf("%s lacks the value %d of %s", host, value, path), err)
		}
		states = append(states, state{}.with(r.Journal[:at]...))
	}
	if slices.ContainsFunc(states, func(s state) bool { return s != states[0] }) {
		return fmt.Errorf("before the value %d of %s they have %+v", value, path, states)
	}
	return nil
}

func (n *nemesis) mustRecover() {
	began := now()
	if !n.recovers(patience) {
		status, _ := n.quorate("status")
		must(fmt.Errorf("the cluster has not recovered within %v:\n%s", patience, status))
	}
	say(now(), "recovered after %.1f s", (now() - began).Seconds())
}
