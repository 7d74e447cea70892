//go:build linux

package main

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
)

// feature describes how jobs differ from plain ones. Every interface reads the same description.
type feature struct {
	topic       client.TopicOptions
	group       client.GroupOptions
	numTopics   int    // 0 means 1
	numKeys     int    // order keys, which the jobs take in turn
	isSkewed    bool   // the jobs take the keys at random instead, and some keys much more often than others
	bodies      string // random or json; empty means -bodies
	bodyBytes   int    // 0 means -body-bytes
	numOthers   int    // messages before each job that the group's tag filter skips
	memoryLimit string // the brokers' GOMEMLIMIT
	message     func(job int, m *client.Message)
	handlers    int // 0 means 8
	action      action
}

// action is what a handler does besides recording its job. worker.py uses the same names.
type action string

const (
	sleep       action = "sleep"        // for 10 ms on average
	sleepEvenly action = "sleep-evenly" // for 10 ms
	setResult   action = "result"
	emit        action = "output"
	checkpoint  action = "checkpoint"
	book        action = "book" // and correct the booking, under unreachedBudget
	failOnce    action = "retry"
	reject      action = "reject"
	runTask     action = "task"
	runSteps    action = "steps" // a task with three steps
)

// unreachedRate is a rate per second that no worker comes near.
const unreachedRate = 10_000_000

// A broker with leastMemory, the least that it asks for, has a cache of 16 MiB. That is the size of cacheJobs bodies of
// 1 KiB, so the size x10 of a backlog has ten times as much.
const leastMemory, cacheJobs = "256MiB", 16 << 10

// keyedBacklog returns the feature in which a group with the given rules reads such a backlog. The jobs of a rare key
// lie far apart, so a group that follows keys reads all over the backlog. With eight handlers, a fair group would
// mostly wait for flushes.
func keyedBacklog(rules client.GroupOptions) feature {
	return feature{group: rules, numKeys: 10_000, isSkewed: true, bodies: "json", bodyBytes: 1024, memoryLimit: leastMemory, handlers: 64}
}

var features = map[string]feature{
	"plain":            {},
	"ordered":          {group: client.GroupOptions{Ordered: true}, numKeys: 10_000},
	"ordered-one-key":  {group: client.GroupOptions{Ordered: true}, numKeys: 1},
	"fair":             {group: client.GroupOptions{Fair: true}, numKeys: 100},
	"rated":            {group: client.GroupOptions{MaxRate: unreachedRate}},
	"plain-10ms":       {action: sleepEvenly},
	"fair-10ms":        {group: client.GroupOptions{Fair: true}, numKeys: 100, action: sleepEvenly},
	"fair-pair":        {group: client.GroupOptions{Fair: true}, numKeys: 2},
	"fair-pair-10ms":   {group: client.GroupOptions{Fair: true}, numKeys: 2, action: sleepEvenly},
	"rated-10ms":       {group: client.GroupOptions{MaxRate: unreachedRate}, action: sleepEvenly},
	"three-per-key":    {group: client.GroupOptions{MaxPerKey: 3}, numKeys: 100},
	"order-keys":       {numKeys: 10_000},
	"varying-handlers": {handlers: 64, action: sleep},
	"priorities":       {topic: client.TopicOptions{Priorities: true}, message: withPriority},
	"unique-keys":      {topic: client.TopicOptions{UniqueUntil: client.UniqueUntilEnded}, message: withUniqueKey},
	"large":            {bodyBytes: 64 << 10},
	"many-topics":      {numTopics: 200, handlers: 1},
	"results":          {action: setResult},
	"output":           {action: emit},
	"checkpoints":      {action: checkpoint},
	"bookings":         {action: book},
	"retries":          {group: client.GroupOptions{BackOff: client.BackOffNone}, action: failOnce},
	"dead":             {action: reject},
	"retrying":         {group: client.GroupOptions{BackOff: client.BackOffFixed, BackOffMin: time.Hour}, action: failOnce},
	"tasks":            {action: runTask, message: asTask},
	"steps":            {action: runSteps, message: asTask},
	"due-soon":         {message: func(job int, m *client.Message) { m.Delay = time.Millisecond + randomFor(job, 50*time.Millisecond) }},
	"delayed":          {message: func(job int, m *client.Message) { m.Delay = time.Hour + time.Duration(job)*time.Millisecond }},
	"delayed-random":   {message: dueAtRandom},
	"delayed-unique":   {message: func(job int, m *client.Message) { dueAtRandom(job, m); withUniqueKey(job, m) }},

	"json":             {bodies: "json", bodyBytes: 1024},
	"keyed-json":       {bodies: "json", bodyBytes: 1024, numKeys: 10_000},
	"small-json":       {bodies: "json", bodyBytes: 100},
	"small-keyed-json": {bodies: "json", bodyBytes: 100, numKeys: 10_000},
	"small-random":     {bodies: "random", bodyBytes: 100},
	"filtered-json":    {bodies: "json", bodyBytes: 1024, numOthers: 9},
	"backlog":          keyedBacklog(client.GroupOptions{}),
	"backlog-ordered":  keyedBacklog(client.GroupOptions{Ordered: true}),
	"backlog-fair":     keyedBacklog(client.GroupOptions{Fair: true}),
}

