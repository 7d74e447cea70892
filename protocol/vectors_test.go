package protocol

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"flag"
	"fmt"
	"hash/crc32"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unicode"
)

var update = flag.Bool("update", false, "write testdata/vectors.txt, schema.json and the generated parts of the documentation")

const vectorsFile = "testdata/vectors.txt"

// vector is one frame with its canonical bytes. A nil body is an empty one.
type vector struct {
	name   string
	header Header
	body   Body
}

func request(name string, op Opcode, body Body) vector {
	return vector{name + " request", Header{Version: Version, Opcode: op, RequestID: 7}, body}
}

func answer(name string, op Opcode, body Body) vector {
	return vector{name + " answer", Header{Version: Version, Opcode: op, Flags: FlagAnswer, RequestID: 7}, body}
}

func push(name string, op Opcode, body Body) vector {
	return vector{name + " push", Header{Version: Version, Opcode: op, Flags: FlagPush}, body}
}

// of names what is special about another vector of the same body.
func (v vector) of(special string) vector {
	v.name += " with " + special
	return v
}

func (v vector) with(flags Flags, status Status) vector {
	v.header.Flags |= flags
	v.header.Status = status
	return v
}

func (v vector) encodeBody() []byte {
	if v.body == nil {
		return nil
	}
	return v.body.Append(nil)
}

func (v vector) encode() []byte {
	frame := BeginFrame(nil, v.header)
	frame = append(frame, v.encodeBody()...)
	EndFrame(frame, 0)
	return frame
}

// text is the vector as it stands in the file: the name, the fields as comments, header and body.
func (v vector) text() string {
	var b strings.Builder
	fmt.Fprintf(&b, "name %s\n", v.name)
	fmt.Fprintf(&b, "# opcode %d %s, flags %d, status %d %s, request id %d\n",
		v.header.Opcode, v.header.Opcode, v.header.Flags, v.header.Status, v.header.Status, v.header.RequestID)
	if v.body != nil {
		describe(&b, "", reflect.ValueOf(v.body).Elem())
		if send, ok := v.body.(*SendRequest); ok {
			for i, m := range send.Messages {
				describeMessage(&b, fmt.Sprintf("messages[%d] ", i), m)
			}
		}
	}
	for rest, n := v.encode(), HeaderBytes; len(rest) > 0; n = min(32, len(rest)) {
		fmt.Fprintf(&b, "hex  %x\n", rest[:n])
		rest = rest[n:]
	}
	b.WriteString("end\n")
	return b.String()
}

// words turns a field's name into those of the document: "MinVersion" into "min version".
func words(name string) string {
	var b strings.Builder
	runes := []rune(name)
	for i, c := range runes {
		if i > 0 && unicode.IsUpper(c) && !unicode.IsUpper(runes[i-1]) {
			b.WriteByte(' ')
		}
		b.WriteRune(unicode.ToLower(c))
	}
	return strings.Replace(b.String(), "back off", "back-off", 1)
}

func describe(b *strings.Builder, name string, v reflect.Value) {
	if (name == "origin" || name == "origins" || name == "tries" || name == "outputs") && v.Len() == 0 { // the body ends before the field
		return
	}
	if bytes, ok := v.Interface().([]byte); ok {
		fmt.Fprintf(b, "# %s = bytes 0x%x\n", name, bytes)
		return
	}
	switch v.Kind() {
	case reflect.Struct:
		fields := v.NumField()
		if rules, ok := v.Interface().(GroupRules); ok {
			fields = lastInLayout
			defer describeLaterRules(b, &rules)
		}
		for i := range fields {
			field := words(v.Type().Field(i).Name)
			switch v.Field(i).Interface().(type) {
			case DeadLetter, ChangeInvisibleRequest, ListDeadRequest, DeadRequest, ListDelayedRequest: // a layout lists the fields of these parts as its own
				field = ""
			}
			switch v.Interface().(type) {
			case ShowSourcesAnswer, ListBacklogAnswer, ListOpenAnswer, ResetGroupAnswer, PopAnswer, SendAnswer:
				optional := []string{"of workers", "members", "suspended", "memory holds", "disk holds", "reasons", "held up", "expiring", "awaited", "signals", "several", "shards"}
				if slices.Contains(optional, field) && v.Field(i).IsZero() {
					continue
				}
			}
			switch v.Interface().(type) {
			case ListDeadAnswer, ListOpenAnswer, ListLeasesAnswer, ListDelayedAnswer, ListSchedulesAnswer, ListTasksAnswer:
				if (field == "tags" || field == "runs" || field == "attempts" || field == "unique keys") && v.Field(i).Len() == 0 { // the list is optional here, unlike in a tag filter
					continue
				}
			}
			r, isStep := v.Interface().(StepRequest)
			if isStep && field == "outputs" && len(r.Outputs) == 0 && len(r.InheritedKeys) > 0 {
				b.WriteString("# outputs: 0\n")
			}
			describe(b, strings.TrimSpace(name+" "+field), v.Field(i))
		}
	case reflect.Slice:
		if v.Len() == 0 && (name == "suspects" || name == "holdups" || name == "endings" || name == "counted" || name == "stalled" ||
			name == "hand overs" || name == "duplicates" || name == "details" || name == "periods ms" ||
			name == "overrides" || name == "inherited keys") { // without any there is no list
			return
		}
		fmt.Fprintf(b, "# %s: %d\n", name, v.Len())
		for i := range v.Len() {
			describe(b, fmt.Sprintf("%s[%d]", name, i), v.Index(i))
		}
	case reflect.Array:
		fmt.Fprintf(b, "# %s = bytes 0x%x\n", name, v.Interface())
	case reflect.String:
		fmt.Fprintf(b, "# %s = %q\n", name, v.String())
	default:
		if s, ok := v.Interface().(fmt.Stringer); ok {
			fmt.Fprintf(b, "# %s = %d %s\n", name, v.Interface(), s)
			return
		}
		fmt.Fprintf(b, "# %s = %v\n", name, v.Interface())
	}
}

// describeLaterRules writes those that lie in the list behind the body.
func describeLaterRules(b *strings.Builder, m *GroupRules) {
	n := 0
	for _, x := range laterRules() {
		if value := x.Get(m); value != 0 {
			fmt.Fprintf(b, "# later rules[%d] number = %d\n# later rules[%d] value = %d\n", n, x.Number, n, value)
			n++
		}
	}
	if n > 0 {
		fmt.Fprintf(b, "# later rules: %d\n", n)
	}
}

// countingBytes are n bytes that tell where in a field they lie.
func countingBytes(from byte, n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = from + byte(i)
	}
	return b
}

const (
	vectorEpoch    = 0x6553f100
	vectorPosition = 0x1000
	vectorTagHash  = 0x9cf71314683dc6c2 // xxhash64 of "paid"
)

func vectorPayload() []byte {
	return wireMessage{tag: "paid", key: "order-17", property: "trace", value: "abc", body: "hello"}.bytes()
}

func vectorMessageID() (id [16]byte) {
	binary.LittleEndian.PutUint32(id[0:], vectorEpoch)
	binary.LittleEndian.PutUint64(id[8:], vectorPosition)
	return id
}

// messageRecord is the record of vectorPayload, likewise by the table.
func messageRecord() []byte { return nthMessageRecord(0) }

// nthMessageRecord is the record of an equal message that lies n offsets later.
func nthMessageRecord(n uint64) []byte {
	position := vectorPosition + n*0x100
	payload := vectorPayload()
	assigned := binary.LittleEndian.AppendUint32(nil, 3)
	assigned = binary.LittleEndian.AppendUint32(assigned, 5)
	assigned = binary.LittleEndian.AppendUint64(assigned, 41+n)
	assigned = binary.LittleEndian.AppendUint64(assigned, vectorTagHash)
	id := vectorMessageID()
	binary.LittleEndian.PutUint64(id[8:], position)
	assigned = append(assigned, id[:]...)
	head := binary.LittleEndian.AppendUint32(nil, uint32(64+len(assigned)+len(payload)))
	head = binary.LittleEndian.AppendUint32(head, 0)
	head = binary.LittleEndian.AppendUint16(head, 16)
	head = binary.LittleEndian.AppendUint16(head, 0)
	head = binary.LittleEndian.AppendUint32(head, vectorEpoch)
	for _, v := range []uint64{position, 250_000, 1_700_000_000_000, 0xf80, 0, 0} {
		head = binary.LittleEndian.AppendUint64(head, v)
	}
	table := crc32.MakeTable(crc32.Castagnoli)
	crc := crc32.Update(crc32.Update(crc32.Update(0, table, payload), table, assigned), table, head)
	binary.LittleEndian.PutUint32(head[4:], crc)
	return append(append(head, assigned...), payload...)
}

// vectorRuns has the offsets 41 to 45, in runs of three and two messages. As in all vectors, the receipts are not signed.
func vectorRuns() *PopAnswer {
	a := &PopAnswer{Leased: 5}
	for i := range byte(5) {
		record, at := nthMessageRecord(uint64(i)), uint32(len(a.Records))
		a.Records = append(append(a.Records, record...), make([]byte, -len(record)&7)...)
		if i%3 == 0 {
			a.Rows = append(a.Rows, LeaseRow{
				RecordOffset: at, RecordLength: uint32(len(record)), Token: vectorEpoch<<32 | 11, Attempt: uint32(2 - i/3),
				RemainingMs: 29_990, RenewalsLeft: 3, BudgetMs: UnlimitedBudget, Receipt: countingBytes(0x20*i, ReceiptBytes),
			})
		} else {
			a.Members = append(a.Members, RunMember{at, uint32(len(record)), i / 3, countingBytes(0x20*i, ReceiptTailBytes)})
		}
	}
	return a
}

