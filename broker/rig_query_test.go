package broker

import (
	"strconv"
	"strings"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func (c *conn) stat(name string) uint64 {
	c.r.t.Helper()
	var a protocol.StatsAnswer
	c.ok(protocol.OpStats, 0, nil, &a)
	for _, s := range a.Stats {
		if s.Name == name {
			return s.Value
		}
	}
	c.r.t.Fatalf("there is no figure %s", name)
	return 0
}

// stats are the figures of STATS.
func (c *conn) stats() map[string]uint64 {
	c.r.t.Helper()
	var a protocol.StatsAnswer
	c.ok(protocol.OpStats, 0, nil, &a)
	figures := map[string]uint64{}
	for _, x := range a.Stats {
		figures[x.Name] = x.Value
	}
	return figures
}

// ListBacklog lists everything, page by page, and tells how many pages it took.
func (c *conn) listBacklog(topic, group string) (rows map[[2]string]protocol.Backlog, pages int) {
	c.r.t.Helper()
	rows = map[[2]string]protocol.Backlog{}
	for request := (protocol.ListBacklogRequest{Topic: topic, Group: group}); ; {
		var a protocol.ListBacklogAnswer
		c.ok(protocol.OpListBacklog, 0, &request, &a)
		pages++
		for _, row := range a.Rows {
			key := [2]string{row.Topic, row.Group}
			if _, twice := rows[key]; twice {
				c.r.t.Fatalf("%v is listed twice", key)
			}
			rows[key] = row
		}
		if request.From = a.Next; a.Next == 0 {
			return rows, pages
		}
	}
}

// wantBacklog wants one row of a topic and group.
func (c *conn) wantBacklog(when string, want protocol.Backlog) {
	c.r.t.Helper()
	rows, _ := c.listBacklog(want.Topic, want.Group)
	got := rows[[2]string{want.Topic, want.Group}]
	if got.Ready > 0 != (got.OldestMs > 0) {
		c.r.t.Errorf("%s: %d are ready, the oldest for %d ms", when, got.Ready, got.OldestMs)
	}
	got.OldestMs = 0             // TestOldestWaiting
	got.Settled, got.Sent = 0, 0 // TestBacklogIsWhatIsDelivered
	if len(rows) != 1 || got != want {
		c.r.t.Errorf("%s:\n%+v\nwant %+v", when, got, want)
	}
}

// leases lists them page by page, max at a time.
func (c *conn) leases(r protocol.ListLeasesRequest) (rows []protocol.Lease) {
	c.r.t.Helper()
	for more := true; more; {
		var a protocol.ListLeasesAnswer
		c.ok(protocol.OpListLeases, 0, &r, &a)
		rows = append(rows, a.Rows...)
		more, r.From = a.More, a.Next
	}
	return rows
}

// openList is the result of all pages of a LIST_OPEN.
type openList struct {
	rows     []protocol.OpenMessage
	group    string
	sub      uint32
	position uint64
	pages    int
}

func (l openList) request(change protocol.OpenChange) *protocol.ChangeOpenRequest {
	r := &protocol.ChangeOpenRequest{Change: change, Sub: l.sub}
	r.Messages.Group, r.Messages.Topic = l.group, l.rows[0].Topic
	for _, x := range l.rows {
		r.Messages.Entries = append(r.Messages.Entries, protocol.DeadRef{Queue: x.Queue, Offset: x.Offset, Token: x.Token})
	}
	return r
}

// open lists open messages. The group is g unless the request names one.
func (c *conn) open(r protocol.ListOpenRequest) (l openList) {
	c.r.t.Helper()
	if r.Page.Max = protocol.MaxListDead; r.Page.Group == "" {
		r.Page.Group = "g"
	}
	for l.group = r.Page.Group; ; {
		var a protocol.ListOpenAnswer
		c.ok(protocol.OpListOpen, 0, &r, &a)
		if l.rows, l.position, l.pages = append(l.rows, a.Rows...), a.Position, l.pages+1; len(a.Rows) > 0 {
			l.sub = a.Sub
		}
		if !a.More {
			return l
		}
		r.Page.From = a.Next
	}
}

func (c *conn) retrying() openList { return c.open(protocol.ListOpenRequest{Retrying: true}) }

// dead lists all dead letters of a group, in pages of two.
func (c *conn) dead(r protocol.ListDeadRequest) (rows []protocol.DeadLetter) {
	c.r.t.Helper()
	for r.Max = 2; ; {
		var a protocol.ListDeadAnswer
		c.ok(protocol.OpListDead, 0, &r, &a)
		rows = append(rows, a.Rows...)
		if !a.More {
			return rows
		}
		r.From = a.Next
	}
}

func (c *conn) attempts(group, topic string, sent protocol.SendResult) (a protocol.ShowAttemptsAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpShowAttempts, 0, &protocol.ShowAttemptsRequest{Group: group, Topic: topic, Queue: sent.Queue, Offset: sent.Offset}, &a)
	return a
}

