package gateway

import (
	"crypto/hmac"
	"crypto/sha1"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/gateway/remoting"
)

// classicClient speaks the classic protocol as the Java client does.
type classicClient struct {
	w        *world
	conn     net.Conn
	requests chan *remoting.Frame // of the gateway, except those for a description
	closed   chan struct{}

	mu sync.Mutex
	classicSettings
	lastID  int32
	pending map[int32]chan *remoting.Frame
}

type classicSettings struct {
	fromGo, orderly    bool
	group, topic       string
	key, secret        string
	threads, version   int
	release            int // of the client library
	tags, language     string
	consumeType, model string
	firstQueue         string // the members that describe queue 0
}

func (g *testGateway) dial() net.Conn {
	conn, err := g.track(g.listener.Dial())
	g.w.check(err)
	return conn
}

func (g *testGateway) classicClient() *classicClient { return g.w.classicClientOn(g.dial()) }

func (w *world) classicClientOn(conn net.Conn) *classicClient {
	c := &classicClient{
		w: w, conn: conn, requests: make(chan *remoting.Frame, 100), closed: make(chan struct{}),
		pending: map[int32]chan *remoting.Frame{},
		classicSettings: classicSettings{
			group: testGroup, topic: testTopic,
			threads: 20, version: 1, tags: "*", language: "TAG", consumeType: "CONSUME_PASSIVELY", model: "CLUSTERING",
		},
	}
	go c.read()
	return c
}

func (c *classicClient) with(edit func(*classicSettings)) *classicClient {
	c.mu.Lock()
	defer c.mu.Unlock()
	edit(&c.classicSettings)
	return c
}

func (c *classicClient) settings() (s classicSettings) {
	c.with(func(current *classicSettings) { s = *current })
	return s
}

func (s classicSettings) subscriptions() string {
	return fmt.Sprintf(`[{"topic":%q,"subString":%q,"subVersion":%d,"expressionType":%q}]`,
		s.topic, s.tags, s.version, s.language)
}

func (s classicSettings) description() []byte {
	return fmt.Appendf(nil, `{"mqTable":{{"queueId":1,"topic":"orders"}:{},{"queueId":0,"topic":"orders"}:{%s}},`+
		`"properties":{"PROP_CONSUMEORDERLY":"%t",`+
		`"PROP_THREADPOOL_CORE_SIZE":"%d","PROP_CONSUME_TYPE":%q,"messageModel":%q},"subscriptionSet":%s}`,
		s.firstQueue, s.orderly, s.threads, s.consumeType, s.model, s.subscriptions())
}

func (c *classicClient) read() {
	defer close(c.closed)
	for {
		f, size, err := remoting.ReadHeader(c.conn)
		if err != nil {
			return
		}
		f.Body = make([]byte, size)
		if _, err := io.ReadFull(c.conn, f.Body); err != nil {
			return
		}
		c.mu.Lock()
		switch {
		case f.Response:
			c.pending[f.ID] <- f
			delete(c.pending, f.ID)
		case f.Code == remoting.DescribeConsumer:
			c.conn.Write((&remoting.Frame{Response: true, ID: f.ID, Body: c.description()}).Append(nil))
		default:
			c.requests <- f
		}
		c.mu.Unlock()
	}
}

// begin sends a request. Its fields are names and values in turn.
func (c *classicClient) begin(code int, body string, fields ...any) <-chan *remoting.Frame {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastID++
	f := &remoting.Frame{Code: code, ID: c.lastID, Body: []byte(body), FromGo: c.fromGo, Binary: c.fromGo, Version: c.release}
	values := map[string]string{}
	for field := range slices.Chunk(fields, 2) {
		values[field[0].(string)] = fmt.Sprint(field[1])
	}
	if c.key != "" {
		values["AccessKey"] = c.key
		mac := hmac.New(sha1.New, []byte(c.secret))
		for _, name := range slices.Sorted(maps.Keys(values)) {
			io.WriteString(mac, values[name])
		}
		mac.Write(f.Body)
		values["Signature"] = base64.StdEncoding.EncodeToString(mac.Sum(nil))
	}
	for name, value := range values {
		f.Fields = append(f.Fields, [2]string{name, value})
	}
	c.pending[f.ID] = make(chan *remoting.Frame, 1)
	c.conn.Write(f.Append(nil))
	return c.pending[f.ID]
}

