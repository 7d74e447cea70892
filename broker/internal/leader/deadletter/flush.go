package deadletter

import (
	"errors"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// The copies in %DLQ%group are made in the background, from the dead letters themselves. A request that removes dead
// letters therefore makes the pending copies first, and waits while the log's buffer is full. If the disk is full or a
// limit is reached, the request proceeds without them, because removing dead letters is how an operator frees space.

// fullBufferPause is the time between two tries of a copy for which the log's buffer has no room.
const fullBufferPause = 20 * time.Millisecond

// pendingCopies returns the ids of those subscriptions, given by slot, whose dead letters are not all copied yet.
func (d *Copier) pendingCopies(slots ...uint32) (ids []uint32) {
	if d.Options.Manual { // nothing is copied unless the test asks for it
		return nil
	}
	for _, slot := range slots {
		if d.State.Leases.UnpublishedOf(slot) > 0 {
			ids = append(ids, d.State.Leases.At(slot).ID)
		}
	}
	return ids
}

// Flush copies the pending dead letters of the subscriptions that slots returns. It takes the lock and calls slots
// under it. It reads the log, so only workers call it.
func (d *Copier) Flush(slots func() []uint32) {
	ids, pending := func() ([]uint32, int) {
		d.Lock()
		defer d.Unlock()
		return d.pendingCopies(slots()...), d.State.Leases.Unpublished() // the count bounds the work while more die
	}()
	for _, id := range ids {
		for left := pending; left > 0 && d.Ctx.Err() == nil; {
			switch more, err := d.flushSlice(id); {
			case errors.Is(err, journal.ErrBufferFull):
				time.Sleep(fullBufferPause)
			case more:
				left -= deadTopicSlice
			default:
				left = 0
			}
		}
	}
}

// flushSlice copies some dead letters of a subscription, and reports whether more may follow. It takes the lock.
func (d *Copier) flushSlice(id uint32) (more bool, err error) {
	d.copying.Lock()
	defer d.copying.Unlock()
	rows, group, err := d.uncopiedOf(id)
	if err == nil {
		err = d.copyDead(rows, group, func() bool { return true })
	}
	if err != nil && !errors.Is(err, journal.ErrBufferFull) {
		d.Logger.Warn("there is no room in the topic of dead letters: dead letters are removed without being copied",
			"group", group, "topic", protocol.DeadLetterPrefix+group)
	}
	return len(rows) > 0 && err == nil, err
}

// uncopiedOf is uncopied for a subscription id. It takes the lock.
func (d *Copier) uncopiedOf(id uint32) (rows []node.MessageRow, group string, err error) {
	d.Lock()
	defer d.Unlock()
	slot, ok := d.State.Leases.Subs.SlotOf(id)
	if !ok || d.HasFailed.Load() || d.State.Leases.UnpublishedOf(slot) == 0 {
		return nil, "", nil
	}
	return d.uncopied(slot)
}

// AfterCopies wraps the handler of a request that can remove dead letters. If copies are pending, a worker makes them
// and then decides the request.
func (d *Copier) AfterCopies(h request.Handler) request.Handler {
	decide := h.Decide
	h.Decide = func(o *request.Request) {
		if len(d.pendingCopies(d.subscriptionsNamedBy(o)...)) == 0 ||
			d.Tx.Admit(journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForMessages}) != nil {
			decide(o)
			return
		}
		later := *o
		later.Body = nil // the buffer stays with o
		o.Client.Defer(o, request.Job{Workers: &d.FindWorkers, Unlimited: true, Answer: func() (protocol.Body, error) {
			d.Flush(func() []uint32 { return d.subscriptionsNamedBy(&later) })
			_, err := d.Write(journal.Need{Bytes: later.Reserved}, func(*journal.Tx) error {
				if err := d.Ctx.Err(); err != nil {
					return err
				}
				decide(&later)
				return request.ErrorOf(later.Status, later.Why)
			})
			return encodedBody(later.Body), err
		}})
	}
	return h
}

// encodedBody is the body of an answer that is encoded already.
type encodedBody []byte

func (b encodedBody) Append(dst []byte) []byte { return append(dst, b...) }
func (b encodedBody) Decode([]byte) error      { return errors.ErrUnsupported }

// subscriptionsNamedBy returns the slots of the subscriptions whose dead letters the request can remove.
func (d *Copier) subscriptionsNamedBy(o *request.Request) []uint32 {
	var group, topic string
	switch r := o.Args.(type) {
	case *protocol.ResumeJobRequest:
		group, topic = r.Group, r.Topic
	case *protocol.DeadRequest:
		group, topic = r.Group, r.Topic
	case *protocol.NameRequest:
		if o.Code != protocol.OpDeleteGroup {
			if slot, ok := d.State.Topics.Named(r.Name); ok {
				return d.State.Leases.Subs.OfTopic(d.State.Topics.At(slot).ID)
			}
			return nil
		}
		group = r.Name
	}
	_, subs, _ := d.Subscriptions(new(request.Request), group, topic) // the request itself reports what is missing
	return subs
}
