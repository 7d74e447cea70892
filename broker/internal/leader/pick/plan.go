package pick

import (
	"strings"

	"github.com/leasemq/leasemq/codec"
)

// Plan is the content of one grant record, and what the caller has to do besides appending it.
type Plan struct {
	Runs []codec.GrantRun
	Keys []uint64 // the key hash of each job that is granted or put into a key queue, in the order of Runs
	Rows []Row    // the granted jobs, in the order of the answer
	// Holds has the reasons for which jobs were left. It may lack those of the jobs that a full answer never reached.
	Holds Hold

	HasKeys       bool     // some key is not 0, so the record must list Keys
	Redelivers    bool     // some row was granted before
	MayHaveRun    bool     // a consumer may already have started some row
	Skipped       int      // jobs that Runs names without granting them
	Read          []uint64 // log positions of the jobs that the subscription receives or filters out for the first time
	Lost          []Place  // for each queue with the hold IndexLost, one job whose index entry must be repaired
	FirstUnloaded Place    // the first job that met the hold Loading
}

// Place names a job within a topic.
type Place struct {
	Queue  uint16
	Offset uint64
}

// Row is a job that the pop gets, with the fields of its index entry.
type Row struct {
	Place
	Position    uint64
	Size, Flags uint32
}

// Hold is a set of reasons for which a plan has left ready jobs.
type Hold uint16

// The reasons. The comment of each says when it ends.
const (
	AnswerFull     Hold = 1 << iota // the next plan begins
	RecordFull                      // the next plan begins
	Loading                         // the index has loaded a block
	BehindCursor                    // the cursor has passed the job, which belongs to an ordered group
	UnsettledAll                    // any group finishes a job
	BlockedLimit                    // any group delivers a blocked job
	KeyMemory                       // the periods of other keys have ended
	InFlight                        // a lease of the queue ends
	UnsettledQueue                  // a job of the queue finishes
	KeyBusy                         // the key may start a job again
	IndexLost                       // the index is repaired

	// AllHolds has every reason.
	AllHolds Hold = 1<<iota - 1
	// Unsettled has the reasons that the limits on leased and requeued jobs cause.
	Unsettled = UnsettledAll | UnsettledQueue
	// staysActive has the reasons whose end does not mark the queue active.
	staysActive = AnswerFull | RecordFull | Loading | BehindCursor | UnsettledAll | BlockedLimit | KeyMemory
	// ofOneKey has the reasons that stop one key queue. Any other reason also stops the other keys of the queue.
	ofOneKey = Loading | BehindCursor | KeyBusy | IndexLost | Unsettled
)

var holdNames = [...]string{
	"AnswerFull", "RecordFull", "Loading", "BehindCursor", "UnsettledAll", "BlockedLimit", "KeyMemory", "InFlight",
	"UnsettledQueue", "KeyBusy", "IndexLost",
}

// String returns the names of the reasons, separated by commas.
func (h Hold) String() string {
	var names []string
	for i, name := range holdNames {
		if h&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}

// addRun adds a job to the record.
func (p *Plan) addRun(at Place, kind codec.RunKind) {
	if n := len(p.Runs); n > 0 {
		last := &p.Runs[n-1]
		if last.Queue == at.Queue && last.Kind == kind && last.Offset+uint64(last.Count) == at.Offset {
			last.Count++
			return
		}
	}
	p.Runs = append(p.Runs, codec.GrantRun{Queue: at.Queue, Kind: kind, Count: 1, Offset: at.Offset})
}
