package waits

import (
	"container/list"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// keepOutputMs is how long output is kept after its attempt has ended.
	keepOutputMs = 60_000
	// checkOutputMs is how often the attempt of an output is checked. Only FINISH reports the end of an attempt.
	checkOutputMs = 2_000
	// outputOverheadBytes is what an output counts against the limit besides its data.
	outputOverheadBytes = 512
)

type outputKey struct {
	sub uint32
	id  codec.MessageID
}

// output is what the latest attempt at a job has emitted.
type output struct {
	outputKey
	queue  uint16
	offset uint64
	token  uint64
	// revision counts how often the attempt has replaced its output.
	revision uint32
	// stream is the token that readers see. The data of a stream only grows.
	stream uint64
	data   []byte

	// produced is how many bytes the handler is known to have produced, including those that were refused.
	produced int
	// cut says that output was refused, so the handler sends no more.
	cut bool

	ended   bool
	dueMs   int64 // when it is checked, or when it is freed if it has ended
	element *list.Element
}

func (o *output) bytes() int { return outputOverheadBytes + cap(o.data) }

// outputs holds the output of all jobs. Each output is on one of two lists, which are sorted by dueMs.
type outputs struct {
	byJob          map[outputKey]*output
	running, ended list.List
	bytes          int
	// lostToken is the newest token of an attempt whose output may have been freed, or lost with an earlier leader.
	lostToken uint64
}

// open returns the output of the lease of r, and replaces that of an earlier attempt. It returns nil if there is no
// room for a new output within limit bytes.
func (s *outputs) open(r *lease.Receipt, nowMs int64, limit int) *output {
	key := outputKey{r.Sub, r.ID}
	o := s.byJob[key]
	if o != nil && o.token == r.Token {
		if o.ended { // a lease whose grant a crash has lost looks ended
			s.enlist(o, false, nowMs)
		}
		return o
	}
	if o != nil {
		s.free(o)
	}
	if !s.makeRoom(outputOverheadBytes, limit) {
		s.lostToken = max(s.lostToken, r.Token)
		return nil
	}
	o = &output{outputKey: key, queue: r.Queue, offset: r.Offset, token: r.Token, stream: r.Token}
	s.byJob[key] = o
	s.bytes += o.bytes()
	s.enlist(o, false, nowMs)
	return o
}

// add appends data to o, and reports whether there was room for it within limit bytes.
func (s *outputs) add(o *output, data []byte, limit int) bool {
	if need := len(o.data) + len(data); need > cap(o.data) {
		size := min(max(need, 2*cap(o.data)), protocol.MaxOutputBytes)
		if !s.makeRoom(size-cap(o.data), limit) {
			return false
		}
		s.bytes += size - cap(o.data)
		o.data = append(make([]byte, 0, size), o.data...)
	}
	o.data = append(o.data, data...)
	return true
}

// restart begins a new stream with the first n bytes of o, so that its readers start again.
func (s *outputs) restart(o *output, n int) {
	s.bytes -= o.bytes()
	o.stream, o.data = streamOf(o.token, o.revision), append([]byte(nil), o.data[:n]...)
	s.bytes += o.bytes()
}

// leaseBits is how many bits of a stream's token are those of its lease. The revision changes the bits above them.
const leaseBits = 52

func streamOf(token uint64, revision uint32) uint64 { return token ^ uint64(revision)<<leaseBits }

// isLater reports whether stream a belongs to a later lease than stream b. A fencing token is also the first stream of
// its lease, and 0 precedes all leases.
func isLater(a, b uint64) bool {
	return a != 0 && (b == 0 || int64((a-b)<<(64-leaseBits)) > 0) // the difference is right even if the bits have wrapped
}

// makeRoom frees the oldest output of ended attempts until n more bytes fit within limit, and reports whether they do.
func (s *outputs) makeRoom(n, limit int) bool {
	for s.bytes+n > limit && s.ended.Len() > 0 {
		s.free(s.ended.Front().Value.(*output))
	}
	return s.bytes+n <= limit
}

func (s *outputs) listOf(o *output) *list.List {
	if o.ended {
		return &s.ended
	}
	return &s.running
}

// enlist moves o to the end of the list of ended or of running attempts.
func (s *outputs) enlist(o *output, ended bool, nowMs int64) {
	if o.element != nil {
		s.listOf(o).Remove(o.element)
	}
	if o.ended, o.dueMs = ended, nowMs+checkOutputMs; ended {
		o.dueMs = nowMs + keepOutputMs
	}
	o.element = s.listOf(o).PushBack(o)
}

func (s *outputs) free(o *output) {
	s.listOf(o).Remove(o.element)
	delete(s.byJob, o.outputKey)
	s.bytes -= o.bytes()
	s.lostToken = max(s.lostToken, o.token)
}