// noResponse is the code of a request that has timed out, or whose connection has closed.
const noResponse = -1

func (c *classicClient) await(response <-chan *remoting.Frame, timeout time.Duration) *remoting.Frame {
	select {
	case f := <-response:
		return f
	case <-time.After(timeout):
	case <-c.closed:
		if len(response) > 0 {
			return <-response
		}
	}
	return &remoting.Frame{Code: noResponse}
}

func (c *classicClient) call(code int, body string, fields ...any) *remoting.Frame {
	return c.await(c.begin(code, body, fields...), requestTimeout)
}

func (w *world) wantResponse(got *remoting.Frame, code int, remark string) *remoting.Frame {
	w.Helper()
	if got.Code != code || !strings.Contains(got.Remark, remark) {
		w.Fatalf("got the response %d %q, want %d with %q", got.Code, got.Remark, code, remark)
	}
	return got
}

func (w *world) wantSuccess(got *remoting.Frame) *remoting.Frame {
	w.Helper()
	return w.wantResponse(got, remoting.OK, "")
}

// heartbeat has the same client id for all clients, as containers on one host can.
func (c *classicClient) heartbeat() *remoting.Frame {
	s := c.settings()
	return c.call(remoting.Heartbeat, fmt.Sprintf(`{"clientID":"host@1","consumerDataSet":[{"groupName":%q,`+
		`"consumeType":%q,"messageModel":%q,"subscriptionDataSet":%s}]}`,
		s.group, s.consumeType, s.model, s.subscriptions()))
}

// encodeProperties takes properties in the form "A=1,B=2".
func encodeProperties(text string) string {
	return strings.NewReplacer("=", "\x01", ",", "\x02").Replace(text)
}

// beginSend gives every message the same id, as a reused message object has.
func (c *classicClient) beginSend(body, properties string, fields ...any) <-chan *remoting.Frame {
	return c.begin(remoting.Send, body, append([]any{
		"topic", testTopic, "producerGroup", "shop", "bornTimestamp", time.Now().UnixMilli(),
		"properties", encodeProperties("UNIQ_KEY=ID1,WAIT=true," + properties),
	}, fields...)...)
}

func (c *classicClient) trySend(body, properties string, fields ...any) *remoting.Frame {
	return c.await(c.beginSend(body, properties, fields...), requestTimeout)
}

func (c *classicClient) sendBodies(bodies ...string) {
	c.w.Helper()
	for _, body := range bodies {
		c.w.wantSuccess(c.trySend(body, ""))
	}
}

func (c *classicClient) sendBack(job classicJob, level, maxRetries int) *remoting.Frame {
	return c.call(remoting.SendBack, "",
		"group", testGroup, "offset", job.LogOffset, "delayLevel", level, "maxReconsumeTimes", maxRetries)
}

type classicJobHead struct {
	Size, Magic, Checksum, Queue, Flag    int32
	Offset, LogOffset                     int64
	SystemFlag                            int32
	BornAt, BornHost, StoredAt, StoreHost int64
	Failures                              int32
	PreparedOffset                        int64
	BodyBytes                             int32
}

type classicJob struct {
	classicJobHead
	body       string
	properties map[string]string
}

func decodeJobs(b []byte) (jobs []classicJob) {
	for len(b) > 0 {
		var job classicJob
		n, _ := binary.Decode(b, binary.BigEndian, &job.classicJobHead)
		rest := b[n:job.Size]
		job.body, rest = string(rest[:job.BodyBytes]), rest[job.BodyBytes:]
		job.properties, _ = remoting.ParseProperties(string(rest[1+rest[0]+2:]))
		jobs, b = append(jobs, job), b[job.Size:]
	}
	return jobs
}

// classicQueue is a queue as a push consumer keeps it.
type classicQueue struct {
	c                 *classicClient
	id                int
	offset, committed int64
	running           []classicJob
}

