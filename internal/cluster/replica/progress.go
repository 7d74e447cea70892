package replica

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/internal/storage/quorum"
)

var errClosing = quorum.ErrClosing

// progress is most of quorum.Quorum: what the Raft loop shares with the engine's goroutines. Nothing in it moves
// after the loop has ended, so an engine that has lost the lead confirms nothing more.
type progress struct {
	ctx   context.Context // ends with the Raft loop
	opens state           // as it was when the engine opened
	store quorum.Store
	kick  chan struct{}

	stable    atomic.Uint64
	begun     atomic.Uint64 // the newest round that has begun
	confirmed atomic.Uint64
	// The newest rounds that any answer, and that an urgent one, waits for.
	wanted, urgent atomic.Uint64
	majorityFull   atomic.Bool
	resultsRefused atomic.Bool
	followers      atomic.Pointer[quorum.FollowerDisks]
	linger         linger

	mu    sync.Mutex
	moved chan struct{} // closed when stable moves; nil while nothing waits
}

func (p *progress) Stable() uint64            { return p.stable.Load() }
func (p *progress) NextRound() uint64         { return p.begun.Load() + 1 }
func (p *progress) Confirmed() uint64         { return p.confirmed.Load() }
func (p *progress) End() uint64               { return p.opens.Cut }
func (p *progress) Flushed() uint64           { return p.opens.Flushed }
func (p *progress) Attach(store quorum.Store) { p.store = store }

func (p *progress) ReceiptKey() []byte   { return p.opens.ReceiptKey }
func (p *progress) MajorityIsFull() bool { return p.majorityFull.Load() }

func (p *progress) MajorityRefusesResults() bool { return p.resultsRefused.Load() }

func (p *progress) Followers() *quorum.FollowerDisks { return p.followers.Load() }

func (p *progress) Kick() {
	select {
	case p.kick <- struct{}{}:
	default:
	}
}

func (p *progress) Confirm(round uint64, urgent bool) {
	if urgent && raise(&p.urgent, round) {
		p.Kick()
	} else if raise(&p.wanted, round) && round > p.begun.Load() {
		p.kickUnlessLingering()
	}
}

// raise sets v to n if that is greater, and reports whether it was.
func raise(v *atomic.Uint64, n uint64) bool {
	for old := v.Load(); old < n; old = v.Load() {
		if v.CompareAndSwap(old, n) {
			return true
		}
	}
	return false
}

func (p *progress) Await(ctx context.Context, position uint64) error {
	for {
		moved := p.watch()
		if p.Stable() >= position {
			return nil
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return ctx.Err()
		case <-p.ctx.Done():
			return errClosing
		}
	}
}

func (p *progress) watch() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.moved == nil {
		p.moved = make(chan struct{})
	}
	return p.moved
}

func (p *progress) setStable(position uint64) {
	p.stable.Store(position)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.moved != nil {
		close(p.moved)
		p.moved = nil
	}
}
