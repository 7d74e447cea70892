package bridge

import (
	"crypto/hmac"
	"crypto/sha1"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
)

// ErrBadKey refuses a call without a valid signature.
var ErrBadKey = Refuse(Unauthorized, "the access key is missing or unknown, or its secret is wrong")

// ErrTooManyGuesses refuses a call whether its key is right or wrong.
var ErrTooManyGuesses = Refuse(Throttled,
	"too many calls from this address had a wrong access key or secret: try again in a second")

// Keys maps the access keys of clients to users of the broker.
type Keys struct {
	byName    map[string]accessKey
	passwords map[string]string // by user
}

type accessKey struct{ secret, user string }

// withoutMark removes a byte order mark, and converts the text to UTF-8 if the mark is that of UTF-16.
func withoutMark(text string) string {
	text, _, _ = transform.String(unicode.BOMOverride(transform.Nop), text)
	return text
}

// ParseKeys reads lines of the form "ACCESS_KEY SECRET USER PASSWORD". The password is the rest of the line. Empty
// lines and lines that begin with # are skipped. Errors name the line and never quote it.
func ParseKeys(text string) (*Keys, error) {
	k := &Keys{byName: map[string]accessKey{}, passwords: map[string]string{}}
	for i, line := range strings.Split(withoutMark(text), "\n") {
		line = withoutMark(line) // in any line, because files get concatenated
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

// ConsumerID returns a client id that the broker accepts. Client ids contain host names, which can be long.
func ConsumerID(id string) string {
	const keep = 200
	if len(id) <= keep && !strings.ContainsFunc(id, func(r rune) bool { return r < ' ' || r > '~' }) {
		return id
	}
	return fmt.Sprintf("client-%x", sha1.Sum([]byte(id)))
}

// Verify returns the user of an access key, and whether signature is the HMAC-SHA1 of the signed parts.
func (k *Keys) Verify(name string, signature []byte, signed ...[]byte) (user string, ok bool) {
	key, known := k.byName[name]
	mac := hmac.New(sha1.New, []byte(key.secret))
	for _, part := range signed {
		mac.Write(part)
	}
	return key.user, hmac.Equal(signature, mac.Sum(nil)) && known
}

// LimitGuesses counts a call with the access key name, whose signature is right or wrong. proven belongs to the call's
// connection. The error is ErrTooManyGuesses.
func (b *Bridge) LimitGuesses(from net.Addr, proven *loginlimit.Proven, name string, right bool) error {
	if name == "" || proven.Exempts(name, right) {
		return nil
	}
	if !b.guesses.Try(loginlimit.Caller{Addr: from.String(), User: name}, right) {
		return ErrTooManyGuesses
	}
	if right {
		proven.Add(name)
	}
	return nil
}

// RefuseKey logs a call without a valid signature, and returns ErrBadKey.
func (b *Bridge) RefuseKey(from net.Addr) error {
	b.Log.Warn("refused a call without a valid access key", "from", from.String())
	return ErrBadKey
}
