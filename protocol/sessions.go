package protocol

// ListSessionsRequest asks for a page of a group's live sessions, oldest first.
//
//wire:layout "LIST_SESSIONS request" Group:name From Max
type ListSessionsRequest struct {
	Group string
	From  uint64 // ListSessionsAnswer.Next of the previous page; 0 for the first page
	Max   uint16 // 1 to MaxListSessions
}

// SessionStatus describes a live session.
//
//wire:layout snake_case Session AgeMs SilentMs OldestMs Acked Leases ConsumerID ClientInfo
type SessionStatus struct {
	Session    uint64
	AgeMs      uint64 // time since it registered; 0 if that was before the broker started
	SilentMs   uint64 // time since its last heartbeat or request
	OldestMs   uint64 // age of its oldest lease; 0 if it has none
	Acked      uint64 // messages that it has acked since it began or the broker started
	Leases     uint32
	ConsumerID string
	ClientInfo string
}

// ListSessionsAnswer is a page of sessions. A short page need not be the last.
//
//wire:layout "LIST_SESSIONS answer" Next Rows Stalled:placeholder HandOvers:optional
type ListSessionsAnswer struct {
	Next      uint64 // start of the next page; 0 if this page is the last
	Rows      []SessionStatus
	Stalled   []StalledSession // the sessions in Rows that are stalled; only with FeatureStalled
	HandOvers []HandOver       // one for each row; only with FeatureWills
}

// FenceSessionRequest ends a session as a newer registration of its consumer id would.
//
//wire:layout "FENCE_SESSION request" Group:name Session
type FenceSessionRequest struct {
	Group   string // if not empty, the session must belong to this group
	Session uint64
}

// FenceSessionAnswer describes the session that was ended.
//
//wire:layout "FENCE_SESSION answer" snake_case Leases Group:name ConsumerID
type FenceSessionAnswer struct {
	Leases     uint32 // number of leases that it held
	Group      string
	ConsumerID string
}

// Validate checks name and bounds.
func (m *ListSessionsRequest) Validate() error {
	if m.Max == 0 || m.Max > MaxListSessions {
		return invalid(MaxListSessions, "a page of %d sessions, 1 to %d are legal", m.Max, MaxListSessions)
	}
	return CheckExistingName("group", m.Group)
}

// Validate checks the name.
func (m *FenceSessionRequest) Validate() error {
	if m.Group == "" {
		return nil
	}
	return CheckExistingName("group", m.Group)
}
