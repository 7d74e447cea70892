package inspect

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// Line is the description of one record that Dump returns. Fields that do not apply to the record are empty. A topic or
// group whose name is unknown appears as # followed by its id.
type Line struct {
	File     string     `json:"file,omitempty"` // name of the moved-aside file; empty for a record in the log
	Position uint64     `json:"position"`
	Size     int64      `json:"size"` // bytes on disk, including the padding; for a member, its share of the block
	Type     string     `json:"type"`
	Epoch    uint32     `json:"epoch"`
	Stored   time.Time  `json:"stored"`         // wall-clock time of the record
	Born     *time.Time `json:"born,omitempty"` // when the message was first stored; for a copy, earlier than Stored
	Topic    string     `json:"topic,omitempty"`
	Queue    *uint16    `json:"queue,omitempty"`
	Offset   *uint64    `json:"offset,omitempty"`

	ID        string `json:"id,omitempty"`
	UniqueKey string `json:"unique_key,omitempty"`
	Key       string `json:"key,omitempty"`
	Tag       string `json:"tag,omitempty"`
	OrderKey  string `json:"order_key,omitempty"`

	// Block is set for a member of a block. Position is then that of its row.
	Block *Membership `json:"block,omitempty"`

	Group   string `json:"group,omitempty"`
	Session string `json:"session,omitempty"` // a decimal string, because the id may not fit a float64
	Detail  string `json:"detail,omitempty"`  // the remaining contents of the record, for people to read

	Compression string `json:"compression,omitempty"` // of the body as stored; Body is decompressed
	Body        []byte `json:"body,omitempty"`        // only with Filter.Body
}

// maxDetailItems is the maximum number of runs or leases that Line.Detail lists.
const maxDetailItems = 8

// describer turns records into lines.
type describer struct {
	names   *names
	body    bool
	aheadMs int64 // the wall clock minus the delay clock

	state     stateDecoder
	touched   touched
	committed map[queueOfSub]uint64 // committed offsets of assigned groups, from the records read so far
	view      codec.View
}

type queueOfSub struct {
	sub   uint32
	queue uint16
}

// line describes a record. Until the next call, d.touched lists what the record concerns.
func (d *describer) line(r *mmaplog.Record, rec codec.StateRecord, broken error) *Line {
	h := &r.Header
	d.touched.reset()
	l := &Line{
		Position: h.Position, Size: int64(codec.Padded(int(h.Length))), Type: TypeName(h.Type), Epoch: h.Epoch,
		Stored: time.UnixMilli(h.WallMs).UTC(),
	}
	switch {
	case broken != nil:
		l.Detail = "cannot be decoded: " + broken.Error()
	case h.Type == codec.TypeMessage || h.Type == codec.TypeCopy:
		d.message(l, r)
	case h.Type == codec.TypeDelayed:
		d.delayed(l, r)
	case h.Type == codec.TypeEntry:
		var e codec.Entry
		if err := e.Decode(r.Payload); err != nil {
			l.Detail = "cannot be decoded: " + err.Error()
		} else {
			l.Detail = fmt.Sprintf("entry %d of term %d; committed up to entry %d", e.Index, h.Term, e.Commit)
		}
	default:
		d.record(l, rec)
	}
	return l
}

// record describes a state record, which may be nil.
func (d *describer) record(l *Line, rec codec.StateRecord) {
	switch r := rec.(type) {
	case *codec.Fire:
		d.fire(l, r)
	case *codec.Recall:
		d.recall(l, r)
	case *codec.Grant, *codec.Keep, *codec.Settle, *codec.Result, *codec.Change, *codec.Expire, *codec.Unreadable:
		d.leases(l, rec)
	case *codec.Attempts, *codec.History, *codec.Checkpoint, *codec.Retry, *codec.TooLate,
		*codec.Discard, *codec.Published, *codec.Step, *codec.StepsEnd, *codec.StepsExpire:
		d.attempts(l, rec)
	default:
		d.others(l, rec)
	}
}

func (d *describer) message(l *Line, r *mmaplog.Record) {
	p := codec.ParseMessagePlace(r.Assigned)
	d.touched.run(p.Topic, p.Queue, p.Offset, 1)
	d.stored(l, r, p.Topic, &p.Queue, &p.Offset, p.ID)
}

