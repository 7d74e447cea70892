package sites

import (
	"strconv"
	"strings"
)

// Format 13 has no SITE record. It stores the number, the move and the standbys as the key limits of one group, which
// clients cannot see. docs/reference/file-formats.md describes the keys.

// Group names that group.
const Group = "leasemq.internal.sites"

// Value is the pair of numbers that a key has.
type Value struct{ High, Low uint32 }

const siteKey, movedKey, standbyKey, toldKey = "site", "moved", "standby", "told"

// FromKeys returns the facts that keys store. It skips keys that it does not know.
func FromKeys(keys map[string]Value) Facts {
	f := Facts{Standbys: map[uint64]Progress{}, Told: map[uint64]bool{}}
	for key, v := range keys {
		kind, name, _ := strings.Cut(key, " ")
		id, _ := strconv.ParseUint(name, 16, 64)
		switch kind {
		case siteKey:
			f.Number = v.Low
		case movedKey:
			f.Final = uint64(v.High)<<32 | uint64(v.Low)
		case standbyKey:
			f.Standbys[id] = Progress{v.High, v.Low}
		case toldKey:
			f.Told[id] = true
		}
	}
	return f
}
