package broker

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/actionlog"
	"github.com/leasemq/leasemq/protocol"
)

// A request that changes something for others than its sender is an action. The table of requests says which are
// (requestType.action), and the log of actions (internal/actionlog) keeps who asked for them, and what came of it. An
// action begins in Loop.Frame and is noted when its answer is known, also if nobody is left to read it.

// openActions opens the log of actions. It is no part of the state: no recovery reads it.
func (e *Engine) openActions() {
	e.actions = actionlog.Open(actionlog.Options{
		Dir: filepath.Join(e.o.Dir, "actions"), Logger: e.logger, Room: func() bool {
			total := e.disk.total.Load()
			return !e.log.DiskFull() && (total == 0 || e.disk.free.Load() > min(actionRoom, total/8))
		},
	})
}

// actionRoom is the free disk space below which the log of actions takes none, on a small disk an eighth of it: acks
// may need it.
const actionRoom = 32 << 20

// newAction is an entry for something that a connection does.
func (e *Engine) newAction(c *connState, action string) *actionlog.Entry {
	x := &actionlog.Entry{Action: action, Client: c.clientInfo, Address: c.peer.Addr(), Conn: c.beats.Opened}
	if u := c.userOf(e.users.Rules()); u != nil {
		x.User = u.Name
	}
	return x
}

// noteFirstUse notes a topic or a group that a request has made because it was missing.
func (e *section) noteFirstUse(o *op, action, topic, group string) {
	x := e.newAction(o.conn, action)
	x.Topic, x.Group, x.Details = topic, group, "by the first "+o.code.String()
	e.noteLater(x)
}

// noteTakeover notes that a registration has ended a session of which its sender does not know.
func (e *section) noteTakeover(o *op, group string, old *heartbeat.Session) {
	x := e.newAction(o.conn, "session fence")
	x.Group, x.Session, x.Messages = group, old.ID, uint64(e.State.Leases.Held(old.Slot))
	x.Consumer, _ = e.State.Sessions.Names(old.Slot)
	x.Details = "by a newer consumer with the same id"
	e.noteLater(x)
}

// noteLater notes something that a request has done beside what it was for.
func (e *section) noteLater(x *actionlog.Entry) {
	x.Time, x.Result = e.clock.Wall(), actionlog.Done
	e.Later(func() { e.actions.Note(*x) })
}

// noteMessagesOf says in the entry of an action that it concerns all messages of a topic.
func (e *section) noteMessagesOf(o *op, topicSlot uint32) {
	if o.action == nil {
		return
	}
	for _, q := range e.State.Topics.QueuesOf(topicSlot) {
		o.action.Messages += e.State.Topics.Queue(q).Next - e.State.Topics.Queue(q).Begin
	}
}

// noteAction notes a request if it is an action. frame is its answer.
func (e *Engine) noteAction(r *call, frame []byte) {
	x := r.action
	if x == nil {
		return
	}
	r.action = nil
	x.Time, x.Result = e.clock.Wall(), actionlog.Done
	status, body := protocol.StoreFailed, []byte(nil)
	if len(frame) >= protocol.HeaderBytes {
		status, body = protocol.StatusOf(frame), frame[protocol.HeaderBytes:]
	}
	if status == protocol.OK {
		noteOutcome(x, r.code, body)
	} else {
		var why protocol.ErrorBody
		if why.Decode(body) == nil {
			x.Error = why.Message
		}
		x.Result, x.Messages = status.String(), 0
	}
	e.actions.Note(*x)
}

// namedMessages is how many messages of a request are named in the log.
const namedMessages = 20