var compressionNames = map[codec.Compression]string{codec.Zstd: "zstd", codec.S2: "s2"}

// stored fills in the fields that MESSAGE, COPY and DELAYED records have in common. offset is nil for a DELAYED record.
func (d *describer) stored(l *Line, r *mmaplog.Record, topic uint32, queue *uint16, offset *uint64, id codec.MessageID) {
	l.Topic, l.Queue, l.Offset, l.ID = d.names.topic(topic), queue, offset, id.String()
	if offset == nil {
		d.touched.wholeQueue(topic, *queue)
	}
	born := time.UnixMilli(r.Header.Born()).UTC()
	l.Born = &born
	v := &d.view
	if err := v.Parse(r.Payload); err != nil {
		l.Detail = "cannot be decoded: " + err.Error()
		return
	}
	l.UniqueKey, l.Key, l.Tag, l.OrderKey = string(v.UniqueKey), string(v.Key), string(v.Tag), string(v.OrderKey)
	var parts []string
	for _, f := range [...]struct{ what, value string }{{"key", l.Key}, {"tag", l.Tag}, {"order key", l.OrderKey}} {
		if f.value != "" {
			parts = append(parts, fmt.Sprintf("%s %q", f.what, f.value))
		}
	}
	parts = append(parts, fmt.Sprintf("body %d bytes", len(v.Body)))
	if l.Compression = compressionNames[v.Compression]; l.Compression != "" {
		parts = append(parts, l.Compression)
	}
	if d.body {
		message := v.Message()
		if body, err := message.Decompress(); err != nil {
			parts = append(parts, err.Error())
		} else {
			l.Body = append([]byte{}, body...)
		}
	}
	l.Detail = strings.Join(parts, ", ")
}

// dueText formats the due time of a delayed message, and says if it is a calendar time.
func (d *describer) dueText(kind codec.DelayKind, dueMs int64) string {
	const layout = "2006-01-02T15:04:05.000Z"
	if kind == codec.DelayCalendar {
		return time.UnixMilli(dueMs).UTC().Format(layout) + " by the wall clock"
	}
	return time.UnixMilli(dueMs + d.aheadMs).UTC().Format(layout)
}

// setSubscription sets the topic and the group of l to those of a subscription. It returns the topic's id, or 0 if the
// subscription is unknown.
func (d *describer) setSubscription(l *Line, sub uint32) (topic uint32) {
	s, ok := d.names.subs[sub]
	if !ok {
		return 0
	}
	l.Topic, l.Group = d.names.topic(s.topic), d.names.group(s.group)
	d.touched.groups = append(d.touched.groups, s.group)
	d.touched.wholeTopic(s.topic)
	return s.topic
}

func (d *describer) session(l *Line, session uint64) {
	if session == 0 {
		return
	}
	l.Session = fmt.Sprint(session)
	d.touched.sessions = append(d.touched.sessions, session)
}

// token formats a fencing token as epoch-number.
func token(t uint64) string { return fmt.Sprintf("%d-%d", t>>32, t&(1<<32-1)) }

var runKinds = map[codec.RunKind]string{
	codec.RunNew: "new", codec.RunAgain: "again", codec.RunSkipped: "skipped", codec.RunKnown: "known", codec.RunReclaimed: "reclaimed",
	codec.RunDropped: "dropped", codec.RunFiltered: "filtered", codec.RunParked: "waits for its key", codec.RunUnparked: "granted, had waited for its key",
	codec.RunJoined: "came back, waits for its key",
}

var changeKinds = map[codec.ChangeKind]string{
	codec.ChangeRenewed: "renewed", codec.ChangeShortened: "shortened", codec.ChangeReleased: "released", codec.ChangeFailed: "failed",
	codec.ChangePostponed: "postponed", codec.ChangeTaken: "taken back", codec.ChangeUnseen: "released unseen", codec.ChangeRejected: "rejected", codec.ChangeTooLate: "too late to begin",
	codec.ChangeExtended: "extended", codec.ChangeFitted: "as long as its message asks", codec.ChangeStalled: "taken from a stalled holder",
	codec.ChangeSuspended: "suspended", codec.ChangeLost: "lost", codec.ChangeProgressed: "has made progress",
	codec.ChangeExcused: "lost, but not counted", codec.ChangeStillRetrying: "still retrying",
}

