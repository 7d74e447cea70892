package protocol

import (
	"fmt"
	"strconv"
)

// The numbers of the limits that a user may have. They stand in requests and in records, and are never reused.
const (
	LimitRequests    uint8 = 1
	LimitBytes       uint8 = 2
	LimitUnderWay    uint8 = 3
	LimitConnections uint8 = 4
	LimitTopics      uint8 = 5
)

// UserLimitType describes a limit that a user may have. All that treats them alike goes by UserLimitTypes: checks, the
// command line, figures and the tables in the docs.
type UserLimitType struct {
	Number      uint8
	Name        string // on the command line, in answers and in figures
	Unit        string // of the value, in the plural
	Least, Most uint64
	Meaning     string
}

// UserLimitTypes is every limit, by number, without gaps.
var UserLimitTypes = []UserLimitType{
	{LimitRequests, "requests", "requests a second", 1, 10_000_000, "the rate of requests on all connections of the user"},
	{LimitBytes, "bytes", "bytes a second", 1 << 10, 10 << 30, "the total size of those requests"},
	{LimitUnderWay, "under-way", "unanswered requests", 1, 10_000_000, "requests in progress, including waiting pops"},
	{LimitConnections, "connections", "connections", 1, 100_000, "open connections that are logged in as the user"},
	{LimitTopics, "topics", "topics", 1, 10_000, "topics that the user may manage; checked when creating one"},
}

// UserLimit is the value of one limit. 0: there is none.
type UserLimit struct {
	Number uint8 // LimitRequests and so on
	Value  uint64
}

// UserLimitNumbered finds a limit by its number; nil: this version does not know it.
func UserLimitNumbered(number uint8) *UserLimitType {
	if number == 0 || int(number) > len(UserLimitTypes) {
		return nil
	}
	return &UserLimitTypes[number-1]
}

// UserLimitNamed finds a limit by its name; nil: there is none.
func UserLimitNamed(name string) *UserLimitType {
	for i := range UserLimitTypes {
		if UserLimitTypes[i].Name == name {
			return &UserLimitTypes[i]
		}
	}
	return nil
}

// UserLimitNames are the names of all limits.
func UserLimitNames() (names []string) {
	for i := range UserLimitTypes {
		names = append(names, UserLimitTypes[i].Name)
	}
	return names
}

// String is the limit as the command line takes it: "requests=1000".
func (x UserLimit) String() string {
	name := "limit-" + strconv.Itoa(int(x.Number))
	if t := UserLimitNumbered(x.Number); t != nil {
		name = t.Name
	}
	if x.Value == 0 {
		return name + "=none"
	}
	return name + "=" + x.ValueText()
}

// ValueText is the value in the largest unit that has it whole.
func (x UserLimit) ValueText() string {
	if x.Number == LimitBytes {
		for i, unit := range []string{"GB", "MB", "KB"} {
			if size := uint64(1) << (10 * (3 - i)); x.Value%size == 0 {
				return strconv.FormatUint(x.Value/size, 10) + unit
			}
		}
	}
	return strconv.FormatUint(x.Value, 10)
}

// Validate says what is wrong with a limit that a request sets. The error is a *RequestError.
func (x UserLimit) Validate() error {
	t := UserLimitNumbered(x.Number)
	switch {
	case t == nil:
		return &RequestError{Status: Unsupported, Detail: uint64(x.Number), Message: fmt.Sprintf("limit %d of a user is not known to this broker", x.Number)}
	case x.Value != 0 && (x.Value < t.Least || x.Value > t.Most):
		least, most := UserLimit{x.Number, t.Least}, UserLimit{x.Number, t.Most}
		return invalid(t.Most, "%s: %s to %s is legal, or 0 for no limit", x, least.ValueText(), most.ValueText())
	}
	return nil
}

func appendLimit(dst []byte, x *UserLimit) []byte { return appendU64(append(dst, x.Number), x.Value) }

func (r *reader) limit(x *UserLimit) {
	x.Number = r.u8("number")
	x.Value = r.u64("value")
}
