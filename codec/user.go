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

func (r *User) Append(dst []byte) []byte {
	dst = le.AppendUint32(le.AppendUint32(append(dst, byte(r.Op)), r.ID), r.Iterations)
	dst = appendShort(appendShort(appendShort(appendShort(dst, r.Salt), r.StoredKey), r.ServerKey), r.Name)
	dst = appendRules(dst, r.Limits)
	dst = le.AppendUint32(dst, uint32(len(r.Rights)))
	for i := range r.Rights {
		x := &r.Rights[i]
		dst = appendShort(append(dst, x.Actions, x.Of), x.Pattern)
	}
	return dst
}

func (r *User) Decode(b []byte) error {
	f := fields{b: b}
	r.Op, r.ID, r.Iterations = Op(f.u8()), f.u32(), f.u32()
	r.Salt, r.StoredKey, r.ServerKey, r.Name = f.short(), f.short(), f.short(), f.short()
	r.Limits = f.ruleList(r.Limits)
	r.Rights = r.Rights[:0]
	for n := f.count(3); n > 0; n-- {
		r.Rights = append(r.Rights, Right{f.u8(), f.u8(), f.short()})
	}
	return f.end()
}

// UsersRow holds the id that the next new user will get.
type UsersRow struct {
	NextUser uint32
}

func (r *UsersRow) Append(dst []byte) []byte { return le.AppendUint32(dst, r.NextUser) }

func (r *UsersRow) Decode(b []byte) error {
	f := fields{b: b}
	r.NextUser = f.u32()
	return f.end()
}

// SessionOwner records which user registered a session. As a record, it follows the SESSION_START. As a snapshot row,
// it follows all sessions.
type SessionOwner struct {
	Session uint64
	User    uint32
}

func (r *SessionOwner) Append(dst []byte) []byte {
	return le.AppendUint32(le.AppendUint64(dst, r.Session), r.User)
}

func (r *SessionOwner) Decode(b []byte) error {
	f := fields{b: b}
	r.Session, r.User = f.u64(), f.u32()
	return f.end()
}
