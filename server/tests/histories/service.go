package main

// The service under test: a plain gRPC server that keeps a journal and a register for each repository. Its own messages are JSON in a
// BytesValue, and those of the snapshot methods have the wire format of wrappers, so nothing has to be generated.

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// quiet is the repository whose writes have empty responses. Sidecars repair a replica whose response differs, which would hide damage.
const quiet = "quiet"

// The methods. Each reports the state that it found, except writes to the quiet repository. No write is idempotent.
const (
	get      = "Get"
	list     = "List"   // streams the journal
	appendTo = "Append" // adds a value to the journal
	upload   = "Upload" // adds a stream of values, all or none
	swap     = "Swap"   // adds a value and sets the register to it, or fails if that does not hold Old

	methods   = "/histories.Journals/"
	snapshots = "/quorate.snapshot.v1.Snapshots/"
	// mismatch begins the message of Swap's error. The state follows.
	mismatch = "the register differs: "
)

// A state sums a repository up.
type state struct {
	Length   int
	Hash     uint64 // of the journal
	Register int
}

func (s state) with(values ...int) state {
	for _, value := range values {
		s.Length, s.Hash = s.Length+1, s.Hash*1_000_003+uint64(value)
	}
	return s
}

type request struct {
	Value, Old int
	Padding    string `json:",omitempty"`
}

type reply struct {
	Found  state
	Values []int `json:",omitempty"`
	// Node is set by reads only: the responses of writes must be equal on all replicas.
	Node string `json:",omitempty"`
}

// A repository is the content of one file.
type repository struct {
	Journal  []int
	Register int
	// Stamp depends on the time and the seed of every write, which must be equal on all replicas.
	Stamp []byte
}

func (r repository) state() state { return state{Register: r.Register}.with(r.Journal...) }

type stream interface {
	SendMsg(any) error
	RecvMsg(any) error
}

func encode(value any) []byte {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	return text
}

func send(s stream, value any) error { return s.SendMsg(wrapperspb.Bytes(encode(value))) }

// receiveAll reads a stream to its end, or up to its error.
func receiveAll[T any](s stream) (all []T, err error) {
	for {
		var message wrapperspb.BytesValue
		var one T
		if err := s.RecvMsg(&message); err == io.EOF {
			return all, nil
		} else if err != nil {
			return all, err
		}
		if err := json.Unmarshal(message.Value, &one); err != nil && len(message.Value) > 0 {
			return nil, status.Error(codes.DataLoss, err.Error())
		}
		all = append(all, one)
	}
}

// A disk is the folder of a node's repositories.
type disk string

func (d disk) file(path string) string { return filepath.Join(string(d), url.PathEscape(path)+".json") }

func (d disk) load(path string) (r repository, err error) {
	text, err := os.ReadFile(d.file(path))
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	} else if err == nil {
		err = json.Unmarshal(text, &r)
	}
	return r, err
}

