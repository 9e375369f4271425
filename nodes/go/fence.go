package quorate

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"quorate.test/node/fencepb"
	"quorate.test/node/nodepb"
)

const (
	fencePrefix = "/quorate.fence.v1.Fence/"
	nodePrefix  = "/quorate.node.v1.Node/"
)

// standardServices are the prefixes of health checks and reflection.
var standardServices = []string{
	"/grpc.health.v1.Health/", "/grpc.reflection.v1.ServerReflection/", "/grpc.reflection.v1alpha.ServerReflection/",
}

func isStandard(method string) bool {
	return slices.ContainsFunc(standardServices, func(prefix string) bool { return strings.HasPrefix(method, prefix) })
}

// isExempt tells whether a method passes without a claim, because its caller knows no epoch yet.
func isExempt(method string) bool {
	return isStandard(method) || method == fencepb.Fence_Report_FullMethodName || method == fencepb.Fence_ReportLatest_FullMethodName
}

// reads matches methods that read, by the first word of their name. The word must be complete: Getaway does not begin with Get.
var reads = regexp.MustCompile(
	`/(Check|Count|Describe|Diff|Download|Exists|Fetch|Find|Get|Has|Is|List|Lookup|Query|Raw|Read|Search|Stat|Watch)([^a-z/][^/]*)?$`)

// RepositoryOf returns the repository of a call that the node has let pass.
func RepositoryOf(ctx context.Context) Repository {
	c, err := callOf(ctx)
	if err != nil {
		return Repository{}
	}
	return Repository{ID: c.repository, Path: c.path}
}

func (n *Node) unary(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	ctx, end, err := n.admit(ctx, info.FullMethod)
	if err != nil {
		return nil, err
	}
	defer end()
	return handler(ctx, request)
}

func (n *Node) stream(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	ctx, end, err := n.admit(stream.Context(), info.FullMethod)
	if err != nil {
		return err
	}
	defer end()
	return handler(service, &requestStream{stream, ctx})
}

// admit checks a call before its service sees it, and waits while calls are held back. The caller calls end after the call.
func (n *Node) admit(ctx context.Context, method string) (_ context.Context, end func(), err error) {
	if err := n.authenticate(ctx, method); err != nil {
		return nil, nil, err
	}
	if isExempt(method) {
		ctx, cancel := context.WithCancel(ctx)
		release := context.AfterFunc(n.stopping, cancel)
		return ctx, func() { release(); cancel() }, nil
	}
	c, err := n.parseCall(ctx)
	if err != nil {
		return nil, nil, err
	}
	if err := n.accept(c.claim); err != nil {
		return nil, nil, err
	}
	n.mu.Lock()
	c.state = n.repositories[c.repository]
	n.mu.Unlock()
	ctx = context.WithValue(ctx, callKey{}, c)
	if strings.HasPrefix(method, fencePrefix) {
		return ctx, func() {}, nil
	}
	if strings.HasPrefix(method, nodePrefix) {
		end, err = n.begin(ctx, c, method == nodepb.Node_Reconcile_FullMethodName)
		return ctx, end, err
	}
	isRead := c.kind == kindRead || c.kind == "" && reads.MatchString(method)
	if isRead && n.adoptionDue(c) {
		n.catchUpForReads(c)
		return nil, nil, n.refuse(notCaughtUp, fmt.Sprintf(
			"%s has yet to catch up with %s, the primary of epoch %s", n.name, c.primary, c.epoch))
	}
	end, err = n.begin(ctx, c, !isRead)
	return ctx, end, err
}

// accept refuses a claim that is outdated or contradicts an earlier one. A later epoch is on disk before it returns; a known one costs
// no access to the disk.
func (n *Node) accept(c claim) error {
	n.mu.Lock()
	known := claim{cluster: n.cluster, repository: c.repository}
	if r := n.repositories[c.repository]; r != nil {
		known = r.known
	}
	n.mu.Unlock()
	if c.epoch > known.epoch && (known.cluster == c.cluster || known.cluster == "") {
		stored, err := n.store.accept(c)
		if err != nil {
			return n.refuse(diskFailed, fmt.Sprintf("%s cannot store the epoch: %v", n.name, err))
		}
		known = n.learn(stored)
	}
	var reason, message string
	switch {
	case c == known:
		return nil
	case c.cluster != known.cluster:
		reason, message = foreignCluster, fmt.Sprintf("the call is of cluster %s, this node belongs to %s", c.cluster, known.cluster)
	case c.epoch == known.epoch:
		reason = primaryConflict
		message = fmt.Sprintf("epoch %s of repository %d belongs to primary %s, not %s", c.epoch, c.repository, known.primary, c.primary)
	default:
		reason = staleEpoch
		message = fmt.Sprintf("epoch %s of repository %d is outdated: this node knows epoch %s with primary %s",
			c.epoch, c.repository, known.epoch, known.primary)
	}
	return n.refuse(reason, message, "repository", strconv.FormatInt(c.repository, 10),
		"presented_cluster", c.cluster, "presented_epoch", c.epoch.String(), "presented_primary", c.primary,
		"current_cluster", known.cluster, "current_epoch", known.epoch.String(), "current_primary", known.primary)
}

