package main

import "testing"

func TestLostAlteredAndDuplicatedNotesAreCounted(t *testing.T) {
	written := note{"a", 1, "text"}
	for name, c := range map[string]struct {
		stored           []note
		lost, duplicated int
	}{
		"intact":       {[]note{written}, 0, 0},
		"lost":         {nil, 1, 0},
		"another time": {[]note{{"a", 2, "text"}}, 1, 0},
		"twice":        {[]note{written, {"b", 2, "text"}}, 0, 1},
	} {
		if lost, duplicated := damage([]note{written}, c.stored); lost != c.lost || duplicated != c.duplicated {
			t.Errorf("%s: %d lost, %d duplicated", name, lost, duplicated)
		}
	}
}
