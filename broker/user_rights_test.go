package broker

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// TestSessionsBelongToUsers: nobody else can use one, whatever he may do, and nobody can use that of a user who is
// gone.
func TestSessionsBelongToUsers(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("shop", "consume group:*", "consume topic:*")
	root.sendBodies("jobs", "x", "y")
	r.commit()
	shop := r.as("shop")
	var session protocol.RegisterAnswer
	root.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g"}, nil)
	shop.ok(protocol.OpRegister, 0, &protocol.RegisterRequest{Group: "g", ConsumerID: "a"}, &session)
	p := shop.pop(popRequest(session.Session, "jobs", 1))
	receipt := p.Rows[0].Receipt
	want := protocol.NotAllowed
	stolen := func(when string) {
		t.Helper()
		for code, body := range map[protocol.Opcode]protocol.Body{
			protocol.OpHeartbeat:       &protocol.HeartbeatRequest{Session: session.Session},
			protocol.OpUnregister:      &protocol.UnregisterRequest{Session: session.Session},
			protocol.OpPop:             popRequest(session.Session, "jobs", 1),
			protocol.OpAck:             &protocol.AckRequest{Session: session.Session, Entries: []protocol.AckEntry{{Receipt: receipt}}},
			protocol.OpChangeInvisible: &protocol.ChangeInvisibleRequest{Session: session.Session, Entries: []protocol.ChangeEntry{{Receipt: receipt, Ordinal: 1}}},
			protocol.OpCheckpoint:      &protocol.CheckpointRequest{Session: session.Session, Receipt: receipt},
			protocol.OpFail:            failRequest(session.Session, receipt, "error", "traceback"),
			protocol.OpFinish:          &protocol.FinishRequest{Session: session.Session, Entries: []protocol.FinishEntry{{Receipt: receipt}}},
			protocol.OpOutput:          &protocol.OutputRequest{Session: session.Session, Entries: []protocol.OutputEntry{{Receipt: receipt}}},
			protocol.OpReportStalled:   &protocol.ReportStalledRequest{Session: session.Session},
			protocol.OpReportRunning:   &protocol.ReportRunningRequest{Session: session.Session, Receipt: receipt},
			protocol.OpBook:            &protocol.BookRequest{Session: session.Session, Units: 1, Receipt: receipt},
			protocol.OpHoldKey:         &protocol.HoldKeyRequest{Session: session.Session, Topic: "jobs"},
			protocol.OpDeclareTasks:    &protocol.DeclareTasksRequest{Session: session.Session, Topic: "orders"},
			protocol.OpDeclare:         &protocol.DeclareRequest{Session: session.Session, Group: "g", Topic: "jobs"},
			protocol.OpProgress:        &protocol.ProgressRequest{Session: session.Session, Notes: make([]protocol.ProgressNote, 1)},
		} {
			if !code.OfSession() {
				t.Errorf("%s is not of a session", code)
			}
			if got, _ := root.refusal(code, body); got != want {
				t.Errorf("%s: %s of another user's session: %s", when, code, got)
			}
		}
	}
	stolen("at once")
	r.restart()
	root = r.as("root")
	stolen("after a restart")
	if err := r.e.Close(); err != nil { // with a snapshot
		t.Fatal(err)
	}
	r.open()
	root, shop = r.as("root"), r.as("shop")
	stolen("from a snapshot")
	if res := shop.ack(session.Session, receipt)[0]; res.Status != protocol.OK {
		t.Errorf("its own: %+v", res)
	}
	root.ok(protocol.OpDeleteUser, 0, &protocol.NameRequest{Name: "shop"}, nil)
	if got, _ := shop.refusal(protocol.OpHeartbeat, &protocol.HeartbeatRequest{Session: session.Session}); got != protocol.LoginRequired {
		t.Errorf("a user who is gone: %s", got)
	}
	root.addUser("shop", "consume group:*", "consume topic:*")
	shop = r.as("shop")
	want = protocol.SessionFenced // deleting the user has ended the session
	stolen("a new user of the name")
	if got, _ := shop.refusal(protocol.OpHeartbeat, &protocol.HeartbeatRequest{Session: session.Session}); got != want {
		t.Errorf("a new user of the name has the session: %s", got)
	}
}

