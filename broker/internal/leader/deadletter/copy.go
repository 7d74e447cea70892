package deadletter

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader/send"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/dedup"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// Each dead letter is copied to its group's %DLQ% topic, oldest first, so that programs can consume dead letters like
// other messages. Acking the copy does not affect the dead letter, which stays until it is retried or dropped. Dead
// letters of a %DLQ% topic are not copied, because that could loop forever.

const (
	deadTopicEvery = 250 * time.Millisecond
	// deadTopicSlice is how many dead letters are listed or copied in one hold of the lock.
	deadTopicSlice = 100
	// deadTopicSliceBytes ends a slice early, so that large bodies need neither much memory nor a long hold.
	deadTopicSliceBytes = 256 << 10
	// TopicKeyMs is the deduplication window of a %DLQ% topic, which suppresses a second copy after a crash.
	TopicKeyMs = 60 * 60 * 1000
)

// Properties of the copy of a dead letter.
const (
	deadTopicProperty    = "leasemq-dead-topic"
	deadErrorProperty    = "leasemq-dead-error"
	deadEndProperty      = "leasemq-dead-cause"
	deadAttemptsProperty = "leasemq-dead-attempts"
	deadKeyProperty      = "leasemq-dead-unique-key"
	deadIDProperty       = "leasemq-dead-id"
	deadOmittedProperty  = "leasemq-dead-omitted-properties"
)

// Copier is the background loop that makes the copies.
type Copier struct {
	*node.Node
	Loop      background.Loop
	sender    *send.Sender
	makeTopic func(name string) (slot uint32, err error)
	copying   sync.Mutex // held while copies are made, by the loop or by Flush; taken before the journal lock

	from uint32 // slot of the subscription that was checked last
	idle uint32 // subscriptions checked since the last copy
}

// NewCopier returns a copier whose loop is not started. makeTopic creates a %DLQ% topic.
func NewCopier(nd *node.Node, sender *send.Sender, makeTopic func(name string) (uint32, error)) *Copier {
	return &Copier{Node: nd, sender: sender, makeTopic: makeTopic}
}

// Start starts the loop.
func (d *Copier) Start() {
	d.Loop.Start(nil, func(run background.Run) time.Duration {
		for run.Current() && d.CopySome(run) {
		}
		return deadTopicEvery
	})
}

// CopySome copies some dead letters, and reports whether it should be called again at once. It takes the lock.
func (d *Copier) CopySome(run background.Run) (more bool) {
	d.copying.Lock()
	defer d.copying.Unlock()
	rows, group, more := d.next()
	if len(rows) > 0 || !more {
		d.idle = 0
	}
	return d.copyDead(rows, group, run.Current) == nil && more // a later pass retries the rest
}

// errNotCopied means that a copy has failed for a reason that may last, unlike journal.ErrBufferFull.
var errNotCopied = errors.New("the dead letter cannot be read, or there is no room for its copy")

// copyDead copies rows for as long as wanted returns true. It returns nil if it has copied all. It takes the lock.
func (d *Copier) copyDead(rows []node.MessageRow, group string, wanted func() bool) error {
	for len(rows) > 0 {
		copies := d.buildCopies(rows, group)
		err := errNotCopied
		if len(copies) > 0 && wanted() {
			d.Hold(func(*journal.Tx) { err = d.publish(rows[:len(copies)], group, copies) })
		}
		if err != nil {
			return err
		}
		rows = rows[len(copies):]
	}
	return nil
}

// buildCopies returns the copies of the first rows, up to one that cannot be read now. An element is nil if its dead
// letter can have no copy. It reads the log.
func (d *Copier) buildCopies(rows []node.MessageRow, group string) (copies []*send.Message) {
	describe := d.Describer(true)
	for i, bytes := 0, 0; i < len(rows) && bytes < deadTopicSliceBytes; i++ {
		letter, ok, err := describe(&rows[i])
		if errors.Is(err, stored.ErrLater) {
			break
		}
		var m *send.Message
		if ok && err == nil {
			m, err = copyOfDead(&letter)
		}
		if err != nil {
			d.Logger.Error("a dead letter cannot be copied to the topic of dead letters", "group", group,
				"topic", rows[i].Topic, "queue", rows[i].Name.Queue, "offset", rows[i].Offset, "error", err)
		}
		copies, bytes = append(copies, m), bytes+len(letter.Record)
	}
	return copies
}