var endCauses = map[codec.EndCause]string{codec.EndExpired: "expired", codec.EndFenced: "fenced", codec.EndLeft: "left"}

// enumName returns the name of an enumeration value, or "kind N" if it has none.
func enumName[K interface{ ~uint8 }](words map[K]string, k K) string {
	if w, ok := words[k]; ok {
		return w
	}
	return fmt.Sprintf("kind %d", k)
}

// runText formats a run of offsets as queue:first-last, or as queue:offset if it has only one.
func runText(queue uint16, offset uint64, count uint64) string {
	if count == 1 {
		return fmt.Sprintf("%d:%d", queue, offset)
	}
	return fmt.Sprintf("%d:%d-%d", queue, offset, offset+count-1)
}

// detail builds the text of Line.Detail: a prefix, followed by at most maxDetailItems items and the number of the rest.
type detail struct {
	strings.Builder
	n int
}

func (t *detail) item(format string, args ...any) {
	if t.n++; t.n <= maxDetailItems {
		t.WriteString(" ")
		fmt.Fprintf(t, format, args...)
	}
}

func (t *detail) text() string {
	if t.n > maxDetailItems {
		fmt.Fprintf(t, " and %d more", t.n-maxDetailItems)
	}
	return t.String()
}

func (d *describer) runs(t *detail, topic uint32, runs []codec.GrantRun) {
	for _, run := range runs {
		d.touched.run(topic, run.Queue, run.Offset, uint64(run.Count))
		t.item("%s %s", runText(run.Queue, run.Offset, uint64(run.Count)), enumName(runKinds, run.Kind))
	}
}

func (d *describer) leases(l *Line, rec codec.StateRecord) {
	var t detail
	switch r := rec.(type) {
	case *codec.Grant:
		topic := d.setSubscription(l, r.Sub)
		d.session(l, r.Session)
		fmt.Fprintf(&t, "sub %d, token %d-%d, until %d:", r.Sub, l.Epoch, r.Number, r.DeadlineMs)
		d.runs(&t, topic, r.Runs)
	case *codec.Keep:
		topic := d.setSubscription(l, r.Sub)
		fmt.Fprintf(&t, "sub %d, not delivered yet:", r.Sub)
		d.runs(&t, topic, r.Runs)
	case *codec.Settle:
		topic := d.setSubscription(l, r.Sub)
		d.session(l, r.Session)
		fmt.Fprintf(&t, "sub %d:", r.Sub)
		for _, run := range r.Runs {
			d.touched.run(topic, run.Queue, run.Offset, uint64(run.Count))
			t.item("%s by %s", runText(run.Queue, run.Offset, uint64(run.Count)), token(run.Token))
		}
	case *codec.Result:
		d.touched.run(d.setSubscription(l, r.Sub), r.Queue, r.Offset, 1)
		d.session(l, r.Session)
		fmt.Fprintf(&t, "sub %d:", r.Sub)
		t.item("%d:%d by %s", r.Queue, r.Offset, token(r.Token))
		switch r.Kind {
		case codec.ResultStored:
			t.item("result of %d bytes", len(r.Data))
		case codec.ResultLost:
			t.item("result discarded: %q", r.Data)
		}
		t.item("output of %d bytes", r.OutputBytes)
	case *codec.Change:
		topic := d.setSubscription(l, r.Sub)
		d.session(l, r.Session)
		fmt.Fprintf(&t, "sub %d:", r.Sub)
		for _, e := range r.Entries {
			d.touched.run(topic, e.Queue, e.Offset, 1)
			t.item("%d:%d by %s %s, at %d", e.Queue, e.Offset, token(e.Token), enumName(changeKinds, e.Kind), e.AtMs)
		}
	case *codec.Expire:
		fmt.Fprintf(&t, "%d leases:", len(r.Entries))
		d.releases(l, &t, r.Entries)
	case *codec.Unreadable:
		topic := d.setSubscription(l, r.Sub)
		d.touched.run(topic, r.Queue, r.Offset, 1)
		fmt.Fprintf(&t, "sub %d: %d:%d by %s", r.Sub, r.Queue, r.Offset, token(r.Token))
	}
	l.Detail = t.text()
}

