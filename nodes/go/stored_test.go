package quorate

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc/metadata"

	pb "quorate.test/node/blobs"
	"quorate.test/node/fencepb"
	"quorate.test/node/nodepb"
)

// storedData has a directory for each release. `STORE_RELEASE=1.2.0 go test -run EveryRelease` adds the store of this version.
const storedData = "../../tests/stored"

// storedClaims are the claims in each stored file. The last has the highest epoch that exists.
var storedClaims = []struct{ repository, epoch, primary string }{
	{"1", "1.5", "g1"}, {"7", "2.3", "g1"}, {"300", "1.70000", "g%C3%BC%202"}, {"9223372036854775807", "67108863.137438953471", "g1"},
}

func storedClaim(t *testing.T, repository, epoch, primary string) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), within)
	t.Cleanup(cancel)
	return metadata.AppendToOutgoingContext(ctx, clusterKey, "blue", repositoryKey, repository, epochKey, epoch, primaryKey, primary)
}

// describeStore returns, as text, everything that a node reports about its store.
func describeStore(t *testing.T, g1 *blobServer) string {
	t.Helper()
	var text strings.Builder
	fence := fencepb.NewFenceClient(g1.conn)
	report, err := fence.Report(g1.under("1.1"), &fencepb.ReportRequest{})
	ok(t, err)
	fmt.Fprintf(&text, "cluster %s, highest epoch %s, log %s\n", report.Cluster, report.HighestEpoch, report.Log)
	latest, err := fence.ReportLatest(g1.under("1.1"), &fencepb.ReportLatestRequest{Limit: 1000})
	ok(t, err)
	for _, accepted := range latest.Epochs {
		version, err := nodepb.NewNodeClient(g1.conn).Version(
			storedClaim(t, fmt.Sprint(accepted.Repository), accepted.Epoch, url.PathEscape(accepted.Primary)),
			&nodepb.VersionRequest{})
		ok(t, err)
		fmt.Fprintf(&text, "repository %d: epoch %s, primary %q, version %s\n", accepted.Repository, accepted.Epoch, accepted.Primary, version.Version)
	}
	for _, write := range latest.Writes {
		fmt.Fprintf(&text, "write %d: repository %d, generation %d, epoch %s\n", write.Number, write.Repository, write.Generation, write.Epoch)
	}
	return text.String()
}

func storeRelease(t *testing.T, release string) {
	g1 := start(t, "g1")
	for i, stored := range storedClaims {
		ctx := storedClaim(t, stored.repository, stored.epoch, stored.primary)
		_, err := fencepb.NewFenceClient(g1.conn).RecordWrite(ctx, &fencepb.RecordWriteRequest{Generation: int64(10 + i)})
		ok(t, err)
		if stored.primary == "g1" {
			_, err = pb.NewBlobsClient(g1.conn).Put(ctx, &pb.Blob{Key: "a"})
			ok(t, err)
		}
	}
	expected := describeStore(t, g1)
	g1.stop()
	directory := filepath.Join(storedData, release, "go")
	ok(t, os.CopyFS(directory, os.DirFS(g1.folder)))
	ok(t, os.WriteFile(filepath.Join(directory, "expected.txt"), []byte(expected), 0o644))
}

func TestStoreOfEveryReleaseOpensAndAcceptsWrites(t *testing.T) {
	if release := os.Getenv("STORE_RELEASE"); release != "" {
		storeRelease(t, release)
	}
	releases, err := filepath.Glob(filepath.Join(storedData, "*", "go"))
	ok(t, err)
	if len(releases) == 0 {
		t.Fatalf("%s has no store of the Go library", storedData)
	}
	for _, release := range releases {
		t.Run(filepath.Base(filepath.Dir(release)), func(t *testing.T) {
			g1 := &blobServer{t: t, folder: t.TempDir(), blobs: map[string]string{}}
			ok(t, os.CopyFS(g1.folder, os.DirFS(release)))
			g1.open("g1")
			expected, err := os.ReadFile(filepath.Join(release, "expected.txt"))
			ok(t, err)
			expect(t, "the store", describeStore(t, g1), string(expected))

			_, err = g1.put("2.2", "a", "1", "1")
			expectReason(t, err, staleEpoch, "g1")
			_, err = g1.put("2.4", "a", "1", "1")
			ok(t, err)
			_, err = fencepb.NewFenceClient(g1.conn).RecordWrite(g1.under("2.4"), &fencepb.RecordWriteRequest{Generation: 20})
			ok(t, err)
			changed := describeStore(t, g1)
			for _, line := range []string{"repository 7: epoch 2.4,", "write 5: repository 7, generation 20, epoch 2.4"} {
				expect(t, line, strings.Contains(changed, line), true)
			}
			g1.stop()
			g1.open("g1")
			expect(t, "the store after a restart", describeStore(t, g1), changed)
		})
	}
}
