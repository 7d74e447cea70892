// Package actionlog is the audit log of administrative actions: which user or client changed a topic, a group or a job,
// and with what result. It writes lines of JSON to a fixed number of files of limited size.
//
// Log.Note never waits for the disk. It merges repeated actions of one connection into one entry, which a background
// goroutine writes. The memory for unwritten entries is bounded, so entries are dropped and counted if the disk cannot
// take them. Files are not flushed, and recovery never reads them.
//
// The only lock is Log.mu, which is never held during file access.
package actionlog

import (
	"context"
	"log/slog"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/leasemq/leasemq/internal/system/logline"
)

// Entry is one line of the log. It describes an action, or a series of equal actions on one connection.
type Entry struct {
	Time     time.Time `json:"time"`            // time of the last action
	ForMs    int64     `json:"for_ms,omitzero"` // time from the first action to the last
	Action   string    `json:"action"`
	Result   string    `json:"result"` // Done, Unknown, or the status of the refusal
	Topic    string    `json:"topic,omitzero"`
	Group    string    `json:"group,omitzero"`
	Messages uint64    `json:"messages,omitzero"` // number of messages that were changed
	Names    string    `json:"names,omitzero"`    // the affected messages, separated by spaces
	Session  uint64    `json:"session,omitzero,string"`
	Consumer string    `json:"consumer,omitzero"`
	Details  string    `json:"details,omitzero"`
	Error    string    `json:"error,omitzero"`
	User     string    `json:"user,omitzero"` // the user who was logged in
	Client   string    `json:"client"`
	Address  string    `json:"address"`
	Requests uint32    `json:"requests"`

	Conn uint64 `json:"-"` // identifies the connection; it is not stored
}

// Done is the Result of an action that was not refused.
const Done = "done"

// Unknown is the Result of an action that the leader of a cluster accepted but did not see committed.
const Unknown = "unknown"

// These are the maximum lengths of the texts in an entry, in bytes.
const (
	shortText = 255
	longText  = 1 << 10
)

// mergeKey returns the fields that must be equal for two entries to be merged.
func (x Entry) mergeKey() Entry {
	x.Time, x.ForMs, x.Messages, x.Names, x.Error, x.Requests = time.Time{}, 0, 0, "", "", 0
	return x
}

// merge adds a later action that has the same mergeKey. It omits names that do not fit.
func (x *Entry) merge(y *Entry) {
	x.ForMs += max(y.Time.Sub(x.Time).Milliseconds(), 0)
	x.Time = y.Time
	x.Messages += y.Messages
	x.Requests += y.Requests
	x.Error = y.Error
	if y.Names != "" && len(x.Names)+1+len(y.Names) <= longText {
		x.Names = strings.TrimPrefix(x.Names+" "+y.Names, " ")
	}
}

// logTo writes x as one line, with the names of its JSON fields. The line is never summarized, because repeated actions
// are already merged.
func (x *Entry) logTo(logger *slog.Logger) {
	session := ""
	if x.Session != 0 {
		session = strconv.FormatUint(x.Session, 10) // too large for a number in JSON
	}
	logger.InfoContext(logline.Counted(context.Background()), "an administrative action",
		"action", x.Action, "result", x.Result, unlessZero("topic", x.Topic), unlessZero("group", x.Group),
		unlessZero("messages", x.Messages), unlessZero("names", x.Names), unlessZero("session", session),
		unlessZero("consumer", x.Consumer), unlessZero("details", x.Details), unlessZero("error", x.Error),
		unlessZero("user", x.User), "client", x.Client, "address", x.Address, "requests", x.Requests,
		"at", x.Time, unlessZero("for_ms", x.ForMs))
}

// unlessZero returns an attribute that handlers omit if its value is zero.
func unlessZero[T comparable](key string, value T) slog.Attr {
	var zero T
	if value == zero {
		return slog.Attr{}
	}
	return slog.Any(key, value)
}

// truncate limits the length of all texts, and makes them valid UTF-8.
func (x *Entry) truncate() {
	for _, s := range []*string{&x.Action, &x.Result, &x.Topic, &x.Group, &x.Consumer, &x.User, &x.Client, &x.Address} {
		*s = cutText(*s, shortText)
	}
	for _, s := range []*string{&x.Names, &x.Details, &x.Error} {
		*s = cutText(*s, longText)
	}
}

func cutText(s string, most int) string {
	s = strings.ToValidUTF8(s, "\uFFFD")
	if len(s) <= most {
		return s
	}
	for most > 0 && !utf8.RuneStart(s[most]) {
		most--
	}
	return s[:most]
}