// describeAction says in x what a request asks for. asked is its body; nil: that could not be read.
func describeAction(x *actionlog.Entry, code protocol.Opcode, asked any) {
	switch r := asked.(type) {
	case *protocol.CreateTopicRequest:
		x.Topic, x.Details = r.Name, topicOptions(r.Queues, r.UniqueKeyMs)
	case *protocol.UpdateTopicRequest:
		x.Topic, x.Details = r.Name, topicOptions(r.Queues, r.UniqueKeyMs)
	case *protocol.PutTopicRequest:
		x.Topic, x.Details = r.Name, strings.TrimSpace(topicOptions(r.Queues, r.UniqueKeyMs)+" "+topicRuleOptions(r.Rules))
		if r.Create {
			x.Action = "topic create"
		}
	case *protocol.NameRequest:
		switch code {
		case protocol.OpDeleteGroup:
			x.Group = r.Name
		case protocol.OpDeleteUser:
			x.Details = r.Name
		default:
			x.Topic = r.Name
		}
	case *protocol.PutUserRequest:
		describeUser(x, r)
	case *protocol.BeginBackupRequest:
		x.Action = "backup begin" // closeBackup notes what comes of it
	case *protocol.PrepareStopRequest:
		if x.Details = "--cancel"; r.ForMs > 0 {
			x.Details = "for " + protocol.TextOfMs(uint64(r.ForMs)) + " at most"
		}
	case *protocol.GroupRequest:
		x.Group = r.Name
		if only := (protocol.GroupRules{PauseMs: r.Rules.PauseMs}); code == protocol.OpUpdateGroup && r.Rules == only && only.PauseMs != 0 {
			x.Action = "group pause"
			switch only.PauseMs {
			case protocol.EndPause:
				x.Action = "group resume"
			case protocol.PauseForever:
			default:
				x.Details = "--for " + protocol.TextOfMs(only.PauseMs)
			}
			return
		}
		x.Details = ruleOptions(&r.Rules)
	case *protocol.SetKeyLimitRequest:
		x.Group, x.Names, x.Details = r.Group, r.Key, keyOptions(r)
	case *protocol.ChangeLeaseRequest:
		x.Group, x.Topic, x.Names = r.Group, r.Topic, fmt.Sprintf("%d/%d", r.Queue, r.Offset)
		if r.ExtendMs > 0 {
			x.Action, x.Details = "lease extend", "--by "+protocol.TextOfMs(uint64(r.ExtendMs))
			if r.Beyond {
				x.Details += " --beyond-rules"
			}
		}
	case *protocol.FenceSessionRequest:
		x.Group, x.Session = r.Group, r.Session
	case *protocol.ResetGroupRequest:
		x.Group, x.Topic, x.Details = r.Group, r.Topic, resetOptions(r)
	case *protocol.SetFilterRequest:
		x.Group, x.Topic, x.Details = r.Group, r.Topic, "--tag "+strings.Join(r.Tags, ",")
		if len(r.Tags) == 0 {
			x.Details = "--all"
		}
	case *protocol.CancelRequest:
		x.Group, x.Topic = r.Group, r.Topic
		if x.Names = codec.MessageID(r.MessageID).String(); len(r.UniqueKey) > 0 {
			x.Names = string(r.UniqueKey)
		}
	case *protocol.DeadRequest:
		x.Group, x.Topic = r.Group, r.Topic
		x.Names = firstNames(r.Entries, func(d *protocol.DeadRef) string { return fmt.Sprintf("%d/%d", d.Queue, d.Offset) })
	case *protocol.RecallRequest:
		x.Topic = r.Topic
		x.Names = firstNames(r.Entries, func(d *protocol.DelayRef) string { return delayedName(d.Handle, d.MessageID) })
	case *protocol.RescheduleRequest:
		x.Topic = r.Topic
		x.Names = firstNames(r.Entries, func(d *protocol.RescheduleEntry) string { return delayedName(d.Handle, d.MessageID) })
	}
}

// keyOptions are the limits of a key, as the command line has them.
func keyOptions(r *protocol.SetKeyLimitRequest) string {
	if r.Delete {
		return "--clear"
	}
	var list []string
	for _, x := range []struct {
		flag  string
		value uint32
	}{{"--running", r.Running}, {"--rate", r.PerSecond}} {
		if x.value != protocol.UnlimitedPerKey {
			list = append(list, fmt.Sprintf("%s %d", x.flag, x.value))
		}
	}
	return strings.Join(list, " ")
}

// noteOutcome says in x what the answer to an action tells.
func noteOutcome(x *actionlog.Entry, code protocol.Opcode, body []byte) {
	var results []protocol.Status
	switch code {
	case protocol.OpChangeLease:
		var a protocol.ChangeLeaseAnswer
		if a.Decode(body) == nil {
			x.Messages, x.Session, x.Consumer = 1, a.Session, a.ConsumerID
		}
	case protocol.OpFenceSession:
		var a protocol.FenceSessionAnswer
		if a.Decode(body) == nil {
			x.Messages, x.Group, x.Consumer = uint64(a.Leases), a.Group, a.ConsumerID
		}
	case protocol.OpResetGroup:
		var a protocol.ResetGroupAnswer
		if a.Decode(body) == nil {
			for i := range a.Rows {
				x.Messages += a.Rows[i].Again + a.Rows[i].Passed
			}
		}
	case protocol.OpCancel:
		var a protocol.CancelAnswer
		if a.Decode(body) != nil || a.State == protocol.MessageUnknown {
			return
		}
		x.Topic, x.Names = a.Topic, codec.MessageID(a.MessageID).String()
		for _, g := range a.Groups {
			if g.Cancelled {
				x.Messages = 1
			}
		}
	case protocol.OpRetryDead, protocol.OpDropDead:
		var a protocol.DeadAnswer
		if a.Decode(body) == nil {
			results = a.Results
		}
	case protocol.OpRecall, protocol.OpReschedule:
		var a protocol.DelayAnswer
		if a.Decode(body) == nil {
			for i := range a.Results {
				results = append(results, a.Results[i].Status)
			}
		}
	}
	for _, s := range results {
		if s == protocol.OK {
			x.Messages++
		}
	}
	if len(results) > 0 && x.Messages == 0 { // all were refused
		x.Result = results[0].String()
	}
}