func vectors() []vector {
	runs := vectorRuns()
	const session = 0x6553f10000000009
	receipt := countingBytes(0x80, ReceiptBytes)
	record := messageRecord()
	delayed := DelayRef{Handle: 0x195498030000002a, MessageID: [16]byte(countingBytes(0x40, 16))}
	rules := GroupRules{
		InvisibleMs: 30_000, MaxInvisibleMs: 21_600_000, MaxRenewals: 3, MaxTotalMs: 0x123456789a,
		HeartbeatMs: 3000, SessionTimeoutMs: 10_000, BackOff: BackOffFixed, BackOffMinMs: 1000, BackOffMaxMs: 300_000,
		MaxFailures: 16, MaxExpiries: 5, MaxSessionLosses: 4, MaxInFlight: 10_000, HoldMs: 604_800_000,
	}
	update := rules
	update.BackOff, update.Ordered, update.Assigned = BackOffExponentialAgain, true, true
	update.MaxTotalMs, update.MaxRenewals = UnlimitedTotal, UnlimitedRenewals
	settled := []SettleResult{
		{Status: OK, RenewalsLeft: 2, RemainingMs: 240_000, BudgetMs: 21_000_000},
		{Status: Stale, Reason: ReasonRegranted, AgoMs: 4100, Token: vectorEpoch<<32 | 12},
	}
	return []vector{
		request("HELLO", OpHello, &HelloRequest{MinVersion: 1, MaxVersion: 2, Features: 0x0102030405060708, Auth: []byte{0xde, 0xad}, ClientInfo: "shop/1.4"}),
		request("HELLO", OpHello, &HelloRequest{
			MinVersion: 1, MaxVersion: 1, Features: FeatureSupersede, ClientInfo: "shop/1.4",
			ClientID: 0x1122334455667788, Connection: 3,
		}).of("SUPERSEDE"),
		answer("HELLO", OpHello, &HelloAnswer{Version: 1, Features: 0x10, BrokerID: "broker-a", Epoch: vectorEpoch, CreditBytes: 4 << 20, MaxFrameBytes: MaxFrameBytes, MaxBodyBytes: MaxBodyBytes}),
		answer("HELLO", OpHello, &HelloAnswer{
			Version: 1, Features: FeatureCluster | FeatureRelayed, BrokerID: "broker-a", Epoch: vectorEpoch,
			CreditBytes: 4 << 20, MaxFrameBytes: MaxFrameBytes, MaxBodyBytes: MaxBodyBytes,
		}).of("RELAYED"),
		answer("HELLO", OpHello, &HelloAnswer{
			Version: 1, Features: FeatureWills, BrokerID: "broker-a", Epoch: vectorEpoch,
			CreditBytes: 4 << 20, MaxFrameBytes: MaxFrameBytes, MaxBodyBytes: MaxBodyBytes, ClientPort: 51234,
		}).of("WILLS"),
		answer("HELLO", OpHello, &HelloAnswer{
			Version: 1, Features: FeatureSites, BrokerID: "broker-a", Epoch: vectorEpoch,
			CreditBytes: 4 << 20, MaxFrameBytes: MaxFrameBytes, MaxBodyBytes: MaxBodyBytes, Site: 1_766_570_000,
		}).of("SITES"),
		answer("HELLO", OpHello, &HelloAnswer{
			Version: 1, Features: FeatureShard, BrokerID: "broker-a", Epoch: vectorEpoch,
			CreditBytes: 4 << 20, MaxFrameBytes: MaxFrameBytes, MaxBodyBytes: MaxBodyBytes, Shard: "a",
		}).of("SHARD"),
		request("REGISTER", OpRegister, &RegisterRequest{Group: "billing", ConsumerID: "host-3:9921", ClientInfo: "shop/1.4", Nonce: [16]byte(countingBytes(0x10, 16)), Previous: session - 3, ReclaimMs: 60_000, Receipts: [][]byte{{1, 2, 3}, receipt[:5]}}).with(FlagCreate, 0),
		request("REGISTER", OpRegister, &RegisterRequest{Group: "look", ConsumerID: "host-3:9921", Provisional: true}).with(FlagCreate, 0).of("a provisional group"),
		answer("REGISTER", OpRegister, &RegisterAnswer{Session: session, Generation: 4, HeartbeatMs: 3000, TimeoutMs: 10_000, GroupVersion: 12, InvisibleMs: 30_000, MaxInvisibleMs: 21_600_000, Reclaimed: []Reclaimed{
			{Status: OK, Token: vectorEpoch<<32 | 12, Attempt: 3, RemainingMs: 60_000, RenewalsLeft: 3, BudgetMs: 64_800_000, Receipt: receipt},
			{Status: Stale, Reason: ReasonRegranted, Token: vectorEpoch<<32 | 11, AgoMs: 4100},
		}}),
		request("HEARTBEAT", OpHeartbeat, &HeartbeatRequest{Session: session, GroupVersion: 12, Held: 2, ProgressMs: 1500, Timestamp: 0x1122334455667788}),
		request("HEARTBEAT", OpHeartbeat, &HeartbeatRequest{Session: session, Timestamp: 0x1122334455667788, CloseGraceMs: 700}).of("CLOSE_GRACE"),
		request("HEARTBEAT", OpHeartbeat, &HeartbeatRequest{Session: session, CloseGraceMs: 700, Will: true}).of("CLOSE_GRACE").of("WILLS"),
		request("HEARTBEAT", OpHeartbeat, &HeartbeatRequest{Session: session, Leaving: true}).of("LEAVING"),
		request("OPEN_WILL", OpOpenWill, &OpenWillRequest{ClientID: 0x1122334455667789, Connection: 3}),
		request("OPEN_WILL", OpOpenWill, &OpenWillRequest{ClientID: 0x1122334455667789, Connection: 3, Dialed: "192.0.2.1:7650"}).of("DIRECT_WILLS"),
		request("OPEN_WILL", OpOpenWill, &OpenWillRequest{ClientID: 0x1122334455667789, Connection: 3, KeepsPort: true}).of("LEAVING"),
		answer("OPEN_WILL", OpOpenWill, nil),
		request("WILL", OpWill, &WillRequest{Revoked: true}),
		answer("HEARTBEAT", OpHeartbeat, &HeartbeatAnswer{GroupVersion: 13, LeasesLost: 1, Draining: true, Timestamp: 0x1122334455667788}),
		answer("HEARTBEAT", OpHeartbeat, &HeartbeatAnswer{GroupVersion: 13, StalledMs: 600_000}).of("STALLED_HANDLERS"),
		answer("HEARTBEAT", OpHeartbeat, &HeartbeatAnswer{GroupVersion: 13, LeaseClockMs: 86_400_000}).of("LEASE_CLOCK"),
		answer("HEARTBEAT", OpHeartbeat, &HeartbeatAnswer{GroupVersion: 13, HasStandby: true}).of("STANDBYS"),
		request("REPORT_STALLED", OpReportStalled, &ReportStalledRequest{
			Session: session, Jobs: []StalledJob{{Token: 5<<32 | 17, Queue: 5, Offset: 41, IdleMs: 601_500}},
		}),
		answer("REPORT_STALLED", OpReportStalled, &ReportStalledAnswer{Revoked: []uint16{0}}),
		request("HOLD_KEY", OpHoldKey, &HoldKeyRequest{
			Session: session, Token: 5<<32 | 17, Queue: 5, Offset: 41, ForMs: 315_000, Topic: "orders",
		}),
		answer("HOLD_KEY", OpHoldKey, &HoldKeyAnswer{HeldMs: 315_000}),
		request("UNREGISTER", OpUnregister, &UnregisterRequest{Session: session}),
		answer("UNREGISTER", OpUnregister, nil),
		request("SEND", OpSend, &SendRequest{Topic: "orders", Queue: AnyQueue, ProducerID: 77, Sequence: 1001, Messages: [][]byte{vectorPayload(), wireMessage{property: "p"}.bytes()}}).with(FlagCreate, 0),
		answer("SEND", OpSend, &SendAnswer{Results: []SendResult{{Status: OK, Queue: 5, Offset: 41, MessageID: vectorMessageID(), Handle: 0x0807060504030201}, {Status: TooLarge}}}),
		sendOf(wireMessage{flags: 1, deliverAt: 60_000, body: "in a minute"}).of("a delayed message"),
		sendOf(wireMessage{flags: 1 | 4, deliverAt: 1_700_000_600_000, body: "at a time"}).of("a message for a calendar time"),
		sendOf(wireMessage{flags: 1 | 8, deliverAt: 600_000, uniqueKey: "mail-7", body: "last edit"}).of("REPLACE"),
		answer("SEND", OpSend, &SendAnswer{Results: []SendResult{{Status: LimitExceeded}}, Refusal: "the topic is full"}).of("REFUSAL"),
		answer("SEND", OpSend, &SendAnswer{Results: []SendResult{{Offset: 7}, {Offset: 7}}, Duplicates: []uint32{1}}).of("DUPLICATES"),
		answer("SEND", OpSend, &SendAnswer{Results: []SendResult{{Status: OK, Queue: 5, MessageID: delayed.MessageID, Handle: delayed.Handle}}}).of("a delayed message"),
		sendOf(wireMessage{flags: 2, producer: 0x1112131415161718, sequence: 1, body: "a"}, wireMessage{flags: 2, producer: 0x1112131415161718, sequence: 2, body: "b"}).of("numbered messages"),
		sendOf(wireMessage{compression: 1, rawBytes: 120, body: helloZstd}, wireMessage{compression: 2, rawBytes: 120, body: helloS2}).of("compressed messages"),
		sendOf(wireMessage{
			compression: 2, flags: 1 | 2, tag: "paid", key: "k", orderKey: "order-17", uniqueKey: "17/paid", property: "trace", value: "abc",
			deliverAt: 1000, producer: 7, sequence: 8, rawBytes: 120, body: helloS2,
		}).of("a message that has everything"),
		request("POP", OpPop, &PopRequest{
			Session: session, Topic: "orders", FilterTags: []string{"paid", "refund"}, Max: 32, MaxBytes: 1 << 19, InvisibleMs: 30_000, AwaitMs: 20_000,
			Slot: 3, PreviousLost: true, Sequence: 9, Start: StartLatest, StartTimeMs: 1_700_000_000_000, GroupVersion: 12,
		}).with(FlagCreate, 0),
		request("POP", OpPop, &PopRequest{Session: session, Topic: "orders", Max: 32, Prefetch: 24}).of("a prefetched part"),
		request("POP", OpPop, &PopRequest{Session: session, Topic: "orders", Max: 32, Prefetch: 24, Blocks: true}).of("a prefetched part").of("blocks"),
		answer("POP", OpPop, &PopAnswer{Leased: 3, Waiting: 4, Rows: []LeaseRow{
			{RecordOffset: 0, RecordLength: uint32(len(record)), Token: vectorEpoch<<32 | 11, Attempt: 2, RemainingMs: 29_990, RenewalsLeft: 3, Failures: 1, Expiries: 2, SessionLosses: 3, BudgetMs: 21_570_000, Receipt: receipt, Checkpoint: []byte("row 512")},
			{RecordOffset: 0, RecordLength: uint32(len(record)), Token: vectorEpoch<<32 | 11, Attempt: 1, RemainingMs: 29_990, RenewalsLeft: UnlimitedRenewals, Receipt: countingBytes(0x20, ReceiptBytes)},
		}, Records: record}),
		answer("POP", OpPop, runs).of("RUNS"),
		answer("POP empty", OpPop, &PopAnswer{Leased: 0, Waiting: 4}).with(0, Empty),
		answer("POP refused", OpPop, &ErrorBody{Message: "a pop of 300 messages, 1 to 256 are legal", Detail: 256}).with(0, Invalid),
		request("ACK", OpAck, &AckRequest{Session: session, Entries: []AckEntry{{Receipt: receipt}, {Receipt: receipt[:3], Duplicate: true}}}),
		answer("ACK", OpAck, &AckAnswer{Results: settled}),
		request("ACK", OpAck, &AckRequest{Session: session, Entries: []AckEntry{
			{Receipt: runs.Rows[0].Receipt}, {Receipt: runs.Members[0].Tail}, {Receipt: runs.Members[1].Tail},
			{Receipt: runs.Rows[1].Receipt}, {Receipt: runs.Members[2].Tail},
		}}).of("RUNS"),
		answer("ACK", OpAck, &AckAnswer{Results: []SettleResult{
			{Status: Stale, Reason: ReasonRegranted, Token: vectorEpoch<<32 | 12}, {Token: vectorEpoch<<32 | 11},
		}}).of("RUNS"),
		request("CHANGE_INVISIBLE", OpChangeInvisible, &ChangeInvisibleRequest{Session: session, Entries: []ChangeEntry{
			{Receipt: receipt, Ordinal: 1, Cause: CauseRenew, InvisibleMs: 240_000, Checkpoint: []byte("row 512")},
			{Receipt: receipt[:3], Ordinal: 2, Cause: CauseFailed, Reason: "card service: timeout"},
		}}),
		answer("CHANGE_INVISIBLE", OpChangeInvisible, &ChangeInvisibleAnswer{Results: settled}),
		answer("REJECT", OpReject, &ErrorBody{Message: "REJECT: not served by this broker"}).with(0, Unsupported),
		request("RECALL", OpRecall, &RecallRequest{Topic: "orders", Entries: []DelayRef{delayed}}),
		answer("RECALL", OpRecall, &DelayAnswer{Results: []DelayResult{
			{Status: OK}, {Status: AlreadyDelivered, Queue: 5, Offset: 41, AtMs: 1_700_000_000_123}, {Status: NotPending}, {Status: HandleNotFound},
		}}),
		request("RESCHEDULE", OpReschedule, &RescheduleRequest{Topic: "orders", Entries: []RescheduleEntry{
			{Handle: delayed.Handle, MessageID: delayed.MessageID, Calendar: true, DeliverAt: 1_700_000_600_000}, {Handle: delayed.Handle, MessageID: delayed.MessageID, DeliverAt: 600_000},
		}}),
		answer("RESCHEDULE", OpReschedule, &DelayAnswer{Results: []DelayResult{{Status: OK, Queue: 5, AtMs: 1_700_000_600_000, Handle: delayed.Handle + 1}}}),
		request("LIST_DELAYED", OpListDelayed, &ListDelayedRequest{Topic: "orders", FromMs: 1_700_000_000_000, Max: 100}),
		answer("LIST_DELAYED", OpListDelayed, &ListDelayedAnswer{Pending: 12, Rows: []DelayedRow{
			{Handle: delayed.Handle, MessageID: delayed.MessageID, Calendar: true, DueMs: 1_700_000_600_000, BornMs: 1_700_000_000_000, Queue: 5, Bytes: 1152, Key: "order-9"},
		}}),
		request("LIST_DELAYED", OpListDelayed, &ListDelayedRequest{Topic: "orders", FromMs: 1_700_000_600_000, Max: 100, Behind: 0x0102030405060708}).of("LIST_PAGES"),
		answer("LIST_DELAYED", OpListDelayed, &ListDelayedAnswer{Pending: 12, Next: 0x0102030405060708}).of("LIST_PAGES"),
		request("FIND_DELAYED", OpFindDelayed, &FindDelayedRequest{
			Page: ListDelayedRequest{Topic: "orders", FromMs: 1_700_000_600_000, Max: 100, Behind: 7}, Tag: "paid", OrderKey: "customer-7",
		}),
		answer("FIND_DELAYED", OpFindDelayed, &ListDelayedAnswer{Pending: 12}),
		request("FIND_DELAYED", OpFindDelayed, &FindDelayedRequest{
			Page: ListDelayedRequest{Topic: "orders", Max: 100}, ListID: 0x0102030405060708,
		}).of("LIST_IDS"),
		request("SHOW_KEY_QUEUES", OpShowKeyQueues, &NameRequest{Name: "orders"}),
		answer("SHOW_KEY_QUEUES", OpShowKeyQueues, &KeyQueuesAnswer{Queues: 8}),
		request("PEEK", OpPeek, &PeekRequest{Topic: "%DLQ%billing", Queue: 5, Offset: 40, Max: 10}),
		answer("PEEK", OpPeek, &PeekAnswer{Begin: 40, End: 42, Rows: []RecordRange{{0, uint32(len(record))}}, Records: record}),
		request("PEEK_DELAYED", OpPeekDelayed,
			&PeekDelayedRequest{Handle: 0x195498030000002a, MessageID: [16]byte{1, 2, 3}, Topic: "orders"}),
		answer("PEEK_DELAYED", OpPeekDelayed, &PeekDelayedAnswer{Record: record}),
		request("CREATE_TOPIC", OpCreateTopic, &CreateTopicRequest{Name: "orders", Queues: 8, UniqueKeyMs: 3_600_000}),
		answer("CREATE_TOPIC", OpCreateTopic, nil),
		request("UPDATE_TOPIC", OpUpdateTopic, &UpdateTopicRequest{Name: "orders", Queues: 16, UniqueKeyMs: 60_000}),
		answer("UPDATE_TOPIC", OpUpdateTopic, nil),
		request("DELETE_TOPIC", OpDeleteTopic, &NameRequest{Name: "orders"}),
		answer("DELETE_TOPIC", OpDeleteTopic, nil),
		request("PURGE_TOPIC", OpPurgeTopic, &NameRequest{Name: "orders"}),
		answer("PURGE_TOPIC", OpPurgeTopic, nil),
		request("LIST_TOPICS", OpListTopics, nil),
		answer("LIST_TOPICS", OpListTopics, &ListTopicsAnswer{Topics: []TopicInfo{{Name: "invoices", ID: 2, Queues: 8, Messages: 17, Sent: 18, UniqueKeyMs: 600_000}, {Name: "orders", ID: 3, Queues: 16, Messages: 1 << 39, Sent: 1 << 40, UniqueKeyMs: 60_000}}}),
		request("CREATE_GROUP", OpCreateGroup, &GroupRequest{Name: "billing", Rules: rules}),
		answer("CREATE_GROUP", OpCreateGroup, nil),
		request("UPDATE_GROUP", OpUpdateGroup, &GroupRequest{Name: "billing", Rules: update}),
		answer("UPDATE_GROUP", OpUpdateGroup, nil),
		request("DELETE_GROUP", OpDeleteGroup, &NameRequest{Name: "billing"}),
		answer("DELETE_GROUP", OpDeleteGroup, nil),
		request("LIST_GROUPS", OpListGroups, nil),
		answer("LIST_GROUPS", OpListGroups, &ListGroupsAnswer{Groups: []GroupSummary{{Name: "billing", ID: 4, Sessions: 2, Leased: 31, Waiting: 1}}}),
		request("SHOW_RULES", OpShowRules, &NameRequest{Name: "billing"}),
		answer("SHOW_RULES", OpShowRules, &GroupRequest{Name: "billing", Rules: GroupRules{
			InvisibleMs: 30_000, MaxFailures: 16, MaxExpiries: 255,
		}}),
		request("SHOW_GROUP", OpShowGroup, &NameRequest{Name: "billing"}),
		answer("SHOW_GROUP", OpShowGroup, &ShowGroupAnswer{
			Name: "billing", ID: 4, Version: 12, IdleMs: 77, Rules: rules,
			Sessions: []SessionInfo{{Session: session, ConsumerID: "host-3:9921", ClientInfo: "shop/1.4", Leases: 2, SilentMs: 812}},
			Cursors:  []CursorInfo{{Topic: "orders", Queue: 5, Next: 41, End: 42, Leased: 2, Waiting: 1, Settled: 36, Skipped: 3, Dropped: 4}}, SessionsLeftOff: 1, CursorsLeftOff: 15,
		}),
		request("LIST_BACKLOG", OpListBacklog, &ListBacklogRequest{From: 3<<32 | 17, Topic: "orders", Group: "billing"}),
		answer("LIST_BACKLOG", OpListBacklog, &ListBacklogAnswer{Next: 4 << 32, Rows: []Backlog{
			{Topic: "invoices", Delayed: 12, Sent: 18}, {Topic: "orders", Group: "billing", Ready: 999, Leased: 31, Waiting: 7, Open: 1035, Delayed: 5, Filtered: true, Assigned: true, Dead: 812, OldestMs: 61_000, Settled: 4_300_000_000, Sent: 4_300_001_847, KeptLog: 64 << 20, KeptWhy: "the group is at offset 3 of queue 5", PausedMs: 60_000},
		}}),
		answer("LIST_BACKLOG", OpListBacklog, &ListBacklogAnswer{
			Rows:    []Backlog{{Topic: "orders", Group: "billing", Ready: 7, Leased: 1, Waiting: 7, Open: 8, Sent: 8}},
			Holdups: []Holdup{{Suspects: 7, Isolated: 1, AtRate: true}},
		}).of("HOLDUPS"),
		answer("LIST_BACKLOG", OpListBacklog, &ListBacklogAnswer{
			Rows:    []Backlog{{Topic: "tasks", Group: "tasks", Ready: 1, Waiting: 7, Open: 8, Sent: 8}},
			Holdups: []Holdup{{AtRate: true}}, Suspended: []SuspendedCount{{Jobs: 7}},
		}).of("HOLDUPS").of("STEPS"),
		answer("LIST_BACKLOG", OpListBacklog, &ListBacklogAnswer{
			Rows:    []Backlog{{Topic: "tasks", Group: "tasks", Ready: 1, Waiting: 90_000, Open: 90_001, Sent: 90_001}},
			Holdups: []Holdup{{AtRate: true}}, Suspended: []SuspendedCount{{Jobs: 7}}, MemoryHolds: []uint32{0},
		}).of("HOLDUPS").of("STEPS").of("MEMORY_HOLD"),
		answer("LIST_BACKLOG", OpListBacklog, &ListBacklogAnswer{
			Rows:    []Backlog{{Topic: "tasks", Group: "tasks", Ready: 1, Waiting: 90_000, Open: 90_001, Sent: 90_001}},
			Holdups: []Holdup{{AtRate: true}}, Suspended: []SuspendedCount{{Jobs: 7}}, MemoryHolds: []uint32{0}, DiskHolds: []uint32{0},
		}).of("HOLDUPS").of("STEPS").of("MEMORY_HOLD").of("DISK_HOLD"),
		answer("LIST_BACKLOG", OpListBacklog, &ListBacklogAnswer{
			Rows:    []Backlog{{Topic: "tasks", Group: "tasks", Ready: 1, Waiting: 90_000, Open: 90_001, Sent: 90_001}},
			Holdups: []Holdup{{AtRate: true}}, Suspended: []SuspendedCount{{Jobs: 7}}, MemoryHolds: []uint32{0}, DiskHolds: []uint32{0},
			Reasons: []HoldupReason{{Cause: "paused", Name: "a pause", Text: "the group {group} is paused"}}, HeldUp: []RowReason{{}},
		}).of("HOLDUPS").of("STEPS").of("MEMORY_HOLD").of("DISK_HOLD").of("HOLDUP_REASONS").of("held-up rows"),
		answer("LIST_BACKLOG", OpListBacklog, &ListBacklogAnswer{
			Rows:    []Backlog{{Topic: "tasks", Group: "tasks", Ready: 1, Waiting: 90_000, Open: 90_001, Sent: 90_001}, {Topic: "pushes", Sent: 7}},
			Holdups: []Holdup{{AtRate: true}}, Suspended: []SuspendedCount{{Jobs: 7}}, MemoryHolds: []uint32{0}, DiskHolds: []uint32{0},
			Reasons: []HoldupReason{{Cause: "paused", Name: "a pause", Text: "the group {group} is paused"}}, HeldUp: []RowReason{{}},
			Expiring: []uint32{1},
		}).of("HOLDUPS").of("STEPS").of("MEMORY_HOLD").of("DISK_HOLD").of("HOLDUP_REASONS").of("held-up rows").of("EXPIRING_TOPICS"),
		request("NOTE_BROADCAST", OpNoteBroadcast, &NameRequest{Name: "pushes"}),
		answer("NOTE_BROADCAST", OpNoteBroadcast, nil),
		request("SHOW_TIMELINE", OpShowTimeline, &ShowTimelineRequest{SpanMs: 3_600_000, MaxPoints: 720, Groups: []string{"billing"}}),
		answer("SHOW_TIMELINE", OpShowTimeline, &ShowTimelineAnswer{Points: []TimelinePoint{
			{AgeMs: 1200, IntervalMs: 5000, Backlog: 4711, Retrying: 600, WaitMs: 93_000, Done: 250, Failed: 12},
		}}),
		request("SHOW_DEMAND", OpShowDemand, &NameRequest{Name: "billing"}),
		answer("SHOW_DEMAND", OpShowDemand, &ShowDemandAnswer{Handlers: 15}),
		request("MEASURE_GROUP", OpMeasureGroup, &NameRequest{Name: "billing"}),
		answer("MEASURE_GROUP", OpMeasureGroup, &MeasureGroupAnswer{
			SinceMs: 86_400_000, Acked: 4712, WorkMs: 9_000_000, WorkMaxMs: 61_000, AckedLate: 3, Failures: 41, DeadMade: 2, Expired: 9, AliveStill: 8,
			RedeliveredExpired: 7, RedeliveredLost: 1, RedeliveredFailed: 39, RedeliveredPostponed: 5, RedeliveredReleased: 4, RedeliveredUnseen: 6, RedeliveredOther: 10,
			Renewals: 812, RenewalsRefused: 12, RenewalsUsedUp: 11, SessionsExpired: 1, Heartbeats: 57_600, BeatLateMs: 30_000, BeatLateMaxMs: 412, BeatsNearEnd: 13,
			Work: []TimeClass{{MostMs: 1983, Count: 4700}, {MostMs: 61_439, Count: 12}}, BeatLate: []TimeClass{{MostMs: 0, Count: 57_500}, {MostMs: 415, Count: 100}},
		}),
		request("FIND_MESSAGE", OpFindMessage, &FindMessageRequest{Topic: "orders", UniqueKey: []byte("order-4711")}),
		answer("FIND_MESSAGE", OpFindMessage, &FindMessageAnswer{
			State: MessageQueued, MessageID: vectorMessageID(), Topic: "orders", Queue: 5, Offset: 41, BornMs: 1_790_000_000_000,
			Groups: []MessageInGroup{{
				Group: "billing", State: GroupRunning, Attempt: 3, Failures: 1, Expiries: 1, SinceMs: 812, LeftMs: 29_188,
				Session: session, ConsumerID: "host-3:9921", PausedMs: PauseForever, Progress: "page 7 of 12", ProgressMs: 1500,
			}},
		}),
		request("CHECKPOINT", OpCheckpoint, &CheckpointRequest{Session: session, Receipt: receipt, Data: []byte("page 7")}),
		answer("CHECKPOINT", OpCheckpoint, &AckAnswer{Results: []SettleResult{{Status: OK, Token: 5<<32 | 17}}}),
		request("SHOW_ATTEMPTS", OpShowAttempts, &ShowAttemptsRequest{Group: "billing", Topic: "orders", Queue: 5, Offset: 41}),
		answer("SHOW_ATTEMPTS", OpShowAttempts, &ShowAttemptsAnswer{Checkpoint: []byte("page 7"), Attempts: []Attempt{
			{End: AttemptFailed, Number: 2, RanMs: 812, EndedMs: 1_790_000_000_000, Session: session, ConsumerID: "host-3:9921", Error: "no route to host"},
			{End: AttemptLost, Number: 1, RanMs: 12_000, EndedMs: 1_789_999_000_000, Session: session - 1, ConsumerID: "host-2:77"},
		}}),
		request("LIST_DEAD", OpListDead, &ListDeadRequest{Group: "billing", Topic: "orders", From: DeadMark{3, 5, 40}, Max: 100, Print: 0x1122334455667788, Bodies: true}),
		answer("LIST_DEAD", OpListDead, &ListDeadAnswer{Dead: 812, More: true, Next: DeadMark{3, 5, 42}, Rows: []DeadLetter{{
			Topic: "orders", Queue: 5, Offset: 41, Token: 5<<32 | 17, MessageID: vectorMessageID(), Key: "order-4711", BornMs: 1_789_990_000_000,
			DiedMs: 1_790_000_000_000, Bytes: 213, Attempts: 25, Failures: 25, End: AttemptFailed, Print: 0x1122334455667788,
			ConsumerID: "host-3:9921", Error: "no route to host", Record: []byte("a record"),
		}}}),
		answer("LIST_DEAD", OpListDead, &ListDeadAnswer{
			Dead: 1, Rows: []DeadLetter{{Topic: "tasks", Offset: 41, MessageID: vectorMessageID()}}, Tags: []string{"mail.welcome"},
		}).of("LISTED_TAGS"),
		request("RETRY_DEAD", OpRetryDead, &DeadRequest{Group: "billing", Topic: "orders", Entries: []DeadRef{{5, 41, 5<<32 | 17}}}),
		answer("RETRY_DEAD", OpRetryDead, &DeadAnswer{Results: []Status{OK}}),
		request("DROP_DEAD", OpDropDead, &DeadRequest{Group: "billing", Topic: "orders", Entries: []DeadRef{{5, 41, 5<<32 | 17}}}),
		answer("DROP_DEAD", OpDropDead, &DeadAnswer{Results: []Status{NotDead}}),
		request("LIST_OPEN", OpListOpen, &ListOpenRequest{
			Page:     ListDeadRequest{Group: "billing", Topic: "orders", From: DeadMark{3, 5, 40}, Max: 100},
			Retrying: true, Before: 1 << 33, Tag: "invoice", OrderKey: "customer-7",
		}),
		answer("LIST_OPEN", OpListOpen, &ListOpenAnswer{
			Position: 1 << 34, Sub: 3, More: true, Next: DeadMark{3, 5, 42},
			Rows: []OpenMessage{{LeftMs: 90_000, DeadLetter: DeadLetter{
				Topic: "orders", Queue: 5, Offset: 41, Token: 5<<32 | 17, MessageID: [16]byte{1, 15: 2}, Key: "order-4711",
				BornMs: 1_766_570_000_000, DiedMs: 1_766_570_060_000, Bytes: 230, Attempts: 3, Failures: 2, Expiries: 1,
				End: AttemptFailed, Print: 0x1122334455667788, ConsumerID: "host-3:9921", Error: "connection refused",
			}}},
		}),
		answer("LIST_OPEN", OpListOpen, &ListOpenAnswer{
			Sub: 3, Rows: []OpenMessage{{DeadLetter: DeadLetter{Topic: "tasks", Offset: 41, MessageID: vectorMessageID()}}},
			Tags: []string{"mail.welcome"},
		}).of("LISTED_TAGS"),
		request("LIST_OPEN", OpListOpen, &ListOpenRequest{Page: ListDeadRequest{Group: "tasks", Max: 100}, Suspended: true}).of("STEPS"),
		answer("LIST_OPEN", OpListOpen, &ListOpenAnswer{
			Sub: 3, Rows: []OpenMessage{{LeftMs: 60_000, DeadLetter: DeadLetter{Topic: "tasks", Offset: 41, MessageID: vectorMessageID()}}},
			Tags: []string{"shop.checkout"}, Awaited: []AwaitedStep{{StepWait, "approved"}},
		}).of("LISTED_TAGS").of("STEPS"),
		request("LIST_OPEN", OpListOpen, &ListOpenRequest{
			Page: ListDeadRequest{Group: "tasks", Max: 100}, Suspended: true, WithSeveral: true,
		}).of("STEPS").of("several steps"),
		answer("LIST_OPEN", OpListOpen, &ListOpenAnswer{
			Sub: 3, Rows: []OpenMessage{{DeadLetter: DeadLetter{Topic: "tasks", Offset: 41, MessageID: vectorMessageID()}}},
			Tags: []string{"shop.checkout"}, Awaited: []AwaitedStep{{StepWait, "approved"}}, Signals: []string{""},
			Several: []uint16{0},
		}).of("LISTED_TAGS").of("STEPS").of("STEP_RECOVERY").of("several steps"),
		request("LIST_WAITING", OpListWaiting, &ListWaitingRequest{
			Page: ListDeadRequest{Group: "tasks", Max: 100}, Blocked: true, OrderKey: "tenant-7",
		}),
		answer("LIST_WAITING", OpListWaiting, &ListOpenAnswer{
			Sub: 3, Rows: []OpenMessage{{DeadLetter: DeadLetter{Topic: "tasks", Offset: 41, MessageID: vectorMessageID()}}},
		}),
		request("CHANGE_OPEN", OpChangeOpen, &ChangeOpenRequest{Change: RetryNow, Sub: 3, Messages: DeadRequest{
			Group: "billing", Topic: "orders", Entries: []DeadRef{{5, 41, 5<<32 | 17}},
		}}),
		answer("CHANGE_OPEN", OpChangeOpen, &DeadAnswer{Results: []Status{Stale}}),
		request("CANCEL", OpCancel, &CancelRequest{Group: "billing", Topic: "orders", UniqueKey: []byte("order-4711")}),
		answer("CANCEL", OpCancel, &CancelAnswer{State: MessageQueued, MessageID: vectorMessageID(), Topic: "orders", Queue: 5, Offset: 41, Groups: []CancelledIn{
			{Group: "billing", Was: GroupRunning, Cancelled: true}, {Group: "shipping", Was: GroupSettled},
		}}),
		answer("CANCEL", OpCancel, &CancelAnswer{
			State: MessageQueued, MessageID: vectorMessageID(), Topic: "orders", Queue: 5, Offset: 41,
			Groups: []CancelledIn{{Group: "billing", Was: GroupDropped}}, Endings: []Ending{EndingCancelled},
		}).of("ENDINGS"),
		answer("FIND_MESSAGE", OpFindMessage, &FindMessageAnswer{
			State: MessageQueued, MessageID: vectorMessageID(), Topic: "orders", Queue: 5, Offset: 41,
			Groups: []MessageInGroup{{Group: "billing", State: GroupSettled}}, Endings: []Ending{EndingUnknown},
		}).of("ENDINGS"),
		answer("FIND_MESSAGE", OpFindMessage, &FindMessageAnswer{
			State: MessageQueued, MessageID: vectorMessageID(), Topic: "orders", Queue: 5, Offset: 41,
			Groups:  []MessageInGroup{{Group: "billing", State: GroupSettled, Attempt: 3, Failures: 2}},
			Endings: []Ending{EndingDone}, Counted: []bool{true},
		}).of("ENDINGS").of("HISTORIES"),
		answer("SHOW_ATTEMPTS", OpShowAttempts, &ShowAttemptsAnswer{
			Attempts: []Attempt{{End: AttemptFailed, Number: 1, Error: "no route [at net.py:7]"}}, Traceback: "net.py, line 7\n",
		}).of("HISTORIES"),
		request("FAIL", OpFail, &FailRequest{
			ChangeInvisibleRequest: ChangeInvisibleRequest{Session: session, Entries: []ChangeEntry{
				{Receipt: receipt, Ordinal: 1, Cause: CauseFailed, Reason: "no route [at net.py:7]"},
			}},
			Tracebacks: []string{"net.py, line 7\n"},
		}),
		answer("FAIL", OpFail, &ChangeInvisibleAnswer{Results: []SettleResult{{Status: OK, Token: 5<<32 | 17}}}),
		request("LIST_LEASES", OpListLeases, &ListLeasesRequest{Group: "billing", Topic: "orders", ConsumerID: "host-3:9921", HeldMs: 300_000, From: DeadMark{3, 5, 40}, Max: 100, Brief: true}),
		answer("LIST_LEASES", OpListLeases, &ListLeasesAnswer{Leases: 812, More: true, Next: DeadMark{3, 5, 42}, Rows: []Lease{{
			Sub: 3, Queue: 5, Offset: 41, Token: 5<<32 | 17, Session: session, HeldMs: 312_000, LeftMs: 48_000, Renewals: 2, Attempt: 3, Failures: 1, Expiries: 1,
			End: AttemptFailed, MessageID: vectorMessageID(), Topic: "orders", Key: "order-4711", ConsumerID: "host-3:9921", ClientInfo: "shop/1.4", Error: "no route to host",
			Progress: "page 7 of 12", ProgressMs: 1500,
		}}}),
		answer("LIST_LEASES", OpListLeases, &ListLeasesAnswer{Leases: 1, Rows: []Lease{{
			Sub: 3, Offset: 41, Token: 5<<32 | 17, Session: session, Attempt: 3, SessionLosses: 2, End: AttemptLost,
		}}, Suspects: []uint16{0}}).of("SUSPECTS"),
		answer("LIST_LEASES", OpListLeases, &ListLeasesAnswer{
			Leases: 1, Rows: []Lease{{Sub: 3, Offset: 41}}, Suspects: []uint16{0}, Tags: []string{"shop.charge"},
		}).of("SUSPECTS").of("TASKS"),
		answer("LIST_DELAYED", OpListDelayed, &ListDelayedAnswer{
			Pending: 12, Rows: []DelayedRow{{DueMs: 1_700_000_600_000}}, Next: 7, Tags: []string{"shop.charge"},
		}).of("LIST_PAGES").of("TASKS"),
		answer("LIST_DELAYED", OpListDelayed, &ListDelayedAnswer{
			Pending: 12, Rows: []DelayedRow{{DueMs: 1_700_000_600_000}}, Next: 7, Tags: []string{"shop.charge"}, UniqueKeys: []string{"page-7"},
		}).of("LIST_PAGES").of("TASKS").of("DELAYED_KEYS"),
		answer("LIST_SCHEDULES", OpListSchedules, &ListSchedulesAnswer{
			Rows: []ScheduleRow{{Sent: 1, Schedule: Schedule{EveryMs: 600_000, Name: "paid", Topic: "tasks", Message: vectorPayload()}}},
			Runs: []ScheduleRun{{State: JobEnded, Ending: EndingDead, Undeclared: true}},
		}).of("TASKS"),
		request("DECLARE_TASKS", OpDeclareTasks, &DeclareTasksRequest{
			Session: session, Topic: "tasks", Tasks: []DeclaredTask{{false, "shop.charge"}, {true, "shop.cleanup"}},
		}),
		request("DECLARE_TASKS", OpDeclareTasks, &DeclareTasksRequest{
			Session: session, Topic: "tasks", Tasks: []DeclaredTask{{false, "shop.cleanup"}}, Program: "3f2a9c0d41be",
		}).of("PROGRAMS"),
		answer("DECLARE_TASKS", OpDeclareTasks, nil),
		request("LIST_TASKS", OpListTasks, &ListTasksRequest{Census: true, Group: "tasks", Tag: "shop.charge"}),
		answer("LIST_TASKS", OpListTasks, &ListTasksAnswer{
			NowMs: 1_798_335_600_000, BeganMs: 1_798_300_000_000, AtLeast: CensusReady,
			Rows: []TaskRow{{
				Flags: TaskDeclared, Workers: 1, Ready: 100_000, Blocked: 2, Leased: 4, Retrying: 17, Suspended: 8, Dead: 223,
				Done: 8210, Failed: 304, Expired: 3, Lost: 5, Postponed: 6, Died: 220,
				Runs: 5120, RunP50Ms: 90, RunP99Ms: 2000, Waits: 5300, WaitP50Ms: 40, WaitP99Ms: 700,
				FailingMs: 1_798_335_000_000, FailedMs: 1_798_335_599_000, PostponedMs: 1_798_334_000_000, DoneMs: 1_798_335_598_000,
				End: AttemptFailed, Group: "tasks", Topic: "tasks", Tag: "shop.charge", Error: "no route to host", Reason: "rate limited",
			}},
			Minutes: []TaskMinute{{0, 0, 10, 300}, {0, 59, 8200, 12}},
			Jobs:    []TaskJob{{vectorMessageID(), 1_798_335_598_000, 85}}, Workers: []string{"host-3:9921"},
		}),
		answer("LIST_TASKS", OpListTasks, &ListTasksAnswer{
			Rows: []TaskRow{{Group: "tasks", Topic: "tasks", Tag: "shop.charge"}}, Attempts: []AttemptTimes{{47, 8000, 8100}},
		}).of("ATTEMPT_TIMES"),
		request("CHANGE_LEASE", OpChangeLease, &ChangeLeaseRequest{Group: "billing", Topic: "orders", Queue: 5, Offset: 41, Token: 5<<32 | 17, ExtendMs: 600_000, Beyond: true}),
		answer("CHANGE_LEASE", OpChangeLease, &ChangeLeaseAnswer{Token: 5<<32 | 17, Session: session, HeldMs: 312_000, LeftMs: 648_000, ConsumerID: "host-3:9921"}),
		request("LIST_SESSIONS", OpListSessions, &ListSessionsRequest{Group: "billing", From: session, Max: 100}),
		answer("LIST_SESSIONS", OpListSessions, &ListSessionsAnswer{Next: session + 1, Rows: []SessionStatus{{
			Session: session, AgeMs: 3_600_000, SilentMs: 812, OldestMs: 312_000, Acked: 4711, Leases: 2, ConsumerID: "host-3:9921", ClientInfo: "shop/1.4",
		}}}),
		answer("LIST_SESSIONS", OpListSessions, &ListSessionsAnswer{Rows: []SessionStatus{{
			Session: session, SilentMs: 812, OldestMs: 912_000, Leases: 2, ConsumerID: "host-3:9921",
		}}, Stalled: []StalledSession{{Session: session, ForMs: 911_000}}}).of("STALLED"),
		answer("LIST_SESSIONS", OpListSessions, &ListSessionsAnswer{
			Rows:      []SessionStatus{{Session: session, ConsumerID: "host-3:9921"}},
			Stalled:   []StalledSession{{Session: session, ForMs: 911_000}},
			HandOvers: []HandOver{{AfterCrashMs: 700, AfterFreezeMs: 30_000}},
		}).of("STALLED").of("WILLS"),
		request("LIST_HIDDEN", OpListHidden, nil),
		answer("LIST_HIDDEN", OpListHidden, &ListHiddenAnswer{Topics: []HiddenGroups{{Groups: 2, Topic: "orders"}}}),
		request("LIST_MEMBERS", OpListMembers, nil),
		answer("LIST_MEMBERS", OpListMembers, &ListMembersAnswer{LeaderChanges: 2, CommitUs: 1800, Members: []Member{
			{Name: "a", Addr: "a:7660", Role: RoleLeader, Term: 3, Position: 8192, Voter: true},
			{
				Name: "b", Addr: "b:7660", Role: RoleFollower, Term: 3, Position: 8000, LagBytes: 192, ContactMs: 40,
				LagMs: 7, SkewMs: 12, Voter: true, DiskShort: true,
			},
		}}),
		answer("LIST_MEMBERS", OpListMembers, &ListMembersAnswer{
			Members: []Member{{Name: "b", Addr: "b:7660", Role: RoleFollower, Term: 3, Voter: true}},
			Details: []MemberDetails{{Format: 9, Problem: "copying", OtherSettings: "--retention", Version: "0.4.0"}},
		}).of("MEMBER_DETAILS"),
		request("CHANGE_CLUSTER", OpChangeCluster, &ChangeClusterRequest{Change: RemoveMember, Node: "b"}),
		answer("CHANGE_CLUSTER", OpChangeCluster, nil),
		request("LIST_STALLED", OpListStalled, nil),
		answer("LIST_STALLED", OpListStalled, &ListStalledAnswer{Groups: []StalledGroup{{Sessions: 2, Name: "billing"}}}),
		request("FENCE_SESSION", OpFenceSession, &FenceSessionRequest{Group: "billing", Session: session}),
		answer("FENCE_SESSION", OpFenceSession, &FenceSessionAnswer{Leases: 2, Group: "billing", ConsumerID: "host-3:9921"}),
		request("PROGRESS", OpProgress, &ProgressRequest{Session: session, Notes: []ProgressNote{{Token: 5<<32 | 17, Queue: 5, Offset: 41, AgoMs: 1500, Text: "page 7 of 12"}}}),
		answer("PROGRESS", OpProgress, nil),
		request("REPORT_RUNNING", OpReportRunning, &ReportRunningRequest{Session: session, Receipt: receipt, Tries: []ReportedTry{
			{BeganAgoMs: 1500, Name: "search"},
			{BeganAgoMs: 1400, Failed: true, RanMs: 30, Name: "charge", ErrorType: "Declined", Error: "no funds"},
		}}),
		answer("REPORT_RUNNING", OpReportRunning, nil),
		request("LIST_RUNNING", OpListRunning, &ListRunningRequest{Group: "tasks", Topic: "tasks", Queue: 3, Offset: 17}),
		answer("LIST_RUNNING", OpListRunning, &ListRunningAnswer{
			NowMs: 1_700_000_000_000, Tries: []ReportedTry{{BeganAgoMs: 9500, Name: "search"}},
		}),
		request("WAIT", OpWait, &WaitRequest{
			MessageID: [16]byte{5, 8: 0x40}, Topic: "prompts", Group: "inference", AwaitMs: 20_000, Follow: true, Token: 5<<32 | 17, Offset: 6,
		}),
		answer("WAIT", OpWait, &WaitAnswer{
			State: JobEnded, Ending: EndingDone, ResultKind: ResultStored, MessageID: [16]byte{5, 8: 0x40}, Token: 5<<32 | 17, Offset: 6,
			Topic: "prompts", Group: "inference", Output: []byte("world"), Result: []byte("hello world"),
		}),
		request("WAIT", OpWait, &WaitRequest{
			MessageID: [16]byte{5, 8: 0x40}, AwaitMs: 20_000, Follow: true, Token: 5<<32 | 17, Offset: MaxOutputBytes, KnowsCut: true,
		}).of("a known cut"),
		answer("WAIT", OpWait, &WaitAnswer{
			State: JobEnded, Ending: EndingDone, OutputIncomplete: true, MessageID: [16]byte{5, 8: 0x40}, Token: 5<<32 | 17,
			Offset: MaxOutputBytes, Topic: "prompts", Group: "inference",
			OutputCut: true, EndedMs: 1_766_570_000_000, RanMs: 1500, Consumer: "host-3:9921",
		}).of("details"),
		answer("WAIT", OpWait, &WaitAnswer{
			State: JobReady, MessageID: [16]byte{5, 8: 0x40}, Topic: "prompts", Group: "inference", Holdup: WaitPaused,
		}).of("a holdup"),
		answer("WAIT", OpWait, &WaitAnswer{
			State: JobReady, MessageID: [16]byte{5, 8: 0x40}, Topic: "prompts", Group: "inference",
			HoldupCause: "rate", HoldupText: "the group {group} is at its rate",
		}).of("HOLDUP_REASONS"),
		answer("WAIT", OpWait, &WaitAnswer{
			State: JobEnded, Ending: EndingDone, ResultKind: ResultStored, MessageID: [16]byte{5, 8: 0x40}, Topic: "prompts",
			Group: "inference", Result: []byte("hello world"), EndedMs: 1_766_570_000_000, Origin: origin,
		}).of("details with an origin"),
		request("STEP", OpStep, &StepRequest{Session: session, Receipt: make([]byte, ReceiptBytes), Entries: []StepEntry{
			{Op: SaveValue, Ms: 12, Name: "reserve", Data: []byte(`{"hold":7}`)}, {Op: AwaitSignal, Ms: 60_000, Name: "approved"},
		}}),
		answer("STEP", OpStep, &StepAnswer{Results: []StepResult{{State: StepDone, Added: true}, {State: StepOpen}}}),
		request("LIST_STEPS", OpListSteps, &ListStepsRequest{Group: "tasks", Topic: "tasks", Queue: 3, Offset: 17, MaxValueBytes: 1024}),
		answer("LIST_STEPS", OpListSteps, &ListStepsAnswer{Bytes: 10, Rows: []StepRow{
			{Kind: StepRun, State: StepDone, Name: "reserve", AddedMs: 1_700_000_000_000, Ms: 12, HasValue: true, ValueBytes: 10, Value: []byte(`{"hold":7}`)},
			{Kind: StepGather, State: StepOpen, Awaited: true, Name: "check", AddedMs: 1_700_000_000_001, Ms: 60_000, LeftMs: 59_000},
			{Kind: StepChild, State: StepOpen, Name: "check", Key: "a", AddedMs: 1_700_000_000_001, MessageID: [16]byte{5, 8: 64}, Topic: "tasks", Queue: 1, Offset: 18},
		}}),
		request("SIGNAL", OpSignal, &SignalRequest{MessageID: [16]byte{5, 8: 64}, Topic: "tasks", Name: "approved", Value: []byte("true")}),
		answer("SIGNAL", OpSignal, &SignalAnswer{Outcome: SignalStored, MessageID: [16]byte{5, 8: 64}, Topic: "tasks"}),
		request("SIGNAL", OpSignal, &SignalRequest{MessageID: [16]byte{5, 8: 64}, Name: "chat", Value: []byte("1"), Key: "m1"}).of("STEP_RECOVERY"),
		answer("LIST_STEPS", OpListSteps, &ListStepsAnswer{
			Rows:    []StepRow{{Kind: StepWait, State: StepTimedOut, Name: "turn", Key: "chat", AddedMs: 1000, Ms: 500}},
			Details: []StepDetail{{EndedMs: 1500, KeepOpen: true}}, Finished: true,
		}).of("STEP_RECOVERY").of("a finished job"),
		request("LIST_STEPS", OpListSteps, &ListStepsRequest{Group: "tasks", Topic: "tasks", Offset: 17, WithTries: true}).of("tries"),
		answer("LIST_STEPS", OpListSteps, &ListStepsAnswer{
			Rows:    []StepRow{{Kind: StepRun, State: StepFailed, Name: "charge", AddedMs: 1000, Ms: 12}},
			Details: []StepDetail{{EndedMs: 1000}}, Tries: []StepTries{{2, 8000}}, Excused: 2,
		}).of("STEP_RECOVERY").of("tries").of("excused failures"),
		request("STEP", OpStep, &StepRequest{
			Session: session, Receipt: make([]byte, ReceiptBytes), Entries: []StepEntry{{Op: SaveValue, Name: "say", Data: []byte("1")}},
			Outputs: []StepOutput{{State: StepOutputWhole, Data: []byte("Paris.")}},
		}).of("output"),
		request("STEP", OpStep, &StepRequest{
			Session: session, Receipt: make([]byte, ReceiptBytes), InheritedKeys: []string{"tenant-7"},
			Entries: []StepEntry{{Op: SendChild, Name: "mail", Topic: "tasks", Data: make([]byte, 16)}},
		}).of("inherited keys"),
		answer("LIST_STEPS", OpListSteps, &ListStepsAnswer{
			Rows:    []StepRow{{Kind: StepRun, State: StepDone, Name: "say", HasValue: true, ValueBytes: 1, Value: []byte("1")}},
			Details: []StepDetail{{}}, Tries: []StepTries{{}}, Outputs: []StepOutput{{State: StepOutputWhole, Data: []byte("Paris.")}},
		}).of("STEP_RECOVERY").of("tries").of("excused failures").of("output"),
		request("RESUME_JOB", OpResumeJob, &ResumeJobRequest{
			Group: "tasks", Topic: "tasks", Queue: 3, Offset: 17, MessageID: [16]byte{5, 8: 64}, FromStep: "reserve",
		}),
		answer("RESUME_JOB", OpResumeJob, &ResumeJobAnswer{Resumed: true}),
		request("END_WAIT", OpEndWait, &EndWaitRequest{RequestID: 6}),
		answer("END_WAIT", OpEndWait, nil),
		request("SHOW_OUTBOX", OpShowOutbox, nil),
		answer("SHOW_OUTBOX", OpShowOutbox, &ShowOutboxAnswer{MayHaveRelay: true}),
		request("FINISH", OpFinish, &FinishRequest{Session: session, Entries: []FinishEntry{
			{ResultKind: ResultStored, OutputBytes: 11, Receipt: receipt, Result: []byte("hello world")},
		}}),
		request("FINISH", OpFinish, &FinishRequest{Session: session, Origins: [][]byte{origin}, Entries: []FinishEntry{
			{ResultKind: ResultStored, Receipt: receipt, Result: []byte("hello world")},
		}}).of("an origin"),
		answer("FINISH", OpFinish, &AckAnswer{Results: []SettleResult{{Status: OK, Reason: ReasonResultLost, Token: 5<<32 | 17}}}),
		request("OUTPUT", OpOutput, &OutputRequest{Session: session, Entries: []OutputEntry{{Offset: 6, Receipt: receipt, Data: []byte("world")}}}),
		answer("OUTPUT", OpOutput, &OutputAnswer{Results: []OutputResult{{Length: 11}, {Status: Stale, Reason: ReasonRegranted}}}),
		request("LOGIN", OpLogin, &LoginRequest{Mechanism: MechanismScram, Data: []byte("n,,n=shop,r=5UyVU7")}),
		answer("LOGIN", OpLogin, &LoginAnswer{Done: true, Data: []byte("v=AQID")}),
		request("PUT_TOPIC", OpPutTopic, &PutTopicRequest{
			Create: true, Queues: 8, UniqueKeyMs: 600_000, Name: "orders", Rules: []TopicRuleValue{{1, 86_400_000}, {2, 10 << 30}},
		}),
		answer("PUT_TOPIC", OpPutTopic, nil),
		request("LIST_TOPIC_RULES", OpListTopicRules, nil),
		answer("LIST_TOPIC_RULES", OpListTopicRules, &ListTopicRulesAnswer{
			Rules:    []TopicRuleInfo{{3, 1, 86_400_000}, {3, 2, 10 << 30}},
			Removals: []TopicRemovals{{3, 1000, 12}},
		}),
		request("PUT_UNIQUE_RULES", OpPutUniqueRules, &PutUniqueRulesRequest{
			Topic: "tasks", Rules: []UniqueRule{{UniqueUntilEnded, 3_600_000, "export", true}}, Removed: []string{"mail"},
		}),
		answer("PUT_UNIQUE_RULES", OpPutUniqueRules, nil),
		request("LIST_UNIQUE_RULES", OpListUniqueRules, &NameRequest{Name: "tasks"}),
		answer("LIST_UNIQUE_RULES", OpListUniqueRules, &ListUniqueRulesAnswer{
			Topic: UniqueRule{ForMs: 600_000}, Rules: []UniqueRule{{UniqueUntilEnded, 3_600_000, "export", true}},
		}),
		request("RESET_GROUP", OpResetGroup, &ResetGroupRequest{Group: "billing", Topic: "orders", Queues: []uint16{2, 5}, To: ResetToOffset, At: 41, DropDead: true}),
		answer("RESET_GROUP", OpResetGroup, &ResetGroupAnswer{Rows: []ResetQueue{{Queue: 2, Before: 812, Next: 41, Again: 770, Leased: 3, Dead: 1}, {Queue: 5, Before: 40, Next: 41, Passed: 1}}}),
		request("SET_FILTER", OpSetFilter, &SetFilterRequest{Group: "billing", Topic: "orders", Tags: []string{"new", "paid"}, DryRun: true}),
		answer("SET_FILTER", OpSetFilter, &SetFilterAnswer{Changed: true, Skipped: 4711, Waiting: 12, Has: 3, Shared: 2}),
		request("STATE_RULES", OpStateRules, &GroupRequest{Name: "billing", Rules: GroupRules{Ordered: true}}),
		answer("STATE_RULES", OpStateRules, nil),
		request("DECLARE", OpDeclare, &DeclareRequest{
			Session: 7, Create: true, Priorities: true, MinFailures: 31, MinTotalMs: 60_000, Group: "tasks", Topic: "tasks",
			Rules: []RuleValue{{15, 1}}, Profile: []RuleValue{{10, 25}}, Tags: []string{"export"},
			Tasks:     []UniqueRule{{UniqueUntilEnded, 0, "export", true}},
			Schedules: []TaskSchedule{{true, Schedule{EveryMs: 1000, Name: "export", Topic: "tasks", Message: []byte{1}}}},
		}),
		answer("DECLARE", OpDeclare, &DeclareAnswer{Overrides: []Override{{"ordered", "yes", "no", "an operator has set the rule"}}}),
		request("PUT_RULES", OpPutRules, &PutRulesRequest{Create: true, Name: "billing", Named: []RuleValue{{15, 1}}, Preset: []RuleValue{{10, 25}}}),
		answer("PUT_RULES", OpPutRules, nil),
		request("HAND_BACK", OpHandBack, &HandBackRequest{Subject: SubjectRules, Rules: 1 << 15, Group: "billing"}),
		answer("HAND_BACK", OpHandBack, nil),
		request("KEEP_FILTER", OpKeepFilter, &KeepFilterRequest{Group: "billing", Topic: "orders"}),
		answer("KEEP_FILTER", OpKeepFilter, nil),
		request("SHOW_SOURCES", OpShowSources, &NameRequest{Name: "billing"}),
		answer("SHOW_SOURCES", OpShowSources, &ShowSourcesAnswer{Rules: []RuleSource{{15, SourceOperator}}, Topics: []string{"orders"}}),
		answer("SHOW_SOURCES", OpShowSources, &ShowSourcesAnswer{
			Rules: []RuleSource{{34, SourceOperator}}, OfWorkers: []RuleValue{{34, 20}},
		}).of("values of workers"),
		request("SHOW_SHARDS", OpShowShards, nil),
		answer("SHOW_SHARDS", OpShowShards, &ShowShardsAnswer{Name: "a", Names: []string{"a", "b"}}),
		request("SET_SHARDS", OpSetShards, &SetShardsRequest{Force: true, Name: "a", Names: []string{"a", "b"}}),
		answer("SET_SHARDS", OpSetShards, nil),
		answer("SEND", OpSend, &SendAnswer{
			Results:    []SendResult{{Status: Invalid, Queue: 1, Offset: uint64(SendWrongShard)}, {Offset: 7}},
			Duplicates: []uint32{1}, Shards: []string{"a", "b"},
		}).of("DUPLICATES").of("SHARD_LIST"),
		answer("SEND", OpSend, &SendAnswer{
			Results: []SendResult{{Offset: 7}}, Duplicates: []uint32{0}, Shards: []string{"a"}, KeyQueues: 8,
		}).of("DUPLICATES").of("SHARD_LIST").of("key queues"),
		request("SET_KEY_LIMIT", OpSetKeyLimit, &SetKeyLimitRequest{Running: 20, PerSecond: UnlimitedPerKey, Group: "billing", Key: "customer 7"}),
		request("SET_KEY_LIMIT", OpSetKeyLimit, &SetKeyLimitRequest{
			Running: 3, PerSecond: 20, Group: "billing", Key: "customer 7", PeriodMs: 60_000,
		}).of("a period"),
		answer("SET_KEY_LIMIT", OpSetKeyLimit, nil),
		answer("LIST_KEYS", OpListKeys, &ListKeysAnswer{
			Rows: []KeyRow{{Own: true, MostAtOnce: 3, PerSecond: 20, Key: "customer 7"}}, PeriodsMs: []uint32{60_000},
		}).of("periods"),
		answer("LIST_KEYS", OpListKeys, &ListKeysAnswer{
			Rows: []KeyRow{{Own: true, PerSecond: 20, Key: "customer 7"}}, PeriodsMs: []uint32{1000},
			Overrides: []KeyOverride{{
				OwnRunning: true, MostAtOnce: 50, PauseMs: PauseForever,
				OwnBudget: true, Budget: 90_000, BudgetPeriodMs: 60_000, Booked: 81_500,
			}},
		}).of("periods").of("overrides"),
		request("CHANGE_LIMITS", OpChangeLimits, &ChangeLimitsRequest{
			SetRate: true, Starts: 600, PeriodMs: 60_000, PauseMs: EndPause, Group: "billing", Key: "customer 7",
		}),
		request("CHANGE_LIMITS", OpChangeLimits, &ChangeLimitsRequest{
			PauseMs: 30_000, Group: "billing", WholeGroup: true,
		}).of("a timed pause"),
		request("CHANGE_LIMITS", OpChangeLimits, &ChangeLimitsRequest{
			Group: "billing", Key: "customer 7", SetBudget: true, Budget: 90_000, BudgetPeriodMs: 60_000,
		}).of("a budget"),
		answer("CHANGE_LIMITS", OpChangeLimits, nil),
		request("BOOK", OpBook, &BookRequest{
			Session: session, Number: 1, Units: 4000, Key: "customer 7", Receipt: make([]byte, ReceiptBytes),
		}),
		answer("BOOK", OpBook, &BookAnswer{AtMs: 86_400_123}),
		request("CORRECT_BOOKING", OpCorrectBooking, &CorrectBookingRequest{
			AtMs: 86_400_123, Booked: 4000, Used: 1250, Group: "billing", Key: "customer 7",
		}),
		answer("CORRECT_BOOKING", OpCorrectBooking, nil),
		request("LIST_KEYS", OpListKeys, &NameRequest{Name: "billing"}),
		answer("LIST_KEYS", OpListKeys, &ListKeysAnswer{Rows: []KeyRow{
			{Running: 20, Waiting: 1000, Own: true, MostAtOnce: 21, PerSecond: 22, Key: "customer 7"}, {Waiting: 1, MostAtOnce: 5, PerSecond: UnlimitedPerKey, Key: "c"},
		}}),
		request("LIST_BLOCKED_KEYS", OpListBlockedKeys, &ListBlockedKeysRequest{Largest: true, Max: 200, Group: "billing"}),
		answer("LIST_BLOCKED_KEYS", OpListBlockedKeys, &ListBlockedKeysAnswer{Total: 2, Rows: []BlockedKey{
			{
				Blocked: 2, Cause: BlockedByRetrying, Key: "customer 7",
				MessageID: [16]byte{1, 2, 3}, Attempts: 4, LeftMs: 9000, Tag: "shop.charge", Error: "card declined",
			},
			{Blocked: 1, Leased: 3, Cause: BlockedByPause, Key: "c"},
		}}),
		request("JOIN_TOPIC", OpJoinTopic, &JoinTopicRequest{Session: session, Start: StartLatest, Topic: "orders", FilterTags: []string{"paid"}}),
		answer("JOIN_TOPIC", OpJoinTopic, &JoinTopicAnswer{GroupVersion: 12, Queues: 8, Members: 3, Own: []OwnedQueue{{Queue: 2, Claim: 5<<32 | 7, Offset: 41}, {3, 29_000, 5<<32 | 8, 812}}}),
		request("GIVE_UP_QUEUES", OpGiveUpQueues, &GiveUpQueuesRequest{Session: session, Topic: "orders", Queues: []ClaimedQueue{{3, 5<<32 | 8}}}),
		answer("GIVE_UP_QUEUES", OpGiveUpQueues, nil),
		request("PULL", OpPull, &PullRequest{Session: session, Claim: 5<<32 | 7, Offset: 41, MaxBytes: 65_536, AwaitMs: 20_000, Max: 64, Queue: 2, Topic: "orders"}),
		request("PULL", OpPull, &PullRequest{Session: session, Claim: 5<<32 | 7, Max: 64, Topic: "orders", Blocks: true}).of("blocks"),
		answer("PULL", OpPull, &PullAnswer{Next: 42, End: 43, Rows: []RecordRange{{0, uint32(len(record))}}, Records: record}),
		request("COMMIT_OFFSET", OpCommitOffset, &CommitOffsetRequest{Session: session, Topic: "orders", Queues: []QueueOffset{{2, 5<<32 | 7, 42}, {3, 5<<32 | 8, 813}}}),
		answer("COMMIT_OFFSET", OpCommitOffset, &CommitOffsetAnswer{Results: []CommitResult{{Offset: 42}, {NotOwner, ReasonMoved, 815}}}),
		request("QUERY_OFFSET", OpQueryOffset, &QueryOffsetRequest{Group: "billing", Topic: "orders"}),
		answer("QUERY_OFFSET", OpQueryOffset, &QueryOffsetAnswer{GroupVersion: 12, Queues: []QueueState{{Begin: 7, Committed: 41, End: 43, Session: session, Claim: 5<<32 | 7}},
			Members: []QueueMember{{session, 1, "host-3:9921", "billing 2.1"}}}),
		request("PUT_SCHEDULE", OpPutSchedule, &Schedule{
			SkipIfOpen: true, Name: "nightly", Topic: "reports", Cron: "30 2 * * *", Zone: "Europe/Berlin",
			Message: vectorPayload(),
		}),
		answer("PUT_SCHEDULE", OpPutSchedule, &PutScheduleAnswer{Created: true, Changed: true, NextMs: 1_798_335_000_000}),
		request("DELETE_SCHEDULE", OpDeleteSchedule, &NameRequest{Name: "nightly"}),
		answer("DELETE_SCHEDULE", OpDeleteSchedule, nil),
		request("LIST_SCHEDULES", OpListSchedules, &ListSchedulesRequest{Topic: "reports", After: "nightly"}),
		answer("LIST_SCHEDULES", OpListSchedules, &ListSchedulesAnswer{More: true, Rows: []ScheduleRow{{
			NextMs: 1_798_335_600_000, LastMs: 1_798_335_000_000, Sent: 144, Skipped: 2, Missed: 1,
			Schedule: Schedule{
				EveryMs: 600_000, Name: "poll", Topic: "reports", Message: vectorPayload(),
			},
		}}}),
		request("CHANGE_SCHEDULE", OpChangeSchedule, &ChangeScheduleRequest{Change: RunSchedule, Name: "nightly"}),
		answer("CHANGE_SCHEDULE", OpChangeSchedule, &ChangeScheduleAnswer{Changed: true, MessageID: [16]byte{5, 8: 64}}),
		request("PREPARE_STOP", OpPrepareStop, &PrepareStopRequest{ForMs: 1_200_000}),
		answer("PREPARE_STOP", OpPrepareStop, nil),
		request("SUBSCRIBE", OpSubscribe, &SubscribeRequest{Group: "billing", Topic: "orders", Tags: []string{"new", "paid"}}),
		answer("SUBSCRIBE", OpSubscribe, &SubscribeAnswer{Created: true}),
		answer("SUBSCRIBE", OpSubscribe, &SubscribeAnswer{Created: true, DeletedBeforeMs: 1_800_000_000_000}).of("deleted messages"),
		answer("RESET_GROUP", OpResetGroup, &ResetGroupAnswer{
			Rows: []ResetQueue{{Before: 50, Next: 41, Again: 9}}, Suspended: []ResetSuspended{{Kept: 1}},
			DeletedBeforeMs: 1_800_000_000_000,
		}).of("STEP_RECOVERY").of("deleted messages"),
		request("LIST_FAILURES", OpListFailures, nil),
		answer("LIST_FAILURES", OpListFailures, &ListFailuresAnswer{Groups: []GroupFailures{{Total: 4711, LastMinute: 600, Name: "billing"}}}),
		request("PUT_USER", OpPutUser, &PutUserRequest{Create: true, SetSecret: true, SetRights: true, Name: "shop", Secret: UserSecret{
			Iterations: 100_000, Salt: []byte("saltsalt"), StoredKey: bytes.Repeat([]byte("s"), 32), ServerKey: bytes.Repeat([]byte("k"), 32),
		}, Rights: []UserRight{{Actions: MaySend, Of: NamesOfTopics, Pattern: "orders*"}, {Actions: MayLook, Pattern: "*"}},
			Limits: []UserLimit{{LimitRequests, 1000}, {LimitTopics, 0}}}),
		answer("PUT_USER", OpPutUser, nil),
		request("DELETE_USER", OpDeleteUser, &NameRequest{Name: "shop"}),
		answer("DELETE_USER", OpDeleteUser, nil),
		request("LIST_USERS", OpListUsers, nil),
		answer("LIST_USERS", OpListUsers, &ListUsersAnswer{Rows: []UserRow{{UserRight{MaySend, NamesOfTopics, "orders*"}, "shop"}, {Name: "till"}},
			Limits: []UserLimitRow{{UserLimit{LimitRequests, 1000}, "shop"}}}),
		request("SHOW_RIGHTS", OpShowRights, nil),
		answer("SHOW_RIGHTS", OpShowRights, &ShowRightsAnswer{Rights: []UserRight{{MaySend, NamesOfTopics, "orders*"}}}),
		request("BEGIN_BACKUP", OpBeginBackup, &BeginBackupRequest{LastPosition: 4096, LastCRC: 0x01020304}),
		answer("BEGIN_BACKUP", OpBeginBackup, &BeginBackupAnswer{Backup: 7, First: 1 << 28, Position: 1<<28 + 8192, LastPosition: 1<<28 + 8128, LastCRC: 0x05060708,
			Epoch: 5, SegmentBytes: 1 << 28, AtMs: 1_790_000_000_000, Continues: true, Snapshots: []SnapshotFile{{Position: 1<<28 + 4096, Bytes: 812}}}),
		request("READ_BACKUP", OpReadBackup, &ReadBackupRequest{Backup: 7, Of: BackupSnapshot, Position: 1<<28 + 4096, Offset: 512, Length: 300}),
		answer("READ_BACKUP", OpReadBackup, &ReadBackupAnswer{Data: []byte("snap")}),
		request("FOLLOW_LOG", OpFollowLog, &FollowLogRequest{Standby: 9, Last: 4096, Skip: 512, Stored: 4160, LagMs: 40, Final: 2048, Number: 3}),
		answer("FOLLOW_LOG", OpFollowLog, &FollowLogAnswer{
			First: 64, Durable: 8192, Final: 2048, AtMs: 1_766_570_000_000, WaitedMs: 5, SegmentVersion: 8, Format: 12,
			Identity: "leasemq-0123456789abcdef", LastHeader: []byte("head"), Data: []byte("records"),
		}),
		answer("FOLLOW_LOG", OpFollowLog, &FollowLogAnswer{
			First: 64, Durable: 8192, Final: 2049, AtMs: 1_766_570_000_000, SegmentVersion: 13, Format: 13,
			Identity: "leasemq-0123456789abcdef", LastHeader: []byte("head"), Data: []byte("records"), Moved: true,
		}).of("SITES"),
		request("READ_LOG", OpReadLog, &ReadLogRequest{Position: 4096, Length: 512}),
		answer("READ_LOG", OpReadLog, &ReadLogAnswer{First: 64, Identity: "leasemq-0123456789abcdef", Data: []byte("records")}),
		request("MOVE", OpMove, &MoveRequest{Cancel: true, Force: true}),
		answer("MOVE", OpMove, nil),
		request("RETIRE_SITE", OpRetireSite, &RetireSiteRequest{Final: 4096, Claim: 77, Proof: "0123456789abcdef0123456789abcdef"}),
		answer("RETIRE_SITE", OpRetireSite, &RetireSiteAnswer{Site: 1_766_570_000, Successor: 1_766_570_001, Final: 4096, Claim: 77}),
		request("COMPARE_SITES", OpCompareSites, &CompareSitesRequest{
			Site: 1_766_570_001, HeardAt: "spare:7651", Earlier: []SiteAddress{{true, "main:7651", "mq"}}, Proof: "0123456789abcdef",
		}),
		answer("COMPARE_SITES", OpCompareSites, &CompareSitesAnswer{Site: 1_766_570_000, Successor: 1_766_570_001, Proof: "0123456789abcdef"}),
		request("FORGET_SITE", OpForgetSite, &ForgetSiteRequest{Addr: "main:7651"}),
		answer("FORGET_SITE", OpForgetSite, nil),
		request("END_BACKUP", OpEndBackup, &EndBackupRequest{Backup: 7, Complete: true}),
		answer("END_BACKUP", OpEndBackup, nil),
		request("STATS", OpStats, nil),
		answer("STATS", OpStats, &StatsAnswer{Stats: []Stat{{Name: "acks", Value: 1}, {Name: "messages_sent", Value: 1 << 33}}}),
		request("LIST_ACTIONS", OpListActions, &ListActionsRequest{Group: "billing", Topic: "orders", WithinMs: 7_200_000, From: 3<<32 | 4711, Max: 100}),
		answer("LIST_ACTIONS", OpListActions, &ListActionsAnswer{Next: 3<<32 | 812, Damaged: 1, Rows: []LoggedAction{{
			AtMs: 1_790_000_000_000, ForMs: 812, Messages: 2, Session: session, Requests: 3, Status: NotLeased, Action: "lease extend", Topic: "orders", Group: "billing",
			ConsumerID: "host-3:9921", Names: "5/41 5/42", Details: "--by 10m", Error: "nobody holds the message", ClientInfo: "leasemq by ada at desk-2", Address: "10.0.0.7:51234", User: "ada",
		}}}),
		push("SESSION_ENDED", OpSessionEnded, &SessionEnded{Session: session, Reason: ReasonSessionFenced}),
		push("CANCELLED", OpCancelled, &Cancelled{Session: session, Token: 5<<32 | 17, Queue: 5, Offset: 41, Topic: "orders"}),
		push("LEASE_CHANGED", OpLeaseChanged, &LeaseChanged{Session: session, Token: 5<<32 | 17, Queue: 5, Offset: 41, Ordinal: 3, ExtendMs: 600_000, LeftMs: 648_000, Topic: "orders"}),
		push("START_OUTCOME", OpStartOutcome, &StartOutcome{Session: session, DeletedBeforeMs: 1_800_000_000_000, Topic: "orders"}),
		push("FILTER_DIFFERS", OpFilterDiffers, &FilterDiffers{Session: session, Topic: "orders"}),
		push("QUEUES_CHANGED", OpQueuesChanged, &QueuesChanged{Session: session, GroupVersion: 13, Topic: "orders"}),
		push("GROUP_BY_KEY", OpGroupByKey, &GroupByKey{Session: session}),
		push("GROUP_BY_KEY", OpGroupByKey, &GroupByKey{Session: session, Unrated: true}).of("unrated"),
		push("JOB_WAITED", OpJobWaited, &JobWaited{Session: session, Token: 5<<32 | 17, Queue: 5, Offset: 41, Interruptions: 6}),
		push("PREFETCH_REVOKED", OpPrefetchRevoked, &PrefetchRevoked{Session: session, Queue: 3, Topic: "orders"}),
		push("DRAIN", OpDrain, nil),
		push("GOODBYE", OpGoodbye, &ErrorBody{Message: "the frame begins with 47 45, not with 'L' 'Q'"}).with(0, BadFrame),
	}
}