func fsync(name string) error {
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

// store is atomic and durable. Its pauses let faults fall before and after the commit.
func (d disk) store(ctx context.Context, path string, content []byte) error {
	time.Sleep(rand.N(2 * time.Millisecond))
	temporary := d.file(path) + ".new"
	if err := errors.Join(os.WriteFile(temporary, content, 0o600), fsync(temporary), ctx.Err()); err != nil {
		return err
	}
	defer time.Sleep(rand.N(2 * time.Millisecond))
	return errors.Join(os.Rename(temporary, d.file(path)), fsync(string(d)))
}

type service struct {
	name string
	disk
	stopping context.Context // ends at SIGTERM
	locks    sync.Map        // by path. Reads take none, so they see a write before it has returned.
}

func (s *service) lock(path string) (unlock func()) {
	lock, _ := s.locks.LoadOrStore(path, new(sync.Mutex))
	lock.(*sync.Mutex).Lock()
	return lock.(*sync.Mutex).Unlock
}

func header(call grpc.ServerStream, key string) string {
	return strings.Join(metadata.ValueFromIncomingContext(call.Context(), key), ",")
}

func (s *service) handle(_ any, call grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(call)
	if method == snapshots+"Digest" && s.isSet(noDigest) {
		return status.Error(codes.Unimplemented, method)
	}
	switch method {
	case methods + get, methods + list:
		return s.read(call, method == methods+list)
	case methods + appendTo, methods + upload, methods + swap:
		return s.write(call, method == methods+swap)
	case snapshots + "Import":
		return s.importSnapshot(call)
	case snapshots + "Export", snapshots + "Digest", snapshots + "Remove":
		return s.snapshot(call, strings.TrimPrefix(method, snapshots))
	}
	return status.Error(codes.Unimplemented, method)
}

func (s *service) read(call grpc.ServerStream, withJournal bool) error {
	r, err := s.load(header(call, "quorate-path"))
	if err != nil {
		return err
	}
	if !withJournal {
		return send(call, reply{Found: r.state(), Node: s.name})
	}
	for values := range slices.Chunk(r.Journal, len(r.Journal)/4+1) {
		if err := send(call, reply{Values: values}); err != nil {
			return err
		}
		time.Sleep(time.Millisecond)
	}
	return send(call, reply{Found: state{Register: r.Register}, Node: s.name})
}

func (s *service) write(call grpc.ServerStream, isSwap bool) error {
	requests, err := receiveAll[request](call)
	if err != nil {
		return err
	}
	path := header(call, "quorate-path")
	defer s.lock(path)()
	r, err := s.load(path)
	if err != nil {
		return err
	}
	found := r.state()
	// After an ignored import the replica is known to differ. It only must not count as up to date.
	if len(requests) > 0 && !s.isSet(hasIgnoredImport+path) {
		s.audit(event{Kind: executed, Repository: path, Value: requests[0].Value, Seed: header(call, "quorate-seed"), Found: found})
	}
	for _, in := range requests {
		if isSwap && in.Old != r.Register {
			return status.Error(codes.FailedPrecondition, mismatch+string(encode(found)))
		} else if isSwap {
			r.Register = in.Value
		}
		r.Journal = append(r.Journal, in.Value)
	}
	stamp := sha256.Sum256(fmt.Append(r.Stamp, header(call, "quorate-time"), header(call, "quorate-seed")))
	r.Stamp = stamp[:]
	if err := s.commit(call.Context(), path, encode(r)); err != nil {
		return err
	}
	if path == quiet {
		return call.SendMsg(new(emptypb.Empty))
	}
	return send(call, reply{Found: found})
}

func (s *service) snapshot(call grpc.ServerStream, method string) error {
	var path wrapperspb.StringValue
	if err := call.RecvMsg(&path); err != nil {
		return err
	}
	r, err := s.load(path.Value)
	if err != nil {
		return err
	}
	switch method {
	case "Digest":
		if s.isSet(failsDigestOf + path.Value) {
			return status.Error(codes.Internal, "the digest fails")
		}
		digest := sha256.Sum256(encode(r))
		return call.SendMsg(wrapperspb.Bytes(digest[:]))
	case "Remove":
		defer s.lock(path.Value)()
		if err := os.RemoveAll(s.file(path.Value)); err != nil {
			return err
		}
		return call.SendMsg(new(emptypb.Empty))
	}
	s.audit(event{Kind: exported, Repository: path.Value})
	// Slowly, so that writes and faults fall into the transfer.
	content := encode(r)
	for piece := range slices.Chunk(content, len(content)/4+1) {
		if err := call.SendMsg(wrapperspb.Bytes(piece)); err != nil {
			return err
		}
		time.Sleep(rand.N(50 * time.Millisecond))
	}
	return nil
}

func (s *service) importSnapshot(call grpc.ServerStream) error {
	var path wrapperspb.StringValue
	var content []byte
	for isLast := false; !isLast; {
		if err := call.RecvMsg(&path); err != nil {
			return err
		}
		for rest := []byte(path.ProtoReflect().GetUnknown()); len(rest) > 0; {
			number, _, length := protowire.ConsumeField(rest)
			_, _, tag := protowire.ConsumeTag(rest)
			switch number {
			case 2:
				data, _ := protowire.ConsumeBytes(rest[tag:])
				content = append(content, data...)
			case 3:
				isLast = rest[tag] != 0
			}
			rest = rest[length:]
		}
	}
	defer s.lock(path.Value)()
	if s.isSet(ignoresImports) {
		s.set(hasIgnoredImport + path.Value)
		return call.SendMsg(new(emptypb.Empty))
	}
	if err := s.store(call.Context(), path.Value, content); err != nil {
		return err
	}
	s.unset(hasIgnoredImport + path.Value)
	s.audit(event{Kind: imported, Repository: path.Value})
	return call.SendMsg(new(emptypb.Empty))
}

// serve runs the service of a node, whose folder has that node's name, until a signal ends it.
func serve(folder string) error {
	stopping, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()
	s := &service{name: filepath.Base(folder), disk: disk(folder), stopping: stopping}
	// The last process may have been killed between a rename and its fsync.
	if err := fsync(folder); err != nil {
		return err
	}
	_ = os.Remove(folder + ".sock")
	listener, err := net.Listen("unix", folder+".sock")
	if err != nil {
		return err
	}
	if err := os.WriteFile(folder+".pid", []byte(strconv.Itoa(os.Getpid())), 0o600); err != nil {
		return err
	}
	server := grpc.NewServer(grpc.UnknownServiceHandler(s.handle), grpc.WaitForHandlers(true))
	context.AfterFunc(stopping, func() {
		time.AfterFunc(grace, server.Stop)
		server.GracefulStop()
	})
	return server.Serve(listener)
}
