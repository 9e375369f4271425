package main

import (
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// A system is a column of the tables.
type system struct {
	name, title string
	measure     func(*lab, results)
}

var systems = []system{
	{"service", "service alone", measureService},
	{"etcd", "etcd", measureEtcd},
	{"former", "former", measureFormer},
	{"sidecars", "sidecars", withSidecars.measure},
	{"in-process", "in process", withEngine.measure},
	{"files", "files", withFiles.measure},
}

// rivals are the systems that -counts and -paired compare.
var rivals = []string{"etcd", "former", "sidecars"}

func measureFormer(l *lab, r results) {
	l.binary = l.former
	withSidecars.measure(l, r)
}

func systemNames() (names []string) {
	for _, s := range systems {
		names = append(names, s.name)
	}
	return names
}

// missing returns why a system cannot run, or nil.
func (o options) missing(s system) error {
	_, noEtcd := exec.LookPath("etcd")
	_, noFuse := os.Stat("/dev/fuse")
	switch {
	case o.counts && !slices.Contains(rivals, s.name), o.callgrind && s.name == "etcd":
		return errors.New("it is not counted")
	case o.isPaired && !slices.Contains(rivals, s.name):
		return errors.New("it is not paired")
	case s.name == "former" && o.former == "":
		return errors.New("it needs -former")
	case s.name == "files" && noFuse != nil:
		return noFuse
	case s.name == "files" || s.name == "etcd":
		return noEtcd
	}
	return nil
}

// selectSystems returns the systems of a comma-separated list. An empty list selects all that can run.
func (o options) selectSystems(list string) (selected []system, err error) {
	if list == "" {
		for _, s := range systems {
			if err := o.missing(s); err == nil {
				selected = append(selected, s)
			} else {
				log.Printf("%s is skipped: %v", s.name, err)
			}
		}
		return selected, nil
	}
	for name := range strings.SplitSeq(list, ",") {
		i := slices.Index(systemNames(), name)
		if i < 0 {
			return nil, fmt.Errorf("-systems: %q is none of %s", name, strings.Join(systemNames(), ", "))
		}
		if err := o.missing(systems[i]); err != nil {
			return nil, fmt.Errorf("-systems: %s: %w", name, err)
		}
		selected = append(selected, systems[i])
	}
	return selected, nil
}
