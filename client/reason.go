package client

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/leasemq/protocol"
)

// maxReasonBytes is how much of a handler's error text is logged.
const maxReasonBytes = 4 << 10

// shortened truncates s for the log. A truncated result is a copy, so it does not keep s in memory.
func shortened(s string) string {
	if len(s) <= maxReasonBytes {
		return s
	}
	n := maxReasonBytes
	for n > maxReasonBytes-utf8.UTFMax && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n] + " ..."
}

// reasonText converts s to what the broker stores: one line of at most protocol.MaxFieldBytes bytes. Invalid UTF-8
// becomes U+FFFD, and control characters become spaces.
func reasonText(s string) string {
	if len(s) <= protocol.MaxFieldBytes && utf8.ValidString(s) && strings.IndexFunc(s, unicode.IsControl) < 0 {
		return s
	}
	b := make([]byte, 0, protocol.MaxFieldBytes)
	for _, r := range s {
		if unicode.IsControl(r) {
			r = ' '
		}
		if len(b)+utf8.RuneLen(r) > protocol.MaxFieldBytes {
			break
		}
		b = utf8.AppendRune(b, r)
	}
	return string(b)
}
