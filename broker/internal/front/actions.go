package front

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/leasemq/leasemq/broker/internal/leader/schedules"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/protocol"
)

// An action is an administrative request that affects other clients. The action log (package actionlog) records who
// asked for it and with what result. Loop.Frame creates the entry, which is logged once the answer is known, even if
// the connection has closed.

// NewAction implements request.Client.
func (c *conn) NewAction(name string) *actionlog.Entry {
	x := &actionlog.Entry{Action: name, Client: c.clientInfo, Address: c.peer.Addr(), Conn: c.beats.Opened}
	if u := c.userOf(c.loop.front.State.Users.Rules()); u != nil {
		x.User = u.Name
	}
	return x
}

// noteAction logs a request with its answer frame, if the request is an action.
func (fr *Front) noteAction(r *request.Call, frame []byte) {
	if r.Action != nil {
		fr.Actions.Note(fr.takeAction(r, frame))
	}
}

// noteUnanswered is noteAction for an answer that is not sent, and so has not waited for its gate.
func (fr *Front) noteUnanswered(r *request.Call, frame []byte) {
	if r.Action != nil {
		fr.NoteWhenStable(fr.takeAction(r, frame))
	}
}

// noteGatedActions logs the actions of a closed connection whose answers wait for a majority. They never leave the
// queue if the leader is replaced.
func (l *Loop) noteGatedActions(c *conn) {
	if !c.hadGatedAction {
		return
	}
	for i := l.gated.head; i < len(l.gated.items); i++ {
		if a := &l.gated.items[i]; a.conn == c {
			l.front.noteUnanswered(&a.Call, a.frame)
		}
	}
}

// takeAction removes the entry from a request and completes it from the answer frame.
func (fr *Front) takeAction(r *request.Call, frame []byte) actionlog.Entry {
	x := r.Action
	r.Action = nil
	x.Time, x.Result = fr.Clock.Wall(), actionlog.Done
	status, body := protocol.StoreFailed, []byte(nil)
	if len(frame) >= protocol.HeaderBytes {
		status, body = protocol.StatusOf(frame), frame[protocol.HeaderBytes:]
	}
	if status == protocol.OK {
		noteOutcome(x, r.Code, body)
	} else {
		var why protocol.ErrorBody
		if why.Decode(body) == nil {
			x.Error = why.Message
		}
		x.Result, x.Messages = status.String(), 0
	}
	return *x
}

// namedMessages is the most messages that one entry of the action log names.
const namedMessages = 20

// uniqueRuleChanges names the first few changes of r.
func uniqueRuleChanges(r *protocol.PutUniqueRulesRequest) string {
	const named = 5
	var changes []string
	for _, x := range r.Rules {
		changes = append(changes, fmt.Sprintf("%q: %s", x.Tag, x))
	}
	for _, tag := range r.Removed {
		changes = append(changes, fmt.Sprintf("%q: removed", tag))
	}
	if n := len(changes); n > named {
		changes = append(changes[:named], fmt.Sprintf("%d more", n-named))
	}
	return strings.Join(changes, "; ")
}

