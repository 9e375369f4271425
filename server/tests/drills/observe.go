package main

// What the supervisors say about the cluster, and what its nodes have stored.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"quorate.test/server/tests/rig"
)

func (c *cluster) quorate(words ...string) (string, error) {
	return c.CLI(context.Background(), c.program, supervisors[:1], words...)
}

// ask returns the output of a command, whatever its exit code.
func (c *cluster) ask(words ...string) string {
	text, _ := c.quorate(words...)
	return text
}

// operate runs an operation, which must succeed at the first attempt.
func (c *cluster) operate(words ...string) {
	must(c.quorate(append(words, "--yes", "--reason=a drill")...))
}

// get leaves the data unchanged if the supervisor responds with an error.
func (c *cluster) get(route string, data any) {
	check(c.Get(supervisors[0], route, 3*time.Minute, &struct{ Data any }{data}))
}

func (c *cluster) explain(tenant string) (explanation rig.Explanation) {
	c.get("explain?path="+tenant, &explanation)
	return explanation
}

func (c *cluster) primary() string {
	primary := c.explain(mainTenant).Primary
	if primary == "" {
		fail("%s has no primary", mainTenant)
	}
	return primary
}

func (c *cluster) replica() string { return except(nodes, c.primary())[0] }

func (c *cluster) isInSync(tenant string) bool {
	return c.explain(tenant).Availability.Copies == replicationFactor
}

func (c *cluster) awaitHealthy(node string) {
	wait(node+" is healthy", func() bool { return c.explain(mainTenant).IsHealthy(node) })
}

func (c *cluster) awaitFailover(from string) {
	wait(from+" is replaced", func() bool { return !slices.Contains([]string{"", from}, c.explain(mainTenant).Primary) })
}

func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }

// status returns the lines of `quorate status` that name a node.
func (c *cluster) status(node string) (lines []string) {
	for line := range strings.Lines(c.ask("status")) {
		if strings.Contains(line, node) {
			lines = append(lines, oneLine(line))
		}
	}
	return lines
}

// recorded joins the files of this name that faulty.py has written on all nodes.
func (c *cluster) recorded(name string) (text string) {
	for _, file := range must(filepath.Glob(c.Path("g?", name))) {
		text += string(must(os.ReadFile(file)))
	}
	return text
}

// imports counts the imports that have begun.
func (c *cluster) imports() int { return strings.Count(c.recorded("imports"), "\n") }

func (c *cluster) file(node, tenant string) string {
	return filepath.Join(c.disk(node), "notes", tenant+".db")
}

func (c *cluster) query(node, tenant, statement string) []string {
	return execute("sqlite3", "-batch", "-init", os.DevNull, "-cmd", ".timeout 60000", "file:"+c.file(node, tenant)+"?mode=rw", statement)
}

// smallNotes returns the notes that writers have stored in a replica.
func (c *cluster) smallNotes(node, tenant string) (notes []note) {
	for _, row := range c.query(node, tenant, fmt.Sprint("SELECT id, created_ms, body FROM notes WHERE length(body) < ", largeNoteBytes)) {
		columns := strings.Split(row, "|")
		notes = append(notes, note{columns[0], must(strconv.ParseUint(columns[1], 10, 64)), columns[2]})
	}
	return notes
}

// largeNotes is 0 on a node without a replica.
func (c *cluster) largeNotes(node, tenant string) int {
	if _, err := os.Stat(c.file(node, tenant)); errors.Is(err, os.ErrNotExist) {
		return 0
	}
	return must(strconv.Atoi(c.query(node, tenant, fmt.Sprint("SELECT count(*) FROM notes WHERE length(body) = ", largeNoteBytes))[0]))
}

// damage counts the acknowledged notes that are missing or altered, and the writes that are stored more than once.
func damage(acknowledged, stored []note) (lost, duplicated int) {
	isStored := map[note]bool{}
	bodies := map[string]bool{}
	for _, n := range stored {
		isStored[n] = true
		bodies[n.body] = true
	}
	for _, n := range acknowledged {
		if !isStored[n] {
			lost++
		}
	}
	return lost, len(stored) - len(bodies)
}
