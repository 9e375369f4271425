package quorate

import (
	"context"
	"io"
	"log/slog"
	"maps"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "quorate.test/node/blobs"
	"quorate.test/node/nodepb"
)

// within is the longest that a test waits for something that must happen.
const within = 10 * time.Second

// A blobServer is a node with its service and server. It keeps the blobs of all repositories together in memory.
type blobServer struct {
	pb.UnimplementedBlobsServer
	t       *testing.T
	node    *Node
	folder  string
	token   string
	address string
	conn    *grpc.ClientConn
	stop    func()

	mu    sync.Mutex
	blobs map[string]string
	// copies is the number of calls of catchUp.
	copies int
	// beforePut and beforeList are called first, if they are set.
	beforePut  func(*pb.Blob) error
	beforeList func(context.Context)
	// beforeForward returns the context and the options of a forwarded call, if it is set.
	beforeForward func(context.Context) (context.Context, []grpc.CallOption)
}

// start starts a node in a new folder. It ends with the test.
func start(t *testing.T, name string, options ...grpc.ServerOption) *blobServer {
	t.Helper()
	s := &blobServer{t: t, folder: t.TempDir(), blobs: map[string]string{}}
	s.open(name, options...)
	return s
}

func (s *blobServer) open(name string, options ...grpc.ServerOption) {
	s.t.Helper()
	var err error
	logger := slog.New(slog.DiscardHandler)
	if s.node, err = Open(name, s.folder, Options{CatchUp: s.catchUp, Remove: s.remove, Logger: logger, Token: s.token}); err != nil {
		s.t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		s.t.Fatal(err)
	}
	s.address = listener.Addr().String()
	server := grpc.NewServer(append(s.node.ServerOptions(), options...)...)
	s.node.Register(server)
	pb.RegisterBlobsServer(server, s)
	ctx, end := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- s.node.Serve(ctx, server, listener) }()
	if s.conn, err = grpc.NewClient(s.address, grpc.WithTransportCredentials(insecure.NewCredentials())); err != nil {
		s.t.Fatal(err)
	}
	s.stop = sync.OnceFunc(func() {
		end()
		if err := <-ended; err != nil {
			s.t.Errorf("%s did not end well: %v", name, err)
		}
		_ = s.conn.Close()
	})
	s.t.Cleanup(s.stop)
}

func (s *blobServer) Put(ctx context.Context, blob *pb.Blob) (*pb.PutReply, error) {
	return Write(ctx, s.node,
		func(Repository) (*pb.PutReply, error) {
			if s.beforePut != nil {
				if err := s.beforePut(blob); err != nil {
					return nil, err
				}
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			s.blobs[blob.Key] = string(blob.Data)
			return &pb.PutReply{}, nil
		},
		func(ctx context.Context, replica *grpc.ClientConn) error {
			var options []grpc.CallOption
			if s.beforeForward != nil {
				ctx, options = s.beforeForward(ctx)
			}
			_, err := pb.NewBlobsClient(replica).Put(ctx, blob, options...)
			return err
		})
}

func (s *blobServer) List(_ *pb.ListRequest, stream grpc.ServerStreamingServer[pb.Blob]) error {
	if s.beforeList != nil {
		s.beforeList(stream.Context())
	}
	for key, data := range s.contents() {
		if err := stream.Send(&pb.Blob{Key: key, Data: []byte(data)}); err != nil {
			return err
		}
	}
	return nil
}

func (s *blobServer) catchUp(ctx context.Context, _ Repository, source *grpc.ClientConn) error {
	s.mu.Lock()
	s.copies++
	s.mu.Unlock()
	stream, err := pb.NewBlobsClient(source).List(ctx, &pb.ListRequest{})
	if err != nil {
		return err
	}
	copied := map[string]string{}
	for {
		blob, err := stream.Recv()
		if err == io.EOF {
			break
		} else if err != nil {
			return err
		}
		copied[blob.Key] = string(blob.Data)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.blobs = copied
	return nil
}

func (s *blobServer) remove(context.Context, Repository) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.blobs = map[string]string{}
	return nil
}

func (s *blobServer) contents() map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.blobs)
}

