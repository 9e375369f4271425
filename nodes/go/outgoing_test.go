package quorate

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	pb "quorate.test/node/blobs"
	"quorate.test/node/nodepb"
)

// putWith writes a blob to two nodes, with further metadata.
func (s *blobServer) putWith(t *testing.T, replica *blobServer, pairs ...string) {
	t.Helper()
	eventually(t, "the replica catches up", func() bool {
		ctx := s.under("1.1", append(pairs, copiesKey, "2", replicasKey, replicaList(replica))...)
		_, err := pb.NewBlobsClient(s.conn).Put(ctx, &pb.Blob{Key: "a"})
		return err == nil
	})
}

func expectValues(t *testing.T, sent metadata.MD, key string, values ...string) {
	t.Helper()
	expect(t, key, fmt.Sprintf("%q", sent[key]), fmt.Sprintf("%q", values))
}

func TestClientMetadataReachesTheReplicas(t *testing.T) {
	g1 := start(t, "g1")
	g2, forwarded := startRecording(t, "g2", pb.Blobs_Put_FullMethodName)
	long := strings.Repeat("x", 60_000)
	g1.putWith(t, g2, "tag", "a", "tag", "b%20", "trace-bin", "\x00\xff", "empty", "", "long", long, authorizationKey, "Bearer alice",
		"quorate-read", "primary", "grpc-previous-rpc-attempts", "2")
	sent := receive(t, "a write", forwarded)
	expectValues(t, sent, "tag", "a", "b%20")
	expectValues(t, sent, "trace-bin", "\x00\xff")
	expectValues(t, sent, "empty", "")
	expectValues(t, sent, "long", long)
	expectValues(t, sent, authorizationKey, "Bearer alice")
	for _, key := range []string{"quorate-read", copiesKey, replicasKey, "grpc-previous-rpc-attempts"} {
		expectValues(t, sent, key)
	}
}

func TestMetadataThatCannotBeSentIsLeftOut(t *testing.T) {
	c := &call{sent: metadata.Pairs("name", "Müller", "name", "Miller", "a!b", "1", ":authority", "router", "content-length", "5")}
	expect(t, "number of keys", len(c.clientMetadata()), 1)
	expectValues(t, c.clientMetadata(), "name", "Miller")
}

type callCredentials map[string]string

func (c callCredentials) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return c, nil
}

func (callCredentials) RequireTransportSecurity() bool { return false }

func TestKeyThatTheServiceSetsIsNotAddedAgain(t *testing.T) {
	for name, set := range map[string]func(context.Context) (context.Context, []grpc.CallOption){
		"appended": func(ctx context.Context) (context.Context, []grpc.CallOption) {
			return metadata.AppendToOutgoingContext(ctx, "Tenant", "service"), nil
		},
		"in a new context": func(ctx context.Context) (context.Context, []grpc.CallOption) {
			return metadata.NewOutgoingContext(ctx, metadata.Pairs("tenant", "service")), nil
		},
		"with all that came in": func(ctx context.Context) (context.Context, []grpc.CallOption) {
			received, _ := metadata.FromIncomingContext(ctx)
			given, _ := metadata.FromOutgoingContext(ctx)
			received.Set("tenant", "service")
			return metadata.NewOutgoingContext(ctx, metadata.Join(given, received)), nil
		},
		"by credentials": func(ctx context.Context) (context.Context, []grpc.CallOption) {
			return ctx, []grpc.CallOption{grpc.PerRPCCredentials(callCredentials{"Tenant": "service"})}
		},
	} {
		t.Run(name, func(t *testing.T) {
			g1 := start(t, "g1")
			g1.beforeForward = set
			g2, forwarded := startRecording(t, "g2", pb.Blobs_Put_FullMethodName)
			g1.putWith(t, g2, "tenant", "client", "other", "client")
			sent := receive(t, "a write", forwarded)
			expectValues(t, sent, "tenant", "service")
			expectValues(t, sent, "other", "client")
			expectValues(t, sent, epochKey, "1.1")
		})
	}
}

func TestCopiesCarryOnlyGitalysSignatureOfAClientsMetadata(t *testing.T) {
	signature := "Bearer v2." + strings.Repeat("ab", 32) + ".1"
	for authorization, expected := range map[string][]string{signature: {signature}, "Bearer v2.local.alice": nil} {
		g1, copied := startRecording(t, "g1", pb.Blobs_List_FullMethodName)
		g2, asked := startRecording(t, "g2", nodepb.Node_CatchUp_FullMethodName)
		g1.putWith(t, g2, authorizationKey, authorization, "tenant", "client")
		for _, sent := range []metadata.MD{receive(t, "a catch-up", asked), receive(t, "a copy", copied)} {
			expectValues(t, sent, authorizationKey, expected...)
			expectValues(t, sent, "tenant")
		}
	}
}
