package httpserver

import (
	"net/http"
	"slices"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasemq/leasemq/broker"
)

var (
	taskAttempts = desc("leasemq_task_attempts_total",
		"Attempts by how they ended: done, failed, expired, lost or postponed.", "group", "topic", "task", "outcome")
	taskDied = desc("leasemq_task_dead_letters_total", "Jobs that became dead letters.", "group", "topic", "task")
	taskRun  = desc("leasemq_task_run_seconds", "Time from the delivery of a job to its ack.", "group", "topic", "task")
	taskWait = desc("leasemq_task_wait_seconds",
		"Time from when a job was sent or due to its first delivery. Large pops are sampled.", "group", "topic", "task")
	taskAttempt = desc("leasemq_task_attempt_seconds",
		"Time from the delivery of a job to the end of the attempt, also a failed one. Postponements are left out.", "group", "topic", "task")
	taskLeased   = desc("leasemq_task_messages_leased", "Leased jobs.", "group", "topic", "task")
	taskWorkers  = desc("leasemq_task_workers", "Live sessions that have declared the task.", "group", "topic", "task")
	taskUnwanted = desc("leasemq_task_without_worker",
		"1 while jobs wait because the group has no running worker with their tag. Otherwise the series is absent.", "group", "topic", "task")
)

// tasksCollector exports the measurements of tasks. The broker limits their number, and only workers can add one.
type tasksCollector []broker.TaskMeasures

func (c tasksCollector) Describe(chan<- *prometheus.Desc) {}

func (c tasksCollector) Collect(ch chan<- prometheus.Metric) {
	for i := range c {
		x := &c[i]
		if !utf8.ValidString(x.Task) { // no label can have this name
			continue
		}
		for outcome, n := range map[string]uint64{
			"done": x.Done, "failed": x.Failed, "expired": x.Expired, "lost": x.Lost, "postponed": x.Postponed,
		} {
			ch <- counter(taskAttempts, n, x.Group, x.Topic, x.Task, outcome)
		}
		ch <- counter(taskDied, x.Died, x.Group, x.Topic, x.Task)
		ch <- histogram(taskRun, &x.Run, msPerSecond, x.Group, x.Topic, x.Task)
		ch <- histogram(taskAttempt, &x.Attempt, msPerSecond, x.Group, x.Topic, x.Task)
		ch <- histogram(taskWait, &x.Wait, msPerSecond, x.Group, x.Topic, x.Task)
		ch <- gauge(taskLeased, float64(x.Leased), x.Group, x.Topic, x.Task)
		if x.Task != "" {
			ch <- gauge(taskWorkers, float64(x.Workers), x.Group, x.Topic, x.Task)
		}
	}
}

// unwantedCollector exports the tags whose jobs wait for a worker.
type unwantedCollector []broker.UnwantedTag

func (c unwantedCollector) Describe(chan<- *prometheus.Desc) {}

func (c unwantedCollector) Collect(ch chan<- prometheus.Metric) {
	for _, x := range c {
		if utf8.ValidString(x.Tag) {
			ch <- gauge(taskUnwanted, 1, x.Group, x.Topic, x.Tag)
		}
	}
}

// taskMetrics serves /metrics/tasks: the metrics of the tasks of the groups and topics that match the query.
func (s *Server) taskMetrics(w http.ResponseWriter, r *http.Request) {
	groups, topics, err := readPatterns(r.URL.RawQuery)
	if err != nil {
		writeText(w, http.StatusBadRequest, err.Error())
		return
	}
	var tasks tasksCollector
	var unwanted unwantedCollector
	asked := s.withBroker(func(b Broker) {
		if engine, ok := b.(interface {
			MeasureTasks(match func(group string) bool) []broker.TaskMeasures
			UnwantedTags(match func(group string) bool) []broker.UnwantedTag
		}); ok {
			tasks, unwanted = engine.MeasureTasks(groups.match), engine.UnwantedTags(groups.match)
		}
	})
	if !asked {
		s.writeCondition(w, r, http.StatusServiceUnavailable, s.condition())
		return
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(slices.DeleteFunc(tasks, func(x broker.TaskMeasures) bool { return topics != nil && !topics.match(x.Topic) }))
	registry.MustRegister(slices.DeleteFunc(unwanted, func(x broker.UnwantedTag) bool { return topics != nil && !topics.match(x.Topic) }))
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(w, r)
}
