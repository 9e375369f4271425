package quorate

import (
	"context"
	"errors"
	"maps"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "quorate.test/node/blobs"
)

func TestWriteNamesTheReplicasThatAppliedIt(t *testing.T) {
	g1, g2, g3 := start(t, "g1"), start(t, "g2"), start(t, "g 3")
	applied, err := g1.put("1.1", "a", "1", "3", g2, g3)
	ok(t, err)
	if applied != "g1,g2,g%203" && applied != "g1,g%203,g2" {
		t.Fatalf("applied by %q", applied)
	}
	g2.beforePut = func(*pb.Blob) error { return errors.New("the disk is full") }
	applied, err = g1.put("1.1", "a", "2", "1", g2)
	ok(t, err)
	expect(t, "applied", applied, "g1")
	g2.beforePut = nil
	applied, err = g1.put("1.1", "b", "3", "1", g2)
	ok(t, err)
	expect(t, "applied after a missed write", applied, "g1")
	applied, err = g1.put("1.1", "c", "4", "2", g2)
	ok(t, err)
	expect(t, "applied after a copy", applied, "g1,g2")
	if !maps.Equal(g1.contents(), g2.contents()) {
		t.Fatalf("%v differs from %v", g1.contents(), g2.contents())
	}
}

func TestReplicaAnswersARepeatedWriteWithoutApplyingItAgain(t *testing.T) {
	g1, g2 := start(t, "g1"), start(t, "g2")
	_, err := g1.put("1.1", "a", "1", "2", g2)
	ok(t, err)
	version := func() string { return g2.node.repositories[7].version }
	ctx := g1.under("1.1", afterKey, version(), versionKey, "next")
	for range 2 {
		// The second answer is a nil message.
		_, err = pb.NewBlobsClient(g2.conn).Put(ctx, &pb.Blob{Key: "a", Data: []byte("2")})
		ok(t, err)
		g2.beforePut = func(*pb.Blob) error { return errors.New("applied twice") }
	}
	expect(t, "version", version(), "next")
}

func TestWriteThatIsOutdatedAfterItWasAppliedIsNotRepeated(t *testing.T) {
	g1, g2 := start(t, "g1"), start(t, "g2")
	g1.beforePut = func(*pb.Blob) error {
		_, err := g1.node.unary(incoming(g2.under("1.2")), nil, &grpc.UnaryServerInfo{FullMethod: fencePrefix + "Announce"},
			func(context.Context, any) (any, error) { return nil, nil })
		return err
	}
	_, err := g1.put("1.1", "a", "1", "1")
	expectReason(t, err, staleEpoch, "")
	expect(t, "the blob", g1.contents()["a"], "1")
	_, err = g1.put("1.1", "a", "2", "1")
	expectReason(t, err, staleEpoch, "g1")
}

var recoverPanics = grpc.ChainUnaryInterceptor(func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (_ any, err error) {
	defer func() {
		if recover() != nil {
			err = status.Error(codes.Internal, "panic")
		}
	}()
	return handler(ctx, request)
})

func TestPanicLeavesNoLockAndNoVersion(t *testing.T) {
	g1, g2 := start(t, "g1", recoverPanics), start(t, "g2")
	_, err := g1.put("1.1", "a", "1", "2", g2)
	ok(t, err)
	g1.beforePut = func(*pb.Blob) error {
		g1.blobs["half"] = "written"
		panic("half of it is written")
	}
	_, err = g1.put("1.1", "b", "2", "1", g2)
	expect(t, "code", status.Code(err), codes.Internal)
	g1.beforePut = nil
	applied, err := g1.put("1.1", "c", "3", "1", g2)
	ok(t, err)
	expect(t, "applied", applied, "g1")
	_, err = g1.put("1.1", "d", "4", "2", g2)
	ok(t, err)
	expect(t, "what the panic left, copied", g2.contents()["half"], "written")
}

func TestRefusedWritesHaveNoEffect(t *testing.T) {
	g1, g2 := start(t, "g1"), start(t, "g2")
	g2.stop()
	_, err := g1.put("1.1", "a", "1", "2")
	expectReason(t, err, tooFewReplicas, "g1")
	_, err = g1.put("1.1", "a", "1", "2", g2)
	expectReason(t, err, tooFewReplicas, "g1")
	_, err = g1.put("1.1", "a", "1", "3", g2, g2)
	expectReason(t, err, invalidMetadata, "g1")
	_, err = g1.put("1.1", "a", "1", "two", g2)
	expectReason(t, err, invalidMetadata, "g1")
	_, err = pb.NewBlobsClient(g1.conn).Put(g2.under("1.2"), &pb.Blob{Key: "a"})
	expectReason(t, err, notPrimary, "g1")
	expect(t, "number of blobs", len(g1.contents()), 0)
}

