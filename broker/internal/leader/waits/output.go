package waits

import (
	"bytes"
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
//
// If the job's steps have saved output, a new attempt emits that again. It therefore inherits the stream of the previous
// attempt, and its readers start again only if it sends other bytes, or ends with fewer.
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
	// numInherited is how many bytes at the end of data the attempt has not sent itself.
	numInherited int
	// saved is how much output the job's steps hold.
	saved int

	// produced is how many bytes the handler is known to have produced, including those that were refused.
	produced int
	// cut says that output was refused, so the handler sends no more.
	cut bool

	ended   bool
	dueMs   int64 // when it is checked, or when it is freed if it has ended
	element *list.Element
}

// length returns how many bytes the attempt has sent.
func (o *output) length() int { return len(o.data) - o.numInherited }

// wholeLength returns how many bytes a reader must have when the job has ended.
func (o *output) wholeLength() int { return max(o.produced, o.saved) }

func (o *output) place() codec.JobPlace {
	return codec.JobPlace{Sub: o.sub, Queue: o.queue, Offset: o.offset}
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
// room for a new output within limit bytes. saved is how much output the job's steps hold.
func (s *outputs) open(r *lease.Receipt, saved int, nowMs int64, limit int) *output {
	key := outputKey{r.Sub, r.ID}
	o := s.byJob[key]
	if o != nil && o.token == r.Token {
		if o.ended { // a lease whose grant a crash has lost looks ended
			s.enlist(o, false, nowMs)
		}
		return o
	}
	if o != nil && saved > 0 && !o.cut {
		o.token, o.revision, o.numInherited, o.produced, o.saved = r.Token, 0, len(o.data), 0, saved
		s.enlist(o, false, nowMs)
		return o
	}
	if o != nil {
		s.free(o)
	}
	if !s.makeRoom(outputOverheadBytes, limit) {
		s.lostToken = max(s.lostToken, r.Token)
		return nil
	}
	o = &output{outputKey: key, queue: r.Queue, offset: r.Offset, token: r.Token, stream: r.Token, saved: saved}
	s.byJob[key] = o
	s.bytes += o.bytes()
	s.enlist(o, false, nowMs)
	return o
}

// add appends data to o, and reports whether there was room for it within limit bytes.
func (s *outputs) add(o *output, data []byte, limit int) bool {
	if n := min(o.numInherited, len(data)); bytes.HasPrefix(o.data[o.length():], data[:n]) {
		o.numInherited, data = o.numInherited-n, data[n:]
	} else {
		s.restart(o, o.length())
	}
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
	o.stream, o.data, o.numInherited = streamOf(o.token, o.revision), append([]byte(nil), o.data[:n]...), 0
	s.bytes += o.bytes()
}

// dropInherited removes the bytes that the attempt of o has not sent itself, because it sends no more.
func (s *outputs) dropInherited(o *output) {
	if o.numInherited > 0 {
		s.restart(o, o.length())
	}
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
func (s *outputs) freeDue(nowMs int64, isLeased, willContinue func(*output) bool) (more bool) {
	due := func(l *list.List) *output {
		if first := l.Front(); first != nil && first.Value.(*output).dueMs <= nowMs {
			return first.Value.(*output)
		}
		return nil
	}
	for range node.EntriesPerHold {
		if o := due(&s.ended); o != nil && willContinue(o) {
			s.enlist(o, true, nowMs)
		} else if o != nil {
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
	slot, ok := ws.State.Leases.Subs.SlotOf(o.sub)
	if !ok {
		return false
	}
	granted, ok := ws.State.Leases.Granted(slot, o.queue, o.offset)
	return ok && granted.Token == o.token
}

// willContinue reports whether a later attempt will inherit o, which is then kept for as long as there is room.
func (ws *Waits) willContinue(o *output) bool {
	return o.saved > 0 && ws.State.Steps.IsOpen(o.place())
}

// openOutput returns the output of the lease of r, or nil if there is no room for it.
func (ws *Waits) openOutput(r *lease.Receipt) *output {
	saved := ws.State.Steps.OutputBytes(codec.JobPlace{Sub: r.Sub, Queue: r.Queue, Offset: r.Offset})
	return ws.outputs.open(r, saved, ws.Lease.Now(), ws.Limits.OutputBytes)
}

// HasOutput reports whether the broker knows of output of any attempt at a job.
func (ws *Waits) HasOutput(sub uint32, id codec.MessageID) bool {
	o := ws.outputs.byJob[outputKey{sub, id}]
	return o != nil && (o.produced > 0 || len(o.data) > 0)
}

// NoteSavedOutput notes that a step with output was saved under the lease of r.
func (ws *Waits) NoteSavedOutput(r *lease.Receipt) {
	if o := ws.openOutput(r); o != nil {
		o.saved = ws.State.Steps.OutputBytes(o.place())
	}
}

// NoteMissingOutput makes the output of the lease of r incomplete, without cutting it.
func (ws *Waits) NoteMissingOutput(r *lease.Receipt) {
	if o := ws.openOutput(r); o != nil {
		o.produced = protocol.MaxOutputBytes + 1
	}
}

// AddOutput adds an entry of an OUTPUT request to the output of the lease of r, which must be current. version
// is that of the connection.
func (ws *Waits) AddOutput(r *lease.Receipt, x *protocol.OutputEntry, version uint8) protocol.OutputResult {
	o := ws.openOutput(r)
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
	has, end := o.length(), offset+len(x.Data)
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
	return protocol.OutputResult{Length: uint32(o.length())}
}

// cutOutput refuses more output for o, and tells its readers. A client repeats a refused entry to report progress.
func (ws *Waits) cutOutput(o *output, status protocol.Status) protocol.OutputResult {
	if o.cut {
		return protocol.OutputResult{Status: status, Length: uint32(len(o.data))}
	}
	o.cut = true
	ws.outputs.dropInherited(o)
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
	switch {
	case o == nil || o.token != r.Token:
		return outputBytes
	case o.revision > 0 && outputBytes > 0: // a replaced output may have had that length
		return protocol.MaxOutputBytes + 1
	}
	return max(outputBytes, uint32(o.wholeLength()))
}

// EndAttempt notes that the lease of r was acked after its handler had produced outputBytes of output. lostResult says
// that the result was discarded without a record.
func (ws *Waits) EndAttempt(r *lease.Receipt, outputBytes uint32, lostResult bool) {
	if lostResult {
		slot, _ := ws.State.Leases.Subs.SlotOf(r.Sub)
		ws.lostResults.add(ws.State.Leases, slot, r.Queue, span{r.Offset, r.Offset + 1})
	}
	if outputBytes == 0 {
		return
	}
	if o := ws.openOutput(r); o != nil {
		o.produced = max(o.produced, int(outputBytes))
		ws.outputs.enlist(o, true, ws.Lease.Now())
	}
}
