package gateway

import (
	"context"
	"crypto/hmac"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
)

// maxUnsigned limits the running calls without a valid access key, over all connections.
const maxUnsigned = 16

var errBadKey = refuse(wire.Code_UNAUTHORIZED, "the access key is missing or unknown, or its secret is wrong")

var errTooManyGuesses = status.Error(codes.ResourceExhausted,
	"too many calls from this address had a wrong access key or secret: try again in a second")

// Keys maps the access keys of clients to users of the broker.
type Keys struct {
	byName    map[string]accessKey
	passwords map[string]string // by user
}

type accessKey struct{ secret, user string }

// ParseKeys reads lines of the form "ACCESS_KEY SECRET USER PASSWORD". The password is the rest of the line. Empty
// lines and lines that begin with # are skipped. Errors name the line and never quote it.
func ParseKeys(text string) (*Keys, error) {
	k := &Keys{byName: map[string]accessKey{}, passwords: map[string]string{}}
	for i, line := range strings.Split(text, "\n") {
		fields := strings.Fields(line)
		if len(fields) == 0 || fields[0][0] == '#' {
			continue
		}
		if len(fields) < 4 {
			return nil, fmt.Errorf("line %d: expected ACCESS_KEY SECRET USER PASSWORD", i+1)
		}
		name, secret, user, password := fields[0], fields[1], fields[2], strings.TrimSpace(line)
		for _, field := range fields[:3] {
			password = strings.TrimSpace(strings.TrimPrefix(password, field))
		}
		if _, repeated := k.byName[name]; repeated {
			return nil, fmt.Errorf("line %d: an earlier line has the same access key", i+1)
		}
		if strings.ContainsAny(name, "/,") {
			return nil, fmt.Errorf("line %d: an access key cannot contain a slash or a comma", i+1)
		}
		if earlier, ok := k.passwords[user]; ok && earlier != password {
			return nil, fmt.Errorf("line %d: an earlier line has another password for the same user", i+1)
		}
		k.byName[name], k.passwords[user] = accessKey{secret, user}, password
	}
	if len(k.byName) == 0 {
		return nil, errors.New("there is no access key")
	}
	return k, nil
}

// WithShortSecrets returns the sorted names of the access keys whose secret is short enough to be guessed.
func (k *Keys) WithShortSecrets() (names []string) {
	for name, key := range k.byName {
		if secretfile.IsShort(key.secret) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// verify returns the access key that a call names, its user, and whether the signature is right. The call's
// authorization header has the form
//
//	MQv2-HMAC-SHA1 Credential=KEY, SignedHeaders=x-mq-date-time, Signature=HEX
//
// The date is not compared with the clock, because most clients send their local time and mark it as UTC.
func (k *Keys) verify(authorization, date string) (name, user string, ok bool) {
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
	key, known := k.byName[name]
	mac := hmac.New(sha1.New, []byte(key.secret))
	mac.Write([]byte(date))
	got, err := hex.DecodeString(signature)
	return name, key.user, hmac.Equal(got, mac.Sum(nil)) && err == nil && known
}

// limitUnsigned runs when the headers of a call arrive. It limits the guesses of each address, and the running calls
// without a valid key. Receives and changes read their request before they refuse it, so anyone could otherwise fill
// the memory with unfinished requests. A few calls are let through, because clients explain the handler's status better
// than that of gRPC.
func (g *Gateway) limitUnsigned(ctx context.Context, _ *tap.Info) (context.Context, error) {
	keys := g.keys.Load()
	if keys == nil {
		return ctx, nil
	}
	from, _ := peer.FromContext(ctx)
	proven := &from.AuthInfo.(connInfo).conn.proven
	name, _, right := keys.verify(header(ctx, "authorization"), header(ctx, "x-mq-date-time"))
	guess := loginlimit.Caller{Addr: from.Addr.String(), User: name}
	if name != "" && !proven.Exempts(name, right) && !g.guesses.Try(guess, right) {
		return ctx, errTooManyGuesses
	}
	if right {
		proven.Add(name)
		return ctx, nil
	}
	if g.unsigned.Add(1) > maxUnsigned {
		g.unsigned.Add(-1)
		return ctx, status.Error(codes.Unauthenticated, errBadKey.Error())
	}
	context.AfterFunc(ctx, func() { g.unsigned.Add(-1) })
	return ctx, nil
}

// caller is an authenticated client.
type caller struct {
	*upstream
	id       string // the client's id, which is also its consumer id
	language string
	via      *clientConn
}

// authenticate identifies the client of a call by the call's headers.
func (g *Gateway) authenticate(ctx context.Context) (caller, error) {
	from, _ := peer.FromContext(ctx)
	var user string
	if keys := g.keys.Load(); keys != nil {
		var ok bool
		if _, user, ok = keys.verify(header(ctx, "authorization"), header(ctx, "x-mq-date-time")); !ok {
			g.log.Warn("refused a call without a valid access key", "from", from.Addr.String())
			return caller{}, errBadKey
		}
	}
	id := header(ctx, "x-mq-client-id")
	switch {
	case id == "":
		return caller{}, refuse(wire.Code_NO_CLIENT_ID, "the header x-mq-client-id is missing")
	case header(ctx, "x-mq-namespace") != "":
		return caller{}, errNamespace
	}
	return caller{g.upstreamOf(user), consumerID(id), header(ctx, "x-mq-language"), from.AuthInfo.(connInfo).conn}, nil
}

func header(ctx context.Context, name string) string {
	if values := metadata.ValueFromIncomingContext(ctx, name); len(values) > 0 {
		return values[0]
	}
	return ""
}

// consumerID returns a client id that the broker accepts. Client ids contain host names, which can be long.
func consumerID(id string) string {
	const keep = 200
	if len(id) <= keep && !strings.ContainsFunc(id, func(r rune) bool { return r < ' ' || r > '~' }) {
		return id
	}
	return fmt.Sprintf("client-%x", sha1.Sum([]byte(id)))
}
