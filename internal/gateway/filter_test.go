package gateway

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

func filtered(expression string) *wire.ReceiveRequest {
	r := pushRequest(time.Second)
	r.Filter = &wire.Filter{Language: wire.Filter_TAGS, Expression: expression}
	return r
}

func TestConsumerWithOtherTagsIsRefusedAndSkipsNothing(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.check(w.admin.CreateTopic(w.Context(), testTopic, 1))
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
			"A":                   "from now on, " + command + "--tag A",
			"A || B":              "from now on, " + command + "--tag A,B",
		} {
			result, _ := c.tryReceive(filtered(expression))
			w.wantStatus(result, wire.Code_BAD_FILTER, want)
		}

		_, err := w.admin.SetFilter(w.Context(), testGroup, testTopic, client.FilterOptions{Tags: []string{"A", "B", "C"}})
		w.check(err)
		result, _ := old.tryReceive(filtered("A || C"))
		w.wantStatus(result, wire.Code_BAD_FILTER, "omits tags")
		w.wantBodies(c.receiveAll(filtered("A || B || C")), "B", "A")

		changes := 0
		for action, err := range w.admin.Actions(w.Context(), client.ActionFilter{}) {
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
		g.mu.Lock()
		defer g.mu.Unlock()
		if n := strings.Count(g.lines.String(), "refused a consumer"); n != 3 {
			w.Errorf("the log has %d refusals, want 3:\n%s", n, &g.lines)
		}
	})
}
