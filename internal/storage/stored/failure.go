package stored

import (
	"errors"
	"time"

	"github.com/leasemq/leasemq/mmaplog"
)

var (
	// ErrGone means that retention, a purge or the deletion of its topic has removed the message.
	ErrGone = errors.New("the message was deleted")
	// ErrLater means that the message cannot be read now. The caller must keep it, and may try again.
	ErrLater = errors.New("the message cannot be read now")
	// ErrLost means that the record of the message is damaged, and that no node has a good copy.
	ErrLost = errors.New("the message is damaged")
)

var (
	errWrongEntry = errors.New("the queue index has lost the entry and is being repaired from the log")
	errNotInLog   = errors.New("the log has no valid record of the message")
)

// failure has the text of its cause, and matches both the cause and its kind.
type failure struct{ kind, cause error }

func (f *failure) Error() string   { return f.cause.Error() }
func (f *failure) Unwrap() []error { return []error{f.kind, f.cause} }

// AwaitsRepair reports whether a read has ended with ErrLater because the queue index must be repaired first.
func AwaitsRepair(err error) bool { return errors.Is(err, ErrLater) && errors.Is(err, errWrongEntry) }

// logEvery is the least time between two log lines about postponed reads.
const logEvery = 10 * time.Second

// Postponed returns how many reads have ended with ErrLater.
func (r *Reader) Postponed() uint64 { return r.postponed.Load() }

// Later counts and logs a read that must be tried again, and returns cause as ErrLater. Readers of other records that a
// job needs, such as its checkpoint, call it too. what consists of slog arguments that name the record.
func (r *Reader) Later(cause error, what ...any) error {
	if errors.Is(cause, mmaplog.ErrClosed) {
		return &failure{ErrLater, cause}
	}
	total, now, next := r.postponed.Add(1), r.o.Clock.Mono(), r.nextLog.Load()
	if int64(now) >= next && r.nextLog.CompareAndSwap(next, int64(now+logEvery)) {
		r.o.Logger.With(what...).Error("a message cannot be read now, and is kept until it can", "why", cause.Error(), "so far", total)
	}
	return &failure{ErrLater, cause}
}
