package broker

import (
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// requestType is all that the event loops have to know of a type of request. How it is read, how much log it may need
// and what is decided stands in the file of the request.
type requestType struct {
	// read decodes the body into o and checks what needs no state. The error is what is wrong with the request.
	read func(l *Loop, o *op, body []byte) error
	// worst is the most log bytes that the request can need: it is promised as much before it is decided. nil: it
	// appends nothing, or promises that itself (claim).
	worst func(body []byte) int
	// decide decides the request, in the section. It leaves the answer in o, or has it made later.
	decide func(e *section, o *op)
	// answer appends the body of an answer of status OK. nil: it is o.body.
	answer func(dst []byte, o *op) []byte
	// needs is the right that a user needs. nil: none.
	needs func(o *op) right
	// action is what a request is called in the log of actions: it changes something for others than its sender. Empty:
	// it reads, or is about the sender's own work.
	action string
	// alone: it may look at much, or change much, and has a hold of the section to itself.
	alone bool
}

// newRequests is the table of all types of requests that are served, by opcode. HELLO and LOGIN are answered by the
// loop itself.
func newRequests() *[256]requestType {
	rows := &[256]requestType{
		protocol.OpSend:            {read: readSend, worst: worstOfSend, decide: (*section).send, answer: answerSend},
		protocol.OpPop:             {read: readPop, worst: atMost(worstPop), decide: (*section).popCall},
		protocol.OpAck:             {read: readAck, worst: worstOfAck, decide: (*section).ack, answer: answerSettled},
		protocol.OpChangeInvisible: {read: readChange, worst: worstOfChange, decide: (*section).change, answer: answerSettled},

		protocol.OpRegister:   {read: readRegister, worst: worstOfRegister, decide: with((*section).register)},
		protocol.OpHeartbeat:  {read: readHeartbeat, decide: with((*section).heartbeatCall)},
		protocol.OpUnregister: writes(worstSessionID, (*section).unregister),

		protocol.OpProgress: reads((*section).noteProgress),

		protocol.OpJoinTopic:    writes(worstPop, (*section).joinTopic),
		protocol.OpGiveUpQueues: {read: readGiveUp, worst: worstOfQueues, decide: with((*section).giveUpQueues)},
		protocol.OpPull:         {read: readPull, decide: (*section).pullCall},
		protocol.OpCommitOffset: {read: readCommit, worst: worstOfQueues, decide: with((*section).commitOffset)},
		protocol.OpQueryOffset:  alone(reads((*section).queryOffset)),

		protocol.OpPeek:         reads((*section).peek),
		protocol.OpFindMessage:  reads((*section).findMessage),
		protocol.OpCancel:       action("message cancel", reads((*section).cancel)),
		protocol.OpListLeases:   alone(reads((*section).listLeases)),
		protocol.OpChangeLease:  action("lease release", writes(worstSmall, (*section).changeLease)),
		protocol.OpListSessions: alone(reads((*section).listSessions)),
		protocol.OpListStalled:  {read: readNothing, decide: (*section).listStalled, alone: true},
		protocol.OpFenceSession: action("session fence", alone(writes(worstSessionID, (*section).fenceSession))),
		protocol.OpCheckpoint: {
			read: readCheckpoint, worst: atMost(worstSmall), decide: with((*section).checkpoint), answer: answerSettled,
		},
		protocol.OpShowAttempts: reads((*section).showAttempts),
		protocol.OpListDead:     alone(reads((*section).listDead)),
		protocol.OpRetryDead:    action("dlq retry", alone(requestType{read: readDead, worst: worstOfDead, decide: with((*section).retryDead)})),
		protocol.OpDropDead:     action("dlq drop", alone(requestType{read: readDead, worst: worstOfDead, decide: with((*section).dropDead)})),

		protocol.OpRecall:      action("delay recall", reads((*section).recall)),
		protocol.OpReschedule:  action("delay reschedule", reads((*section).reschedule)),
		protocol.OpListDelayed: {read: readListDelayed, decide: with((*section).listDelayed)},

		protocol.OpCreateTopic: action("topic create", writes(worstSmall, (*section).createTopicCall)),
		protocol.OpUpdateTopic: action("topic update", alone(writes(worstSmall, (*section).updateTopic))),
		protocol.OpDeleteTopic: action("topic delete", alone(writes(worstSmall, (*section).deleteTopic))),
		protocol.OpPurgeTopic:  action("topic purge", alone(writes(worstSmall, (*section).purgeTopic))),
		protocol.OpPutTopic:    action("topic update", alone(writes(3*worstSmall, (*section).putTopic))),
		protocol.OpCreateGroup: action("group create", writes(worstSmall, (*section).createGroupCall)),
		protocol.OpUpdateGroup: action("group update", requestType{read: readUpdateGroup, worst: atMost(worstSmall), decide: with((*section).updateGroup), alone: true}),
		protocol.OpDeleteGroup: action("group delete", alone(writes(worstSmall, (*section).deleteGroup))),

		protocol.OpResetGroup:  action("group reset", alone(reads((*section).resetGroup))),
		protocol.OpSetFilter:   action("group filter", writes(worstSmall, (*section).setFilter)),
		protocol.OpSetKeyLimit: action("group key", alone(writes(worstSmall, (*section).setKeyLimit))),
		protocol.OpListKeys:    reads((*section).listKeys),

		protocol.OpListTopics:     {read: readNothing, decide: (*section).listTopics, alone: true},
		protocol.OpListTopicRules: {read: readNothing, decide: (*section).listTopicRules, alone: true},
		protocol.OpListGroups:     {read: readNothing, decide: (*section).listGroups, alone: true},
		protocol.OpShowGroup:      alone(reads((*section).showGroup)),
		protocol.OpListBacklog:    alone(reads((*section).listBacklog)),
		protocol.OpMeasureGroup:   alone(reads((*section).measureGroup)),
		protocol.OpListActions:    reads((*section).listActions),
		protocol.OpStats:          {read: readStats, decide: (*section).statsCall, alone: true},

		protocol.OpPutUser:    action("user update", alone(writes(worstUser, (*section).putUser))),
		protocol.OpDeleteUser: action("user delete", alone(writes(worstUser, (*section).deleteUser))),
		protocol.OpListUsers:  {read: readNothing, decide: (*section).listUsers, alone: true},

		protocol.OpPrepareStop: action("broker drain", alone(reads((*section).prepareStop))),

		protocol.OpBeginBackup: action("backup", reads((*section).beginBackup)),
		protocol.OpReadBackup:  reads((*section).readBackup),
		protocol.OpEndBackup:   reads((*section).endBackup),
	}
	for code, needs := range rights() {
		rows[code].needs = needs
	}
	return rows
}

// body is what a request decodes into.
type body[T any] interface {
	*T
	Decode(b []byte) error
}

// reads is a type of request with a body of its own that appends nothing by the promise of its loop.
func reads[T any, P body[T]](decide func(*section, *op, P)) requestType {
	return requestType{
		read: func(_ *Loop, o *op, b []byte) error {
			r, err := decoded[T, P](o, b)
			if v, ok := any(r).(interface{ Validate() error }); ok && err == nil {
				err = v.Validate()
			}
			return err
		},
		decide: with(decide),
	}
}

// writes is a type of request that appends up to worst bytes to the log.
func writes[T any, P body[T]](worst int, decide func(*section, *op, P)) requestType {
	t := reads(decide)
	t.worst = atMost(worst)
	return t
}

// action is a type of request that the log of actions notes under a name: the command that sends it.
func action(name string, t requestType) requestType {
	t.action = name
	return t
}

func alone(t requestType) requestType {
	t.alone = true
	return t
}

// atMost is a worst case that does not depend on the request.
func atMost(bytes int) func([]byte) int { return func([]byte) int { return bytes } }

// with gives decide the body that was decoded.
func with[P any](decide func(*section, *op, P)) func(*section, *op) {
	return func(e *section, o *op) { decide(e, o, o.asked.(P)) }
}

// decoded decodes the body of a request and leaves it in o.
func decoded[T any, P body[T]](o *op, b []byte) (P, error) {
	r := P(new(T))
	if err := r.Decode(b); err != nil {
		return nil, err
	}
	o.asked = r
	return r, nil
}

func readNothing(_ *Loop, _ *op, b []byte) error {
	if len(b) != 0 {
		return &protocol.RequestError{Status: protocol.Invalid, Message: "the request has no body"}
	}
	return nil
}

// read decodes a request. What is wrong with it becomes its answer.
func (l *Loop) read(o *op, body []byte) {
	var err error
	if t := &l.e.requests[o.code]; t.read != nil {
		err = t.read(l, o, body)
	} else {
		err = &protocol.RequestError{Status: protocol.Unsupported, Message: "opcode " + o.code.String() + " is not served"}
	}
	if o.status = protocol.OK; err != nil {
		o.status, o.why = protocol.Refusal(err)
		return
	}
	l.allowed(o)
}

// worstOf is the most log bytes that a request can need.
func (e *Engine) worstOf(code protocol.Opcode, body []byte) int {
	if worst := e.requests[code].worst; worst != nil {
		return worst(body)
	}
	return 0
}

// weight is what a request counts in a hold of the section.
func (e *Engine) weight(o *op) int {
	if e.requests[o.code].alone {
		return sectionEntries
	}
	return 1 + len(o.messages) + len(o.tickets)
}

// decide decides one request. Its answer depends on everything appended so far, whatever it says.
func (e *section) decide(o *op) {
	e.requests[o.code].decide(e, o)
	o.gate = e.log.Appended()
}

// checkPromise panics when a request has appended more than it was promised: on a full ring that would end the broker.
func (e *Engine) checkPromise(o *op, before uint64) {
	if after := e.log.Appended(); after > before+uint64(o.worst) && e.log.SameSegment(before, after) {
		panic(fmt.Sprintf("%s has appended %d bytes, %d were promised", o.code, after-before, o.worst))
	}
}
