package attempt

import (
	"log/slog"
	"sync"

	"github.com/leasemq/leasemq/client"
)

// maxWarnings limits the memory of Warnings, because senders choose the tags of a plain handler's jobs.
const maxWarnings = 1000

// Warnings logs each warning of a worker once per task. The zero value is ready to use.
type Warnings struct {
	mu     sync.Mutex
	logged map[[3]string]bool
}

// For returns the Options.OnWarning for a job.
func (w *Warnings) For(log *slog.Logger, d *client.Delivery) func(message string, args ...any) {
	topic, tag, id := d.Topic, d.Tag(), d.ID // d may be reused while a timer writes a warning
	return func(message string, args ...any) {
		if w.isFirst([3]string{topic, tag, message}) {
			log.With("topic", topic, "task", tag, "id", id).Warn(message, args...)
		}
	}
}

func (w *Warnings) isFirst(key [3]string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.logged[key] || len(w.logged) == maxWarnings {
		return false
	}
	if w.logged == nil {
		w.logged = map[[3]string]bool{}
	}
	w.logged[key] = true
	return true
}
