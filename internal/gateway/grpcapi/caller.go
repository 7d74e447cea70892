package grpcapi

import (
	"context"
	"encoding/hex"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

// MaxUnsigned limits the running calls without a valid access key, over all connections.
const MaxUnsigned = 16

// verify returns the access key that a call names, its user, and whether the signature is right. The call's
// authorization header has the form
//
//	MQv2-HMAC-SHA1 Credential=KEY, SignedHeaders=x-mq-date-time, Signature=HEX
//
// The date is not compared with the clock, because most clients send their local time and mark it as UTC.
func verify(keys *bridge.Keys, authorization, date string) (name, user string, ok bool) {
	parameters, ok := strings.CutPrefix(authorization, "MQv2-HMAC-SHA1 ")
	if !ok || date == "" {
		return "", "", false
	}
	var signature string
	for parameter := range strings.SplitSeq(parameters, ",") {
		switch key, value, _ := strings.Cut(strings.TrimSpace(parameter), "="); key {
		case "Credential":
			name, _, _ = strings.Cut(value, "/") // the Go client appends a region and a service
		case "Signature":
			signature = value
		}
	}
	got, err := hex.DecodeString(signature)
	user, ok = keys.Verify(name, got, []byte(date))
	return name, user, ok && err == nil
}

// limitUnsigned runs when the headers of a call arrive. It limits the guesses of each address, and the running calls
// without a valid key. Receives and changes read their request before they refuse it, so anyone could otherwise fill
// the memory with unfinished requests. A few calls are let through, because clients explain the handler's status better
// than that of gRPC.
func (g *Gateway) limitUnsigned(ctx context.Context, _ *tap.Info) (context.Context, error) {
	keys := g.Keys()
	if keys == nil {
		return ctx, nil
	}
	from, _ := peer.FromContext(ctx)
	proven := &from.AuthInfo.(connInfo).conn.proven
	name, _, right := verify(keys, header(ctx, "authorization"), header(ctx, "x-mq-date-time"))
	if err := g.LimitGuesses(from.Addr, proven, name, right); err != nil {
		return ctx, status.Error(codes.ResourceExhausted, err.Error())
	}
	if right {
		return ctx, nil
	}
	if g.unsigned.Add(1) > MaxUnsigned {
		g.unsigned.Add(-1)
		return ctx, status.Error(codes.Unauthenticated, bridge.ErrBadKey.Error())
	}
	context.AfterFunc(ctx, func() { g.unsigned.Add(-1) })
	return ctx, nil
}

// caller is an authenticated client.
type caller struct {
	*bridge.Upstream
	id       string // the client's id, which is also its consumer id
	language string
	via      *clientConn
}

// authenticate identifies the client of a call by the call's headers.
func (g *Gateway) authenticate(ctx context.Context) (caller, error) {
	from, _ := peer.FromContext(ctx)
	var user string
	if keys := g.Keys(); keys != nil {
		var ok bool
		if _, user, ok = verify(keys, header(ctx, "authorization"), header(ctx, "x-mq-date-time")); !ok {
			return caller{}, g.RefuseKey(from.Addr)
		}
	}
	id := header(ctx, "x-mq-client-id")
	switch {
	case id == "":
		return caller{}, refuse(wire.Code_NO_CLIENT_ID, "the header x-mq-client-id is missing")
	case header(ctx, "x-mq-namespace") != "":
		return caller{}, bridge.ErrNamespace
	}
	via := from.AuthInfo.(connInfo).conn
	return caller{g.UpstreamOf(user), bridge.ConsumerID(id), header(ctx, "x-mq-language"), via}, nil
}

func header(ctx context.Context, name string) string {
	if values := metadata.ValueFromIncomingContext(ctx, name); len(values) > 0 {
		return values[0]
	}
	return ""
}
