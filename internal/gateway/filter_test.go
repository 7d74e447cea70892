package gateway

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

func filtered(expression string) *wire.ReceiveRequest {
	r := pushRequest(time.Second)
	r.Filter = &wire.Filter{Language: wire.Filter_TAGS, Expression: expression}
	return r
}

func TestConsumerWithOtherTagsIsRefusedAndSkipsNothing(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.check(w.admin.CreateTopicWith(w.Context(), testTopic, client.TopicOptions{Queues: 1}))
		old, c := g.consumer("old"), g.consumer("new")
		send := func(tags ...string) {
			for _, tag := range tags {
				m := c.message(tag)
				m.Header.Tag = &tag
				c.send(m)
			}
		}
		send("A", "B", "C")
		w.wantBodies(old.receiveAll(filtered(" C || A ")), "A", "C")

		send("B", "A")
		const command = "run: leasemq group filter billing --topic orders "
		for expression, want := range map[string]string{
			"A || B || C":         "widen the filter, " + command + "--tag A,B,C",
			"*":                   "widen the filter, " + command + "--all",
			"A || C || it's, $me": command + `--tag 'A,C,"it'\''s, $me"'`,
			"A || B":              "from now on, " + command + "--tag A,B",
		} {
			result, _ := c.tryReceive(filtered(expression))
			w.wantStatus(result, wire.Code_BAD_FILTER, want)
		}

		_, err := w.admin.SetFilter(w.Context(), testGroup, testTopic, client.FilterOptions{Tags: []string{"A", "B", "C"}})
		w.check(err)
		w.wantBodies(old.receiveAll(filtered("A || C")), "A")
		w.wantBodies(c.receiveAll(filtered("A || B || C")), "B")

		changes := 0
		for action, err := range admin.Actions(w.Context(), w.admin, admin.ActionFilter{}) {
			if w.check(err); action.Name == "group filter" {
				changes++
			}
		}
		if changes != 1 {
			w.Errorf("the action log has %d changes of the filter, want only the operator's", changes)
		}
	})
}

func TestRefusedConsumerIsLoggedOnceAndCounted(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		c, sql, many := g.consumer("a"), filtered("a > 1"), filtered("0")
		sql.Filter.Language = wire.Filter_SQL
		for i := range 16 {
			many.Filter.Expression += fmt.Sprint("||", i+1)
		}
		for range 3 {
			c.tryReceive(sql)
			c.tryReceive(many)
			c.call("QueryAssignment", &wire.AssignmentRequest{Topic: named(testTopic), Group: named("a%b")})
			w.wantBodies(c.receive(time.Hour, time.Second))
		}
		g.wantLog(`group=billing topic=orders consumer=a code=40010 reason="SQL filters`)
		g.wantLog(`group=billing topic=orders consumer=a code=40010 reason="a filter may have 16 tags`)
		g.wantLog(`group=a%b topic=orders consumer=a code=40003`)
		g.wantMetric(`refused_receives_total{code="40010",group="billing"} 6`)
		g.wantMetric(`refused_consumers{code="40010",group="billing",topic="orders"} 1`)
		if time.Sleep(time.Minute); strings.Contains(g.get("/metrics").Body.String(), "refused_consumers") {
			w.Error("the consumer still counts as refused")
		}
		g.mu.Lock()
		defer g.mu.Unlock()
		if n := strings.Count(g.lines.String(), "refused a consumer"); n != 3 {
			w.Errorf("the log has %d refusals, want 3:\n%s", n, &g.lines)
		}
	})
}

func widening(o *Options) { o.WidenFilters = true }

// wantRefusedFor expects that every receive with a filter is refused for some time, and the last one with a reason.
func (c *testClient) wantRefusedFor(length time.Duration, expression, reason string) {
	c.w.Helper()
	var result *wire.Status
	for range length / time.Second {
		result, _ = c.tryReceive(filtered(expression))
		c.w.wantStatus(result, wire.Code_BAD_FILTER, "")
		time.Sleep(time.Second)
	}
	c.w.wantStatus(result, wire.Code_BAD_FILTER, reason)
}