func (s *blobServer) copyCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.copies
}

// under returns a context with the claim of an epoch of repository 7, whose primary is this server.
func (s *blobServer) under(epoch string, pairs ...string) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	s.t.Cleanup(cancel)
	claim := []string{
		clusterKey, "blue", repositoryKey, "7", epochKey, epoch, primaryKey, s.node.name, primaryAddressKey, s.address, pathKey, "a%2Fb",
	}
	return metadata.AppendToOutgoingContext(ctx, append(claim, pairs...)...)
}

// put writes a blob at a primary. Returns the storages that applied it.
func (s *blobServer) put(epoch, key, data, copies string, replicas ...*blobServer) (string, error) {
	var trailer metadata.MD
	ctx := s.under(epoch, copiesKey, copies, replicasKey, replicaList(replicas...))
	_, err := pb.NewBlobsClient(s.conn).Put(ctx, &pb.Blob{Key: key, Data: []byte(data)}, grpc.Trailer(&trailer))
	return strings.Join(trailer[appliedKey], ""), err
}

// mustPut writes a blob under the first epoch. It retries while replicas catch up, as the router does.
func (s *blobServer) mustPut(t *testing.T, key, copies string, replicas ...*blobServer) (applied string) {
	t.Helper()
	var err error
	eventually(t, "enough replicas catch up", func() bool {
		applied, err = s.put("1.1", key, "1", copies, replicas...)
		reason, _ := reasonOf(err)
		return reason != tooFewReplicas
	})
	ok(t, err)
	return applied
}

func replicaList(replicas ...*blobServer) string {
	var list []string
	for _, replica := range replicas {
		list = append(list, replica.node.name+"="+replica.address)
	}
	return strings.Join(list, ",")
}

// copyFrom asks a node to catch up with the primary of an epoch, or another source.
func (s *blobServer) copyFrom(source, primary *blobServer, epoch string) error {
	request := &nodepb.CatchUpRequest{Source: &nodepb.Source{Storage: source.node.name, Target: source.address}}
	_, err := nodepb.NewNodeClient(s.conn).CatchUp(primary.under(epoch), request)
	return err
}

// reasonOf returns the reason of a refusal, and who refused the call.
func reasonOf(err error) (reason, by string) {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(interface {
			GetReason() string
			GetMetadata() map[string]string
		}); ok {
			return info.GetReason(), info.GetMetadata()[refusedBy]
		}
	}
	return "", ""
}

func expectReason(t *testing.T, err error, reason, by string) {
	t.Helper()
	if gotReason, gotBy := reasonOf(err); gotReason != reason || gotBy != by {
		t.Fatalf("expected %s by %q, not %s by %q: %v", reason, by, gotReason, gotBy, err)
	}
}

func expect[T comparable](t *testing.T, what string, got, expected T) {
	t.Helper()
	if got != expected {
		t.Fatalf("%s: expected %v, not %v", what, expected, got)
	}
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// receive waits for a channel to be closed or to deliver.
func receive[T any](t *testing.T, what string, from <-chan T) T {
	t.Helper()
	select {
	case received := <-from:
		return received
	case <-time.After(within):
		t.Fatalf("not within %v: %s", within, what)
		panic("unreachable")
	}
}

// await blocks a hook until a channel is closed or the test ends.
func await(t *testing.T, released <-chan struct{}) {
	select {
	case <-released:
	case <-t.Context().Done():
	}
}

func eventually(t *testing.T, what string, isTrue func() bool) {
	t.Helper()
	for until := time.Now().Add(within); !isTrue(); time.Sleep(time.Millisecond) {
		if time.Now().After(until) {
			t.Fatalf("not within %v: %s", within, what)
		}
	}
}
