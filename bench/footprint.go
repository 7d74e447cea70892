package bench

import (
	"context"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/protocol"
)

// foreignShare is the share of a broker's messages that may belong to other programs in a report of bytes per message.
const foreignShare = 0.01

// footprint is what a broker has stored and transmitted so far.
type footprint struct {
	metrics   map[string]uint64 // nil if the broker does not show them to this user
	diskBytes int64             // the data directory of an embedded broker; negative if unknown
}

func (run *Run) footprint(ctx context.Context, c *client.Client) footprint {
	f := footprint{diskBytes: -1}
	f.metrics, _ = rig.FetchMetrics(ctx, c) // reportBytes says that they are missing
	if run.dir != "" {
		if n, err := storedBytes(run.dir); err == nil {
			f.diskBytes = n
		}
	}
	return f
}

// reportBytes adds the bytes per message since before to the report. The run has sent and consumed the given numbers of
// messages in that time. It stops the sampler, which would otherwise include the reading of the data directory.
func (run *Run) reportBytes(ctx context.Context, c *client.Client, before footprint, sent, consumed uint64) {
	run.stopSampler()
	run.countBytes(before, run.footprint(ctx, c), sent, consumed)
}

func (run *Run) countBytes(before, after footprint, sent, consumed uint64) {
	growth := func(name string) uint64 { return after.metrics[name] - before.metrics[name] }
	wireBytes := func(codes ...protocol.Opcode) (sum uint64) {
		for _, code := range codes {
			name := "requests_" + strings.ToLower(code.String())
			sum += growth(name+"_bytes_received") + growth(name+"_bytes_sent")
		}
		return sum
	}
	count := func(name string, bytes, messages uint64) { run.Count(name, (bytes+messages/2)/messages) }
	isOwn := func(all, own uint64) bool { return all >= own && float64(all-own) <= foreignShare*float64(own) }
	switch {
	case sent == 0:
		return
	case before.metrics == nil || after.metrics == nil:
		run.Note("the bytes per message are unknown, because the broker's metrics could not be read")
		return
	case !isOwn(growth("messages_sent"), sent) || !isOwn(growth("messages_acked")+growth("messages_committed"), consumed):
		run.Note("the bytes per message are unknown, because the broker counted other messages than this run did")
		return
	}
	if before.diskBytes >= 0 && after.diskBytes > before.diskBytes && growth("log_first") == 0 {
		count("disk_bytes_per_message", uint64(after.diskBytes-before.diskBytes), sent)
	}
	count("log_bytes_per_message", growth("log_appended"), sent)
	count("send_wire_bytes_per_message", wireBytes(protocol.OpSend), sent)
	if delivered := growth("messages_popped") + growth("messages_pulled"); consumed > 0 && delivered > 0 {
		count("consume_wire_bytes_per_message", wireBytes(consumeOpcodes...), delivered)
	}
}

var consumeOpcodes = []protocol.Opcode{
	protocol.OpPop, protocol.OpAck, protocol.OpChangeInvisible, protocol.OpPull, protocol.OpCommitOffset,
}
