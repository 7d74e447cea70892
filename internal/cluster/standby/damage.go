package standby

import (
	"slices"
	"sync"
	"time"
)

// maxDamagedPlaces bounds the places that a standby remembers. The background check finds the others again.
const maxDamagedPlaces = 1024

// damage is what the standby knows to be wrong with its copy, and has not yet repaired. It is safe for concurrent use.
type damage struct {
	mu       sync.Mutex
	places   []uint64 // positions in the segments that need a repair
	lostTail bool     // the log is shorter than it has been
	closed   bool     // the engine cannot open the directory
	began    time.Time
}

// change runs do under the lock, and keeps began current.
func (d *damage) change(do func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	do()
	if len(d.places) == 0 && !d.lostTail && !d.closed {
		d.began = time.Time{}
	} else if d.began.IsZero() {
		d.began = time.Now()
	}
}

func (d *damage) add(position uint64) {
	d.change(func() {
		if len(d.places) < maxDamagedPlaces && !slices.Contains(d.places, position) {
			d.places = append(d.places, position)
		}
	})
}

// remove forgets the places in a range of the log.
func (d *damage) remove(from, to uint64) {
	d.change(func() { d.places = slices.DeleteFunc(d.places, func(p uint64) bool { return from <= p && p < to }) })
}

func (d *damage) setLostTail(lost bool) { d.change(func() { d.lostTail = lost }) }
func (d *damage) setClosed(closed bool) { d.change(func() { d.closed = closed }) }

func (d *damage) positions() (places []uint64) {
	d.change(func() { places = slices.Clone(d.places) })
	return places
}

// since returns when the copy was last known to be intact, or zero if it is now.
func (d *damage) since() (began time.Time) {
	d.change(func() { began = d.began })
	return began
}
