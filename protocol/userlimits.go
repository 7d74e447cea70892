package protocol

import (
	"fmt"
	"strconv"
)

// The numbers of the limits that a user may have. They appear in requests and records, and are never reused.
const (
	LimitRequests    uint8 = 1
	LimitBytes       uint8 = 2
	LimitUnderWay    uint8 = 3
	LimitConnections uint8 = 4
	LimitTopics      uint8 = 5
)

// UserLimitType describes a limit that a user may have. All generic handling of these limits is driven by
// UserLimitTypes: validation, the command line, metrics and the tables in the documentation.
type UserLimitType struct {
	Number      uint8
	Name        string // name on the command line, in answers and in metrics
	Unit        string // unit of the value, in the plural
	Least, Most uint64
	Meaning     string
}

// UserLimitTypes lists all user limits, sorted by number, without gaps.
var UserLimitTypes = []UserLimitType{
	{LimitRequests, "requests", "requests a second", 1, 10_000_000, "the rate of requests on all connections of the user"},
	{LimitBytes, "bytes", "bytes a second", 1 << 10, 10 << 30, "the total size of those requests"},
	{LimitUnderWay, "under-way", "unanswered requests", 1, 10_000_000, "requests in progress, including waiting pops and waits for jobs"},
	{LimitConnections, "connections", "connections", 1, 100_000, "open connections that are logged in as the user"},
	{LimitTopics, "topics", "topics", 1, 10_000, "topics that the user may manage; checked when creating one"},
}

// UserLimit is the value of one limit. The value 0 means no limit.
//
//wire:layout Number Value
type UserLimit struct {
	Number uint8 // LimitRequests and so on
	Value  uint64
}

// UserLimitNumbered returns the limit with the given number, or nil if this version does not know it.
func UserLimitNumbered(number uint8) *UserLimitType {
	if number == 0 || int(number) > len(UserLimitTypes) {
		return nil
	}
	return &UserLimitTypes[number-1]
}

// UserLimitNamed returns the limit with the given name, or nil if there is none.
func UserLimitNamed(name string) *UserLimitType {
	for i := range UserLimitTypes {
		if UserLimitTypes[i].Name == name {
			return &UserLimitTypes[i]
		}
	}
	return nil
}

// UserLimitNames returns the names of all user limits.
func UserLimitNames() (names []string) {
	for i := range UserLimitTypes {
		names = append(names, UserLimitTypes[i].Name)
	}
	return names
}

// String formats the limit as the command line accepts it, for example "requests=1000".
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

// ValueText formats the value. A limit on bytes uses the largest unit that divides it exactly.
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

// Validate returns a *RequestError if the limit is unknown or its value is out of range.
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
