package codec

// Records of users. They need format version 4.
const (
	// TypeUser creates, changes or deletes a user account.
	TypeUser Type = 39
	// TypeSessionOwner records which user registered a session.
	TypeSessionOwner Type = 66
)

// Right allows a user to perform actions on the topics or groups whose names match a pattern.
type Right struct {
	Actions uint8 // a bit set that package access defines
	Of      uint8 // the kind of object that Pattern names; package access defines the values
	Pattern []byte
}

// User creates (OpCreate), changes (OpUpdate) or deletes (OpDelete) a user. Ids are never reused. As a snapshot row, it
// is an existing user. It contains no password, only the values with which SCRAM-SHA-256 verifies a login (RFC 5802).
//
//wire:record
type User struct {
	Op         Op
	ID         uint32
	Iterations uint32
	Salt       []byte
	StoredKey  []byte
	ServerKey  []byte
	Name       []byte
	Limits     []Rule
	Rights     []Right
}

// UsersRow holds the id that the next new user will get.
//
//wire:record
type UsersRow struct {
	NextUser uint32
}

// SessionOwner records which user registered a session. As a record, it follows the SESSION_START. As a snapshot row,
// it follows all sessions.
//
//wire:record
type SessionOwner struct {
	Session uint64
	User    uint32
}
