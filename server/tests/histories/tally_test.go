package main

import "testing"

func TestARunMustReachEachMinimum(t *testing.T) {
	minimum := tally{faults: 8, takeovers: 2, writes: 100, reads: 50}
	expectKinds(t, "the minimum", minimum.check(minimum), "")
	for _, lack := range []tally{{faults: 1}, {takeovers: 1}, {writes: 1}, {reads: 1}} {
		expectKinds(t, lack.String(), minimum.since(lack).check(minimum), "too little exercised")
	}
}