func (c *conn) find(r *protocol.FindMessageRequest) (a protocol.FindMessageAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpFindMessage, 0, r, &a)
	return a
}

// peekAll lists the first words of what is in a queue, from one PEEK to the next as the protocol reference says.
func (c *conn) peekAll(topic string) (list []string) {
	c.r.t.Helper()
	for offset := uint64(0); ; {
		var a protocol.PeekAnswer
		c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: topic, Offset: offset, Max: 3}, &a)
		if len(a.Rows) == 0 {
			return list
		}
		for i := range a.Rows {
			_, assigned, payload, err := codec.ReadRecord(a.Record(i))
			var v codec.View
			if err != nil || v.Parse(payload) != nil {
				c.r.t.Fatal(err)
			}
			offset = codec.ParseMessagePlace(assigned).Offset + 1
			list = append(list, strings.Fields(string(v.Body))[0])
		}
	}
}

// scheduled is a stored message with the tick that it names.
type scheduled struct {
	codec.Message
	place  codec.MessagePlace
	tickMs int64 // 0 if no schedule has sent it
}

func (c *conn) schedules() []protocol.ScheduleRow {
	c.r.t.Helper()
	var a protocol.ListSchedulesAnswer
	c.ok(protocol.OpListSchedules, 0, &protocol.ListSchedulesRequest{}, &a)
	return a.Rows
}

func (c *conn) peekScheduled(topic string, queue uint16, offset uint64) (list []scheduled) {
	c.r.t.Helper()
	c.r.commit()
	var a protocol.PeekAnswer
	c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: topic, Queue: queue, Offset: offset, Max: 100}, &a)
	for i := range a.Rows {
		_, assigned, payload, err := codec.ReadRecord(a.Record(i))
		var v codec.View
		if err != nil || v.Parse(payload) != nil {
			c.r.t.Fatalf("a damaged message: %v", err)
		}
		x := scheduled{Message: v.Message(), place: codec.ParseMessagePlace(assigned)}
		for _, p := range x.Properties {
			if p.Name == codec.PropertyTick {
				x.tickMs, _ = strconv.ParseInt(p.Value, 10, 64)
			}
		}
		list = append(list, x)
	}
	return list
}

func (c *conn) measure(group string) (a protocol.MeasureGroupAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpMeasureGroup, 0, &protocol.NameRequest{Name: group}, &a)
	return a
}

// tasks returns the rows of group g with a census, by their tag. The row "other" has the key "(other)".
func (c *conn) tasks() (rows map[string]protocol.TaskRow, a protocol.ListTasksAnswer) {
	c.r.t.Helper()
	c.r.e.node.CountColdEvents()
	c.ok(protocol.OpListTasks, 0, &protocol.ListTasksRequest{Group: "g", Census: true}, &a)
	rows = map[string]protocol.TaskRow{}
	for _, x := range a.Rows {
		if x.Flags&protocol.TaskOther != 0 {
			x.Tag = "(other)"
		}
		rows[x.Tag] = x
	}
	return rows, a
}

// timeline returns the points of the last hour for the groups, or for the sum of all.
func (c *conn) timeline(groups ...string) []protocol.TimelinePoint {
	c.r.t.Helper()
	var a protocol.ShowTimelineAnswer
	c.ok(protocol.OpShowTimeline, 0, &protocol.ShowTimelineRequest{SpanMs: 3_600_000, MaxPoints: 720, Groups: groups}, &a)
	return a.Points
}

// removals is what the limits of the only topic that has some have removed.
func (c *conn) removals() protocol.TopicRemovals {
	c.r.t.Helper()
	var a protocol.ListTopicRulesAnswer
	c.ok(protocol.OpListTopicRules, 0, nil, &a)
	if len(a.Removals) == 0 {
		return protocol.TopicRemovals{}
	}
	return a.Removals[0]
}
