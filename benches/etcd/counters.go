package main

// Counters that watch running processes from outside.

import (
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/arch/x86/x86asm"
	"golang.org/x/sys/unix"
)

const tracefs = "/sys/kernel/tracing/"

// A reading returns a number that only grows.
type reading func() (float64, error)

// A counter attaches to processes until the end of a pass.
type counter func(p *pass, pids []int) (reading, error)

// numberAfter returns the number that follows the first occurrence of a label.
func numberAfter(text []byte, label string) (value float64, err error) {
	_, rest, _ := strings.Cut(string(text), label)
	if _, err := fmt.Sscan(rest, &value); err != nil {
		return 0, fmt.Errorf("no number after %q: %w", label, err)
	}
	return value, nil
}

func sumOver[T any](sources []T, read func(T) (float64, error)) reading {
	return func() (sum float64, _ error) {
		for _, source := range sources {
			value, err := read(source)
			if err != nil {
				return 0, err
			}
			sum += value
		}
		return sum, nil
	}
}

func threads(pids []int) (tids []int) {
	for _, pid := range pids {
		entries, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
		for _, entry := range entries {
			tid, _ := strconv.Atoi(entry.Name())
			tids = append(tids, tid)
		}
	}
	return tids
}

// perfEvents counts in all threads, including those that start later.
func (p *pass) perfEvents(pids []int, filter string, events ...unix.PerfEventAttr) (reading, error) {
	var descriptors []int
	for _, event := range events {
		event.Bits |= unix.PerfBitInherit
		for _, tid := range threads(pids) {
			fd, err := unix.PerfEventOpen(&event, tid, -1, -1, unix.PERF_FLAG_FD_CLOEXEC)
			if errors.Is(err, unix.ESRCH) {
				continue // The thread has exited.
			} else if err != nil {
				return nil, fmt.Errorf("perf_event_open: %w", err)
			}
			p.atEnd(func() error { return unix.Close(fd) })
			if filter != "" {
				if err := unix.IoctlSetString(fd, unix.PERF_EVENT_IOC_SET_FILTER, filter); err != nil {
					return nil, fmt.Errorf("filter %q: %w", filter, err)
				}
			}
			descriptors = append(descriptors, fd)
		}
	}
	return sumOver(descriptors, func(fd int) (float64, error) {
		var value [8]byte
		_, err := unix.Read(fd, value[:])
		return float64(binary.NativeEndian.Uint64(value[:])), err
	}), nil
}

// hardwareInstructions counts in user space only, as callgrind does.
func hardwareInstructions(p *pass, pids []int) (reading, error) {
	read, err := p.perfEvents(pids, "", unix.PerfEventAttr{
		Type: unix.PERF_TYPE_HARDWARE, Config: unix.PERF_COUNT_HW_INSTRUCTIONS, Bits: unix.PerfBitExcludeKernel | unix.PerfBitExcludeHv,
	})
	if err != nil {
		return nil, fmt.Errorf("no hardware counter (%w); -callgrind counts those of quorate with 1 caller", err)
	}
	return read, nil
}

func tracepoints(filter string, names ...string) counter {
	return func(p *pass, pids []int) (reading, error) {
		var events []unix.PerfEventAttr
		for _, name := range names {
			text, err := os.ReadFile(tracefs + "events/" + name + "/id")
			if err != nil {
				return nil, err
			}
			id, _ := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
			events = append(events, unix.PerfEventAttr{Type: unix.PERF_TYPE_TRACEPOINT, Config: id})
		}
		return p.perfEvents(pids, filter, events...)
	}
}

// callsOf counts the calls of quorate's functions whose symbols match.
func callsOf(symbols string) counter {
	return func(p *pass, pids []int) (reading, error) {
		program := fmt.Sprintf("/proc/%d/exe", pids[0])
		offsets, err := functionOffsets(program, regexp.MustCompile(symbols))
		if err != nil {
			return nil, err
		}
		var names []string
		for offset := range offsets {
			name := fmt.Sprintf("versus_etcd/p%d_%x", pids[0], offset)
			if err := changeUprobes(fmt.Sprintf("p:%s %s:%#x", name, program, offset)); err != nil {
				return nil, err
			}
			p.atEnd(func() error { return changeUprobes("-:" + name) })
			names = append(names, name)
		}
		return tracepoints("", names...)(p, pids)
	}
}

func changeUprobes(command string) error {
	// Truncating the file would remove the uprobes of others.
	file, err := os.OpenFile(tracefs+"uprobe_events", os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(file, command)
	return errors.Join(err, file.Close())
}

// functionOffsets returns a set, because several symbols may name one function.
func functionOffsets(program string, pattern *regexp.Regexp) (map[uint64]bool, error) {
	file, err := elf.Open(program)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	symbols, err := file.Symbols()
	if err != nil {
		return nil, err
	}
	offsets := map[uint64]bool{}
	for _, symbol := range symbols {
		if elf.ST_TYPE(symbol.Info) == elf.STT_FUNC && pattern.MatchString(symbol.Name) {
			section := file.Sections[symbol.Section]
			start := symbol.Value - section.Addr
			code := make([]byte, symbol.Size)
			if _, err := section.ReadAt(code, int64(start)); err == nil && file.Machine == elf.EM_X86_64 {
				start += cheapProbe(code)
			}
			offsets[section.Offset+start] = true
		}
	}
	if len(offsets) == 0 {
		return nil, fmt.Errorf("no symbol matches `%s`: the function is inlined or renamed", pattern)
	}
	return offsets, nil
}

// cheapProbe returns the offset of a function's first push, branch or call, which the kernel emulates.
// It single-steps other instructions, which takes many times as long in a virtual machine.
func cheapProbe(code []byte) uint64 {
	for offset := 0; ; {
		instruction, err := x86asm.Decode(code[offset:], 64)
		if err != nil || instruction.Op == 0 || instruction.Op == x86asm.RET {
			return 0
		}
		if _, isBranch := instruction.Args[0].(x86asm.Rel); isBranch || instruction.Op == x86asm.PUSH || instruction.Op == x86asm.JMP {
			return uint64(offset)
		}
		offset += instruction.Len
	}
}

func etcdAllocations(p *pass, _ []int) (reading, error) {
	return sumOver([]int{0, 1, 2}, func(member int) (float64, error) {
		response, err := (&http.Client{Timeout: waitTimeout}).Get("http://" + p.address(etcdClientPort+member) + "/metrics")
		if err != nil {
			return 0, err
		}
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		if err != nil {
			return 0, err
		}
		return numberAfter(text, "\ngo_memstats_mallocs_total ")
	}), nil
}

// loopback reads a column of /proc/net/dev, which covers all processes.
func loopback(column int) counter {
	return func(p *pass, _ []int) (reading, error) {
		return func() (float64, error) { return float64(p.loopbackTraffic()[column]), nil }, nil
	}
}
