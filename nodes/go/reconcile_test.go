package quorate

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"quorate.test/node/nodepb"
)

// reconcile returns the storages that have the data of this primary afterwards.
func (s *blobServer) reconcile(epoch, copies string, replicas ...*blobServer) (string, error) {
	var trailer metadata.MD
	ctx := s.under(epoch, copiesKey, copies, replicasKey, replicaList(replicas...))
	_, err := nodepb.NewNodeClient(s.conn).Reconcile(ctx, &nodepb.ReconcileRequest{}, grpc.Trailer(&trailer))
	return strings.Join(trailer[appliedKey], ""), err
}

func (s *blobServer) version(t *testing.T, ctx context.Context) string {
	t.Helper()
	reply, err := nodepb.NewNodeClient(s.conn).Version(ctx, &nodepb.VersionRequest{})
	ok(t, err)
	return reply.Version
}

func TestReconcileMakesReplicasEqualAndKeepsTheVersion(t *testing.T) {
	g1, g2 := start(t, "g1"), start(t, "g2")
	for _, copies := range []string{"1", "2"} {
		g1.mustPut(t, "a", "2", g2)
		// The primary takes g2 to be in sync.
		_, err := nodepb.NewNodeClient(g2.conn).Remove(g1.under("1.1"), &nodepb.RemoveRequest{})
		ok(t, err)
		before := g1.version(t, g1.under("1.1"))
		eventually(t, "both are named", func() bool {
			applied, _ := g1.reconcile("1.1", copies, g2)
			return applied == "g1,g2"
		})
		expect(t, "the blob", g2.contents()["a"], "1")
		expect(t, "the primary's version", g1.version(t, g1.under("1.1")), before)
		expect(t, "the replica's version", g2.version(t, g1.under("1.1")), before)
	}
}

func TestReconcileIsRefusedLikeAWrite(t *testing.T) {
	g1, g2 := start(t, "g1"), start(t, "g2")
	g1.mustPut(t, "a", "2", g2)
	_, err := nodepb.NewNodeClient(g2.conn).Reconcile(g1.under("1.1", copiesKey, "1"), &nodepb.ReconcileRequest{})
	expectReason(t, err, notPrimary, "g2")
	g2.stop()
	_, err = g1.reconcile("1.1", "2", g2)
	expectReason(t, err, tooFewReplicas, "g1")
	applied, err := g1.reconcile("1.1", "1", g2)
	ok(t, err)
	expect(t, "applied", applied, "g1")
}
