package quorate

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate.test/node/nodepb"
)

const (
	maxRounds         = 3                      // how often the data is copied while it changes at the source
	versionWithin     = 10 * time.Second       // for the source's version, which waits for a write that is being applied there
	pauseAfterFailure = 200 * time.Millisecond // before a read starts the next copy
)

// A nodeService is quorate.node.v1.Node.
type nodeService struct {
	nodepb.UnimplementedNodeServer
	node *Node
}

func (s *nodeService) CatchUp(ctx context.Context, request *nodepb.CatchUpRequest) (*nodepb.CatchUpReply, error) {
	c, err := callOf(ctx)
	if err != nil {
		return nil, err
	}
	n, source := s.node, request.GetSource()
	switch {
	case source.GetTarget() == "":
		return nil, status.Error(codes.InvalidArgument, "source.target is empty: it must be an address, as 10.0.0.2:2305")
	case source.Tls && !n.usesTLS():
		return nil, status.Errorf(codes.FailedPrecondition, "%s expects TLS, but %s has no Credentials in its Options", source.Storage, n.name)
	case c.primary == n.name || source.Storage == n.name:
		return nil, status.Errorf(codes.FailedPrecondition, "%s is the primary or the source, and cannot catch up with itself", n.name)
	}
	c.path = cmp.Or(request.GetRepository().GetPath(), c.path)
	if err := n.awaitLock(ctx, c.state.copyLock, c); err != nil {
		return nil, err
	}
	select {
	case err := <-n.startCopy(c, source):
		return &nodepb.CatchUpReply{}, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s *nodeService) Remove(ctx context.Context, request *nodepb.RemoveRequest) (*nodepb.RemoveReply, error) {
	c, err := callOf(ctx)
	if err != nil {
		return nil, err
	}
	n, r := s.node, c.state
	if c.primary == n.name {
		return nil, status.Errorf(codes.FailedPrecondition, "%s is the primary of epoch %s, and does not remove its data", n.name, c.epoch)
	}
	if err := n.awaitLock(ctx, r.copyLock, c); err != nil {
		return nil, err
	}
	defer r.copyLock.unlock()
	if err := n.lock(ctx, r.dataLock, c); err != nil {
		return nil, err
	}
	defer r.dataLock.unlock()
	if err := n.forgetVersion(r); err != nil {
		return nil, err
	}
	r.adopted.Store(0)
	return &nodepb.RemoveReply{}, n.options.Remove(ctx, Repository{ID: r.id, Path: request.GetRepository().GetPath()})
}

func (s *nodeService) Version(ctx context.Context, _ *nodepb.VersionRequest) (*nodepb.VersionReply, error) {
	c, err := callOf(ctx)
	if err != nil {
		return nil, err
	}
	n, r := s.node, c.state
	if err := n.lock(ctx, r.dataLock, c); err != nil {
		return nil, err
	}
	defer r.dataLock.unlock()
	if isCopied := len(r.copyLock) > 0; isCopied && r.version == "" {
		return nil, status.Errorf(codes.Unavailable, "the data of %s is being replaced", n.name)
	}
	return &nodepb.VersionReply{Version: r.ensureVersion()}, nil
}

func (n *Node) usesTLS() bool { return n.options.Credentials.Info().SecurityProtocol != "insecure" }

// catchUpForReads lets this replica catch up with the primary, because it had to refuse a read.
func (n *Node) catchUpForReads(c *call) {
	r := c.state
	if c.primaryAddress == "" || !r.copyLock.tryLock() {
		return
	}
	if time.Since(r.copyFailed) < pauseAfterFailure {
		r.copyLock.unlock()
		return
	}
	n.startCopy(c, &nodepb.Source{Storage: c.primary, Target: c.primaryAddress})
}

// startCopy makes the data equal to the source's in the background. The caller has taken the copy lock, which is released at the end.
func (n *Node) startCopy(c *call, source *nodepb.Source) <-chan error {
	r, ended := c.state, make(chan error, 1)
	ctx, cancel := context.WithCancel(n.stopping)
	n.mu.Lock()
	r.cancelCopy = cancel
	n.mu.Unlock()
	n.copies.Go(func() {
		defer r.copyLock.unlock()
		defer cancel()
		toSource := n.outgoing(ctx, c, c.gitalySignature(), kindKey, kindRead)
		err := n.peers.call(toSource, source.Target, silentSourceAfter, func(ctx context.Context, conn *grpc.ClientConn) error {
			return n.catchUp(ctx, c, source, conn)
		})
		if err != nil {
			r.copyFailed = time.Now()
			err = status.Errorf(status.Code(err), "%s cannot catch up with %s: %s", n.name, source.Storage, status.Convert(err).Message())
			n.options.Logger.Warn("a copy failed", "repository", r.id, "error", err)
		}
		// A later epoch ends the copy, and is then the reason.
		if outdated := n.accept(c.claim); outdated != nil {
			err = outdated
		}
		ended <- err
	})
	return ended
}

// catchUp compares the data with the source's, and copies it if it differs.
func (n *Node) catchUp(ctx context.Context, c *call, source *nodepb.Source, conn *grpc.ClientConn) error {
	// A later epoch ends only copies that have begun.
	if err := n.accept(c.claim); err != nil {
		return err
	}
	version, err := versionOf(ctx, conn)
	if err != nil {
		return err
	}
	r := c.state
	if err := n.lock(ctx, r.dataLock, c); err != nil {
		return err
	}
	// Two other replicas can share a write that the primary lacks.
	if r.version == version && source.Storage == c.primary {
		r.adopted.Store(int64(c.epoch))
		r.dataLock.unlock()
		return nil
	}
	err = n.forgetVersion(r)
	r.dataLock.unlock()
	isUnchanged := false // at the source, while the data was copied
	for round := 0; err == nil && !isUnchanged && round < maxRounds; round++ {
		before := version
		if err = n.options.CatchUp(ctx, Repository{ID: r.id, Path: c.path}, conn); err == nil {
			version, err = versionOf(ctx, conn)
		}
		isUnchanged = version == before
	}
	if err == nil {
		err = n.lock(ctx, r.dataLock, c)
	}
	if err != nil {
		return err
	}
	defer r.dataLock.unlock()
	if isUnchanged {
		r.setVersion(version)
	}
	r.adopted.Store(int64(c.epoch))
	return nil
}

func versionOf(ctx context.Context, source *grpc.ClientConn) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, versionWithin)
	defer cancel()
	reply, err := nodepb.NewNodeClient(source).Version(ctx, &nodepb.VersionRequest{})
	if err == nil && reply.Version == "" {
		err = status.Error(codes.Internal, "the source's version is empty")
	}
	return reply.GetVersion(), err
}
