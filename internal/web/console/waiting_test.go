package console

import (
	"errors"
	"net/http"
	"net/url"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
	"github.com/leasemq/leasemq/protocol"
)

type waitingAnswer struct {
	List        struct{ Rows []struct{ ID string } }
	Ready       string
	Hidden      []string
	LeaderIsOld bool `json:"leader_is_old"`
}

// blockJobs adds the group and the topic "stock", in which n jobs wait behind a leased one.
func blockJobs(t *testing.T, w *consoletest.Work, n int) {
	t.Helper()
	ctx, jobs := t.Context(), make([]*client.Message, 1+n)
	for i := range jobs {
		jobs[i] = &client.Message{OrderKey: "shelf"}
	}
	topicErr := w.Client.CreateTopicWith(ctx, "stock", client.TopicOptions{Queues: 1})
	groupErr := w.Client.CreateGroupWith(ctx, "stock", client.GroupOptions{Ordered: true})
	_, sendErr := w.Client.Producer(client.ProducerOptions{}).SendBatch(ctx, "stock", jobs)
	s, err := w.Client.Register(ctx, "stock", client.RegisterOptions{})
	if err := errors.Join(topicErr, groupErr, sendErr, err); err != nil {
		t.Fatal(err)
	}
	batch, err := s.Pop(ctx, client.PopOptions{Topic: "stock", Max: len(jobs), Await: consoletest.Patience})
	if err != nil || len(batch.Deliveries) != 1 {
		t.Fatalf("%+v, %v", batch, err)
	}
}

func TestBlockedJobsNameTheTopicsThatTheUserMayNotRead(t *testing.T) {
	w := startWork(t)
	blockJobs(t, w, 2)
	w.AddUsers()
	right, err := admin.ParseRight("look group:stock")
	if err := errors.Join(err, admin.SetRights(t.Context(), w.Client, "guest", right)); err != nil {
		t.Fatal(err)
	}
	blockedFor := func(user, password string) (a waitingAnswer) {
		v := newVisitor(w)
		v.logIn(user, password, http.StatusOK)
		r, err := v.Get(w.URL + "/api/blocked-jobs?group=stock")
		w.Read(r, err, http.StatusOK, &a)
		return a
	}
	if a := blockedFor("guest", "gu3st"); len(a.List.Rows) != 0 || !slices.Equal(a.Hidden, []string{"stock"}) {
		t.Errorf("a user without the right to the topic gets %+v", a)
	}
	if a := blockedFor("ada", "s3cret"); len(a.List.Rows) != 2 || len(a.Hidden) != 0 || a.LeaderIsOld {
		t.Errorf("a user with all rights gets %+v", a)
	}
}

func TestListsSayWhatAnOldLeaderCannotList(t *testing.T) {
	w := startWork(t)
	blockJobs(t, w, 2)
	w.Act("retry", url.Values{"group": {"cards"}, "id": {w.Failed[0].String()}}, http.StatusOK, nil)
	w.Unknown = protocol.OpListWaiting
	unreached := w.Sent[len(w.Sent)-1].String()
	for _, filter := range []string{"", "key:order"} {
		var a waitingAnswer
		w.Ask("ready", url.Values{"group": {"cards"}, "q": {filter}}, &a)
		if a.Ready != "2" || len(a.List.Rows) != 1 || a.List.Rows[0].ID != unreached || !a.LeaderIsOld {
			t.Errorf("with the filter %q, the ready jobs are %+v", filter, a)
		}
	}
	var a waitingAnswer
	w.Ask("blocked-jobs", url.Values{"group": {"stock"}}, &a)
	if len(a.List.Rows) != 0 || !a.LeaderIsOld {
		t.Errorf("the blocked jobs are %+v", a)
	}
}

func TestChangingASettingNeedsTheRightToManageTheGroup(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	q := url.Values{"group": {"cards"}, "rule": {"max-rate"}, "max-rate": {"20/m"}}
	guest, ada := newVisitor(w), newVisitor(w)
	guest.logIn("guest", "gu3st", http.StatusOK)
	ada.logIn("ada", "s3cret", http.StatusOK)
	for _, action := range []string{"set-rule", "hand-back"} {
		guest.post(action, q, http.StatusForbidden)
		ada.post(action, q, http.StatusOK)
	}
}
