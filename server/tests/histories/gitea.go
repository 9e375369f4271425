package main

// Gitea, started by examples/gitea, with clients of its API and Git over HTTP and SSH.

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"quorate.test/server/tests/rig"
)

const (
	overHTTP, overSSH = "http", "ssh"
	// pushesMin is how many pushes a run needs over each protocol.
	pushesMin = 3
)

// pushesOver is a kind of progress.
func pushesOver(protocol string) string { return "pushes over " + protocol }

type gitea struct {
	progress
	cluster *cluster
	api     *rig.Gitea
	stopped atomic.Bool
	running sync.WaitGroup

	mu           sync.Mutex
	file         io.Writer
	acknowledged []fact
}

type giteaIssue struct {
	Number      int
	Title, Body string
}

func (i giteaIssue) fact() fact { return fact{Key: i.Title, Value: fmt.Sprint(i.Number, " ", i.Body)} }

func (g *gitea) command(directory string) []string {
	script, err := filepath.Abs("../../../examples/gitea/start")
	must(err)
	return g.cluster.GiteaCommand(script, directory, "{port}", "{port:ssh}")
}

func (*gitea) sidecarFlags() []string {
	return []string{"--tcp", "--expose", "ssh", "--ready", rig.GiteaReady}
}

func (*gitea) listeners(router string) []rig.Listener {
	return []rig.Listener{{Listen: listenerAt(router, tcpPort)}, {Listen: listenerAt(router, sshPort), Port: "ssh"}}
}

// served counts only the pushes over the slower protocol, so that API writes cannot make up for them.
func (g *gitea) served() tally {
	return tally{writes: min(g.count(pushesOver(overHTTP)), g.count(pushesOver(overSSH)))}
}

// written includes a push over each protocol. Pushes are slow, so on a busy machine the next faults would interrupt nearly all of them.
func (g *gitea) written(string) time.Duration {
	return min(g.latest(acknowledgedWrites), g.latest(pushesOver(overHTTP)), g.latest(pushesOver(overSSH)))
}

func (*gitea) callsMin() tally { return tally{writes: pushesMin} }

// A push is nearly always running.
func (*gitea) rush() {}

func (g *gitea) start() {
	g.file = create("history.txt")
	g.setUp()
	for _, router := range supervisors {
		g.repeat(func(number int) (fact, error) { return g.createIssue(router, number) }, acknowledgedWrites, writesAt(router))
	}
	for _, protocol := range []string{overHTTP, overSSH} {
		g.mustGit("", "init", "--bare", protocol)
		g.repeat(func(number int) (fact, error) { return g.push(protocol, number) }, pushesOver(protocol))
	}
}

