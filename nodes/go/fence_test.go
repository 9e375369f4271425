package quorate

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "quorate.test/node/blobs"
	"quorate.test/node/fencepb"
	"quorate.test/node/nodepb"
)

// pass sends a call through the fence to a handler that does nothing.
func (s *blobServer) pass(ctx context.Context, method string) error {
	_, err := s.node.unary(incoming(ctx), nil, &grpc.UnaryServerInfo{FullMethod: method},
		func(context.Context, any) (any, error) { return nil, nil })
	return err
}

// startRecording starts a node that delivers the metadata of calls of a method, up to 100 that were not received.
func startRecording(t *testing.T, name, method string) (*blobServer, <-chan metadata.MD) {
	calls := make(chan metadata.MD, 100)
	record := func(ctx context.Context, called string) {
		if sent, _ := metadata.FromIncomingContext(ctx); called == method && len(calls) < cap(calls) {
			calls <- sent
		}
	}
	unary := func(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		record(ctx, info.FullMethod)
		return handler(ctx, request)
	}
	stream := func(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		record(stream.Context(), info.FullMethod)
		return handler(service, stream)
	}
	return start(t, name, grpc.ChainUnaryInterceptor(unary), grpc.ChainStreamInterceptor(stream)), calls
}

func TestOnlyHealthReflectionAndReportsPassWithoutAClaim(t *testing.T) {
	g1 := start(t, "g1")
	for _, method := range []string{
		"/grpc.health.v1.Health/Watch", "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
		"/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", fencePrefix + "Report", fencePrefix + "ReportLatest",
	} {
		ok(t, g1.pass(t.Context(), method))
	}
	for _, method := range []string{
		"/grpc.reflections.Blobs/Put", "/grpc.reflection.v1.Blobs/Put", "/grpc.health.v1.HealthRecords/Put", fencePrefix + "ReportMore",
	} {
		expectReason(t, g1.pass(t.Context(), method), missingEpoch, "g1")
	}
}

func TestRouterSaysWhetherACallReads(t *testing.T) {
	g1, g2 := start(t, "g1"), start(t, "g2")
	g1.stop() // So g2 cannot catch up.
	expectReason(t, g2.pass(g1.under("1.1", kindKey, "read"), "/a.B/Browse"), notCaughtUp, "g2")
	ok(t, g2.pass(g1.under("1.1", kindKey, "write"), "/a.B/GetAndIncrement"))
	expectReason(t, g2.pass(g1.under("1.1"), "/a.B/GetAndIncrement"), notCaughtUp, "g2")
	expectReason(t, g2.pass(g1.under("1.1", kindKey, "both"), "/a.B/Get"), invalidMetadata, "g2")
	// The key is about the service's methods only.
	ok(t, g2.pass(g1.under("1.1", kindKey, "read"), nodepb.Node_Version_FullMethodName))

	_, err := fencepb.NewFenceClient(g2.conn).Hold(g2.under("1.2"), &fencepb.HoldRequest{WritesForMs: new(uint32(2000))})
	ok(t, err)
	ok(t, g2.pass(g2.under("1.2", kindKey, "read"), "/a.B/Browse"))
}

func TestWriteThatTheRouterTakesForAReadIsRefused(t *testing.T) {
	g1 := start(t, "g1")
	_, err := pb.NewBlobsClient(g1.conn).Put(g1.under("1.1", kindKey, "read", copiesKey, "1"), &pb.Blob{Key: "a"})
	expect(t, "code", status.Code(err), codes.FailedPrecondition)
	expect(t, "number of blobs", len(g1.contents()), 0)
}

func TestNodesSayWhetherTheirCallsRead(t *testing.T) {
	g1, copied := startRecording(t, "g1", pb.Blobs_List_FullMethodName)
	g2, forwarded := startRecording(t, "g2", pb.Blobs_Put_FullMethodName)
	_, err := g1.put("1.1", "a", "1", "2", g2)
	ok(t, err)
	expect(t, "the call of a copy", strings.Join(receive(t, "a copy", copied)[kindKey], ","), "read")
	expect(t, "a forwarded write", strings.Join(receive(t, "a write", forwarded)[kindKey], ","), "write")
}

func TestPrimaryRefusesToRemoveItsData(t *testing.T) {
	g1 := start(t, "g1")
	_, err := g1.put("1.1", "a", "1", "1")
	ok(t, err)
	_, err = nodepb.NewNodeClient(g1.conn).Remove(g1.under("1.1"), &nodepb.RemoveRequest{})
	expect(t, "code", status.Code(err), codes.FailedPrecondition)
	expect(t, "the blob", g1.contents()["a"], "1")
}