func firstNames[T any](list []T, name func(*T) string) string {
	var b strings.Builder
	for i := range list[:min(len(list), namedMessages)] {
		if i > 0 {
			b.WriteByte(' ')
		}
		b.WriteString(name(&list[i]))
	}
	return b.String()
}

// delayedName is what a delayed message is called in package client.
func delayedName(handle uint64, id [16]byte) string {
	return fmt.Sprintf("%016x-%s", handle, codec.MessageID(id))
}

// describeUser says which user is made or changed, and the new rights.
func describeUser(x *actionlog.Entry, r *protocol.PutUserRequest) {
	x.Details = r.Name
	switch {
	case r.Create:
		x.Action = "user add"
	case r.SetRights, len(r.Limits) > 0:
		x.Action = "user update"
		if r.SetRights && len(r.Rights) == 0 {
			x.Details += " --allow-nothing"
		}
	default:
		x.Action = "user passwd"
	}
	for _, right := range r.Rights {
		x.Details += fmt.Sprintf(" --allow %q", right)
	}
	for _, limit := range r.Limits {
		x.Details += " --limit " + limit.String()
	}
}

func resetOptions(r *protocol.ResetGroupRequest) string {
	to := "earliest"
	switch r.To {
	case protocol.ResetToLatest:
		to = "latest"
	case protocol.ResetToTime:
		to = protocol.TextOfMoment(r.At)
	case protocol.ResetToOffset:
		to = fmt.Sprint(r.At)
	}
	list := []string{"--to " + to}
	for _, q := range r.Queues {
		list = append(list, fmt.Sprintf("--queue %d", q))
	}
	if r.DropDead {
		list = append(list, "--drop-dead")
	}
	return strings.Join(list, " ")
}

func topicOptions(queues uint16, uniqueKeyMs uint32) string {
	var list []string
	if queues > 0 {
		list = append(list, fmt.Sprintf("--queues %d", queues))
	}
	if uniqueKeyMs > 0 {
		list = append(list, "--unique-for "+protocol.TextOfMs(uint64(uniqueKeyMs)))
	}
	return strings.Join(list, " ")
}

// topicRuleOptions are rules of a topic as options of leasemq topic.
func topicRuleOptions(values []protocol.TopicRuleValue) string {
	var list []string
	for _, value := range values {
		if x := protocol.TopicRuleNumbered(value.Number); x != nil {
			text := "0"
			if value.Value != 0 {
				text = x.Text(value.Value)
			}
			list = append(list, "--"+x.Flag+" "+text)
		}
	}
	return strings.Join(list, " ")
}

// ruleOptions are the rules that a request names, as options of leasemq group.
func ruleOptions(r *protocol.GroupRules) string {
	var list []string
	for i := range protocol.Rules {
		x := &protocol.Rules[i]
		switch gone, takesAway := strings.CutPrefix(x.Name, "un"); {
		case x.Get(r) == 0:
		case x.Unit == protocol.Switch && x.Flag != "":
			list = append(list, "--"+x.Flag)
		case x.Unit == protocol.Switch && takesAway:
			list = append(list, "--"+gone+"=false")
		case x.Flag != "":
			list = append(list, "--"+x.Flag+" "+optionValue(x, x.Get(r)))
		}
	}
	return strings.Join(list, " ")
}

func optionValue(x *protocol.Rule, value uint64) string {
	switch {
	case x.Unit == protocol.Moment:
		return x.Text(value)
	case value == x.Zero && x.Unit == protocol.Word:
		return x.Words[0]
	case value == x.Zero:
		return "0"
	case value == x.Unlimited && x.Unit == protocol.Milliseconds:
		return "forever"
	case value == x.Unlimited && x.Unit == protocol.Count:
		return "-1"
	}
	return x.Text(value)
}