// describeAction copies the arguments of a request into x. asked is the decoded body, or nil if decoding failed.
func describeAction(x *actionlog.Entry, code protocol.Opcode, asked any) {
	switch r := asked.(type) {
	case *protocol.MoveRequest:
		if r.Force {
			x.Details = "--cancel --force"
		} else if r.Cancel {
			x.Details = "--cancel"
		}
	case *protocol.ForgetSiteRequest:
		x.Details = r.Addr
	case *protocol.SetShardsRequest:
		if x.Details = strings.Join(r.Names, ","); r.Force {
			x.Details += " --force"
		}
	case *protocol.CreateTopicRequest:
		x.Topic, x.Details = r.Name, topicOptions(r.Queues, r.UniqueKeyMs)
	case *protocol.UpdateTopicRequest:
		x.Topic, x.Details = r.Name, topicOptions(r.Queues, r.UniqueKeyMs)
	case *protocol.PutTopicRequest:
		x.Topic, x.Details = r.Name, strings.TrimSpace(topicOptions(r.Queues, r.UniqueKeyMs)+" "+topicRuleOptions(r.Rules))
		if r.Create {
			x.Action = "topic create"
		}
	case *protocol.PutUniqueRulesRequest:
		x.Topic, x.Details = r.Topic, uniqueRuleChanges(r)
	case *protocol.NameRequest:
		switch code {
		case protocol.OpDeleteGroup:
			x.Group = r.Name
		case protocol.OpNoteBroadcast:
			x.Topic, x.Details = r.Name, "keeps no messages for a first group"
		case protocol.OpDeleteUser, protocol.OpDeleteSchedule:
			x.Details = r.Name
		default:
			x.Topic = r.Name
		}
	case *schedules.Put:
		x.Topic, x.Details = r.Topic, r.Name+" "+r.Flags()
	case *protocol.ChangeScheduleRequest:
		x.Action, x.Details = "schedule "+r.Change.String(), r.Name
	case *protocol.PutUserRequest:
		describeUser(x, r)
	case *protocol.BeginBackupRequest:
		x.Action = "backup begin" // the leader logs the outcome when the backup ends
	case *protocol.PrepareStopRequest:
		if x.Details = "--cancel"; r.ForMs > 0 {
			x.Details = "for " + protocol.TextOfMs(uint64(r.ForMs)) + " at most"
		}
	case *protocol.ChangeClusterRequest:
		if x.Details = r.Node; r.Change == protocol.RemoveMember {
			x.Action = "cluster remove"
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
		x.Details = r.Rules.Flags()
	case *protocol.PutRulesRequest:
		_, rules, _ := r.Rules()
		if r.Create {
			x.Action, x.Group, x.Details = "group create", r.Name, rules.Flags()
		} else {
			describeAction(x, protocol.OpUpdateGroup, &protocol.GroupRequest{Name: r.Name, Rules: rules})
		}
	case *protocol.KeepFilterRequest:
		x.Group, x.Topic, x.Details = r.Group, r.Topic, "--keep"
	case *protocol.HandBackRequest:
		describeHandBack(x, r)
	case *protocol.SetKeyLimitRequest:
		x.Group, x.Names, x.Details = r.Group, r.Key, keyOptions(r)
	case *protocol.ChangeLimitsRequest:
		x.Group, x.Names, x.Details = r.Group, r.Key, limitOptions(r)
		if r.WholeGroup {
			x.Action, x.Details = "group pause", "--for "+protocol.TextOfMs(r.PauseMs)
		}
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
	case *protocol.SubscribeRequest:
		x.Group, x.Topic = r.Group, r.Topic
		if len(r.Tags) > 0 {
			x.Details = "--tag " + strings.Join(r.Tags, ",")
		}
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
	case *protocol.SignalRequest:
		describeAction(x, code, &protocol.CancelRequest{Group: r.Group, Topic: r.Topic, MessageID: r.MessageID, UniqueKey: r.UniqueKey})
		if x.Details = r.Name; r.Key != "" {
			x.Details += " --key " + r.Key
		}
	case *protocol.ResumeJobRequest:
		x.Group, x.Topic, x.Names = r.Group, r.Topic, codec.MessageID(r.MessageID).String()
		if r.FromStep != "" {
			x.Action, x.Details = "dlq retry", "--from-step "+r.FromStep
		}
	case *protocol.DeadRequest:
		x.Group, x.Topic = r.Group, r.Topic
		x.Names = firstNames(r.Entries, func(d *protocol.DeadRef) string { return fmt.Sprintf("%d/%d", d.Queue, d.Offset) })
	case *protocol.ChangeOpenRequest:
		describeAction(x, code, &r.Messages)
		switch r.Change {
		case protocol.CancelRetrying:
			x.Action = "retry cancel"
		case protocol.CancelOpen:
			x.Action = "message cancel"
		}
	case *protocol.RecallRequest:
		x.Topic = r.Topic
		x.Names = firstNames(r.Entries, func(d *protocol.DelayRef) string { return delayedName(d.Handle, d.MessageID) })
	case *protocol.RescheduleRequest:
		x.Topic = r.Topic
		x.Names = firstNames(r.Entries, func(d *protocol.RescheduleEntry) string { return delayedName(d.Handle, d.MessageID) })
	}
}

func describeHandBack(x *actionlog.Entry, r *protocol.HandBackRequest) {
	switch r.Subject {
	case protocol.SubjectRules:
		var flags []string
		for i := range protocol.Rules {
			if rule := &protocol.Rules[i]; r.Rules.Has(rule.Number) && rule.Flag != "" {
				flags = append(flags, rule.Flag)
			}
		}
		x.Group, x.Details = r.Group, "--hand-back "+strings.Join(flags, ",")
	case protocol.SubjectFilter:
		x.Action, x.Group, x.Topic, x.Details = "group filter", r.Group, r.Topic, "--hand-back"
	case protocol.SubjectUniqueRule:
		x.Action, x.Topic, x.Details = "topic unique", r.Topic, fmt.Sprintf("%q: --hand-back", r.Name)
	case protocol.SubjectSchedule:
		x.Action, x.Details = "schedule put", r.Name+" --hand-back"
	}
}

// keyOptions formats the limits of a key as command-line flags.
func keyOptions(r *protocol.SetKeyLimitRequest) string {
	if r.Delete {
		return "--clear"
	}
	var list []string
	if r.Running != protocol.UnlimitedPerKey {
		list = append(list, fmt.Sprintf("--running %d", r.Running))
	}
	if r.PerSecond != protocol.UnlimitedPerKey {
		list = append(list, "--rate "+protocol.TextOfRate(r.PerSecond, r.PeriodMs))
	}
	return strings.Join(list, " ")
}

// limitOptions formats a change of a key as command-line flags. It omits limits that return to those of the group.
func limitOptions(r *protocol.ChangeLimitsRequest) string {
	var list []string
	if r.Running == protocol.UnlimitedPerKey {
		list = append(list, "--running -1")
	} else if r.Running != 0 {
		list = append(list, fmt.Sprintf("--running %d", r.Running))
	}
	if r.Starts == protocol.UnlimitedPerKey {
		list = append(list, "--rate -1")
	} else if r.Starts != 0 {
		list = append(list, "--rate "+protocol.TextOfRate(r.Starts, r.PeriodMs))
	}
	impliesResume := len(list) > 0
	if r.Budget == protocol.UnlimitedUnits {
		list = append(list, "--budget -1")
	} else if r.Budget != 0 {
		list = append(list, "--budget "+protocol.TextOfBudget(r.Budget, r.BudgetPeriodMs))
	}
	switch {
	case r.HasTimedPause():
		list = append(list, "--pause --for "+protocol.TextOfMs(r.PauseMs))
	case r.PauseMs == protocol.PauseForever:
		list = append(list, "--pause")
	case r.PauseMs == protocol.EndPause && !impliesResume:
		list = append(list, "--resume")
	}
	return strings.Join(list, " ")
}

// noteOutcome copies the result from the body of an OK answer into x.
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
	case protocol.OpSignal:
		var a protocol.SignalAnswer
		if a.Decode(body) == nil && a.Outcome == protocol.SignalStored {
			x.Topic, x.Names, x.Messages = a.Topic, codec.MessageID(a.MessageID).String(), 1
		}
	case protocol.OpResumeJob:
		var a protocol.ResumeJobAnswer
		if a.Decode(body) == nil && a.Resumed {
			x.Messages = 1
		}
	case protocol.OpRetryDead, protocol.OpDropDead, protocol.OpChangeOpen:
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

// delayedName formats the id of a delayed message as package client does.
func delayedName(handle uint64, id [16]byte) string {
	return fmt.Sprintf("%016x-%s", handle, codec.MessageID(id))
}

// describeUser records which user is created or changed, with the new rights and limits.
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

// topicRuleOptions formats topic rules as flags of "leasemq topic".
func topicRuleOptions(values []protocol.TopicRuleValue) string {
	var list []string
	for _, value := range values {
		if x := protocol.TopicRuleNumbered(value.Number); x != nil && x.Unit == protocol.Switch {
			list = append(list, "--"+x.Flag+"="+strconv.FormatBool(value.Value != 0))
		} else if x != nil {
			text := "0"
			if value.Value != 0 || !x.IsLimit() {
				text = x.Text(value.Value)
			}
			list = append(list, "--"+x.Flag+" "+text)
		}
	}
	return strings.Join(list, " ")
}