// path is one operation through one interface. Without an operation, a worker drains a backlog.
type path struct {
	operation, via string
	run            func(*trial)
	plain          string // the row to compare with; empty means this path's first row
	rows           []sized
}

// sized names a feature, with the usual number of jobs.
type sized struct {
	feature string
	jobs    int
}

// previousGo is the interface of a Go worker of the previous release, whatever the version of the broker and the
// sender.
const previousGo = "previous-go"

var paths = []path{
	{"", "go", workInGo, "", []sized{
		{"plain", 100_000}, {"ordered", 20_000}, {"ordered-one-key", 500}, {"fair", 10_000}, {"three-per-key", 10_000},
		{"rated", 10_000}, {"plain-10ms", 800}, {"fair-10ms", 800}, {"rated-10ms", 800},
		{"fair-pair", 2000}, {"fair-pair-10ms", 800},
		{"varying-handlers", 1000}, {"priorities", 30_000}, {"unique-keys", 30_000}, {"large", 200}, {"many-topics", 20_000},
		{"results", 20_000}, {"output", 10_000}, {"checkpoints", 1000}, {"retries", 10_000}, {"dead", 10_000},
		{"tasks", 20_000}, {"steps", 500}, {"bookings", 2000},
	}},
	{"", "go", workInGo, "", []sized{{"json", 10_000}, {"filtered-json", 2000}}},
	{"", "go", workInGo, "", []sized{{"backlog", cacheJobs}, {"backlog-ordered", cacheJobs}, {"backlog-fair", cacheJobs}}},
	{"", previousGo, workInPreviousGo, "json/go", []sized{{"json", 10_000}}},
	{"", "python", workInPython, "", []sized{
		{"plain", 3000}, {"ordered", 2000}, {"large", 200}, {"results", 1000}, {"output", 1000}, {"checkpoints", 500},
		{"retries", 500}, {"tasks", 1000}, {"steps", 200}, {"bookings", 500},
	}},
	{"", "work", workPersistently, "", []sized{
		{"plain", 5000}, {"ordered", 2000}, {"results", 3000}, {"output", 3000}, {"checkpoints", 1000}, {"retries", 2000},
	}},
	{"process-per-job", "work", workWithProcesses, "plain/work", []sized{{"plain", 100}}},
	{"", "command", popByCommand, "plain/go", []sized{{"plain", 20_000}}},
	{"", "gateway", workThroughGateway, "", []sized{{"plain", 5000}, {"ordered", 3000}}},

	{"send", "go", sendInGo, "", []sized{
		{"plain", 30_000}, {"order-keys", 30_000}, {"priorities", 30_000}, {"unique-keys", 30_000}, {"delayed-random", 30_000},
		{"large", 200}, {"many-topics", 20_000},
	}},
	{"send", "go", sendInGo, "", []sized{{"json", 10_000}, {"keyed-json", 10_000}}},
	{"send-batches", "go", sendBatchesInGo, "", []sized{{"json", 10_000}, {"keyed-json", 10_000}}},
	{"send-batches", "go", sendBatchesInGo, "", []sized{{"small-json", 30_000}, {"small-keyed-json", 30_000}, {"small-random", 30_000}}},
	{"send", "python", sendInPython, "", []sized{{"plain", 5000}, {"unique-keys", 5000}, {"delayed-random", 5000}}},
	{"send", "command", sendByCommand, "", []sized{{"plain", 10_000}, {"unique-keys", 10_000}, {"delayed-random", 10_000}}},
	{"send", "http", sendOverHTTP, "", []sized{{"plain", 2000}, {"unique-keys", 2000}, {"delayed-random", 2000}, {"large", 200}}},
	{"send-batches", "http", sendBatchesOverHTTP, "send/http", []sized{{"plain", 10_000}}},
	{"send", "gateway", sendThroughGateway, "", []sized{{"plain", 1000}, {"order-keys", 1000}, {"delayed-random", 1000}}},

	{"send-and-work", "go", sendAndWorkInGo, "", []sized{{"plain", 20_000}, {"due-soon", 20_000}}},
	{"wait", "go", waitInGo, "send-and-work/go", []sized{{"results", 2000}, {"output", 2000}}},
	{"wait", "http", waitOverHTTP, "send/http", []sized{{"results", 1000}}},

	{"cancel", "go", cancelInGo, "send/go", []sized{{"plain", 5000}, {"delayed-random", 5000}}},
	{"replace", "go", replaceInGo, "send/go", []sized{{"delayed-unique", 5000}}},
	{"recall", "command", bulk("delay", "recall", "--topic", topic, "--tag", tag), "plain/go",
		[]sized{{"delayed", 100_000}, {"delayed-random", 100_000}}},
	{"cancel", "command", bulk("message", "cancel", "--group", group, "--tag", tag), "plain/go", []sized{{"plain", 30_000}}},
	{"redrive", "command", bulk("dlq", "retry", "--group", group, "--everything"), "plain/go", []sized{{"dead", 30_000}}},
	{"drop", "command", bulk("dlq", "drop", "--group", group, "--everything"), "plain/go", []sized{{"dead", 30_000}}},
	{"list", "command", listDead, "plain/go", []sized{{"dead", 10_000}}},
	{"retry-now", "command", bulk("retry", "now", "--group", group, "--everything"), "plain/go", []sized{{"retrying", 10_000}}},
}

