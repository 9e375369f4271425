package quorate

import (
	"context"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

func TestAHungNodeWhoseLibraryEnforcesDeadlinesDoesNotRespondToPings(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		// Its timer wins the race against that of the client.
		var expired <-chan time.Time
		if deadline, ok := stream.Context().Deadline(); ok {
			expired = time.After(time.Until(deadline) / 2)
		}
		select {
		case <-expired:
		case <-stream.Context().Done():
		}
		return status.Error(codes.DeadlineExceeded, "too late")
	}))
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()
	conn, err := grpc.NewClient(listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if ping(context.Background(), conn) {
		t.Fatal("the expiry of the ping counts as a response")
	}
}