// TestRightsOfEveryRequest: each request does what a right allows, and nothing without it.
func TestRightsOfEveryRequest(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("none")
	payload := encoded(t, "x")
	nonce := [protocol.NonceBytes]byte{1}
	requests := map[protocol.Opcode]struct {
		body  protocol.Body
		right string
	}{
		protocol.OpSend:          {&protocol.SendRequest{Topic: "orders", Queue: protocol.AnyQueue, Messages: [][]byte{payload}}, "send topic:orders"},
		protocol.OpRegister:      {&protocol.RegisterRequest{Group: "billing", ConsumerID: "a", Nonce: nonce}, "consume group:billing"},
		protocol.OpRecall:        {&protocol.RecallRequest{Topic: "orders", Entries: make([]protocol.DelayRef, 1)}, "send topic:orders"},
		protocol.OpReschedule:    {&protocol.RescheduleRequest{Topic: "orders", Entries: make([]protocol.RescheduleEntry, 1)}, "send topic:orders"},
		protocol.OpShowKeyQueues: {&protocol.NameRequest{Name: "orders"}, "send topic:orders"},
		protocol.OpListDelayed:   {&protocol.ListDelayedRequest{Topic: "orders", Max: 1}, "look topic:orders"},
		protocol.OpFindDelayed:   {&protocol.FindDelayedRequest{Page: protocol.ListDelayedRequest{Topic: "orders", Max: 1}}, "look topic:orders"},
		protocol.OpPeekDelayed:   {&protocol.PeekDelayedRequest{Topic: "orders"}, "look topic:orders"},
		protocol.OpPeek:          {&protocol.PeekRequest{Topic: "orders", Max: 1}, "look topic:orders"},
		protocol.OpFindMessage:   {&protocol.FindMessageRequest{Topic: "orders", UniqueKey: []byte("k")}, "look topic:orders"},
		protocol.OpWait:          {&protocol.WaitRequest{Topic: "orders", UniqueKey: []byte("k")}, "look topic:orders"},
		protocol.OpCancel:        {&protocol.CancelRequest{Topic: "orders", UniqueKey: []byte("k")}, "cancel topic:orders"},
		protocol.OpSignal:        {&protocol.SignalRequest{Topic: "orders", UniqueKey: []byte("k"), Name: "ok"}, "signal topic:orders"},
		protocol.OpShowAttempts:  {&protocol.ShowAttemptsRequest{Group: "billing", Topic: "orders"}, "look group:billing"},
		protocol.OpListDead:      {&protocol.ListDeadRequest{Group: "billing", Max: 1}, "look group:billing"},
		protocol.OpListWaiting:   {&protocol.ListWaitingRequest{Page: protocol.ListDeadRequest{Group: "billing", Max: 1}}, "look group:billing"},
		protocol.OpListOpen:      {&protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Group: "billing", Max: 1}}, "look group:billing"},
		protocol.OpChangeOpen: {&protocol.ChangeOpenRequest{Change: protocol.RetryNow, Messages: protocol.DeadRequest{
			Group: "billing", Topic: "orders", Entries: make([]protocol.DeadRef, 1),
		}}, "manage group:billing"},
		protocol.OpResumeJob:       {&protocol.ResumeJobRequest{Group: "billing", Topic: "orders"}, "manage group:billing"},
		protocol.OpRetryDead:       {&protocol.DeadRequest{Group: "billing", Topic: "orders", Entries: make([]protocol.DeadRef, 1)}, "manage group:billing"},
		protocol.OpDropDead:        {&protocol.DeadRequest{Group: "billing", Topic: "orders", Entries: make([]protocol.DeadRef, 1)}, "manage group:billing"},
		protocol.OpListLeases:      {&protocol.ListLeasesRequest{Group: "billing", Max: 1}, "look group:billing"},
		protocol.OpChangeLease:     {&protocol.ChangeLeaseRequest{Group: "billing", Topic: "orders"}, "manage group:billing"},
		protocol.OpListSessions:    {&protocol.ListSessionsRequest{Group: "billing", Max: 1}, "look group:billing"},
		protocol.OpFenceSession:    {&protocol.FenceSessionRequest{Group: "billing", Session: 1}, "manage group:billing"},
		protocol.OpCreateTopic:     {&protocol.CreateTopicRequest{Name: "orders", Queues: 1}, "manage topic:orders"},
		protocol.OpUpdateTopic:     {&protocol.UpdateTopicRequest{Name: "orders", Queues: 8}, "manage topic:orders"},
		protocol.OpPutTopic:        {&protocol.PutTopicRequest{Name: "orders", Queues: 8}, "manage topic:orders"},
		protocol.OpPutUniqueRules:  {&protocol.PutUniqueRulesRequest{Topic: "orders"}, "manage topic:orders"},
		protocol.OpListUniqueRules: {&protocol.NameRequest{Name: "orders"}, "look topic:orders"},
		protocol.OpDeleteTopic:     {&protocol.NameRequest{Name: "orders"}, "manage topic:orders"},
		protocol.OpNoteBroadcast:   {&protocol.NameRequest{Name: "orders"}, "consume topic:orders"},
		protocol.OpPurgeTopic:      {&protocol.NameRequest{Name: "orders"}, "manage topic:orders"},
		protocol.OpCreateGroup:     {&protocol.GroupRequest{Name: "billing"}, "manage group:billing"},
		protocol.OpUpdateGroup:     {&protocol.GroupRequest{Name: "billing"}, "manage group:billing"},
		protocol.OpDeleteGroup:     {&protocol.NameRequest{Name: "billing"}, "manage group:billing"},
		protocol.OpShowRules:       {&protocol.NameRequest{Name: "billing"}, "look group:billing"},
		protocol.OpShowGroup:       {&protocol.NameRequest{Name: "billing"}, "look group:billing"},
		protocol.OpMeasureGroup:    {&protocol.NameRequest{Name: "billing"}, "look group:billing"},
		protocol.OpShowDemand:      {&protocol.NameRequest{Name: "billing"}, "look group:billing"},
		protocol.OpListTasks:       {&protocol.ListTasksRequest{Group: "billing"}, "look group:billing"},
		protocol.OpShowTimeline:    {&protocol.ShowTimelineRequest{MaxPoints: 1, Groups: []string{"billing"}}, "look group:billing"},
		protocol.OpResetGroup:      {&protocol.ResetGroupRequest{Group: "billing", Topic: "orders"}, "manage group:billing"},
		protocol.OpSetFilter:       {&protocol.SetFilterRequest{Group: "billing", Topic: "orders"}, "manage group:billing"},
		protocol.OpSubscribe:       {&protocol.SubscribeRequest{Group: "billing", Topic: "orders"}, "manage group:billing"},
		protocol.OpListBlockedKeys: {&protocol.ListBlockedKeysRequest{Max: 1, Group: "billing"}, "look group:billing"},
		protocol.OpListKeys:        {&protocol.NameRequest{Name: "billing"}, "look group:billing"},
		protocol.OpPutRules:        {&protocol.PutRulesRequest{Name: "billing"}, "manage group:billing"},
		protocol.OpKeepFilter:      {&protocol.KeepFilterRequest{Group: "billing", Topic: "orders"}, "manage group:billing"},
		protocol.OpHandBack:        {&protocol.HandBackRequest{Subject: protocol.SubjectRules, Group: "billing"}, "manage group:billing"},
		protocol.OpShowSources:     {&protocol.NameRequest{Name: "billing"}, "look group:billing"},
		protocol.OpStateRules:      {&protocol.GroupRequest{Name: "billing"}, "consume group:billing"},
		protocol.OpCorrectBooking:  {&protocol.CorrectBookingRequest{Group: "billing"}, "consume group:billing"},
		protocol.OpChangeLimits:    {&protocol.ChangeLimitsRequest{PauseMs: protocol.EndPause, Group: "billing", Key: "a"}, "manage group:billing"},
		protocol.OpSetKeyLimit:     {&protocol.SetKeyLimitRequest{Running: 1, PerSecond: 1, Group: "billing", Key: "a"}, "manage group:billing"},
		protocol.OpQueryOffset:     {&protocol.QueryOffsetRequest{Group: "billing", Topic: "orders"}, "look group:billing"},
		protocol.OpListActions:     {&protocol.ListActionsRequest{Max: 1}, "look *"},
		protocol.OpPutUser:         {&protocol.PutUserRequest{SetRights: true, Name: "none"}, "manage *"},
		protocol.OpDeleteUser:      {&protocol.NameRequest{Name: "nobody"}, "manage *"},
		protocol.OpListUsers:       {nil, "manage *"},
		protocol.OpPrepareStop:     {&protocol.PrepareStopRequest{}, "manage *"},
		protocol.OpChangeCluster:   {&protocol.ChangeClusterRequest{Change: protocol.TransferLead}, "manage *"},
		protocol.OpSetShards:       {&protocol.SetShardsRequest{DryRun: true, Name: "a", Names: []string{"a"}}, "manage *"},
		protocol.OpBeginBackup:     {&protocol.BeginBackupRequest{}, "follow *"},
		protocol.OpFollowLog:       {&protocol.FollowLogRequest{}, "follow *"},
		protocol.OpReadLog:         {&protocol.ReadLogRequest{Length: 1}, "follow *"},
		protocol.OpMove:            {&protocol.MoveRequest{Cancel: true}, "manage *"},
		protocol.OpForgetSite:      {&protocol.ForgetSiteRequest{Addr: "main:7651"}, "manage *"},
		protocol.OpReadBackup:      {&protocol.ReadBackupRequest{Length: 1}, "follow *"},
		protocol.OpEndBackup:       {&protocol.EndBackupRequest{}, "follow *"},

		protocol.OpPutSchedule:   {everySecond(t, "s", "orders"), "manage topic:orders"},
		protocol.OpListSchedules: {&protocol.ListSchedulesRequest{Topic: "orders"}, "look topic:orders"},
	}
	// They need no right. Lists leave out what may not be seen: TestListsOfUsers.
	free := map[protocol.Opcode]bool{
		protocol.OpHello: true, protocol.OpLogin: true, protocol.OpStats: true, protocol.OpListHidden: true,
		protocol.OpListFailures: true, protocol.OpListMembers: true, protocol.OpEndWait: true, protocol.OpShowOutbox: true, protocol.OpShowRights: true,
		protocol.OpDeleteSchedule: true, // its right depends on the schedule: see TestRightsOfSchedules
		protocol.OpChangeSchedule: true,
		protocol.OpRetireSite:     true, // it needs a proof: see TestOnlyANewerSiteWithTheSameKeyStopsABroker in package standby
		protocol.OpCompareSites:   true,
		protocol.OpShowShards:     true,
		protocol.OpListSteps:      true, // it needs two rights: see TestAResultThatItsReaderMayNotSeeIsHiddenAndStopsTheParent
		protocol.OpListRunning:    true, // see TestRunningStepsNeedTheRightsToLookAtTheGroupAndTheTopic
		protocol.OpListTopics:     true, protocol.OpListTopicRules: true, protocol.OpListGroups: true, protocol.OpListStalled: true, protocol.OpListBacklog: true,
	}
	root.addUser("one")
	one := r.as("one")
	try := func(right string, code protocol.Opcode, body protocol.Body) (protocol.Status, protocol.ErrorBody) {
		root.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{SetRights: true, Name: "one", Rights: rightsOf(t, right)}, nil)
		if body == nil {
			return one.refusal(code, nil)
		}
		return one.refusal(code, body)
	}
	for _, code := range protocol.Opcodes() {
		x, tested := requests[code]
		if served := r.e.served(code); !served || free[code] || code.OfSession() {
			if tested {
				t.Errorf("%s needs no right", code)
			}
			continue
		}
		if !tested {
			t.Errorf("%s needs a right, and a row here", code)
			continue
		}
		if got, _ := try(x.right, code, x.body); got == protocol.NotAllowed || got == protocol.LoginRequired {
			t.Errorf("%s with %q: %s", code, x.right, got)
		}
		verb, names, _ := strings.Cut(x.right, " ")
		for _, other := range []string{
			"send topic:other", "send *", "consume topic:other", "look topic:order", "manage topic:other", "manage group:other", "look group:bill?",
		} {
			if action, _, _ := strings.Cut(other, " "); action == verb && strings.HasSuffix(other, "*") || action == "consume" && verb == "look" && names == "*" {
				continue
			}
			got, why := try(other, code, x.body)
			if got != protocol.NotAllowed || !strings.Contains(why.Message, fmt.Sprintf("%q", x.right)) {
				t.Errorf("%s with %q: %s, %s", code, other, got, why.Message)
			}
		}
	}
}

