package replica

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"sync"
	"time"
)

// Notes are the messages between nodes that are not Raft's. Any of them may be lost or repeated.

// The kinds of notes.
const (
	noteReport  = "report"  // every node sends one regularly
	noteRemoved = "removed" // the receiver is no longer a member
	// Requests, and their answer.
	noteManifest = "manifest" // what the sender has to copy
	noteSegment  = "segment"  // Bytes of the log's files at Position
	noteSnapshot = "snapshot" // Bytes at Offset of the snapshot at Position
	noteRecord   = "record"   // the committed record at Position
	noteRestore  = "restore"  // the receiver's record at Position seems to be damaged
	noteSuspect  = "suspect"  // the receiver's snapshot seems to be damaged
	noteProbe    = "probe"    // only shows that a large frame arrives
	noteAnswer   = "answer"
)

// answerTime is how long a request waits for its answer.
const answerTime = 2 * time.Second

type note struct {
	Kind     string    `json:"kind"`
	From     uint64    `json:"from"`         // node ID
	To       uint64    `json:"to,omitempty"` // node ID, of the notes that must not reach a successor
	Request  uint64    `json:"request,omitempty"`
	Position uint64    `json:"position,omitempty"`
	Offset   int64     `json:"offset,omitempty"`
	Bytes    int       `json:"bytes,omitempty"`
	Report   *report   `json:"report,omitempty"`
	Manifest *manifest `json:"manifest,omitempty"`
	// Damaged, in an answer without data, says that the node has the position but no good record there.
	Damaged bool `json:"damaged,omitempty"`

	data []byte
}

func (k *link) sendNote(m *note) {
	head, _ := json.Marshal(m) // it has nothing that could fail
	frame := binary.LittleEndian.AppendUint32([]byte{noteFrame}, uint32(len(head)))
	lane := Control
	if len(m.data) > 0 {
		lane = Entries
	}
	k.enqueue(lane, outgoing{head: append(append(frame, head...), m.data...)})
}

// requests are the requests of a node that wait for their answers.
type requests struct {
	mu      sync.Mutex
	last    uint64 // begins at random, so that no answer to an earlier process matches
	waiting map[uint64]chan *note
}

var errNoAnswer = errors.New("the node does not answer")

// ask sends a request and returns the answer.
func (r *Replica) ask(ctx context.Context, k *link, request note) (*note, error) {
	q, answer := &r.requests, make(chan *note, 1)
	q.mu.Lock()
	q.last++
	request.Request, q.waiting[q.last] = q.last, answer
	q.mu.Unlock()
	defer func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		delete(q.waiting, request.Request)
	}()
	k.sendNote(&request)
	select {
	case m := <-answer:
		return m, nil
	case <-time.After(answerTime):
		return nil, errNoAnswer
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// receiveNote handles a note without waiting for the disk or for the Raft loop.
func (r *Replica) receiveNote(k *link, frame []byte) error {
	head, data, err := splitFrame(frame)
	if err != nil {
		return err
	}
	m := &note{}
	if err := json.Unmarshal(head, m); err != nil {
		return err
	}
	switch n := r.current.Load(); m.Kind {
	case noteAnswer:
		m.data = append(m.data, data...)
		r.requests.mu.Lock()
		defer r.requests.mu.Unlock()
		select {
		case r.requests.waiting[m.Request] <- m:
		default:
		}
	case noteReport, noteRemoved:
		if m.Report != nil {
			k.lastReport.Store(&receivedReport{m.Report, time.Now()})
			k.noteClock(m.Report, r.clock.Mono())
		} else if m.Kind == noteRemoved && m.To == r.dir.load().ID {
			r.removed.Store(m.To)
		}
		if n != nil {
			select {
			case n.calls <- func() error { return n.handleNote(k, m) }:
			default:
			}
		}
	default:
		select {
		case k.serving <- struct{}{}:
			go func() {
				answer := note{Kind: noteAnswer, Request: m.Request}
				if n != nil {
					n.serve(m, &answer)
				}
				<-k.serving
				k.sendNote(&answer)
			}()
		default:
		}
	}
	return nil
}

// serve answers a request, beside the Raft loop. An empty answer says that this node cannot serve it.
func (n *instance) serve(request, answer *note) {
	switch request.Kind {
	case noteManifest:
		_ = n.inLoop(n.ctx, func() error { answer.Manifest = n.manifestFor(request); return nil })
	case noteSegment, noteSnapshot:
		answer.data = n.readForCopy(request)
	case noteRecord:
		answer.data, answer.Damaged = n.readCommitted(request.Position)
	case noteSuspect:
		n.store.CheckSnapshots()
	case noteRestore:
		n.restoreFrom(request.Position, request.Position+1)
	}
}

// inLoop runs do in the Raft loop and returns its result.
func (n *instance) inLoop(ctx context.Context, do func() error) error {
	result := make(chan error, 1)
	select {
	case n.calls <- func() error { result <- do(); return nil }:
	case <-n.ctx.Done():
		return errClosing
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case err := <-result:
		return err
	case <-n.ctx.Done():
		n.ended.Wait() // do may be running
		return errClosing
	}
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
