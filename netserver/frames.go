package netserver

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// A batch is flushed in the middle when it has this many frames or bytes, or when its answers may pass the
// high-water mark (answerWeight): so neither the work nor the output of one read is unbounded.
const (
	batchFrames = 1024
	batchBytes  = 1 << 20
)

// answerWeight is the largest answer that a request may get, where that is far more than the request.
func answerWeight(op protocol.Opcode) int {
	switch op {
	case protocol.OpPop, protocol.OpPeek, protocol.OpPull, protocol.OpReadBackup:
		return protocol.MaxPopBytes
	case protocol.OpListTopics, protocol.OpListTopicRules, protocol.OpListGroups, protocol.OpShowGroup, protocol.OpListBacklog, protocol.OpMeasureGroup,
		protocol.OpFindMessage, protocol.OpCancel, protocol.OpShowAttempts, protocol.OpListDead, protocol.OpListLeases, protocol.OpListSessions, protocol.OpListStalled, protocol.OpListActions, protocol.OpStats, protocol.OpResetGroup,
		protocol.OpQueryOffset:
		return listWeight
	}
	return 0
}

// listWeight stands for answers that grow with what the broker has: 10,000 topics are about 1 MiB.
const listWeight = 1 << 20

// receive takes what one read brought for p: parses it, or keeps it when p may not be parsed now.
func (l *loop) receive(p *peer, data []byte) {
	if p.state != serving {
		return
	}
	if p.choked && !l.overHighWater(p) {
		p.choked = false
	}
	if p.stalled || p.choked {
		p.in.add(data, &l.pool)
		l.checkCredit(p)
		l.count(p)
		return
	}
	l.parse(p, data)
}

// parse hands over the complete frames in p.in and data, in that order, and keeps the rest.
func (l *loop) parse(p *peer, data []byte) {
	p.parsing = true
	frames, rest := l.handOver(p, data)
	p.parsing = false
	l.counters.frames.Add(uint64(frames))
	defer l.count(p)
	if p.state != serving {
		p.in.release(&l.pool)
		return
	}
	p.in.compact(&l.pool)
	if len(rest) > 0 {
		p.in.add(rest, &l.pool)
	}
	switch {
	case p.stalled || p.choked:
		// Time that we take is not the client's.
		p.partialAt = noTime
		l.checkCredit(p)
	case p.in.len() == 0:
		p.partialAt = noTime
	default:
		p.receivedAt = l.now()
		if frames > 0 || p.partialAt.IsZero() {
			p.partialAt = p.receivedAt
			l.watch(p, paceSlow)
		}
	}
}

// handOver is the batch loop of parse. It returns the number of frames taken and the part of data that is
// not. On a panic of the Handler the peer has failed and nothing it returns matters.
func (l *loop) handOver(p *peer, data []byte) (frames int, rest []byte) {
	if l.handler == nil || l.server.void.Load() {
		return 0, nil
	}
	defer l.caught(p, "Frame or Flush")
	var batch, bytes, weight, large int // since the last Flush
	l.chokeIfOver(p)
	for p.state == serving && !p.stalled && !p.choked {
		fromIn := p.in.len() > 0
		h, body, left, err := l.next(p, data)
		data = left
		if errors.Is(err, protocol.ErrShort) {
			break
		}
		if err != nil {
			status, why := protocol.Refusal(err)
			l.fail(p, status, why.Message)
			break
		}
		heavy := answerWeight(h.Opcode)
		if heavy > 0 && !l.mayAnswer(weight+heavy) {
			p.waiting = true
			l.waiting++
			l.stall(p)
			break
		}
		if !l.handler.Frame(p, h, body) {
			if p.state == serving {
				l.stall(p)
			}
			break
		}
		size := protocol.HeaderBytes + len(body)
		if fromIn {
			p.in.skip(size)
		} else {
			data = data[size:]
		}
		p.greeted = true
		frames++
		batch++
		bytes += size
		if weight += heavy; heavy > 0 {
			large++
		}
		if batch >= batchFrames || bytes >= batchBytes || len(p.out)+weight > l.opts.HighWater || large*l.largeBytes > passBytes/2 {
			l.flush(p, large)
			batch, bytes, weight, large = 0, 0, 0, 0
			if len(p.out) >= min(batchBytes, l.opts.HighWater) {
				l.writeOut(p)
			}
			l.chokeIfOver(p)
		}
	}
	if batch > 0 {
		l.flush(p, large)
	}
	return frames, data
}

