package main

// Services record what they do in a file that no fault touches and no sidecar sees. It shows damage that a later snapshot has repaired.

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

const (
	executed, exported, imported = "executed", "exported", "imported"

	auditFile = "logs/audit.jsonl"
)

type event struct {
	Kind, Node, Repository string
	// The first value of a write and its seed name an entry of the log.
	Value int
	Seed  string
	Found state
}

func (s *service) audit(e event) {
	e.Node = s.name
	file, err := os.OpenFile(filepath.Join(string(s.disk), "..", auditFile), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	must(err)
	defer file.Close()
	_, err = file.Write(append(encode(e), '\n'))
	must(err)
}

func (c *cluster) events() (all []event) {
	text, err := os.ReadFile(c.Path(auditFile))
	must(err)
	for line := range bytes.Lines(text) {
		// A line is incomplete while it is written, or after a SIGKILL.
		if e := (event{}); json.Unmarshal(line, &e) == nil {
			all = append(all, e)
		}
	}
	return all
}

// checkExecutions demands that all executions of an entry find the same data. It reports the first difference of each replica.
func checkExecutions(events []event) (found []violation) {
	firsts := map[string]event{}
	isReported := map[string]bool{}
	for _, e := range events {
		if e.Kind != executed {
			continue
		}
		entry := fmt.Sprint(e.Value, " ", e.Seed)
		replica := e.Node + " of " + e.Repository
		if first, isKnown := firsts[entry]; !isKnown {
			firsts[entry] = e
		} else if first.Found != e.Found && !isReported[replica] {
			isReported[replica] = true
			text := fmt.Sprintf("%s has executed the write of %d on %+v, and earlier %s on %+v", replica, e.Value, e.Found, first.Node, first.Found)
			found = append(found, violation{"diverged", text})
		}
	}
	return found
}
