// Package quorate makes a replicated gRPC service out of one that stores its data on one node. It refuses calls of former primaries,
// forwards writes to the replicas, and keeps replicas equal to their primary.
//
// A service passes its writes through [Write]:
//
//	func (s *blobs) Put(ctx context.Context, r *pb.Blob) (*pb.PutReply, error) {
//		return quorate.Write(ctx, s.node,
//			func(repository quorate.Repository) (*pb.PutReply, error) { return s.store.Put(repository.ID, r) },
//			func(ctx context.Context, replica *grpc.ClientConn) error {
//				_, err := pb.NewBlobsClient(replica).Put(ctx, r)
//				return err
//			})
//	}
//
// Its reads get their repository from [RepositoryOf]. The router says whether a call reads or writes. Unless its configuration lists the
// method, that is a read if the first word of its name is Check, Count, Describe, Diff, Download, Exists, Fetch, Find, Get, Has, Is, List,
// Lookup, Query, Raw, Read, Search, Stat or Watch. All others are writes.
//
// The server runs behind the node's fence:
//
//	node, err := quorate.Open("g1", folder, quorate.Options{CatchUp: s.catchUp, Remove: s.remove})
//	…
//	server := grpc.NewServer(node.ServerOptions()...)
//	node.Register(server)
//	pb.RegisterBlobsServer(server, s)
//	err = node.Serve(ctx, server, listener)
//
// Supervisors also need grpc.health.v1.Health. The folder examples/blobs has a complete server.
package quorate

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"

	"quorate.test/node/fencepb"
	"quorate.test/node/nodepb"
)

// stopWithin limits the wait for calls in progress, and then for copies, when a node stops.
const stopWithin = 5 * time.Second

// A Repository is the unit that has a primary and replicas, for example the data of one tenant.
type Repository struct {
	// ID never changes and is never used again: store the data under it.
	ID int64
	// Path is the name that clients use. It may be empty in calls that do not come from the router.
	Path string
}

// Options has the functions with which a service's data is copied and removed.
type Options struct {
	// CatchUp makes the data of a repository equal to that of the source, and returns when it is on disk. It must replace the old data
	// at once, and return soon after ctx has ended: a new primary waits for that. The methods that it calls at the source must only read.
	// ctx has the metadata that they need.
	CatchUp func(ctx context.Context, repository Repository, source *grpc.ClientConn) error
	// Remove deletes the data of a repository. It succeeds if there is none.
	Remove func(ctx context.Context, repository Repository) error
	// Credentials are for connections to other nodes. Default: no TLS.
	Credentials credentials.TransportCredentials
	// Logger gets failed copies and the like. Default: slog.Default().
	Logger *slog.Logger
	// Token is the secret that supervisors have as `token` of this node; all nodes of a virtual storage need the same. The node then
	// refuses calls that are not signed with it, except health checks and reflection, and signs its own. Default: no check.
	Token string
}

// A Node is one storage node: the fence in front of its services, and the state of its replicas.
type Node struct {
	name    string
	options Options
	store   *store
	peers   *peers
	signer  signer // nil without a token

	started        time.Time
	highestAtStart epoch

	// stopping ends copies, and health streams, which would delay the end of the server.
	stopping context.Context
	stop     context.CancelFunc
	copies   sync.WaitGroup

	mu           sync.Mutex
	cluster      string
	highest      epoch
	repositories map[int64]*repository
	waiting      int // calls that are held back
}

// Open opens a node with its storage name. The folder gets a file with the accepted epochs. It must lie beside the service's data: who
// loses one must lose the other.
func Open(name, folder string, options Options) (*Node, error) {
	if name == "" || options.CatchUp == nil || options.Remove == nil {
		return nil, errors.New("quorate: a node needs a name and the functions CatchUp and Remove")
	}
	if options.Credentials == nil {
		options.Credentials = insecure.NewCredentials()
	}
	options.Logger = cmp.Or(options.Logger, slog.Default())
	signer := newSigner(options.Token)
	options.Token = ""
	store, err := openStore(folder)
	if err != nil {
		return nil, err
	}
	n := &Node{name: name, options: options, store: store, signer: signer, repositories: map[int64]*repository{}}
	n.peers = n.newPeers()
	err = store.load(func(accepted claim, version string) {
		n.learn(accepted)
		r := n.repositories[accepted.repository]
		r.version, r.isStored = version, version != ""
	})
	if err != nil {
		return nil, errors.Join(err, store.db.Close())
	}
	n.started, n.highestAtStart = time.Now(), n.highest
	n.stopping, n.stop = context.WithCancel(context.Background())
	return n, nil
}

// ServerOptions returns the options that a gRPC server of this node needs. Interceptors that the service adds run after the fence.
func (n *Node) ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ChainUnaryInterceptor(n.unary), grpc.ChainStreamInterceptor(n.stream),
		// A write that has begun runs to its end.
		grpc.WaitForHandlers(true),
		// Other nodes and supervisors check whether it is still there. By default the server would close their connections.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second}),
	}
}

// Register adds the services that supervisors and other nodes call.
func (n *Node) Register(server grpc.ServiceRegistrar) {
	fencepb.RegisterFenceServer(server, &fenceService{node: n})
	nodepb.RegisterNodeServer(server, &nodeService{node: n})
}

// Serve answers calls until ctx ends. Then it lets the calls in progress end, for at most five seconds, and closes the node.
func (n *Node) Serve(ctx context.Context, server *grpc.Server, listener net.Listener) error {
	halt := func() {
		go n.peers.close() // Else the server would wait for writes that wait for replicas.
		server.Stop()
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	select {
	case err := <-served:
		halt()
		return errors.Join(err, n.Close())
	case <-ctx.Done():
		n.stop()
		defer time.AfterFunc(stopWithin, halt).Stop()
		server.GracefulStop()
		<-served
		return n.Close()
	}
}

// Close ends copies in progress and stores what the next start needs. Stop the server first.
func (n *Node) Close() error {
	n.stop()
	waiting, ended := context.WithTimeout(context.Background(), stopWithin)
	go func() {
		n.copies.Wait()
		ended()
	}()
	if <-waiting.Done(); waiting.Err() == context.DeadlineExceeded {
		n.options.Logger.Warn("a copy did not end in time", "node", n.name)
	}
	n.peers.close()
	n.storeVersions()
	return n.store.db.Close()
}
