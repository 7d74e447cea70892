// Package scramclient prepares a password for SCRAM, so that a login and a stored secret agree.
package scramclient

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/xdg-go/scram"
)

// New returns the SCRAM client for a user and a password. Its errors do not contain the password.
func New(user, password string) (*scram.Client, error) {
	if c, err := scram.SHA256.NewClient(user, password, ""); err == nil {
		return c, nil
	}
	// SASLprep also rejects ordinary text: characters newer than Unicode 3.2, such as emoji, and right-to-left letters
	// next to digits or Latin letters. Such a password is used unchanged, as PostgreSQL does.
	for _, x := range [...]struct{ what, text string }{{"user name", user}, {"password", password}} {
		switch {
		case !utf8.ValidString(x.text):
			return nil, fmt.Errorf("the %s is not valid UTF-8", x.what)
		case strings.ContainsFunc(x.text, unicode.IsControl):
			return nil, fmt.Errorf("the %s contains control characters, such as a tab or a line break", x.what)
		}
	}
	return scram.SHA256.NewClientUnprepped(user, password, "")
}