// next lists uncopied dead letters of one subscription. It checks at most scanSlice subscriptions; more is false once a
// full round has found nothing. It takes the lock.
func (d *Copier) next() (rows []node.MessageRow, group string, more bool) {
	d.Lock()
	defer d.Unlock()
	leases := d.State.Leases
	if d.HasFailed.Load() || d.Stopping() || leases.Unpublished() == 0 {
		return nil, "", false
	}
	subs := leases.End()
	for range scanSlice {
		if d.idle >= subs {
			return nil, "", false
		}
		d.idle++
		d.from = (d.from + 1) % subs
		if leases.UnpublishedOf(d.from) == 0 {
			continue
		}
		if rows, group, _ = d.uncopied(d.from); len(rows) > 0 {
			return rows, group, true
		}
	}
	return nil, "", true
}

// uncopied lists the oldest dead letters of a subscription that have no copy yet. It lists none, and returns an error,
// if there is no room for a copy.
func (d *Copier) uncopied(slot uint32) (rows []node.MessageRow, group string, err error) {
	sub := d.State.Leases.At(slot)
	topicSlot, _ := d.State.Topics.WithID(sub.Topic)
	topic, group := d.State.Topics.Name(topicSlot), d.State.Sessions.GroupName(sub.Group)
	if !IsTopic(topic) {
		if err := d.ensureDeadTopic(group); err != nil {
			return nil, group, err
		}
		if err := d.Tx.Admit(journal.Need{Bytes: 2 * node.SmallRecordBytes, Disk: journal.ForMessages}); err != nil {
			return nil, group, err
		}
	}
	d.State.Leases.EachUnpublished(slot, func(q uint16, letter lease.DeadLetter) bool {
		rows = append(rows, d.RowOf(&sub, q, letter))
		return len(rows) < deadTopicSlice
	})
	return rows, group, nil
}

// IsTopic reports whether a topic is the %DLQ% topic of a group.
func IsTopic(topic string) bool { return strings.HasPrefix(topic, protocol.DeadLetterPrefix) }

// ensureDeadTopic creates the %DLQ% topic of a group if it is missing. It returns an error if there is no room for
// the topic or for another copy.
func (d *Copier) ensureDeadTopic(group string) (err error) {
	name := protocol.DeadLetterPrefix + group
	if slot, there := d.State.Topics.Named(name); there {
		if !d.sender.HasRoomForKey(slot) {
			return errNotCopied
		}
		return nil
	}
	_, refusal := d.Tx.Write(journal.Need{Bytes: node.SmallRecordBytes}, func(*journal.Tx) { _, err = d.makeTopic(name) })
	if why, ok := errors.AsType[*protocol.RequestError](err); ok && why.Status == protocol.LimitExceeded {
		d.WarnLimit("dead-letter topics", why, "topic", name)
	}
	return cmp.Or(refusal, err)
}

// copyOfDead builds the copy of a dead letter. Its unique key identifies the dead letter, so that a crash between the
// copy and the PUBLISHED record does not cause a duplicate.
func copyOfDead(d *protocol.DeadLetter) (*send.Message, error) {
	_, _, payload, err := codec.ReadRecord(d.Record)
	if err != nil {
		return nil, err
	}
	var v codec.View
	if err := v.Parse(payload); err != nil {
		return nil, err
	}
	m := v.Message()
	m.Delayed, m.Calendar, m.DeliverAt, m.ProducerID, m.Sequence = false, false, 0, 0, 0
	ours := []codec.Property{
		{Name: deadIDProperty, Value: codec.MessageID(d.MessageID).String()}, {Name: deadTopicProperty, Value: d.Topic},
		{Name: deadEndProperty, Value: endWord(d.End)},
		{Name: deadAttemptsProperty, Value: strconv.Itoa(int(d.Attempts))}, {Name: deadErrorProperty, Value: d.Error},
	}
	if m.UniqueKey != "" {
		ours = append(ours, codec.Property{Name: deadKeyProperty, Value: m.UniqueKey})
	}
	m.UniqueKey = fmt.Sprintf("%v/%d", codec.MessageID(d.MessageID), d.Token)
	m.Properties = propertiesOfCopy(ours, m.Properties)
	b, err := m.Append(nil)
	if err != nil {
		return nil, err
	}
	x := &send.Message{
		Message: journal.Message{Payload: b, CRC: codec.Checksum(0, b), TagHash: codec.TagHash(m.Tag)},
		Order:   codec.TagHash(m.OrderKey),
	}
	x.Sending = state.Sending{Keyed: true, Key: dedup.Hash([]byte(m.UniqueKey))}
	return x, nil
}