// flush ends a batch with so many requests for large answers, and notes how large these have become.
func (l *loop) flush(p *peer, large int) {
	before := l.made
	l.handler.Flush(p)
	if large > 0 {
		l.largeBytes = max((l.made-before)/large, l.largeBytes-l.largeBytes/16)
	}
}

// next finds the next frame: in p.in, which it completes from data, else in data. ErrShort: there is no
// complete one. left is data without what went into p.in; a frame found in data is still part of it.
func (l *loop) next(p *peer, data []byte) (h protocol.Header, body, left []byte, err error) {
	view := data
	fromIn := p.in.len() > 0
	if fromIn {
		data = p.in.fill(protocol.HeaderBytes, data, &l.pool)
		view = p.in.bytes()
	}
	if h, err = protocol.ParseHeader(view); err != nil {
		if !p.greeted && p.tls == nil && isClientHello(view) {
			err = &protocol.FrameError{Status: protocol.BadFrame, Reason: "the client speaks TLS, and this port does not"}
		}
		return h, nil, data, err
	}
	if err = h.CheckRequest(); err != nil {
		return h, nil, data, err
	}
	size := protocol.HeaderBytes + int(h.BodyLen)
	switch { // before the body is waited for
	case !p.greeted && h.Opcode != protocol.OpHello:
		return h, nil, data, &protocol.FrameError{
			Status: protocol.HelloRequired,
			Reason: fmt.Sprintf("the first frame is %s, not HELLO", h.Opcode),
		}
	case size > l.opts.MaxFrameBytes:
		return h, nil, data, &protocol.FrameError{
			Status: protocol.FrameTooLarge,
			Reason: fmt.Sprintf("frame of %d bytes, limit %d", size, l.opts.MaxFrameBytes),
		}
	}
	if fromIn {
		data = p.in.fill(size, data, &l.pool)
		view = p.in.bytes()
	}
	if len(view) < size {
		return h, nil, data, protocol.ErrShort
	}
	return h, view[protocol.HeaderBytes:size:size], data, nil
}

// checkCredit ends a connection that goes on sending though nothing of it is parsed.
func (l *loop) checkCredit(p *peer) {
	if limit := l.opts.CreditBytes + l.opts.MaxFrameBytes; p.in.len() > limit {
		l.fail(p, protocol.FlowViolation,
			fmt.Sprintf("%d bytes of requests wait, the credit and one frame are %d", p.in.len(), limit))
	}
}

func (l *loop) stall(p *peer) {
	p.stalled = true
	l.stalled = append(l.stalled, p)
}

// passBytes is how much output a loop makes before it looks at all its sockets again. Beyond that, requests that may
// get large answers wait for the next Wake, and those that come later wait behind them. So a crowd that asks for them
// holds up nobody for longer than one or two of them take.
const passBytes = 1 << 20

// mayAnswer tells whether a request may be taken up whose answer has up to n bytes. If not, the loop is going to be
// woken when there is room.
func (l *loop) mayAnswer(n int) bool {
	if l.server.budget.lacks(n) {
		l.needed = max(l.needed, n)
		return false
	}
	if l.made >= passBytes || l.waiting > 0 && !l.retrying {
		l.wakeUp()
		return false
	}
	return true
}

// retryStalled parses the peers whose frames were refused, in the order in which they were, until enough output was
// made.
func (l *loop) retryStalled() {
	if len(l.stalled) == 0 {
		return
	}
	list := l.stalled
	l.stalled = l.spare.stalled[:0]
	l.retrying = true
	done := 0
	for ; done < len(list) && (done == 0 || l.made < passBytes); done++ {
		p := list[done]
		list[done] = nil
		p.stalled = false
		if p.waiting {
			p.waiting = false
			l.waiting--
		}
		if p.state == serving && !p.choked {
			l.parse(p, nil)
		}
	}
	l.retrying = false
	if done == len(list) {
		l.spare.stalled = list[:0]
		return
	}
	// The others come first the next time.
	l.stalled, l.spare.stalled = append(list[done:], l.stalled...), nil
	l.wakeUp()
}