func (c *classicClient) openQueue(id int) *classicQueue {
	c.w.Helper()
	q := &classicQueue{c: c, id: id}
	response := c.w.wantSuccess(c.call(remoting.QueryOffset, "", q.fields()...))
	q.offset, _ = strconv.ParseInt(response.Fields.Get("offset"), 10, 64)
	q.committed = q.offset
	return q
}

// classicQueue returns the first queue of a new consumer.
func (g *testGateway) classicQueue() *classicQueue {
	c := g.classicClient()
	g.w.wantSuccess(c.heartbeat())
	return c.openQueue(0)
}

func (q *classicQueue) fields(more ...any) []any {
	s := q.c.settings()
	if strings.EqualFold(s.model, "BROADCASTING") {
		q.committed = 0
	}
	return append([]any{"consumerGroup", s.group, "topic", s.topic, "queueId", q.id, "commitOffset", q.committed}, more...)
}

func (q *classicQueue) beginPull(wait time.Duration) <-chan *remoting.Frame {
	return q.c.begin(remoting.Pull, "", q.fields("queueOffset", q.offset, "maxMsgNums", 32,
		"subVersion", q.c.settings().version, "suspendTimeoutMillis", wait.Milliseconds())...)
}

// tryPull does not apply the response to the queue.
func (q *classicQueue) tryPull(wait time.Duration) *remoting.Frame {
	return q.c.await(q.beginPull(wait), 30*time.Second)
}

func (q *classicQueue) apply(response *remoting.Frame) []classicJob {
	jobs := decodeJobs(response.Body)
	q.offset, _ = strconv.ParseInt(response.Fields.Get("nextBeginOffset"), 10, 64)
	if q.running = append(q.running, jobs...); len(q.running) == 0 {
		q.committed = max(q.committed, q.offset)
	}
	return jobs
}

// pullFor pulls until jobs arrive or the time is over.
func (q *classicQueue) pullFor(limit time.Duration) (jobs []classicJob) {
	q.c.w.Helper()
	for end := time.Now().Add(limit); len(jobs) == 0 && time.Until(end) >= time.Millisecond; {
		response := q.tryPull(min(time.Until(end), 15*time.Second))
		if response.Code != remoting.NoMessage {
			q.c.w.wantSuccess(response)
		}
		jobs = q.apply(response)
	}
	return jobs
}

// wantJob expects a batch of one job within a time.
func (q *classicQueue) wantJob(body string, limit time.Duration) classicJob {
	q.c.w.Helper()
	jobs := q.pullFor(limit)
	if len(jobs) != 1 || jobs[0].body != body {
		q.c.w.Fatalf("got %.40v within %v, want the job %.40q", jobs, limit, body)
	}
	return jobs[0]
}

func (q *classicQueue) wantNothing(limit time.Duration) {
	q.c.w.Helper()
	if jobs := q.pullFor(limit); len(jobs) > 0 {
		q.c.w.Fatalf("got the job %.40q, want none", jobs[0].body)
	}
}

// finish ends jobs in the client. The gateway learns of that from the next pull or commit.
func (q *classicQueue) finish(jobs ...classicJob) {
	for _, job := range jobs {
		q.running = slices.DeleteFunc(q.running, func(other classicJob) bool { return other.Offset == job.Offset })
	}
	if q.committed = q.offset; len(q.running) > 0 {
		q.committed = q.running[0].Offset
	}
}

func (q *classicQueue) commit() {
	q.c.w.Helper()
	q.c.w.wantSuccess(q.c.call(remoting.CommitOffset, "", q.fields()...))
}

// listen runs a consumer with all its queues until its connection closes. The listener reports whether the job ends.
func (c *classicClient) listen(listener func(classicJob) (finished bool)) {
	c.w.wantSuccess(c.heartbeat())
	for id := range 32 {
		q := c.openQueue(id)
		go func() {
			for {
				response := q.tryPull(15 * time.Second)
				if response.Code != remoting.OK && response.Code != remoting.NoMessage {
					return
				}
				for _, job := range q.apply(response) {
					if listener(job) {
						q.finish(job)
					}
				}
			}
		}()
	}
}

func (g *testGateway) wantAcked(n int) {
	g.w.Helper()
	time.Sleep(100 * time.Millisecond)
	g.wantMetric(fmt.Sprint("acked_messages_total ", n))
}