// TestListsOfUsers leave out what the user may not see. What may not be made is not made by its first use.
func TestListsOfUsers(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("shop", "send topic:shop.*", "look topic:shop.*", "consume group:shop")
	sent := root.sendBodies("shop.orders", "x")[0]
	hidden := root.sendBodies("bank", "y")[0]
	r.commit()
	for _, group := range []string{"shop", "bank"} {
		for _, topic := range []string{"shop.orders", "bank"} {
			root.pop(popRequest(root.register(group, "a"+topic).Session, topic, 1))
		}
	}
	shop := r.as("shop")
	var topics protocol.ListTopicsAnswer
	shop.ok(protocol.OpListTopics, 0, nil, &topics)
	if len(topics.Topics) != 1 || topics.Topics[0].Name != "shop.orders" {
		t.Errorf("%+v", topics)
	}
	root.limit("shop.orders", 60_000, 0)
	root.limit("bank", 60_000, 0)
	var limits protocol.ListTopicRulesAnswer
	shop.ok(protocol.OpListTopicRules, 0, nil, &limits)
	if len(limits.Rules) != 1 || limits.Rules[0].Topic != topics.Topics[0].ID {
		t.Errorf("%+v", limits)
	}
	var groups protocol.ListGroupsAnswer
	shop.ok(protocol.OpListGroups, 0, nil, &groups)
	if len(groups.Groups) != 1 || groups.Groups[0].Name != "shop" || groups.Groups[0].Leased != 2 {
		t.Errorf("%+v", groups)
	}
	rows, _ := shop.listBacklog("", "")
	for name := range rows {
		if name[1] != "shop" {
			t.Errorf("%q is in the backlog", name)
		}
	}
	var found protocol.FindMessageAnswer
	shop.ok(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: sent.MessageID}, &found)
	if found.Topic != "shop.orders" || len(found.Groups) != 1 || found.Groups[0].Group != "shop" {
		t.Errorf("%+v", found)
	}
	found = protocol.FindMessageAnswer{}
	shop.ok(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: hidden.MessageID}, &found)
	if found.State != protocol.MessageUnknown || found.Topic != "" {
		t.Errorf("a message that may not be seen: %+v", found)
	}
	req := protocol.SendRequest{Topic: "shop.new", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "x")}}
	if got := shop.call(protocol.OpSend, protocol.FlagCreate, &req).Status; got != protocol.TopicNotFound {
		t.Errorf("a topic by its first message: %s", got)
	}
}

