package protocol

import (
	"cmp"
	"fmt"
)

// Decode checks that a body matches its layout. Validate checks its values against the limits of the wire format, and
// returns a *RequestError. The broker checks everything that depends on a group's rules, its configuration or its
// state. A client may call Validate before it sends a request.

func invalid(limit uint64, format string, args ...any) error {
	return &RequestError{Status: Invalid, Message: fmt.Sprintf(format, args...), Detail: limit}
}

// unsupported returns the error for something that the wire format can express but this version does not support.
func unsupported(what string) error {
	return &RequestError{Status: Unsupported, Message: what + ": not served by this broker"}
}

func checkText(what, s string, least int) error {
	if len(s) < least {
		return invalid(0, "the %s is empty", what)
	}
	if len(s) > MaxFieldBytes {
		return invalid(MaxFieldBytes, "%s of %d bytes, limit %d", what, len(s), MaxFieldBytes)
	}
	return nil
}

func checkEntries(n, limit int) error {
	if n == 0 {
		return invalid(0, "a batch without entries")
	}
	if n > limit {
		return &RequestError{Status: TooLarge, Message: fmt.Sprintf("%d entries, limit %d", n, limit), Detail: uint64(limit)}
	}
	return nil
}

func (m *HelloRequest) Validate() error {
	switch {
	case m.MinVersion > m.MaxVersion:
		return invalid(0, "the minimum protocol version %d is above the maximum %d", m.MinVersion, m.MaxVersion)
	case m.MinVersion > NewestVersion || m.MaxVersion < Version:
		return &RequestError{Status: Unsupported, Detail: uint64(NewestVersion),
			Message: fmt.Sprintf("protocol versions %d to %d, this broker speaks %d to %d",
				m.MinVersion, m.MaxVersion, Version, NewestVersion)}
	case len(m.Auth) != 0:
		return unsupported("authentication")
	case m.Connection != 0 && m.ClientID == 0:
		return invalid(0, "the client id is zero, and must be random")
	}
	return nil
}

func (m *RegisterRequest) Validate() error {
	if err := CheckName("group", m.Group); err != nil {
		return err
	}
	if err := checkText("consumer id", m.ConsumerID, 1); err != nil {
		return err
	}
	return checkRange("reclaimed lease", uint64(m.ReclaimMs), MinInvisibleMs, MaxInvisibleMs)
}

// ValidateWith checks a heartbeat on a connection whose HELLO agreed on the given features.
func (m *HeartbeatRequest) ValidateWith(features uint64) error {
	if m.CloseGraceMs != 0 && features&FeatureCloseGrace == 0 {
		return invalid(0, "a close grace on a connection without the feature CLOSE_GRACE")
	}
	if m.Will && (features&FeatureWills == 0 || m.CloseGraceMs == 0) {
		return invalid(0, "a will needs the feature WILLS and a close grace")
	}
	if m.Leaving && features&FeatureLeaving == 0 {
		return invalid(0, "a leaving session on a connection without the feature LEAVING")
	}
	return checkRange("close grace", uint64(m.CloseGraceMs), MinCloseGraceMs, MaxCloseGraceMs)
}

func (m *SendRequest) Validate() error {
	if err := CheckExistingName("topic", m.Topic); err != nil {
		return err
	}
	if m.Queue != AnyQueue && (m.Queue < 0 || m.Queue >= MaxQueuesPerTopic) {
		return invalid(MaxQueuesPerTopic-1, "queue %d, -1 to %d are legal", m.Queue, MaxQueuesPerTopic-1)
	}
	if m.ProducerID != 0 {
		return unsupported("producer ids")
	}
	return checkEntries(len(m.Messages), MaxSendEntries)
}

// Validate checks a pop on a connection without features.
func (m *PopRequest) Validate() error { return m.ValidateWith(0) }

// ValidateWith checks a pop on a connection whose HELLO agreed on the given features.
func (m *PopRequest) ValidateWith(features uint64) error {
	if err := CheckExistingName("topic", m.Topic); err != nil {
		return err
	}
	switch {
	case m.Max == 0 || m.Max > MaxPopMessages:
		return invalid(MaxPopMessages, "a pop of %d messages, 1 to %d are legal", m.Max, MaxPopMessages)
	case m.Prefetch > m.Max:
		return invalid(uint64(m.Max), "a pop of %d messages cannot prefetch %d", m.Max, m.Prefetch)
	case m.Prefetch == m.Max && m.AwaitMs > 0:
		return invalid(0, "a pop that only prefetches cannot wait")
	case m.MaxBytes > MaxPopBytes:
		return invalid(MaxPopBytes, "a pop of %d bytes, limit %d", m.MaxBytes, MaxPopBytes)
	case m.AwaitMs > MaxAwaitMs:
		return invalid(MaxAwaitMs, "await time of %d ms, limit %d", m.AwaitMs, MaxAwaitMs)
	case m.Slot > MaxPopSlot && features&FeatureSessionCredit == 0:
		return invalid(MaxPopSlot, "pop slot %d, 0 to %d are legal", m.Slot, MaxPopSlot)
	case m.Sequence > MaxPopSequence:
		return invalid(MaxPopSequence, "pop sequence %d, limit %d", m.Sequence, uint64(MaxPopSequence))
	case m.PreviousLost && m.Sequence == 0:
		return invalid(0, "previous lost without a pop sequence")
	case m.Start > StartTime:
		return invalid(uint64(StartTime), "start %d, 0 to %d are legal", m.Start, StartTime)
	case m.Start == StartTime && (m.StartTimeMs == 0 || m.StartTimeMs > MaxMomentMs):
		return invalid(MaxMomentMs, "start time %d is not a valid time in ms since 1970", m.StartTimeMs)
	}
	if err := checkFilterTags(m.FilterTags); err != nil {
		return err
	}
	return checkRange("invisible time", uint64(m.InvisibleMs), MinInvisibleMs, MaxInvisibleMs)
}

