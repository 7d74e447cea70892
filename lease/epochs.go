package lease

import "fmt"

// Epochs numbers the grants. Every start of the broker begins a new epoch, and a fencing token consists of the epoch
// and the number of its grant. The past epochs show which grants and messages a crash has removed from the log.
type Epochs struct {
	spans []epochSpan // oldest first
}

// epochSpan describes one epoch.
type epochSpan struct {
	epoch  uint32
	number uint32 // highest GRANT number
	start  uint64 // log position of its EPOCH record
}

// add makes span the current epoch.
func (x *Epochs) add(span epochSpan) error {
	if last, _ := x.Number(); span.epoch <= last {
		return fmt.Errorf("epoch %d is not greater than the previous epoch %d", span.epoch, last)
	}
	x.spans = append(x.spans, span)
	return nil
}

// countGrant counts a GRANT record. It returns false unless that is the next one of the current epoch.
func (x *Epochs) countGrant(epoch, number uint32) bool {
	last := len(x.spans) - 1
	if last < 0 || x.spans[last].epoch != epoch || number == 0 || x.spans[last].number+1 != number {
		return false
	}
	x.spans[last].number = number
	return true
}

// Number returns the current epoch and the number of its latest GRANT record.
func (x *Epochs) Number() (epoch, number uint32) {
	if len(x.spans) == 0 {
		return 0, 0
	}
	last := x.spans[len(x.spans)-1]
	return last.epoch, last.number
}

// NewestToken returns the latest fencing token.
func (x *Epochs) NewestToken() uint64 {
	epoch, number := x.Number()
	return uint64(epoch)<<32 | uint64(number)
}

// Start returns the log position at which the current epoch begins. ok is false if no epoch has begun.
func (x *Epochs) Start() (position uint64, ok bool) {
	if len(x.spans) == 0 {
		return 0, false
	}
	return x.spans[len(x.spans)-1].start, true
}

// lostToken reports whether an issued token belongs to a GRANT record that a crash lost, which means that its number is
// above the highest one recovered for its epoch. The current epoch has lost no grants.
func (x *Epochs) lostToken(token uint64) bool {
	epoch, number := uint32(token>>32), uint32(token)
	for i := len(x.spans) - 2; i >= 0 && x.spans[i].epoch >= epoch; i-- {
		if x.spans[i].epoch == epoch {
			return number > x.spans[i].number
		}
	}
	return false
}

// messageExists reports whether the message that r names survived all crashes. After a crash truncates the log, a new
// epoch begins at the cut, so a message survived if its position lies within the epoch in which it was sent.
func (x *Epochs) messageExists(r *Receipt) bool {
	birth, position := r.ID.Birth()
	for i := len(x.spans) - 1; i >= 0 && x.spans[i].epoch >= birth; i-- {
		if span := x.spans[i]; span.epoch == birth {
			return position >= span.start && (i+1 == len(x.spans) || position < x.spans[i+1].start)
		}
	}
	return false
}
