package quorate

import (
	"context"
	"io"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "quorate.test/node/blobs"
)

const uploadMethod = "/test.Uploads/Upload"

var uploadStream = grpc.StreamDesc{StreamName: "Upload", ClientStreams: true}

// An uploads service stores a stream of chunks as the blob "upload". It takes every error of Recv for the end of the stream.
type uploads struct {
	*blobServer
	readsInApply bool
	// received and ended deliver an entry for each chunk and each call.
	received, ended chan error
}

func startUploads(t *testing.T, name string, options ...grpc.ServerOption) *uploads {
	u := &uploads{received: make(chan error, 1000), ended: make(chan error, 1000)}
	u.blobServer = start(t, name, append(options, grpc.UnknownServiceHandler(u.upload))...)
	return u
}

func (u *uploads) upload(_ any, stream grpc.ServerStream) error {
	var chunks []string
	read := func() {
		for chunk := new(pb.Blob); stream.RecvMsg(chunk) == nil; u.received <- nil {
			chunks = append(chunks, string(chunk.Data))
		}
	}
	if !u.readsInApply {
		read()
	}
	_, err := Write(stream.Context(), u.node,
		func(Repository) (any, error) {
			if u.readsInApply {
				read()
			}
			u.mu.Lock()
			defer u.mu.Unlock()
			u.blobs["upload"] = strings.Join(chunks, "")
			return nil, nil
		},
		func(ctx context.Context, replica *grpc.ClientConn) error {
			_, err := sendChunks(ctx, replica, chunks)
			return err
		})
	u.ended <- err
	if err != nil {
		return err
	}
	return stream.SendMsg(&pb.PutReply{})
}

// sendChunks uploads chunks, and returns the storages that applied them.
func sendChunks(ctx context.Context, conn *grpc.ClientConn, chunks []string) (string, error) {
	stream, err := conn.NewStream(ctx, &uploadStream, uploadMethod)
	if err != nil {
		return "", err
	}
	for _, chunk := range chunks {
		if err := stream.SendMsg(&pb.Blob{Data: []byte(chunk)}); err != nil && err != io.EOF {
			return "", err
		}
	}
	_ = stream.CloseSend()
	err = stream.RecvMsg(&pb.PutReply{})
	return strings.Join(stream.Trailer()[appliedKey], ""), err
}

// breakOff sends a chunk and cancels the call. It returns the error of Write.
func (u *uploads) breakOff(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := u.conn.NewStream(ctx, &uploadStream, uploadMethod)
	ok(u.t, err)
	ok(u.t, stream.SendMsg(&pb.Blob{Data: []byte("first half")}))
	receive(u.t, "the chunk has arrived", u.received)
	cancel()
	return receive(u.t, "the handler ends", u.ended)
}

func TestStreamReachesTheReplicas(t *testing.T) {
	g1, g2 := startUploads(t, "g1"), startUploads(t, "g2")
	g1.mustPut(t, "a", "2", g2.blobServer)
	applied, err := sendChunks(g1.under("1.1", copiesKey, "2", replicasKey, replicaList(g2.blobServer)), g1.conn, []string{"a", "b", "c"})
	ok(t, err)
	expect(t, "applied", applied, "g1,g2")
	expect(t, "the upload", g2.contents()["upload"], "abc")
}

func TestCancelledStreamIsNotApplied(t *testing.T) {
	g1 := startUploads(t, "g1")
	err := g1.breakOff(g1.under("1.1", copiesKey, "1"))
	expect(t, "number of blobs", len(g1.contents()), 0)
	expect(t, "code", status.Code(err), codes.Canceled)
}

func TestStreamWithAMessageThatCannotBeReadIsNotApplied(t *testing.T) {
	g1, g2 := startUploads(t, "g1", grpc.MaxRecvMsgSize(1000)), startUploads(t, "g2", grpc.MaxRecvMsgSize(1000))
	g1.mustPut(t, "a", "2", g2.blobServer)
	for to, claim := range map[*uploads]context.Context{
		g1: g1.under("1.1", copiesKey, "1"),
		g2: g1.under("1.1", afterKey, g2.version(t, g1.under("1.1")), versionKey, "next"),
	} {
		_, err := sendChunks(claim, to.conn, []string{"short", strings.Repeat("long", 1000)})
		expect(t, "the client's code", status.Code(err), codes.ResourceExhausted)
		err = receive(t, "the handler ends", to.ended)
		expect(t, "the upload", to.contents()["upload"], "")
		expect(t, "Write fails", err != nil, true)
	}
}

func TestStreamThatBreaksOffWhileItIsAppliedGetsNoVersionAndIsNotForwarded(t *testing.T) {
	g1, g2 := startUploads(t, "g1"), startUploads(t, "g2")
	g1.readsInApply, g2.readsInApply = true, true
	g1.mustPut(t, "a", "2", g2.blobServer)
	before := g1.version(t, g1.under("1.1"))

	err := g1.breakOff(g1.under("1.1", copiesKey, "2", replicasKey, replicaList(g2.blobServer)))
	expect(t, "chunks that were forwarded", len(g2.received), 0)
	expect(t, "code on the primary", status.Code(err), codes.Canceled)
	expect(t, "the primary's version has changed", g1.version(t, g1.under("1.1")) != before, true)

	err = g2.breakOff(g1.under("1.1", afterKey, before, versionKey, "next"))
	expect(t, "code on the replica", status.Code(err), codes.Canceled)
	if version := g2.version(t, g1.under("1.1")); version == before || version == "next" {
		t.Fatalf("a part of the stream has the version %s", version)
	}
}

func TestForwardedStreamThatIsCancelledDoesNotLookComplete(t *testing.T) {
	g1, g2 := startUploads(t, "g1"), startUploads(t, "g2")
	g1.mustPut(t, "a", "2", g2.blobServer)
	p, err := g1.node.peers.acquire(g2.address)
	ok(t, err)
	// The end of the stream races with the cancellation.
	for range 200 {
		ctx, cancel := context.WithCancel(g1.under("1.1", afterKey, g2.version(t, g1.under("1.1")), versionKey, "next"))
		stream, err := p.data.NewStream(ctx, &uploadStream, uploadMethod)
		ok(t, err)
		ok(t, stream.SendMsg(&pb.Blob{Data: []byte("first half")}))
		receive(t, "the chunk has arrived", g2.received)
		cancel()
		ok(t, stream.CloseSend())
		receive(t, "the handler ends", g2.ended)
		expect(t, "the upload", g2.contents()["upload"], "")
	}
}