// learn keeps a claim that is on disk in memory, too, and returns the one with the highest epoch.
func (n *Node) learn(c claim) (known claim) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cluster, n.highest = c.cluster, max(n.highest, c.epoch)
	r := n.repositories[c.repository]
	if r == nil {
		r = &repository{
			id: c.repository, known: c, endHold: func() {}, cancelCopy: func() {},
			copyLock: make(lock, 1), writeLock: make(lock, 1), dataLock: make(lock, 1), lagging: map[string]*forwarded{},
		}
		r.idle = time.AfterFunc(idleBeforeStored, func() { n.storeVersion(r) })
		r.idle.Stop()
		n.repositories[c.repository] = r
	}
	if c.epoch > r.known.epoch {
		r.known = c
		r.endHold()
		r.cancelCopy()
	}
	return r.known
}

// adoptionDue tells whether this replica may lack writes of the primary, or have others.
func (n *Node) adoptionDue(c *call) bool {
	return c.primary != n.name && c.state.adopted.Load() < int64(c.epoch)
}

// startsFor is the time after the start in which supervisors hear what was in the log then.
const startsFor = 5 * time.Second

// A fenceService is quorate.fence.v1.Fence.
type fenceService struct {
	fencepb.UnimplementedFenceServer
	node *Node
}

func (s *fenceService) Announce(ctx context.Context, _ *fencepb.AnnounceRequest) (*fencepb.AnnounceReply, error) {
	c, err := callOf(ctx)
	if err != nil {
		return nil, err
	}
	return &fencepb.AnnounceReply{Epoch: c.epoch.String(), AdoptionDue: s.node.adoptionDue(c)}, nil
}

func (s *fenceService) Report(context.Context, *fencepb.ReportRequest) (*fencepb.ReportReply, error) {
	s.node.mu.Lock()
	defer s.node.mu.Unlock()
	reply := &fencepb.ReportReply{
		Cluster: s.node.cluster, HighestEpoch: s.node.highest.String(), Log: s.node.store.log, ChecksToken: s.node.signer != nil,
	}
	if time.Since(s.node.started) < startsFor {
		reply.HighestEpochAtStart = proto.String(s.node.highestAtStart.String())
	}
	return reply, nil
}

func (s *fenceService) RecordWrite(ctx context.Context, request *fencepb.RecordWriteRequest) (*fencepb.RecordWriteReply, error) {
	c, err := callOf(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.node.store.recordWrite(c.repository, request.Generation, c.epoch); err != nil {
		return nil, status.Errorf(codes.Unavailable, "the write cannot be recorded: %v", err)
	}
	return &fencepb.RecordWriteReply{}, nil
}

func (s *fenceService) ReportLatest(_ context.Context, request *fencepb.ReportLatestRequest) (*fencepb.ReportLatestReply, error) {
	below, err := parseEpoch(request.EpochsBelow)
	if err != nil && request.EpochsBelow != "" {
		return nil, status.Errorf(codes.InvalidArgument, "epochs_below: %v", err)
	}
	reply, err := s.node.store.latest(below, request.WritesBelow, int(min(max(request.Limit, 1), 1000)))
	if err != nil {
		return nil, status.Errorf(codes.Unavailable, "the records cannot be read: %v", err)
	}
	return reply, nil
}

// callOf returns the call that the fence has let pass.
func callOf(ctx context.Context) (*call, error) {
	c, ok := ctx.Value(callKey{}).(*call)
	if !ok {
		return nil, status.Error(codes.Internal, "the gRPC server was created without the ServerOptions of its node")
	}
	return c, nil
}