func TestPrimaryThatForwardsToItselfIsNotCountedTwice(t *testing.T) {
	g1 := start(t, "g1")
	// The address of g2 is wrong.
	g2 := &blobServer{node: &Node{name: "g2"}, address: g1.address}
	applied, err := g1.put("1.1", "a", "1", "1", g2)
	ok(t, err)
	expect(t, "applied", applied, "g1")
}

func TestSlowReplicaMissesNoWritesToOtherRepositories(t *testing.T) {
	g1, g2 := start(t, "g1"), start(t, "g2")
	putInto := func(repository, copies string) string {
		sent, _ := metadata.FromOutgoingContext(g1.under("1.1", copiesKey, copies, replicasKey, "g2="+g2.address))
		sent.Set(repositoryKey, repository)
		ctx, cancel := context.WithTimeout(metadata.NewOutgoingContext(t.Context(), sent), within)
		defer cancel()
		var trailer metadata.MD
		_, err := pb.NewBlobsClient(g1.conn).Put(ctx, &pb.Blob{Key: repository}, grpc.Trailer(&trailer))
		ok(t, err)
		return strings.Join(trailer[appliedKey], "")
	}
	expect(t, "applied before the replica is slow", putInto("8", "2"), "g1,g2")
	release := make(chan struct{})
	defer close(release)
	g2.beforePut = func(blob *pb.Blob) error {
		if blob.Key == "8" {
			<-release
		}
		return nil
	}
	expect(t, "applied in the first repository", putInto("7", "2"), "g1,g2")
	expect(t, "applied in the slow one", putInto("8", "1"), "g1")
	expect(t, "applied in the first one after that", putInto("7", "1"), "g1,g2")
}

func TestWriteAfterAPanicComparesTheReplicasFirst(t *testing.T) {
	g1, g2 := start(t, "g1", recoverPanics), start(t, "g2")
	g1.mustPut(t, "a", "2", g2)
	g1.beforePut = func(*pb.Blob) error { panic("half of it is written") }
	_, err := g1.put("1.1", "b", "2", "2", g2)
	expect(t, "code", status.Code(err), codes.Internal)
	g1.beforePut = nil
	expect(t, "applied", g1.mustPut(t, "c", "2", g2), "g1,g2")
}

func TestWaitForTheDataLockEndsWithoutADeadline(t *testing.T) {
	t.Parallel()
	g1, g2 := start(t, "g1"), start(t, "g2")
	g1.mustPut(t, "a", "2", g2)
	r := g2.node.repositories[7]
	r.dataLock <- struct{}{}
	defer r.dataLock.unlock()
	sent, _ := metadata.FromOutgoingContext(g1.under("1.1", afterKey, "a", versionKey, "b"))
	ctx, cancel := context.WithTimeout(metadata.NewOutgoingContext(t.Context(), sent), lockWithin+within)
	defer cancel()
	_, err := pb.NewBlobsClient(g2.conn).Put(ctx, &pb.Blob{Key: "b"})
	expectReason(t, err, held, "g2")
}

func TestRefusalOfASecondWriteDoesNotSayThatTheCallHadNoEffect(t *testing.T) {
	g1 := start(t, "g1")
	apply := func(Repository) (any, error) { return nil, nil }
	ctx := grpc.NewContextWithServerTransportStream(incoming(g1.under("1.1", copiesKey, "1")), anyStream{})
	_, _ = g1.node.unary(ctx, nil, &grpc.UnaryServerInfo{FullMethod: "/test.Blobs/Put"}, func(ctx context.Context, _ any) (any, error) {
		_, err := Write(ctx, g1.node, apply, nil)
		ok(t, err)
		_, err = g1.node.unary(incoming(g1.under("1.2")), nil, &grpc.UnaryServerInfo{FullMethod: fencePrefix + "Announce"},
			func(context.Context, any) (any, error) { return nil, nil })
		ok(t, err)
		_, err = Write(ctx, g1.node, apply, nil)
		if refused, isRefusal := errors.AsType[*refusal](err); !isRefusal || refused.info.Metadata[refusedBy] != "" {
			t.Fatalf("the second write ended with %#v", err)
		}
		return nil, err
	})
}

// anyStream takes the trailers of a call that has no connection.
type anyStream struct{ grpc.ServerTransportStream }

func (anyStream) SetTrailer(metadata.MD) error { return nil }
