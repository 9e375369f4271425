package quorate

import (
	"context"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

const authorizationKey = "authorization"

// gitalyForm is that of Gitaly's signature. Tokens of clients, such as PASETO's, begin in the same way.
var gitalyForm = regexp.MustCompile(`^Bearer v2\.[[:xdigit:]]{64}\.[0-9]+$`)

// passedOn has the keys that each call to another node takes from the call that is being served.
var passedOn = []string{clusterKey, repositoryKey, epochKey, primaryKey, primaryAddressKey, primaryLogKey, requestIDKey, tokenKey}

// transportKeys describe one HTTP/2 request, and not the call.
var transportKeys = []string{
	"connection", "content-length", "content-type", "host", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade", "user-agent",
}

// outgoingMetadata is what the interceptors of a connection add to the metadata that the service's function has set.
type outgoingMetadata struct {
	own    metadata.MD // replaces the function's values
	client metadata.MD // yields to the function's values
}

type outgoingKey struct{}

// outgoing returns a context for calls to other nodes on behalf of a call. Pairs are further keys and values.
func (n *Node) outgoing(ctx context.Context, c *call, client metadata.MD, pairs ...string) context.Context {
	own := metadata.Pairs(append(pairs, pathKey, url.PathEscape(c.path))...)
	for _, key := range passedOn {
		if values := c.sent[key]; len(values) > 0 {
			own[key] = values
		}
	}
	n.addSignature(own)
	return metadata.NewOutgoingContext(context.WithValue(ctx, outgoingKey{}, outgoingMetadata{own, client}), own)
}

func (n *Node) addSignature(sent metadata.MD) {
	if n.signer != nil {
		sent.Set(tokenKey, n.signer.sign(time.Now()))
	}
}

// clientMetadata returns what a forwarded write carries of the client's metadata. Keys and values that gRPC forbids are left out:
// servers accept them, but a call with them cannot be sent.
func (c *call) clientMetadata() metadata.MD {
	isForbiddenInKey := func(r rune) bool { return !strings.ContainsRune("abcdefghijklmnopqrstuvwxyz0123456789-_.", r) }
	isForbiddenInValue := func(r rune) bool { return r < ' ' || r > '~' }
	client := metadata.MD{}
	for key, values := range c.sent {
		if strings.HasPrefix(key, "quorate-") || strings.HasPrefix(key, "grpc-") || slices.Contains(transportKeys, key) ||
			strings.ContainsFunc(key, isForbiddenInKey) {
			continue
		}
		for _, value := range values {
			if strings.HasSuffix(key, "-bin") || !strings.ContainsFunc(value, isForbiddenInValue) {
				client[key] = append(client[key], value)
			}
		}
	}
	return client
}

// gitalySignature returns the only metadata of a caller that catch-ups and copies carry. A client's rights might hide a part of the data.
func (c *call) gitalySignature() metadata.MD {
	for _, value := range c.sent[authorizationKey] {
		if gitalyForm.MatchString(value) {
			return metadata.Pairs(authorizationKey, value)
		}
	}
	return nil
}

// complete returns a context with all the metadata of one call to another node. The signature is new, because a copy can outlast one.
func (n *Node) complete(ctx context.Context, options []grpc.CallOption) context.Context {
	added, _ := ctx.Value(outgoingKey{}).(outgoingMetadata)
	set, _ := metadata.FromOutgoingContext(ctx)
	sent := metadata.Join(added.client)
	for _, option := range options {
		if perCall, ok := option.(grpc.PerRPCCredsCallOption); ok && perCall.Creds != nil && len(sent) > 0 {
			// gRPC appends these keys later. Credentials that only work on a connection are taken to set the usual key.
			keys, err := perCall.Creds.GetRequestMetadata(ctx)
			if err != nil {
				sent.Delete(authorizationKey)
			}
			for key := range keys {
				sent.Delete(key)
			}
		}
	}
	maps.Copy(sent, set)
	maps.Copy(sent, added.own)
	n.addSignature(sent)
	return metadata.NewOutgoingContext(ctx, sent)
}

func (n *Node) unaryToPeer(
	ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	return invoke(n.complete(ctx, options), method, request, reply, conn, options...)
}

func (n *Node) streamToPeer(
	ctx context.Context, description *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := open(n.complete(ctx, options), description, conn, method, options...)
	if err != nil {
		return nil, err
	}
	return &forwardedStream{stream, ctx}, nil
}
