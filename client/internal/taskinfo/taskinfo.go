// Package taskinfo has the parts of a task.Task and a task.Mux that the packages step and tasktest read.
//
// Those two types embed the structs of this package. The structs export no field or method, so they add nothing to the API.
package taskinfo

import (
	"reflect"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/work/declare"
)

// Priority is the value of the option task.Priority.
type Priority client.Priority

// Set gives m the priority.
func (p Priority) Set(m *client.Message) { m.Priority = client.Priority(p) }

// isPriority recognizes the option by its code, because the normal priority leaves no trace in a message.
func isPriority[O ~func(*client.Message)](option O) bool {
	return reflect.ValueOf(option).Pointer() == reflect.ValueOf(Priority(0).Set).Pointer()
}

// OrderKey is the value of the option task.OrderKey.
type OrderKey string

// Set gives m the order key.
func (k OrderKey) Set(m *client.Message) { m.OrderKey = string(k) }

// isOrderKey is like isPriority, because the empty key leaves no trace either.
func isOrderKey[O ~func(*client.Message)](option O) bool {
	return reflect.ValueOf(option).Pointer() == reflect.ValueOf(OrderKey("").Set).Pointer()
}

// Task is embedded in a task.Task.
type Task struct{ statesPriority, statesOrderKey bool }

func (t *Task) info() *Task { return t }

// NoteDefault records that an option applies to all jobs of a task.
func NoteDefault(t *Task, option func(*client.Message)) {
	t.statesPriority = t.statesPriority || isPriority(option)
	t.statesOrderKey = t.statesOrderKey || isOrderKey(option)
}

// StatesPriority reports whether a task or one of the options sets a priority, even the normal one.
func StatesPriority[O ~func(*client.Message)](task interface{ info() *Task }, options []O) bool {
	return task.info().statesPriority || slices.ContainsFunc(options, isPriority)
}

// StatesOrderKey reports whether a task or one of the options sets an order key, even the empty one.
func StatesOrderKey[O ~func(*client.Message)](task interface{ info() *Task }, options []O) bool {
	return task.info().statesOrderKey || slices.ContainsFunc(options, isOrderKey)
}

// Mux is embedded in a task.Mux.
type Mux struct {
	retries  map[string]int               // by topic
	keyRules map[string][]declare.KeyRule // by topic
}

func (m *Mux) info() *Mux { return m }

// NoteTask records that a Mux has a task of a topic. retries is nil if the task states none.
func NoteTask(m *Mux, topic string, retries *int) {
	if m.retries == nil {
		m.retries = map[string]int{}
	}
	most := m.retries[topic]
	if retries != nil {
		most = max(most, *retries)
	}
	m.retries[topic] = most
}

// RetriesByTopic returns every topic of a Mux, with the largest Retries of its tasks. The caller must not change the map.
func RetriesByTopic(mux interface{ info() *Mux }) map[string]int { return mux.info().retries }

// NoteKeyRule records the rule of one task of a topic.
func NoteKeyRule(m *Mux, topic string, rule declare.KeyRule) {
	if m.keyRules == nil {
		m.keyRules = map[string][]declare.KeyRule{}
	}
	m.keyRules[topic] = append(m.keyRules[topic], rule)
}

// KeyRules returns what each task of a topic states about unique keys. The caller must not change the slice.
func KeyRules(mux interface{ info() *Mux }, topic string) []declare.KeyRule {
	return mux.info().keyRules[topic]
}