func TestARightToAGroupEndsForItsSessions(t *testing.T) {
	r := newRig(t, nil)
	c, _ := r.keyed(protocol.GroupRules{})
	c.addUser("root")
	root := r.as("root")
	root.addUser("w", "consume topic:jobs", "consume group:g")
	w := r.as("w")
	s := w.register("g", "w").Session
	root.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{Name: "w", SetRights: true, Rights: rightsOf(t, "consume topic:jobs", "consume group:other")}, nil)
	root.sendBodies("jobs", "x")
	if a := w.call(protocol.OpPop, 0, popRequest(s, "jobs", 1)); a.Status != protocol.NotAllowed {
		t.Errorf("a pop in a group without the right: %s", a.Status)
	}
}

func TestRightToAGroupRevealsNoMessageContent(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("u", "consume topic:a", "manage group:both")
	session := root.limited("both", protocol.GroupRules{MaxPerKey: 1})
	for topic, text := range map[string]string{"a": "public", "b": "secret"} {
		root.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: 1}, nil)
		for i := range 3 { // a dead letter, a lease, and a blocked message
			root.send(topic, codec.Message{Key: text, OrderKey: text, UniqueKey: fmt.Sprint(i), Body: []byte(text)})
		}
		r.commit()
		p := root.pop(popRequest(session, topic, 1))
		root.change(session, protocol.ChangeEntry{
			Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseReject, Reason: text, Checkpoint: []byte(text),
		})
		root.pop(popRequest(session, topic, 1))
		root.pop(popRequest(session, topic, 1))
	}
	u := r.as("u")
	for _, x := range []struct {
		code protocol.Opcode
		body protocol.Body
		want protocol.Status
	}{
		{protocol.OpListDead, &protocol.ListDeadRequest{Group: "both", Max: 10}, protocol.OK},
		{protocol.OpListDead, &protocol.ListDeadRequest{Group: "both", Max: 10, Bodies: true}, protocol.OK},
		{protocol.OpListDead, &protocol.ListDeadRequest{Group: "both", Topic: "b", Max: 10, Bodies: true}, protocol.NotAllowed},
		{protocol.OpShowAttempts, &protocol.ShowAttemptsRequest{Group: "both", Topic: "a"}, protocol.OK},
		{protocol.OpShowAttempts, &protocol.ShowAttemptsRequest{Group: "both", Topic: "b"}, protocol.NotAllowed},
		{protocol.OpListLeases, &protocol.ListLeasesRequest{Group: "both", Max: 10}, protocol.OK},
		{protocol.OpListKeys, &protocol.NameRequest{Name: "both"}, protocol.OK},
		{protocol.OpCancel, &protocol.CancelRequest{Group: "both", Topic: "b", UniqueKey: []byte("2")}, protocol.NotAllowed},
	} {
		a := u.call(x.code, 0, x.body)
		seesOwnTopic := bytes.Contains(a.body, []byte("public"))
		if a.Status != x.want || bytes.Contains(a.body, []byte("secret")) || seesOwnTopic != (x.want == protocol.OK) {
			t.Errorf("%s %+v: %s, %q", x.code, x.body, a.Status, a.body)
		}
	}
	if rows := u.dead(protocol.ListDeadRequest{Group: "both"}); len(rows) != 2 {
		t.Errorf("%d dead letters are listed, want both", len(rows))
	}
}

