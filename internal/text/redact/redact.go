// Package redact hides the passwords of addresses in errors and log lines.
package redact

import (
	"regexp"
	"strings"
)

// Address returns addr with xxxxx for the password of USER:PASSWORD@HOST or SCHEME://USER:PASSWORD@HOST. Unlike a URL
// parser, it allows any characters in the password, because an address that is printed is often malformed.
func Address(addr string) string {
	at := strings.LastIndex(addr, "@")
	_, password, _ := strings.Cut(addr[:max(at, 0)], ":")
	if strings.HasPrefix(password, "//") { // that colon has ended the scheme
		_, password, _ = strings.Cut(password, ":")
	}
	if password == "" {
		return addr
	}
	return addr[:at-len(password)] + "xxxxx" + addr[at:]
}

var login = regexp.MustCompile(`\S+@`)

// Text applies Address to each word of text. It keeps the placeholder in an example such as user:password@host.
func Text(text string) string {
	return login.ReplaceAllStringFunc(text, func(word string) string {
		if strings.HasSuffix(strings.ToLower(word), "user:password@") {
			return word
		}
		return Address(word)
	})
}
