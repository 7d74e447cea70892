package attempt

import (
	"bytes"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// This file is about plain steps, whose function gives its own error to the job's code. The work protocol has them, and jobs
// of 0.11 have stored their failures. A process decides by itself which later step makes such a failure final.

// finalMark ends the stored text of a step's last try. Nothing else tells it from the saved failure of a plain step.
const finalMark = " [final]"

func withoutMark(text []byte) []byte { return bytes.TrimSuffix(text, []byte(finalMark)) }

// mayBePlain reports whether s is a saved failure that the job's code may have got as the function's own error.
func mayBePlain(s *client.Step) bool {
	return s.Kind == client.StepRun && s.State == client.StepClosed && !bytes.HasSuffix(s.Value, []byte(finalMark))
}

// RemoveMark removes the mark of a last try from a saved failure, for an application that reads its job's steps.
func RemoveMark(s *client.Step) {
	if text, isMarked := bytes.CutSuffix(s.Value, []byte(finalMark)); isMarked && s.Kind == client.StepRun && s.State == client.StepClosed {
		s.Value, s.ValueBytes = text, len(text)
	}
}

// hasUnreachedReaction reports whether such a failure can still cancel a goroutine, and a step that was stored after it has not
// been replayed. That step may be the compensation for the goroutine. The caller holds a.mu.
func (a *Attempt) hasUnreachedReaction() bool {
	isUnreached := func(name string) bool { return a.saved[name] != nil }
	return len(a.failures.plainAhead) > 0 && slices.ContainsFunc(a.failures.afterPlain, isUnreached)
}

// passRaised notes that the handler's own goroutine has got past the failures that have been raised.
func (fs *failures) passRaised() {
	fs.plainAhead = slices.DeleteFunc(fs.plainAhead, func(name string) bool { return fs.find(name).raisedIn != nil })
}

// savePlainFailures saves the failures of plain steps, because a step follows them. If that step is not new, an earlier attempt
// has got past them without a saved failure. The job then continues as it has begun, and savePlainFailures returns their
// names. The caller holds a.entering.
func (a *Attempt) savePlainFailures(names []string, isNew bool) (unsaved []string, err error) {
	var changes []plumbing.StepChange
	a.mu.Lock()
	for _, name := range names {
		f := a.failures.find(name)
		if a.stopped != nil || f.plainSave == nil {
			continue
		}
		if isNew {
			changes, f.changes, f.isSaved = append(changes, *f.plainSave), nil, true
			changes[len(changes)-1].Op = protocol.SaveFailure
		} else {
			unsaved = append(unsaved, name)
		}
		f.plainSave = nil
	}
	a.mu.Unlock()
	if len(changes) > 0 {
		_, err = a.change(changes...)
	}
	return unsaved, err
}