func TestTopicWithOnlyHiddenGroupsKeepsItsNumbers(t *testing.T) {
	r, root := rigWithWorker(t)
	root.addUser("owner", "manage topic:jobs")
	sent := root.sendBodies("jobs", "x")[0]
	root.send("jobs", codec.Message{Delayed: true, DeliverAt: uint64(time.Hour.Milliseconds())})
	root.sendBodies("other", "y")
	session := root.register("g", "a").Session
	root.pop(popRequest(session, "jobs", 1))
	root.pop(popRequest(session, "other", 1))

	owner := r.as("owner")
	rows, _ := owner.listBacklog("", "")
	if row := rows[[2]string{"jobs", ""}]; len(rows) != 1 || row.Delayed != 1 || row.Sent != 1 {
		t.Errorf("backlog: %+v", rows)
	}
	for c, want := range map[*conn][]protocol.HiddenGroups{owner: {{Groups: 1, Topic: "jobs"}}, r.as("w"): nil, root: nil} {
		var a protocol.ListHiddenAnswer
		if c.ok(protocol.OpListHidden, 0, nil, &a); !slices.Equal(a.Topics, want) {
			t.Errorf("hidden groups: %+v, want %+v", a.Topics, want)
		}
	}
	root.setRights("owner", "manage topic:*")
	var cancelled protocol.CancelAnswer
	owner.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: sent.MessageID}, &cancelled)
	if g := cancelled.Groups; len(g) != 1 || g[0].Group == "g" || !g[0].Cancelled {
		t.Errorf("cancelled in %+v", g)
	}
}