// releases lists leases that have ended.
func (d *describer) releases(l *Line, t *detail, entries []codec.ReleaseEntry) {
	for i, e := range entries {
		d.addMessage(l, e.Sub, e.Queue, e.Offset, i == 0)
		t.item("sub %d %d:%d by %s", e.Sub, e.Queue, e.Offset, token(e.Token))
	}
}

// addMessage notes one message of a record whose messages may belong to several subscriptions. The line names a topic or
// a group only if all of them share it.
func (d *describer) addMessage(l *Line, sub uint32, queue uint16, offset uint64, isFirst bool) {
	var own Line
	d.touched.run(d.setSubscription(&own, sub), queue, offset, 1)
	if isFirst {
		l.Topic = own.Topic
		l.Group = cmp.Or(l.Group, own.Group)
	}
	if own.Topic != l.Topic {
		l.Topic = ""
	}
	if own.Group != l.Group {
		l.Group = ""
	}
}

var ops = map[codec.Op]string{codec.OpCreate: "create", codec.OpUpdate: "update", codec.OpDelete: "delete", codec.OpPurge: "purge"}

func (d *describer) group(l *Line, t *detail, op codec.Op, id uint32) {
	l.Group = d.names.group(id)
	d.touched.groups = append(d.touched.groups, id)
	fmt.Fprintf(t, "%s group %d", enumName(ops, op), id)
}

func (d *describer) topicRules(l *Line, t *detail, r *codec.TopicRules) {
	l.Topic = d.names.topic(r.ID)
	if r.Op == codec.OpPurge {
		fmt.Fprintf(t, "limits of topic %d, %d queues begin:", r.ID, len(r.Trims))
		for _, x := range r.Trims {
			d.touched.run(r.ID, x.Queue, x.From, x.Begin-min(x.From, x.Begin))
			t.item("%d at %d", x.Queue, x.Begin)
		}
		return
	}
	d.touched.wholeTopic(r.ID)
	fmt.Fprintf(t, "rules of topic %d:", r.ID)
	if len(r.Rules) == 0 {
		t.item("none")
	}
	for _, value := range r.Rules {
		if x := protocol.TopicRuleNumbered(value.Number); x != nil {
			t.item("%s %s", x.Name, x.Text(value.Value))
		} else {
			t.item("rule %d: %d", value.Number, value.Value)
		}
	}
}