func (g *gitea) setUp() {
	c := g.cluster
	address := listenerAt(supervisors[0], tcpPort)
	g.api = rig.NewGitea(deadline)
	mustAwait("Gitea has started", func() bool { return g.api.Get(address, "version", nil) == nil })
	must(g.api.SetUp(address))

	mustRun(exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", c.Path("key")), "")
	key, err := os.ReadFile(c.Path("key.pub"))
	must(err)
	must(g.api.Post(address, "user/keys", map[string]any{"title": "test", "key": string(key)}, nil))

	if *isUnreplicated {
		// Without the account, clients would stall after a failover, and the run would not reach its checks.
		primary := c.recordedPrimary(repositories[0])
		for _, node := range except(nodes, primary) {
			mustRun(exec.Command("cp", "-aT", c.programDirectory(primary), c.programDirectory(node)), "")
		}
	}
}

// repeat starts a client. Each write that is acknowledged counts as progress of these kinds.
func (g *gitea) repeat(write func(number int) (fact, error), kinds ...string) {
	g.running.Go(func() {
		for number := 0; !g.stopped.Load(); number++ {
			began := now()
			written, err := write(number)
			g.record(began, written, err, kinds)
			time.Sleep(3 * tick)
		}
	})
}

func (g *gitea) record(began time.Duration, written fact, err error, kinds []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	outcome := ok
	if err == nil {
		g.acknowledged = append(g.acknowledged, written)
	} else {
		outcome = fmt.Sprintf("%s %q", unknown, err)
		kinds = []string{"failures"}
	}
	for _, kind := range kinds {
		g.note(kind, began)
	}
	fmt.Fprintln(g.file, clock(began), "to", clock(now()), written.Key, written.Value, outcome)
}

func (g *gitea) createIssue(router string, number int) (fact, error) {
	issue := giteaIssue{Title: fmt.Sprint(router, "-", number), Body: rand.Text()}
	err := g.api.Post(listenerAt(router, tcpPort), rig.GiteaIssues, map[string]any{"title": issue.Title, "body": issue.Body}, &issue)
	return issue.fact(), err
}

// push sends a commit without parents to a new branch, so no later push can hide its loss.
// It also moves a branch that stays the same, where a stale lock file would stop all progress.
func (g *gitea) push(protocol string, number int) (fact, error) {
	blob := g.mustGit(rand.Text(), "-C", protocol, "hash-object", "-w", "--stdin")
	tree := g.mustGit("100644 blob "+blob+"\tfile\n", "-C", protocol, "mktree")
	commit := g.mustGit("test", "-C", protocol, "-c", "user.name=test", "-c", "user.email=test@example.invalid", "commit-tree", tree)

	branch := fmt.Sprint("refs/heads/", protocol, "-", number)
	remote := g.remote(protocol, supervisors[number%len(supervisors)])
	_, err := g.git("", "-C", protocol, "push", "--quiet", remote, commit+":"+branch, "+"+commit+":refs/heads/"+protocol)
	return fact{Key: branch, Value: commit}, err
}

func (g *gitea) remote(protocol, router string) string {
	if protocol == overSSH {
		return fmt.Sprintf("ssh://git@%s/%s.git", listenerAt(router, sshPort), rig.GiteaRepository)
	}
	return fmt.Sprintf("http://%s:%s@%s/%s.git", rig.GiteaUser, g.api.Secret, listenerAt(router, tcpPort), rig.GiteaRepository)
}

// git runs Git without the user's settings and keys, and returns its output. SSH pins the first host key for all routers.
func (g *gitea) git(input string, words ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "git", words...)
	cmd.Dir = g.cluster.Directory
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + cmd.Dir, "GIT_CONFIG_NOSYSTEM=1", "GIT_TERMINAL_PROMPT=0",
		`GIT_SSH_COMMAND=ssh -F none -i "$HOME/key" -o IdentitiesOnly=yes -o BatchMode=yes ` +
			`-o UserKnownHostsFile="$HOME/known_hosts" -o HostKeyAlias=gitea -o StrictHostKeyChecking=accept-new`,
	}
	cmd.Stdin = strings.NewReader(input)
	cmd.WaitDelay = deadline
	output, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("git: %w: %s", err, output)
	}
	return strings.TrimSpace(string(output)), nil
}

func (g *gitea) mustGit(input string, words ...string) string {
	output, err := g.git(input, words...)
	must(err)
	return output
}

func (g *gitea) finish() []violation {
	found := g.demandEachRouter(pushesOver(overHTTP), pushesOver(overSSH))
	g.stopped.Store(true)
	g.running.Wait()

	// Only the first violations are printed, and the few branches sort before the many issues.
	slices.SortFunc(g.acknowledged, func(a, b fact) int { return strings.Compare(a.Key, b.Key) })
	stored := slices.Concat(g.storedIssues(), g.storedBranches())
	log.Printf("%d facts were acknowledged, and %d are stored", len(g.acknowledged), len(stored))
	return slices.Concat(found, g.fsck(), checkFacts(g.acknowledged, stored))
}

func (g *gitea) storedIssues() (stored []fact) {
	for page := 1; ; page++ {
		var issues []giteaIssue
		must(g.api.Get(listenerAt(supervisors[0], tcpPort), fmt.Sprint(rig.GiteaIssues, "?limit=50&page=", page), &issues))
		if len(issues) == 0 {
			return stored
		}
		for _, issue := range issues {
			stored = append(stored, issue.fact())
		}
	}
}

func (g *gitea) storedBranches() (stored []fact) {
	g.mustGit("", "clone", "--mirror", g.remote(overSSH, supervisors[0]), "mirror")
	for line := range strings.SplitSeq(g.mustGit("", "-C", "mirror", "show-ref"), "\n") {
		commit, branch, _ := strings.Cut(line, " ")
		stored = append(stored, fact{Key: branch, Value: commit})
	}
	return stored
}

// fsck checks the server's own repository, of which a clone has only the reachable objects. Interrupted pushes leave dangling ones.
func (g *gitea) fsck() []violation {
	c := g.cluster
	primary := c.recordedPrimary(repositories[0])
	repository := c.programDirectory(primary) + "/repositories/" + rig.GiteaRepository + ".git"
	// The sidecar's socket for tools exists only in its network namespace.
	output, err := c.inside(primary, c.programs[primary], "exec", repositories[0], "--data", c.Path(primary, "quorate"), "--",
		"git", "--git-dir", repository, "fsck", "--full", "--strict", "--no-dangling").CombinedOutput()
	if err != nil {
		return []violation{{"git fsck", fmt.Sprintf("%v: %s", err, output)}}
	}
	return nil
}
