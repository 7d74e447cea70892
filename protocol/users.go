package protocol

import (
	"fmt"
	"slices"
	"strings"
)

// MechanismScram is the LOGIN mechanism for a name and a password: SCRAM-SHA-256 (RFC 5802 and 7677) without channel
// binding. The password is never sent.
const MechanismScram = "SCRAM-SHA-256"

// MechanismExternal is the LOGIN mechanism that uses the client's TLS certificate. The certificate's common name is the
// user name.
const MechanismExternal = "EXTERNAL"

// LoginRequest is the client's side of one step of a login. Data is the mechanism's message, without further encoding.
//
//wire:layout "LOGIN request" Mechanism Data:medium,max=MaxLoginBytes
type LoginRequest struct {
	Mechanism string
	Data      []byte
}

// LoginAnswer is the broker's side of one step of a login. A failed login gets the status LOGIN_FAILED instead.
//
//wire:layout "LOGIN answer" Done Data:medium,max=MaxLoginBytes
type LoginAnswer struct {
	Done bool   // the login is complete; at the first step and without Data, the broker has no users
	Data []byte // the mechanism's message
}

// PasswordIterations is the PBKDF2 iteration count of a new password. The broker reports the same count for an unknown
// user name, so that a login does not reveal which names exist. Only tests change it.
var PasswordIterations = 100_000

// UserSecret holds the values with which the broker verifies a SCRAM-SHA-256 login. The password cannot be derived from
// them.
//
//wire:layout Iterations Salt StoredKey ServerKey
type UserSecret struct {
	Iterations uint32 // PBKDF2 iterations, MinIterations to MaxIterations
	Salt       []byte // MinSaltBytes or more
	StoredKey  []byte // 32 bytes
	ServerKey  []byte // 32 bytes
}

// The actions that a right can allow, as bits of UserRight.Actions.
const (
	MaySend    uint8 = 1 << 0 // send messages to topics, and recall delayed ones
	MayConsume uint8 = 1 << 1 // read topics, and consume in groups; includes MayLook
	MayLook    uint8 = 1 << 2 // see topics and groups, including their messages
	MayManage  uint8 = 1 << 3 // create, change and delete, and act on other clients' work; includes all other actions
	MayCancel  uint8 = 1 << 4 // cancel single jobs, and recall delayed ones
	MaySignal  uint8 = 1 << 5 // send signals to the jobs of topics
	MayFollow  uint8 = 1 << 6 // copy the whole log, as a standby or a backup does; only for the pattern * and NamesOfAll

	mayAll = MaySend | MayConsume | MayLook | MayManage | MayCancel | MaySignal | MayFollow
)

// NamesOf selects the kinds of objects whose names the pattern of a right matches.
type NamesOf uint8

const (
	NamesOfAll    NamesOf = 0 // topics and groups
	NamesOfTopics NamesOf = 1
	NamesOfGroups NamesOf = 2
)

// UserRight allows actions on the topics and groups whose names match a pattern, in which * matches any sequence of
// characters and ? matches one. A user who may manage all topics and groups also administers the users.
//
//wire:layout Actions Of Pattern
type UserRight struct {
	Actions uint8
	Of      NamesOf
	Pattern string
}

// PutUserRequest creates a user, or changes some of a user's settings.
//
//wire:layout "PUT_USER request" Create SetSecret SetRights Secret Name Rights:max=MaxRights
//wire:layout Limits:max=len(UserLimitTypes)
type PutUserRequest struct {
	Create    bool // if set, the user must not exist yet; otherwise it must exist
	SetSecret bool // required with Create
	SetRights bool
	Secret    UserSecret // must be zero without SetSecret
	Name      string
	Rights    []UserRight // must be empty without SetRights
	Limits    []UserLimit // sorted by number; limits that are not listed keep their values
}

// UserRow is one right of a user. A user without rights has one row with a zero Right.
//
//wire:layout Right Name
type UserRow struct {
	Right UserRight
	Name  string
}

// UserLimitRow is one limit of a user.
//
//wire:layout Limit Name
type UserLimitRow struct {
	Limit UserLimit
	Name  string
}

// ListUsersAnswer lists the rights and the limits of users, sorted by user name.
//
//wire:layout "LIST_USERS answer" Rows Limits
type ListUsersAnswer struct {
	Rows   []UserRow
	Limits []UserLimitRow
}

// ShowRightsAnswer lists the rights of the connection's own user. Without users, it is the right to manage everything.
//
//wire:layout "SHOW_RIGHTS answer" Rights:max=MaxRights
type ShowRightsAnswer struct {
	Rights []UserRight
}