func (d *describer) others(l *Line, rec codec.StateRecord) {
	var t detail
	switch r := rec.(type) {
	case *codec.Topic:
		l.Topic = d.names.topic(r.ID)
		d.touched.wholeTopic(r.ID)
		fmt.Fprintf(&t, "%s topic %d", enumName(ops, r.Op), r.ID)
		if r.Op == codec.OpCreate || r.Op == codec.OpUpdate {
			fmt.Fprintf(&t, ", %d queues", r.Queues)
		}
	case *codec.TopicRules:
		d.topicRules(l, &t, r)
	case *codec.TaskGroups:
		l.Topic = d.names.topic(r.Topic)
		fmt.Fprintf(&t, "tag hash %016x: the groups with the ids %v run the task", r.TagHash, r.Groups)
	case *codec.UniqueRule:
		l.Topic = d.names.topic(r.Topic)
		if rule := (protocol.UniqueRule{Until: protocol.UniqueUntil(r.Until), ForMs: r.ForMs}); r.Removed {
			fmt.Fprintf(&t, "tag %q: removed", r.Tag)
		} else {
			fmt.Fprintf(&t, "tag %q: %s", r.Tag, rule)
		}
	case *codec.Group:
		d.group(l, &t, r.Op, r.ID)
	case *codec.GroupRules:
		d.group(l, &t, r.Op, r.ID)
	case *codec.Subscribe:
		d.setSubscription(l, r.Sub)
		fmt.Fprintf(&t, "sub %d, %d filter tags, starts at %v", r.Sub, len(r.Filter), r.Starts[:min(len(r.Starts), maxDetailItems)])
	case *codec.Reset:
		d.setSubscription(l, r.Sub)
		fmt.Fprintf(&t, "sub %d goes on, ", r.Sub)
		if r.DropDead {
			t.WriteString("without its dead letters, ")
		}
		if r.KeepCancelled {
			t.WriteString("keeping its cancellations, ")
		}
		if r.KeepSuspended {
			t.WriteString("keeping its suspended jobs, ")
		}
		t.WriteString("queue and offset:")
		for _, q := range r.Queues {
			delete(d.committed, queueOfSub{r.Sub, q.Queue})
			t.item("%d at %d", q.Queue, q.Next)
		}
	case *codec.Join, *codec.Assign, *codec.Commit:
		d.assigned(l, &t, rec)
	case *codec.Filter:
		d.setSubscription(l, r.Sub)
		fmt.Fprintf(&t, "sub %d, %d filter tags", r.Sub, len(r.Filter))
	case *codec.Retain:
		if r.LogStart != 0 {
			fmt.Fprintf(&t, "log start %d, ", r.LogStart)
		}
		fmt.Fprintf(&t, "%d queues begin:", len(r.Queues))
		for _, q := range r.Queues {
			if q.Begin > 0 {
				d.touched.run(q.Topic, q.Queue, 0, q.Begin)
			}
			t.item("%s %d at %d", d.names.topic(q.Topic), q.Queue, q.Begin)
		}
	case *codec.Forget:
		fmt.Fprintf(&t, "the oldest numbers of producers are forgotten, up to %d", 16*r.Chunks)
	case *codec.Answered:
		fmt.Fprintf(&t, "producer %d will not repeat sequences up to %d", r.Producer, r.Sequence)
	case *codec.WallClock:
		ahead := time.Duration(r.AheadMs) * time.Millisecond
		way := "ahead of"
		if ahead < 0 {
			way = "behind"
		}
		fmt.Fprintf(&t, "the wall clock is %v %s the delay clock", ahead.Abs(), way)
	case *codec.SessionStart:
		l.Group = d.names.group(r.Group)
		d.touched.groups = append(d.touched.groups, r.Group)
		d.session(l, r.Session)
		fmt.Fprintf(&t, "consumer %q, client %q", r.ConsumerID, r.ClientInfo)
	case *codec.Schedule:
		d.schedule(l, &t, r)
	case *codec.Site:
		fmt.Fprintf(&t, "number %d, successor %d, final position %d, %d standbys", r.Number, r.Successor, r.Final, len(r.Standbys))
	case *codec.OtherSites:
		fmt.Fprintf(&t, "stopped by %q, %d earlier addresses", r.StoppedBy, len(r.Earlier))
		for _, x := range r.Earlier {
			fmt.Fprintf(&t, " %q", x.Addr)
		}
	case *codec.Backup:
		fmt.Fprintf(&t, "completed at %s", time.UnixMilli(int64(r.AtMs)).UTC().Format(time.RFC3339))
	case *codec.Shards:
		fmt.Fprintf(&t, "shard %q of %d:", r.Name, len(r.Members))
		for _, m := range r.Members {
			fmt.Fprintf(&t, " %q", m.Name)
		}
	case *codec.Format:
		fmt.Fprintf(&t, "version %d", r.Version)
	case *codec.ScheduleControl:
		describeControl(&t, r)
	case *codec.Tick:
		describeTick(&t, r)
	case *codec.User: // the password verifier is not printed
		fmt.Fprintf(&t, "%s user %d %q, %d rights", enumName(ops, r.Op), r.ID, r.Name, len(r.Rights))
	case *codec.SessionOwner:
		d.session(l, r.Session)
		fmt.Fprintf(&t, "registered by user %d", r.User)
	case *codec.Worker:
		d.session(l, r.Session)
		t.WriteString("is a worker")
		if r.MaxFailures != 0 {
			fmt.Fprintf(&t, ", and states max-failures %d", r.MaxFailures)
		}
	case *codec.StatedRules:
		l.Group = d.names.group(r.Group)
		d.touched.groups = append(d.touched.groups, r.Group)
		fmt.Fprintf(&t, "%d values that workers have stated", len(r.Rules))
	case *codec.Booking:
		l.Group = d.names.group(r.Group)
		d.touched.groups = append(d.touched.groups, r.Group)
		fmt.Fprintf(&t, "key %016x: %s", r.Key, bookingText(r))
	case *codec.KeyOverride:
		l.Group = d.names.group(r.Group)
		d.touched.groups = append(d.touched.groups, r.Group)
		fmt.Fprintf(&t, "key %q: %s", r.Key, keyOverrideText(r))
	case *codec.KeyRate:
		l.Group = d.names.group(r.Group)
		d.touched.groups = append(d.touched.groups, r.Group)
		fmt.Fprintf(&t, "key %q: %s at once, %s", r.Key, keyLimitText(r.Running), protocol.TextOfRate(r.PerSecond, r.PeriodMs))
	case *codec.Sources:
		l.Group = d.names.group(r.Group)
		d.touched.groups = append(d.touched.groups, r.Group)
		switch {
		case r.Topic == 0:
			fmt.Fprintf(&t, "%d facts about the sources of the rules", len(r.Entries))
		case len(r.Entries) > 0 && r.Entries[0].Kind == uint8(protocol.SourceOperator):
			fmt.Fprintf(&t, "an operator has set the filter on topic %d", r.Topic)
		default:
			fmt.Fprintf(&t, "workers may add tags to the filter on topic %d", r.Topic)
		}
	case *codec.KeyLimit:
		l.Group = d.names.group(r.Group)
		d.touched.groups = append(d.touched.groups, r.Group)
		if r.Op == codec.OpDelete {
			fmt.Fprintf(&t, "key %q has the limits of its group", r.Key)
		} else {
			fmt.Fprintf(&t, "key %q: %s at once, %s a second", r.Key, keyLimitText(r.Running), keyLimitText(r.PerSecond))
		}
	case *codec.KeyHolds, *codec.KeyStartRow, *codec.LeaseKeys:
		d.orderKeys(l, &t, rec)
	case *codec.SessionEnd:
		d.session(l, r.Session)
		if g, ok := d.names.sessions[r.Session]; ok {
			l.Group = d.names.group(g)
			d.touched.groups = append(d.touched.groups, g)
		}
		fmt.Fprintf(&t, "%s, releases %d:", enumName(endCauses, r.Cause), len(r.Releases))
		group := l.Group
		d.releases(l, &t, r.Releases)
		if group != "" {
			l.Group = group
		}
	}
	l.Detail = t.text()
}