func vectorsText() string {
	var b strings.Builder
	for i, v := range vectors() {
		if i > 0 {
			b.WriteByte('\n')
		}
		b.WriteString(v.text())
	}
	return b.String()
}

// readVectors reads the hex of every vector of the file, knowing nothing of how it was made.
func readVectors(t testing.TB) map[string][]byte {
	t.Helper()
	if *update {
		if err := os.WriteFile(vectorsFile, []byte(vectorsText()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	text, err := os.ReadFile(vectorsFile)
	if err != nil {
		t.Fatal(err)
	}
	frames := map[string][]byte{}
	name := ""
	for line := range strings.Lines(string(text)) {
		kind, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch kind {
		case "name":
			name = rest
			frames[name] = nil
		case "hex":
			b, err := hex.DecodeString(strings.TrimSpace(rest))
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			frames[name] = append(frames[name], b...)
		}
	}
	return frames
}

func newBody(b Body) Body { return reflect.New(reflect.TypeOf(b).Elem()).Interface().(Body) }

// TestGoldenVectors: every vector of the file encodes to its bytes and its bytes decode to it.
func TestGoldenVectors(t *testing.T) {
	frames := readVectors(t)
	for _, v := range vectors() {
		frame, ok := frames[v.name]
		if !ok {
			t.Errorf("%s: not in %s", v.name, vectorsFile)
			continue
		}
		delete(frames, v.name)
		if encoded := v.encode(); !bytes.Equal(encoded, frame) {
			t.Errorf("%s:\nencodes to %x\nwant       %x", v.name, encoded, frame)
			continue
		}
		h, err := ParseHeader(frame)
		if err != nil {
			t.Errorf("%s: header: %v", v.name, err)
			continue
		}
		want := v.header
		want.BodyLen = uint32(len(frame) - HeaderBytes)
		if h != want {
			t.Errorf("%s: header is %+v, want %+v", v.name, h, want)
		}
		if v.body == nil {
			continue
		}
		got := newBody(v.body)
		if err := got.Decode(frame[HeaderBytes:]); err != nil {
			t.Errorf("%s: %v", v.name, err)
		} else if !reflect.DeepEqual(got, v.body) {
			t.Errorf("%s:\ndecodes to %+v\nwant       %+v", v.name, got, v.body)
		}
	}
	for name := range frames {
		t.Errorf("%s: in %s, but nobody checks it", name, vectorsFile)
	}
	text, err := os.ReadFile(vectorsFile)
	if err != nil || string(text) != vectorsText() {
		t.Errorf("%s is not what -update would write (%v)", vectorsFile, err)
	}
}

// TestEveryOpcodeHasVectors: each opcode has a request and an answer, or a push. Those that are not
// served yet have no layout of their own; REJECT shows the answer they get.
func TestEveryOpcodeHasVectors(t *testing.T) {
	type direction struct {
		op     Opcode
		answer bool
	}
	have := map[direction]bool{}
	for _, v := range vectors() {
		have[direction{v.header.Opcode, v.header.Flags&(FlagAnswer|FlagPush) != 0}] = true
	}
	for _, op := range Opcodes() {
		if op.has(reserved) {
			continue
		}
		if op != OpWill && !have[direction{op, true}] || (op.IsRequest() && !have[direction{op, false}]) {
			t.Errorf("%s: vectors are missing", op)
		}
	}
}

var origin = (&Origin{BodyHash: HashOfBody([]byte("hello")), Tag: "greet", Token: "s3cret"}).Encode()
