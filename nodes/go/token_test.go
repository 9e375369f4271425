package quorate

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "quorate.test/node/blobs"
	"quorate.test/node/fencepb"
	"quorate.test/node/nodepb"
)

const healthCheck = "/grpc.health.v1.Health/Check"

func startWithToken(t *testing.T, name, token string) *blobServer {
	s := &blobServer{t: t, folder: t.TempDir(), blobs: map[string]string{}, token: token}
	s.open(name)
	return s
}

func signature(token string, age time.Duration) string {
	return newSigner(token).sign(time.Now().Add(-age))
}

func TestSignatureIsTheHMACOfTheTime(t *testing.T) {
	expect(t, "signature", newSigner("secret").sign(time.Unix(1_000_000_000, 0)), "v2.4d171b6d72e0f5bc62d491bed174687be044c6a06207aa9f0cb291ff7e8654a5.1000000000")
}

func TestNodeWithATokenRefusesCallsWithoutAValidSignature(t *testing.T) {
	g1 := startWithToken(t, "g1", "secret")
	valid := signature("secret", 0)
	for _, values := range [][]string{
		nil, {""}, {"secret"}, {"v2.."}, {signature("other", 0)}, {signature("secret", 6*time.Minute)}, {signature("secret", -6*time.Minute)},
		{valid, valid}, {valid + ".1"}, {"v1" + valid[2:]}, {"v2." + valid[5:]},
	} {
		for _, method := range []string{
			pb.Blobs_Get_FullMethodName, nodepb.Node_Remove_FullMethodName, fencepb.Fence_Report_FullMethodName, healthCheck,
		} {
			claim, _ := metadata.FromOutgoingContext(g1.under("1.1"))
			claim[tokenKey] = values
			err := g1.pass(metadata.NewOutgoingContext(t.Context(), claim), method)
			if values == nil && method == healthCheck {
				ok(t, err)
				continue
			}
			expectReason(t, err, invalidToken, "g1")
			expect(t, "code", status.Code(err), codes.Unauthenticated)
			expect(t, "the error shows a secret", strings.Contains(err.Error(), "secret") || strings.Contains(err.Error(), "v2."), false)
		}
	}
	for _, age := range []time.Duration{4 * time.Minute, -4 * time.Minute} {
		report, err := fencepb.NewFenceClient(g1.conn).Report(g1.under("1.1", tokenKey, signature("secret", age)), &fencepb.ReportRequest{})
		ok(t, err)
		expect(t, "checks the token", report.ChecksToken, true)
		expect(t, "the epoch of a refused call", report.HighestEpoch, "")
	}
	expect(t, "the printed node shows the token", strings.Contains(fmt.Sprintf("%+v", g1.node), "secret"), false)
}

func TestNodesReplicateWhileTheyGetTheirTokenOneAfterTheOther(t *testing.T) {
	for _, tokens := range [][2]string{{"secret", "secret"}, {"", "secret"}, {"secret", ""}} {
		g1, g2 := startWithToken(t, "g1", tokens[0]), startWithToken(t, "g2", tokens[1])
		g1.putWith(t, g2, tokenKey, signature("secret", 0))
		expect(t, "number of blobs", len(g2.contents()), 1)
		expect(t, "was copied", g2.copyCount() > 0, true)
	}
}

func TestNodeSignsItsCallsAnew(t *testing.T) {
	g1 := startWithToken(t, "g1", "secret")
	g2, forwarded := startRecording(t, "g2", pb.Blobs_Put_FullMethodName)
	g1.putWith(t, g2, tokenKey, signature("secret", 4*time.Minute))
	expect(t, "problem", newSigner("secret").problem(receive(t, "a write", forwarded)[tokenKey], time.Now().Add(2*time.Minute)), "")
}
