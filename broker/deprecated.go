package broker

import "github.com/leasemq/leasemq/internal/storage/journal"

// ErrLogGone is wrapped by the error of Open if the directory has a snapshot but no log segments.
//
// Deprecated: Use [journal.ErrLogGone].
var ErrLogGone = journal.ErrLogGone

// UncoveredError is the error of Open if the beginning of the log is gone and no snapshot covers it.
//
// Deprecated: Use [journal.UncoveredError].
type UncoveredError = journal.UncoveredError

// Steward runs one pass of snapshots and retention.
//
// Deprecated: Use [Engine.Clean].
func (e *Engine) Steward() { e.Clean() }