// Validate checks the name and the values, and that Secret and Rights are present only if their Set flags are.
func (m *PutUserRequest) Validate() error {
	s := &m.Secret
	switch {
	case m.Create && !m.SetSecret:
		return invalid(0, "a new user needs a secret")
	case !m.SetSecret && (s.Iterations != 0 || len(s.Salt)+len(s.StoredKey)+len(s.ServerKey) > 0) || !m.SetRights && len(m.Rights) > 0:
		return invalid(0, "the request contains a secret or rights without the flag that sets them")
	case m.SetSecret && (s.Iterations < MinIterations || s.Iterations > MaxIterations):
		return invalid(MaxIterations, "%d iterations, %d to %d are legal", s.Iterations, MinIterations, MaxIterations)
	case m.SetSecret && (len(s.Salt) < MinSaltBytes || len(s.StoredKey) != 32 || len(s.ServerKey) != 32):
		return invalid(MinSaltBytes, "a salt of at least %d bytes and two keys of 32 are needed", MinSaltBytes)
	}
	for i := range m.Rights {
		if err := m.Rights[i].validate(); err != nil {
			return err
		}
	}
	for i, x := range m.Limits {
		if err := x.Validate(); err != nil {
			return err
		}
		if i > 0 && x.Number <= m.Limits[i-1].Number { // so that each list has exactly one encoding
			return invalid(uint64(x.Number), "limit %s is out of order: the limits must be sorted by number, without duplicates", x)
		}
	}
	return CheckName("user", m.Name)
}

func (x *UserRight) validate() error {
	if x.Actions == 0 || x.Actions&^mayAll != 0 || x.Of > NamesOfGroups {
		return invalid(0, "right %+v: unknown actions or names", *x)
	}
	if x.Actions&MayFollow != 0 && (x.Of != NamesOfAll || x.Pattern != "*") {
		return invalid(0, `the log holds all topics and groups, so the right to follow it must be "follow *"`)
	}
	return CheckPattern(x.Pattern)
}

// CheckPattern returns a *RequestError unless s is a valid pattern for a right.
func CheckPattern(s string) error {
	if s == "" {
		return invalid(0, "a pattern is empty; * matches every name")
	}
	for _, c := range s {
		switch {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '.', c == '_', c == '-', c == '%', c == '*', c == '?':
		default:
			return invalid(0, "pattern %q: letters, digits, '.', '_', '-', '%%' and the wildcards '*' and '?' are legal, %q is not", s, c)
		}
	}
	return nil
}

// String omits the keys, because an attacker could use them to impersonate the broker or to guess passwords offline.
func (s UserSecret) String() string { return fmt.Sprintf("secret of %d iterations", s.Iterations) }

// actionNames holds the names of the actions, in the order of their bits.
var actionNames = [...]string{"send", "consume", "look", "manage", "cancel", "signal", "follow"}

// String formats the right as ParseRight reads it, for example "send,consume topic:orders*".
func (x UserRight) String() string {
	var names []string
	for i, name := range actionNames {
		if x.Actions&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, ",") + " " + [...]string{NamesOfAll: "", NamesOfTopics: "topic:", NamesOfGroups: "group:"}[min(x.Of, NamesOfGroups)] + x.Pattern
}

// ParseRight parses a right. It consists of comma-separated actions (send, consume, look, cancel, signal, follow,
// manage), a space, and topic:PATTERN, group:PATTERN, or just PATTERN for both kinds.
func ParseRight(s string) (x UserRight, err error) {
	actions, names, found := strings.Cut(strings.TrimSpace(s), " ")
	if !found {
		return x, fmt.Errorf("right %q: expected actions and a pattern, as in \"send topic:orders*\"", s)
	}
	for word := range strings.SplitSeq(actions, ",") {
		i := slices.Index(actionNames[:], word)
		if i < 0 {
			return x, fmt.Errorf("right %q: %q is none of %s", s, word, strings.Join(actionNames[:], ", "))
		}
		x.Actions |= 1 << i
	}
	x.Pattern = strings.TrimSpace(names)
	if pattern, ok := strings.CutPrefix(x.Pattern, "topic:"); ok {
		x.Of, x.Pattern = NamesOfTopics, pattern
	} else if pattern, ok := strings.CutPrefix(x.Pattern, "group:"); ok {
		x.Of, x.Pattern = NamesOfGroups, pattern
	}
	if err := x.validate(); err != nil {
		return x, fmt.Errorf("right %q: %w", s, err)
	}
	return x, nil
}