// rowName returns a name such as "ordered/go", "send/http" or "send-large/http".
func (p path) rowName(feature string) string {
	if p.operation != "" && feature == "plain" {
		feature = ""
	}
	return strings.Trim(p.operation+"-"+feature, "-") + "/" + p.via
}

func (p path) plainName() string { return cmp.Or(p.plain, p.rowName(p.rows[0].feature)) }

// keyOf returns the number of a job's order key. The feature must have keys.
func (f feature) keyOf(job int) int {
	if !f.isSkewed {
		return job % f.numKeys
	}
	// Of 10,000 keys, the most frequent has one job in a thousand, which an ordered group can still run in time.
	random := rand.New(rand.NewPCG(uint64(job), 2))
	return int(random.Float64() * random.Float64() * float64(f.numKeys))
}

func withPriority(job int, m *client.Message) {
	m.Priority = [...]client.Priority{client.PriorityHigh, client.PriorityNormal, client.PriorityLow}[job%3]
}

func withUniqueKey(job int, m *client.Message) { m.UniqueKey = "order-" + strconv.Itoa(job) }

func dueAtRandom(job int, m *client.Message) { m.Delay = time.Hour + randomFor(job, 24*time.Hour) }

func asTask(_ int, m *client.Message) { m.Body = fmt.Appendf(nil, `{"body":%q}`, m.Body) }

// randomFor returns a time below limit, which is the same for a job in every trial.
func randomFor(job int, limit time.Duration) time.Duration {
	return time.Duration(rand.NewPCG(uint64(job), 1).Uint64() % uint64(limit))
}