// freeDue checks and frees the outputs that are due, and reports whether more are due.
func (s *outputs) freeDue(nowMs int64, isLeased func(*output) bool) (more bool) {
	due := func(l *list.List) *output {
		if first := l.Front(); first != nil && first.Value.(*output).dueMs <= nowMs {
			return first.Value.(*output)
		}
		return nil
	}
	for range node.EntriesPerHold {
		if o := due(&s.ended); o != nil {
			s.free(o)
		} else if o := due(&s.running); o != nil {
			s.enlist(o, !isLeased(o), nowMs)
		} else {
			return false
		}
	}
	return true
}

// isLeased reports whether the attempt of o is still running.
func (ws *Waits) isLeased(o *output) bool {
	slot, ok := ws.State.Leases.SlotOf(o.sub)
	if !ok {
		return false
	}
	granted, ok := ws.State.Leases.Granted(slot, o.queue, o.offset)
	return ok && granted.Token == o.token
}

// AddOutput adds an entry of an OUTPUT request to the output of the lease of r, which must be current. version
// is that of the connection.
func (ws *Waits) AddOutput(r *lease.Receipt, x *protocol.OutputEntry, version uint8) protocol.OutputResult {
	o := ws.outputs.open(r, ws.Lease.Now(), ws.Limits.OutputBytes)
	if o == nil {
		return ws.refuseOutput(protocol.LimitExceeded, 0)
	}
	var revision uint32
	if version >= 3 {
		revision = x.Offset >> protocol.OutputRevisionShift
	}
	if revision < o.revision { // a lost connection has delayed it
		return protocol.OutputResult{}
	}
	if revision > o.revision {
		o.revision, o.produced, o.cut = revision, 0, false
		ws.outputs.restart(o, 0)
		ws.wakeJob(jobKey{r.Sub, r.Queue, r.Offset}, true)
	}
	offset := int(x.Offset - revision<<protocol.OutputRevisionShift)
	has, end := len(o.data), offset+len(x.Data)
	o.produced = max(o.produced, end)
	switch {
	case end > protocol.MaxOutputBytes:
		return ws.cutOutput(o, protocol.TooLarge)
	case end <= has || offset > has:
	case !ws.outputs.add(o, x.Data[has-offset:], ws.Limits.OutputBytes):
		return ws.cutOutput(o, protocol.LimitExceeded)
	default:
		ws.wakeJob(jobKey{r.Sub, r.Queue, r.Offset}, true)
	}
	return protocol.OutputResult{Length: uint32(len(o.data))}
}

// cutOutput refuses more output for o, and tells its readers. A client repeats a refused entry to report progress.
func (ws *Waits) cutOutput(o *output, status protocol.Status) protocol.OutputResult {
	if o.cut {
		return protocol.OutputResult{Status: status, Length: uint32(len(o.data))}
	}
	o.cut = true
	ws.wakeJob(jobKey{o.sub, o.queue, o.offset}, true)
	return ws.refuseOutput(status, len(o.data))
}

func (ws *Waits) refuseOutput(status protocol.Status, length int) protocol.OutputResult {
	ws.Stats.OutputRefused.Add(1)
	if status == protocol.LimitExceeded {
		ws.WarnLimit("output", node.AtLimit("the output of running jobs is refused", "output", ws.Limits.OutputBytes))
	}
	return protocol.OutputResult{Status: status, Length: uint32(length)}
}

// OutputBytesToRecord returns the length of output for the record that acks the lease of r, whose handler has produced
// outputBytes. Once the output is freed, only a reader that has exactly that length counts as complete.
func (ws *Waits) OutputBytesToRecord(r *lease.Receipt, outputBytes uint32) uint32 {
	o := ws.outputs.byJob[outputKey{r.Sub, r.ID}]
	if o != nil && o.token == r.Token && o.revision > 0 && outputBytes > 0 { // a replaced output may have had that length
		return protocol.MaxOutputBytes + 1
	}
	return outputBytes
}

// EndAttempt notes that the lease of r was acked after its handler had produced outputBytes of output. lostResult says
// that the result was discarded without a record.
func (ws *Waits) EndAttempt(r *lease.Receipt, outputBytes uint32, lostResult bool) {
	if lostResult {
		slot, _ := ws.State.Leases.SlotOf(r.Sub)
		ws.lostResults.add(ws.State.Leases, slot, r.Queue, span{r.Offset, r.Offset + 1})
	}
	if outputBytes == 0 {
		return
	}
	nowMs := ws.Lease.Now()
	if o := ws.outputs.open(r, nowMs, ws.Limits.OutputBytes); o != nil {
		o.produced = max(o.produced, int(outputBytes))
		ws.outputs.enlist(o, true, nowMs)
	}
}
