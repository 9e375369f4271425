package quorate

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "quorate.test/node/blobs"
)

func TestKnownEpochNeedsNoDisk(t *testing.T) {
	g1 := start(t, "g1")
	known := claim{"blue", 7, 1<<numberBits | 5, "g1"}
	ok(t, g1.node.accept(known))
	ok(t, g1.node.store.db.Close())
	ok(t, g1.node.accept(known))
	later := known
	later.epoch++
	expect(t, "code of an epoch that cannot be stored", status.Code(g1.node.accept(later)), codes.Unavailable)
	ok(t, g1.node.accept(known))
}

func TestEpochsAndTheIdentitySurviveARestart(t *testing.T) {
	g1 := start(t, "g1")
	_, err := g1.put("1.5", "a", "1", "1")
	ok(t, err)
	log := g1.node.store.log
	_, err = Open("g1", g1.folder, Options{CatchUp: g1.catchUp, Remove: g1.remove})
	if err == nil || !strings.Contains(err.Error(), "in use by another process") {
		t.Fatalf("a store was opened twice: %v", err)
	}
	g1.stop()
	g1.open("g1")
	expect(t, "identity", g1.node.store.log, log)
	_, err = g1.put("1.4", "a", "2", "1")
	expectReason(t, err, staleEpoch, "g1")
}

func TestVersionIsForgottenBeforeTheDataChanges(t *testing.T) {
	g1 := start(t, "g1")
	stored := func() (found string) {
		ok(t, g1.node.store.load(func(_ claim, version string) { found = version }))
		return found
	}
	_, err := g1.put("1.1", "a", "1", "1")
	ok(t, err)
	g1.node.storeVersions()
	if stored() == "" {
		t.Fatal("the version of an idle repository was not stored")
	}
	g1.beforePut = nil
	r := g1.node.repositories[7]
	r.dataLock <- struct{}{}
	defer r.dataLock.unlock()
	ok(t, g1.node.change(&call{state: r}, "next", func() error {
		expect(t, "the version on disk during a write", stored(), "")
		return nil
	}))
	g1.node.storeVersions()
	expect(t, "the version on disk while the data may change", stored(), "")
}

func TestLatestRecordsComeInPages(t *testing.T) {
	s, err := openStore(t.TempDir())
	ok(t, err)
	defer s.db.Close()
	for repository := range int64(50) {
		// The order of the epochs is not that of the repositories.
		c := claim{"blue", repository, epoch(1<<numberBits | (repository*7)%50 + 1), "g1"}
		_, err := s.accept(c)
		ok(t, err)
		ok(t, s.recordWrite(repository, 3, c.epoch))
		ok(t, s.recordWrite(repository, 2, c.epoch))
	}
	var epochs []string
	var below epoch
	var before uint64
	for {
		page, err := s.latest(below, before, 3)
		ok(t, err)
		if len(page.Epochs) == 0 {
			break
		}
		for _, accepted := range page.Epochs {
			epochs = append(epochs, accepted.Epoch)
			below, err = parseEpoch(accepted.Epoch)
			ok(t, err)
		}
		for i, write := range page.Writes {
			expect(t, "number of the write", write.Number, uint64(50-len(epochs)+len(page.Writes)-i))
			expect(t, "its generation", write.Generation, 3)
			before = write.Number
		}
	}
	expect(t, "number of epochs", len(epochs), 50)
	expect(t, "highest epoch", epochs[0], "1.50")
	expect(t, "distinct epochs", len(slices.Compact(epochs)), 50)
}

func TestMetadataIsCheckedBeforeItIsUsed(t *testing.T) {
	n := &Node{name: "g1"}
	valid := metadata.Pairs(clusterKey, "bl%C3%BCe", repositoryKey, "7", epochKey, "1.5", primaryKey, "g1", pathKey, "a%20b")
	c, err := n.parseCall(metadata.NewIncomingContext(t.Context(), valid))
	ok(t, err)
	expect(t, "the claim", c.claim, claim{"blüe", 7, 1<<numberBits | 5, "g1"})
	expect(t, "the path", c.path, "a b")
	for _, invalid := range []struct {
		key    string
		values []string
		reason string
	}{
		{epochKey, nil, missingEpoch},
		{epochKey, []string{"1"}, invalidMetadata},
		{epochKey, []string{"1.0"}, invalidMetadata},
		{epochKey, []string{"-1.5"}, invalidMetadata},
		{epochKey, []string{"67108864.1"}, invalidMetadata},
		{epochKey, []string{"1.5", "1.5"}, invalidMetadata},
		{clusterKey, nil, invalidMetadata},
		{clusterKey, []string{"%zz"}, invalidMetadata},
		{clusterKey, []string{"%ff"}, invalidMetadata},
		{primaryKey, []string{"g1%0a"}, invalidMetadata},
		{primaryKey, []string{strings.Repeat("g", 256)}, invalidMetadata},
		{repositoryKey, []string{"seven"}, invalidMetadata},
		{pathKey, []string{"a", "b"}, invalidMetadata},
	} {
		sent := valid.Copy()
		sent[invalid.key] = invalid.values
		_, err := n.parseCall(metadata.NewIncomingContext(t.Context(), sent))
		expectReason(t, err, invalid.reason, "g1")
	}
}

func TestMethodsAreClassifiedByTheFirstWord(t *testing.T) {
	for method, expected := range map[string]bool{
		"/a.B/Get": true, "/a.B/GetBlob": true, "/a.B/ListV2": true, "/a.B/Getaway": false, "/a.B/IssueToken": false, "/a.Get/Put": false,
	} {
		expect(t, method, reads.MatchString(method), expected)
	}
}

func TestVersionWhoseStoreFailedIsForgottenBeforeTheNextChange(t *testing.T) {
	g1 := start(t, "g1")
	g1.mustPut(t, "a", "1")
	n, r := g1.node, g1.node.repositories[7]
	r.idle.Stop()
	// The store reports a failure, but the version has reached the disk.
	ok(t, n.store.setVersion(7, r.version))
	ok(t, n.store.db.Close())
	n.storeVersion(r)
	_, err := g1.put("1.1", "a", "2", "1")
	expectReason(t, err, diskFailed, "g1")
	expect(t, "the blob while the version cannot be forgotten", g1.contents()["a"], "1")

	reopened, err := openStore(g1.folder)
	ok(t, err)
	n.store.db = reopened.db
	onDisk := "not read"
	g1.beforePut = func(*pb.Blob) error { return n.store.load(func(_ claim, version string) { onDisk = version }) }
	g1.mustPut(t, "b", "1")
	expect(t, "the version on disk during the write", onDisk, "")
}
