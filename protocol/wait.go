package protocol

import "cmp"

var _ Body = (*WaitAnswer)(nil)

// WaitRequest waits until a job has ended in a group, or until it has more output. It identifies the job by its message
// id, or by its topic and unique key.
//
//wire:layout "WAIT request" snake_case MessageID Handle Topic:name UniqueKey Group:name AwaitMs Follow Token Offset
//wire:layout KnowsCut:optional
type WaitRequest struct {
	MessageID [16]byte // all zero to search by UniqueKey
	Handle    uint64   // with MessageID: the handle of a delayed message; 0 if unknown
	Topic     string   // required with UniqueKey
	UniqueKey []byte
	Group     string // may be empty unless several groups read the topic
	AwaitMs   uint32 // at most MaxWaitMs; 0 answers at once

	// Follow asks for the job's output. Token and Offset are the reader's place in it: the token of an earlier answer,
	// and the number of bytes that the reader has got with that token.
	Follow bool
	Token  uint64
	Offset uint32

	// KnowsCut says that the reader knows that the output of the attempt Token is cut. It needs FeatureWaitDetails.
	KnowsCut bool
}

// EndWaitRequest ends a WAIT of the same connection, which the broker then answers at once. It needs FeatureWaitDetails.
//
//wire:layout "END_WAIT request" snake_case RequestID
type EndWaitRequest struct {
	RequestID uint64 // of the WAIT; an unknown id is not an error
}

// JobState is the state of a job in the answer to WAIT.
type JobState uint8

const (
	JobUnknown  JobState = 0 // the topic has no such message, or does not remember the unique key
	JobDelayed  JobState = 1 // it is not due yet
	JobReady    JobState = 2 // a consumer can pop it, or no group reads the topic yet
	JobBlocked  JobState = 3 // it waits for its key
	JobLeased   JobState = 4 // a consumer holds it
	JobRetrying JobState = 5 // it waits for its next attempt
	JobEnded    JobState = 6 // WaitAnswer.Ending says how
	// JobSuspended says that the job sleeps, or waits for a signal or for its children. WaitAnswer.Progress names the
	// step. It needs FeatureSteps.
	JobSuspended JobState = 7
)

// WaitHoldup says what keeps an open job from starting.
type WaitHoldup uint8

const (
	WaitNoHoldup      WaitHoldup = 0
	WaitNoGroup       WaitHoldup = 1 // no group reads the topic
	WaitNotSubscribed WaitHoldup = 2 // the named group does not read the topic
	WaitPaused        WaitHoldup = 3 // the group is paused
	WaitNoWorkers     WaitHoldup = 4 // the group has no live session
	WaitPostponed     WaitHoldup = 5 // a handler has postponed the job; only with FeatureTasks
	WaitBusy          WaitHoldup = 6 // all handlers have other jobs; only with FeatureTasks
	WaitMemory        WaitHoldup = 7 // the group's retrying jobs fill their share of the memory; only with FeatureMemoryHold
)

// WaitAnswer describes a job. If State is JobUnknown, all other fields are zero.
type WaitAnswer struct {
	State      JobState
	Ending     Ending
	ResultKind ResultKind
	// OutputIncomplete says that the job has ended, and that the reader will not get all output of its last attempt.
	OutputIncomplete bool
	MessageID        [16]byte
	Handle           uint64 // with JobDelayed: the handle for the next request
	Attempt          uint32 // deliveries so far; 0 if there was none, or if the broker does not know

	// Output starts at the place Token and Offset. If Token is not that of the request, the output starts again.
	Token  uint64
	Offset uint32

	Topic    string
	Group    string // empty while no group reads the topic
	Progress string // with JobLeased: the holder's newest progress note
	Error    string // with any ending but EndingDone, or with WaitPostponed: the reason, such as the last error
	Output   []byte
	Result   []byte // the data for ResultStored, or the reason for ResultLost

	// The remaining fields are zero without FeatureWaitDetails.

	// OutputCut says that the attempt Token has produced more output than the broker keeps, so no more output follows.
	OutputCut bool
	Holdup    WaitHoldup
	EndedMs   uint64 // when the job ended, in milliseconds since 1970; 0 if unknown
	RanMs     uint32 // the duration of the last attempt; 0 if unknown
	Consumer  string // the consumer id of the last attempt; empty if unknown

	// HoldupCause and HoldupText name the most decisive holdup if it has no WaitHoldup, and then override Holdup. The cause
	// is as in HoldupReason, and the text follows "because". They are empty without FeatureHoldupReasons.
	HoldupCause, HoldupText string

	// Origin is the encoded Origin of the result, if its worker has sent one. It needs version 3 of the protocol.
	Origin []byte
}

