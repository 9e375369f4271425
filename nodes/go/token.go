package quorate

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"
)

// signatureValidFor is how far the time of a signature may be from this node's clock, in both directions.
const signatureValidFor = 5 * time.Minute

// clockSkew is the problem of a signature whose token is right.
const clockSkew = "has a time more than five minutes from the node's clock"

// A signer returns the HMAC of a text with the node's token. It is a function so that printing a node does not show the token.
type signer func(text string) []byte

// newSigner returns nil without a token.
func newSigner(token string) signer {
	if token == "" {
		return nil
	}
	return func(text string) []byte {
		mac := hmac.New(sha256.New, []byte(token))
		mac.Write([]byte(text))
		return mac.Sum(nil)
	}
}

// sign returns a value for tokenKey.
func (s signer) sign(now time.Time) string {
	seconds := strconv.FormatInt(now.Unix(), 10)
	return "v2." + hex.EncodeToString(s(seconds)) + "." + seconds
}

// problem says why the values of tokenKey are invalid, or is empty. It never quotes them.
func (s signer) problem(values []string, now time.Time) string {
	if len(values) == 0 {
		return "is missing"
	}
	parts := strings.SplitN(values[0], ".", 3)
	if len(values) > 1 || len(parts) != 3 || parts[0] != "v2" {
		return "is malformed"
	}
	signature, signatureErr := hex.DecodeString(parts[1])
	seconds, secondsErr := strconv.ParseUint(parts[2], 10, 40)
	switch {
	case signatureErr != nil || secondsErr != nil:
		return "is malformed"
	case !hmac.Equal(signature, s(parts[2])):
		return "was signed with another token"
	case now.Sub(time.Unix(int64(seconds), 0)).Abs() > signatureValidFor:
		return clockSkew
	}
	return ""
}

// authenticate refuses a call without a valid signature, if this node has a token.
func (n *Node) authenticate(ctx context.Context, method string) error {
	if n.signer == nil {
		return nil
	}
	values := metadata.ValueFromIncomingContext(ctx, tokenKey)
	if len(values) == 0 && isStandard(method) {
		return nil
	}
	if problem := n.signer.problem(values, time.Now()); problem != "" {
		if problem == clockSkew {
			return n.refuse(invalidToken, n.name+": "+tokenKey+" "+problem, "cause", "clock_skew")
		}
		return n.refuse(invalidToken, n.name+" requires its token, but "+tokenKey+" "+problem)
	}
	return nil
}