func keyOverrideText(r *codec.KeyOverride) string {
	running, rate, pause := "the group's limit", "the group's rate", ""
	if r.Running != 0 {
		running = keyLimitText(r.Running) + " at once"
	}
	if r.Starts == math.MaxUint32 {
		rate = "any rate"
	} else if r.Starts != 0 {
		rate = "rate " + protocol.TextOfRate(r.Starts, r.PeriodMs)
	}
	if r.Budget == math.MaxUint32 {
		rate += ", no budget"
	} else if r.Budget != 0 {
		rate += ", budget " + protocol.TextOfBudget(r.Budget, r.BudgetPeriodMs)
	}
	if r.PauseEndMs == protocol.PauseForever {
		pause = ", paused"
	} else if r.PauseEndMs != 0 {
		pause = fmt.Sprintf(", paused until %d ms", r.PauseEndMs)
	}
	return running + ", " + rate + pause
}

func bookingText(r *codec.Booking) string {
	switch r.Op {
	case codec.BookingMade:
		return fmt.Sprintf("%d units booked by queue %d offset %d", r.Units, r.Job.Queue, r.Job.Offset)
	case codec.BookingWithdrawn:
		return fmt.Sprintf("%d units no longer awaited by queue %d offset %d", r.Units, r.Job.Queue, r.Job.Offset)
	case codec.BookingRaised:
		return fmt.Sprintf("%d units more than booked", r.Units)
	case codec.BookingLowered:
		return fmt.Sprintf("%d units fewer than booked at %d ms", r.Units, r.AtMs)
	}
	return "no booking counts any more"
}

func keyLimitText(n uint32) string {
	if n == math.MaxUint32 {
		return "any number"
	}
	return strconv.Itoa(int(n))
}