func (m *WaitAnswer) hasDetails() bool {
	return m.OutputCut || m.Holdup != WaitNoHoldup || m.EndedMs != 0 || m.RanMs != 0 || m.Consumer != "" ||
		m.HoldupCause != "" || len(m.Origin) > 0
}

// Validate checks that the request names one job, and that its values are within their limits.
func (m *WaitRequest) Validate() error {
	byID, byKey := m.MessageID != [16]byte{}, len(m.UniqueKey) > 0
	switch {
	case byID == byKey, byKey && (m.Handle != 0 || m.Topic == ""):
		return invalid(0, "a job is found by its id, or by its topic and unique key")
	case len(m.UniqueKey) > MaxFieldBytes:
		return invalid(MaxFieldBytes, "the unique key has %d bytes, but the limit is %d", len(m.UniqueKey), MaxFieldBytes)
	case m.AwaitMs > MaxWaitMs:
		return invalid(MaxWaitMs, "the await time is %d ms, but the limit is %d ms", m.AwaitMs, MaxWaitMs)
	case m.Offset > MaxOutputBytes:
		return invalid(MaxOutputBytes, "the offset is %d, but output has at most %d bytes", m.Offset, MaxOutputBytes)
	}
	return cmp.Or(checkOptionalName("topic", m.Topic), checkOptionalName("group", m.Group))
}

func (m *WaitAnswer) Append(dst []byte) []byte {
	dst = appendBool(append(dst, byte(m.State), byte(m.Ending), byte(m.ResultKind)), m.OutputIncomplete)
	dst = appendU32(appendU64(append(dst, m.MessageID[:]...), m.Handle), m.Attempt)
	dst = appendU32(appendU64(dst, m.Token), m.Offset)
	dst = appendText(appendText(appendShort(appendShort(dst, m.Topic), m.Group), m.Progress), m.Error)
	dst = appendLong(appendLong(dst, m.Output), m.Result)
	if m.hasDetails() {
		dst = append(appendBool(dst, m.OutputCut), byte(m.Holdup))
		dst = appendText(appendU32(appendU64(dst, m.EndedMs), m.RanMs), m.Consumer)
	}
	if m.HoldupCause != "" || len(m.Origin) > 0 {
		dst = appendText(appendText(dst, m.HoldupCause), m.HoldupText)
	}
	if len(m.Origin) > 0 {
		dst = appendShort(dst, m.Origin)
	}
	return dst
}

func (m *WaitAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "WAIT answer"}
	m.State = JobState(r.u8("state"))
	m.Ending = Ending(r.u8("ending"))
	m.ResultKind = ResultKind(r.u8("result_kind"))
	m.OutputIncomplete = r.bool("output_incomplete")
	copy(m.MessageID[:], r.take("message_id", 16))
	m.Handle = r.u64("handle")
	m.Attempt = r.u32("attempt")
	m.Token = r.u64("token")
	m.Offset = r.u32("offset")
	r.text("topic", MaxWireNameBytes, &m.Topic)
	r.text("group", MaxWireNameBytes, &m.Group)
	r.text("progress", MaxFieldBytes, &m.Progress)
	r.text("error", MaxFieldBytes, &m.Error)
	m.Output = r.long("output")
	m.Result = r.long("result")
	m.Origin = nil
	if len(r.b) == 0 {
		m.HoldupCause, m.HoldupText = "", ""
		m.OutputCut, m.Holdup, m.EndedMs, m.RanMs, m.Consumer = false, WaitNoHoldup, 0, 0, ""
		return r.done()
	}
	m.OutputCut = r.bool("output_cut")
	m.Holdup = WaitHoldup(r.u8("holdup"))
	m.EndedMs = r.u64("ended_ms")
	m.RanMs = r.u32("ran_ms")
	r.text("consumer", MaxFieldBytes, &m.Consumer)
	if len(r.b) == 0 {
		m.HoldupCause, m.HoldupText = "", ""
	} else {
		r.text("holdup_cause", MaxFieldBytes, &m.HoldupCause)
		r.text("holdup_text", MaxFieldBytes, &m.HoldupText)
		if len(r.b) > 0 {
			if m.Origin = r.short("origin"); len(m.Origin) == 0 {
				r.fail(Invalid, "origin", 0, "is present but empty")
			}
		} else if m.HoldupCause == "" {
			r.fail(Invalid, "holdup_cause", 0, "is present but empty")
		}
	}
	if !m.hasDetails() {
		r.fail(Invalid, "output_cut", 0, "and the fields after it are present but zero")
	}
	return r.done()
}