// propertiesOfCopy returns ours, which describe the dead letter, followed by as many of the original properties as
// the limits of a message allow. The start deadline of the original does not apply to the copy, and neither does the
// description of an earlier death, which a copy that was sent again still carries.
func propertiesOfCopy(ours, original []codec.Property) []codec.Property {
	original = slices.DeleteFunc(original, func(p codec.Property) bool {
		return p.Name == codec.PropertyStartWithin || strings.HasPrefix(p.Name, "leasemq-dead-")
	})
	for omitted := 0; ; omitted++ {
		all := slices.Concat(ours, original)
		if omitted > 0 {
			all = append(all, codec.Property{Name: deadOmittedProperty, Value: strconv.Itoa(omitted)})
		}
		bytes := 0
		for _, p := range all {
			bytes += propertyBytes(p)
		}
		if len(all) <= codec.MaxProperties && bytes <= codec.MaxPropertyBytes || len(original) == 0 {
			return all
		}
		drop := len(original) - 1
		if bytes > codec.MaxPropertyBytes { // omitting the longest one keeps the most
			longest := slices.MaxFunc(original, func(a, b codec.Property) int {
				return propertyBytes(a) - propertyBytes(b)
			})
			drop = slices.Index(original, longest)
		}
		original = slices.Delete(original, drop, drop+1)
	}
}

// propertyBytes is what a property counts towards codec.MaxPropertyBytes.
func propertyBytes(p codec.Property) int { return 3 + len(p.Name) + len(p.Value) }

// endWord returns the value of deadEndProperty.
func endWord(end protocol.AttemptEnd) string {
	switch end {
	case protocol.AttemptFailed:
		return "failed"
	case protocol.AttemptRejected:
		return "rejected"
	case protocol.AttemptExpired:
		return "expired"
	case protocol.AttemptLost:
		return "session lost"
	case protocol.AttemptTooLate:
		return "too late"
	}
	return ""
}

// publish appends the copies of dead letters of one subscription, and marks them as copied with one record. It returns
// an error if it has stopped early.
func (d *Copier) publish(rows []node.MessageRow, group string, copies []*send.Message) (err error) {
	record := &codec.Published{Sub: rows[0].Sub}
	slot, ok := d.State.Leases.Subs.SlotOf(record.Sub)
	if !ok {
		return nil
	}
	need := journal.Need{Bytes: node.SmallRecordBytes + len(rows)*codec.HeldMessageBytes}
	_, refusal := d.Tx.Write(need, func(tx *journal.Tx) {
		for i := range rows {
			x := &rows[i]
			if letter, dead := d.State.Leases.DeadAt(slot, x.Name.Queue, x.Offset); !dead || letter.Token != x.Token {
				continue // it was retried or dropped meanwhile
			}
			if copies[i] != nil && !IsTopic(x.Topic) {
				if err = d.store(group, copies[i]); err != nil {
					break
				}
			}
			record.Messages = append(record.Messages, codec.HeldMessage{Queue: x.Name.Queue, Offset: x.Offset, Token: x.Token})
		}
		if len(record.Messages) > 0 {
			tx.Append(record)
		}
	})
	return cmp.Or(refusal, err)
}

// store appends a copy. It returns journal.ErrBufferFull if the copy only has to wait for the disk.
func (d *Copier) store(group string, m *send.Message) (err error) {
	topicSlot, there := d.State.Topics.Named(protocol.DeadLetterPrefix + group)
	if !there {
		return errNotCopied // the topic was just deleted
	}
	// The second small record stands for the PUBLISHED record, for which the disk must have room too.
	need := journal.Need{Bytes: 2*node.SmallRecordBytes + len(m.Payload), Disk: journal.ForMessages}
	if !d.SegmentReady(int64(need.Bytes), 0) || d.Index.DirtyFree() <= 0 {
		return journal.ErrBufferFull
	}
	_, refusal := d.Tx.Write(need, func(*journal.Tx) {
		if !d.sender.StoreKeyed(topicSlot, m) {
			err = errNotCopied
		}
	})
	return cmp.Or(refusal, err)
}