func TestListsHaveTagsOnlyWithTheFeatureAndTheRight(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("u", "look topic:public", "manage group:g")
	root.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: slowRetries}, nil)
	s := root.register("g", "a").Session
	root.send("hidden", codec.Message{Tag: "secret", Key: "k"})
	r.commit()
	root.failOnce(s, "hidden", "busy")
	old := r.dial()
	old.hello(protocol.Features &^ protocol.FeatureListedTags)
	old.login("root", "root")

	for c, want := range map[*conn][]string{root: {"secret"}, r.as("u"): {""}, old: nil} {
		var a protocol.ListOpenAnswer
		c.ok(protocol.OpListOpen, 0, &protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Group: "g", Max: 10}}, &a)
		if len(a.Rows) != 1 || !slices.Equal(a.Tags, want) {
			t.Errorf("%d rows with the tags %q, want %q", len(a.Rows), a.Tags, want)
		}
	}
}

// TestActionsOfUsers: the log says who was logged in, and what was done to users, without their secrets.
func TestActionsOfUsers(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.dialled()
	c.addUser("root")
	root := r.as("root")
	root.addUser("till", "send topic:orders*", "look *")
	root.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{SetRights: true, Name: "till"}, nil)
	r.as("till").ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{SetSecret: true, Name: "till", Secret: secretOf(t, "other")}, nil)
	root.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "till", Queues: 1}, nil)
	root.ok(protocol.OpDeleteUser, 0, &protocol.NameRequest{Name: "till"}, nil)

	var a protocol.ListActionsAnswer
	root.ok(protocol.OpListActions, 0, &protocol.ListActionsRequest{Max: 100}, &a)
	var got []string
	for i := range a.Rows {
		x := &a.Rows[i]
		got = append(got, x.User+": "+x.Action+" "+x.Details+" topic="+x.Topic)
	}
	slices.Sort(got) // all have the same time
	want := []string{
		": user add root topic=",
		`root: topic create --queues 1 topic=till`,
		`root: user add till --allow "send topic:orders*" --allow "look *" topic=`,
		"root: user delete till topic=",
		"root: user update till --allow-nothing topic=",
		"till: user passwd till topic=",
	}
	if !slices.Equal(got, want) {
		t.Errorf("%q\nwant %q", got, want)
	}
}
