// Package plaintext writes for people at a terminal. What comes from elsewhere cannot move their cursor there.
package plaintext

import (
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/leasemq/leasemq/client"
)

// Escape is s with each character escaped that a terminal does not show as itself: control characters, and bytes that
// are no UTF-8.
func Escape(s string) string {
	var b strings.Builder
	for _, r := range strings.ToValidUTF8(s, "\uFFFD") {
		if unicode.IsPrint(r) {
			b.WriteRune(r)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return b.String()
}

// Length is a length of time; "-": there is none, or it is not known.
func Length(d time.Duration) string {
	if d <= 0 {
		return "-"
	}
	if d < time.Minute {
		return d.Round(100 * time.Millisecond).String()
	}
	return d.Round(time.Second).String()
}

// Error is the text of an error of an attempt, or how the attempt ended where there was no text.
func Error(text string, end client.AttemptEnd) string {
	if text != "" {
		return Escape(text)
	}
	switch end {
	case client.AttemptExpired:
		return "(its lease ended by time)"
	case client.AttemptLost:
		return "(the session of its consumer was lost)"
	case client.AttemptTaken:
		return "(somebody released its lease)"
	case client.AttemptLate:
		return "(too late to begin)"
	}
	return "(" + string(end) + ", without a text)"
}

// Progress is what a handler has said of its work, and for how long that has been so; 0: it has said nothing.
func Progress(note string, age time.Duration) string {
	switch {
	case age == 0:
		return "-"
	case note == "":
		return "(" + Length(age) + " ago)"
	}
	return Escape(note) + " (" + Length(age) + " ago)"
}