func TestFilterIsWidenedAtOnceAndTheOldConsumerSkipsNothing(t *testing.T) {
	inWorld(t, func(w *world, other *testGateway) {
		w.bindWithTag("A")
		old := other.classicClient().with(func(s *classicSettings) { s.tags = "A" }).openQueue(0)
		old.wantNothing(time.Second)
		g := w.startGateway(widening)
		c := g.consumer("new")
		c.wantRefusedFor(time.Second, "*", "--all")
		c.wantRefusedFor(time.Second, "B || C", "omits tags")
		w.wantBodies(c.receiveAll(filtered("A || B")))

		for _, pause := range []time.Duration{0, 10 * time.Second} { // the old consumer's gateway reads the filter again
			old.wantNothing(pause)
			w.wantSuccess(old.c.trySend("B", "TAGS=B"))
			w.wantSuccess(old.c.trySend("A", "TAGS=A"))
			old.finish(old.wantJob("A", time.Second))
			old.commit()
			w.wantBodies(c.receiveAll(filtered("A || B")), "B")
		}
		g.wantLog(`undo="leasemq group filter billing --topic orders --tag A"`)
		w.wantBodies(c.receiveAll(filtered("A")))
		time.Sleep(10 * time.Second) // the gateway forgets the filter that it has seen

		_, err := w.admin.SetFilter(w.Context(), testGroup, testTopic, client.FilterOptions{Tags: []string{"A"}})
		w.check(err)
		c.wantRefusedFor(10*time.Second, "A || B", "to widen the filter, run")
	})
}

func TestOldConsumerDoesNotUndoANarrowingButALaterDeploymentWidens(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		w.bindWithTag("A")
		setFilter := func(tags ...string) {
			_, err := w.admin.SetFilter(w.Context(), testGroup, testTopic, client.FilterOptions{Tags: tags})
			w.check(err)
		}
		g := w.startGateway(widening)
		setFilter("A", "B")
		old := g.consumer("old")
		old.receiveAll(filtered("A || B"))
		setFilter("A")
		q := g.classicClient().with(func(s *classicSettings) { s.tags = "A" }).openQueue(0)
		q.wantNothing(time.Second)
		q.c.conn.Close()
		old.wantRefusedFor(time.Minute, "A || B", "to widen the filter, run")

		time.Sleep(11 * time.Minute)
		old.receiveAll(filtered("A || B"))
		g.wantLog("widened the filter")
	})
}

func TestConsumerOfAnUnsubscribedGroupIsToldSoAndWidensNothing(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		w.bindWithTag(codec.UnsubscribedTag)
		c := w.startGateway(widening).consumer("c")
		c.wantRefusedFor(10*time.Second, "A", "has unsubscribed")
		c.wantRefusedFor(10*time.Second, "*", "has unsubscribed")
	})
}

// bindWithTag binds testGroup to a new testTopic.
func (w *world) bindWithTag(tag string) {
	w.createGroup(func(*client.GroupOptions) {})
	w.check(w.admin.CreateTopicWith(w.Context(), testTopic, client.TopicOptions{Queues: 1}))
	_, err := w.admin.Subscribe(w.Context(), testGroup, testTopic, client.SubscribeOptions{Tags: []string{tag}})
	w.check(err)
}

// startGatewayWithRights starts a gateway whose access key K has only these rights.
func (w *world) startGatewayWithRights(edit func(*Options), text string) *testGateway {
	w.startGatewayWithKey("ROOT")
	w.admin = w.dialAs(func(context.Context) (string, string, error) { return "root", testPassword, nil })
	right, err := admin.ParseRight(text)
	w.check(err)
	w.check(admin.AddUser(w.Context(), w.admin, "shop", testPassword, nil, right))
	return w.startGateway(func(o *Options) {
		edit(o)
		o.Keys, err = ParseKeys("K secret shop " + testPassword)
		w.check(err)
	})
}

func TestFilterIsNotWidenedForAUserWhoMayNotManageTheGroup(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		w.bindWithTag("A")
		c := w.startGatewayWithRights(widening, "consume *").client("new").sign("K", "secret")
		c.wantRefusedFor(10*time.Second, "A || B", "may not manage the group")
	})
}

func TestFilterOfAnAssignedGroupIsNotWidened(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		w.check(w.admin.CreateGroupWith(w.Context(), testGroup, client.GroupOptions{Assigned: true}))
		w.createTopic(1)
		_, err := w.admin.Subscribe(w.Context(), testGroup, testTopic, client.SubscribeOptions{Tags: []string{"A"}})
		w.check(err)
		w.startGateway(widening).consumer("c").wantRefusedFor(10*time.Second, "A || B", "to widen the filter, run")
	})
}