func (m *AckRequest) Validate() error { return checkEntries(len(m.Entries), MaxAckEntries) }

// Validate checks the size of the batch. An invalid entry (ChangeEntry.Validate) fails only that entry.
func (m *ChangeInvisibleRequest) Validate() error { return checkEntries(len(m.Entries), MaxAckEntries) }

// Validate checks one entry. The status of the error becomes the entry's result.
func (m *ChangeEntry) Validate() error {
	switch {
	case m.Cause > CauseSuspended:
		return invalid(uint64(CauseSuspended), "unknown cause %d", m.Cause)
	case m.Cause == CauseSuspended && m.InvisibleMs > 0:
		return invalid(0, "a suspended job cannot have an invisible time, but %d ms was given", m.InvisibleMs)
	case m.Cause == CauseReject && m.InvisibleMs > 0:
		return invalid(0, "a rejected message cannot have an invisible time, but %d ms was given", m.InvisibleMs)
	case m.Cause == CauseUnseen && m.InvisibleMs > 0:
		return invalid(0, "a message that is released unseen cannot have an invisible time, but %d ms was given", m.InvisibleMs)
	case m.Ordinal == 0:
		return invalid(1, "ordinal 0: the first change of a grant has 1")
	case len(m.Checkpoint) > MaxCheckpointBytes:
		return &RequestError{Status: TooLarge, Detail: MaxCheckpointBytes,
			Message: fmt.Sprintf("checkpoint of %d bytes, limit %d", len(m.Checkpoint), MaxCheckpointBytes)}
	}
	return checkRange("invisible time", uint64(m.InvisibleMs), MinInvisibleMs, MaxInvisibleMs)
}

func (m *PeekRequest) Validate() error {
	if m.Max == 0 || m.Max > MaxPeekMessages {
		return invalid(MaxPeekMessages, "a peek of %d messages, 1 to %d are legal", m.Max, MaxPeekMessages)
	}
	return CheckExistingName("topic", m.Topic)
}

func (m *CreateTopicRequest) Validate() error {
	return cmp.Or(CheckName("topic", m.Name), checkQueues(m.Queues), checkRange("unique key time", uint64(m.UniqueKeyMs), 1, MaxUniqueForMs))
}

func (m *UpdateTopicRequest) Validate() error {
	if err := CheckExistingName("topic", m.Name); err != nil {
		return err
	}
	if m.Queues != 0 || m.UniqueKeyMs == 0 {
		if err := checkQueues(m.Queues); err != nil {
			return err
		}
	}
	return checkRange("unique key time", uint64(m.UniqueKeyMs), 1, MaxUniqueForMs)
}

func checkQueues(n uint16) error {
	if n == 0 || n > MaxQueuesPerTopic {
		return invalid(MaxQueuesPerTopic, "%d queues, 1 to %d are legal", n, MaxQueuesPerTopic)
	}
	return nil
}

func (m *GroupRequest) Validate() error {
	return cmp.Or(CheckName("group", m.Name), m.Rules.Validate())
}

func (m *RecallRequest) Validate() error {
	return cmp.Or(CheckExistingName("topic", m.Topic), checkEntries(len(m.Entries), MaxRecallEntries))
}

func (m *RescheduleRequest) Validate() error {
	return cmp.Or(CheckExistingName("topic", m.Topic), checkEntries(len(m.Entries), MaxRecallEntries))
}

// ValidateWith is like Validate for a connection whose HELLO agreed on the given features.
func (m *ListDelayedRequest) ValidateWith(features uint64) error {
	if m.Behind != 0 && features&FeatureListPages == 0 {
		return invalid(0, "a further page on a connection without the feature LIST_PAGES")
	}
	return m.Validate()
}

func (m *ListDelayedRequest) Validate() error {
	if err := CheckExistingName("topic", m.Topic); err != nil {
		return err
	}
	if m.Max == 0 || m.Max > MaxListDelayed {
		return invalid(MaxListDelayed, "a list of %d messages, 1 to %d are legal", m.Max, MaxListDelayed)
	}
	return nil
}
