package rig

import (
	"syscall"
	"testing"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestAHostIsReservedOnce(t *testing.T) {
	isReserved := map[Host]bool{}
	for range 3 {
		host, release, err := ReserveLoopback()
		check(t, err)
		defer release()
		if isReserved[host] {
			t.Fatal(host, "is reserved twice")
		}
		isReserved[host] = true
	}
}

func TestOnlyAnUnexpectedExitIsAnError(t *testing.T) {
	site, err := NewSite(t.TempDir())
	check(t, err)
	defer site.Close()

	check(t, site.Start("stopped", Command("sleep", "infinity")))
	check(t, site.Process("stopped").Stop(syscall.SIGTERM, Patience))
	check(t, site.CheckRunning())

	check(t, site.Start("exiting", Command("true")))
	if !Await(Patience, func() bool { return site.CheckRunning() != nil }) {
		t.Fatal("the exit was not noticed")
	}
}
