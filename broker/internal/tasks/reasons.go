package tasks

import "github.com/hashicorp/golang-lru/v2/simplelru"

// maxReasons is how many reasons are kept, in at most 25 MB. The oldest are evicted first, so none needs a cleanup.
const maxReasons = 1 << 16

// Reason says why a handler has postponed a job.
type Reason struct {
	Text  string
	Print uint64 // the fingerprint of Text
	token uint64 // of the attempt that was postponed
}

type jobKey struct {
	sub    uint32
	queue  uint16
	offset uint64
}

// Reasons holds the reasons of the newest postponements. The journal lock guards it.
//
// They are not written to the log, where the postponements of a job that waits for a deployment would displace its
// failed attempts. After a change of leader, the job's next postponement restores its reason.
type Reasons struct {
	byJob *simplelru.LRU[jobKey, Reason]
}

// NewReasons returns an empty set of reasons.
func NewReasons() *Reasons {
	byJob, err := simplelru.NewLRU[jobKey, Reason](maxReasons, nil)
	if err != nil {
		panic(err) // only for a size below 1
	}
	return &Reasons{byJob}
}

// Add notes why the attempt with the given fencing token was postponed.
func (rs *Reasons) Add(sub uint32, queue uint16, offset, token uint64, r Reason) {
	r.token = token
	rs.byJob.Add(jobKey{sub, queue, offset}, r)
}

// Of returns why the attempt with the given fencing token was postponed, or the zero value if that is unknown.
func (rs *Reasons) Of(sub uint32, queue uint16, offset, token uint64) Reason {
	if r, ok := rs.byJob.Peek(jobKey{sub, queue, offset}); ok && r.token == token {
		return r
	}
	return Reason{}
}

// Newest returns why a job was last postponed, or the zero value if that is unknown.
func (rs *Reasons) Newest(sub uint32, queue uint16, offset uint64) Reason {
	r, _ := rs.byJob.Peek(jobKey{sub, queue, offset})
	return r
}
