package protocol

var _ Body = (*FindDelayedRequest)(nil)

// FindDelayedRequest is a LIST_DELAYED for the messages with a tag, an order key or both. The answer is a
// ListDelayedAnswer, which has a Next whatever the features of the connection are.
type FindDelayedRequest struct {
	Page     ListDelayedRequest
	Tag      string // empty: any
	OrderKey string // empty: any
	// ListID is a random number that is the same for all pages of a list, so that they return each job once although
	// jobs move. It is optional, and needs FeatureListIDs.
	ListID uint64
}

// Append appends the encoded body to dst.
func (m *FindDelayedRequest) Append(dst []byte) []byte {
	dst = appendU16(appendU64(appendU64(dst, m.Page.FromMs), m.Page.Behind), m.Page.Max)
	dst = appendShort(appendShort(appendShort(dst, m.Page.Topic), m.Tag), m.OrderKey)
	if m.ListID != 0 {
		dst = appendU64(dst, m.ListID)
	}
	return dst
}

// Decode decodes the body, and returns an error if it is malformed.
func (m *FindDelayedRequest) Decode(b []byte) error {
	r := reader{b: b, body: "FIND_DELAYED request"}
	m.Page.FromMs, m.Page.Behind, m.Page.Max = r.u64("from ms"), r.u64("behind"), r.u16("max")
	r.text("topic", MaxWireNameBytes, &m.Page.Topic)
	r.text("tag", MaxFieldBytes, &m.Tag)
	r.text("order key", MaxFieldBytes, &m.OrderKey)
	if m.ListID = 0; len(r.b) > 0 {
		if m.ListID = r.u64("list id"); m.ListID == 0 {
			r.fail(Invalid, "list id", 0, "is present but zero")
		}
	}
	return r.done()
}

// ValidateWith is like Validate for a connection whose HELLO agreed on the given features.
func (m *FindDelayedRequest) ValidateWith(features uint64) error {
	if m.ListID != 0 && features&FeatureListIDs == 0 {
		return invalid(0, "a list id on a connection without the feature LIST_IDS")
	}
	return m.Validate()
}

// Validate checks names and bounds.
func (m *FindDelayedRequest) Validate() error {
	if n := max(len(m.Tag), len(m.OrderKey)); n > MaxFieldBytes {
		return invalid(MaxFieldBytes, "the tag or order key has %d bytes, but the limit is %d", n, MaxFieldBytes)
	}
	return m.Page.Validate()
}
