package main

// progress tracks up to which line of the input all messages are stored. The broker's answers arrive in any order.
type progress struct {
	open    []sentLine // the sent messages, starting with the oldest one that is not stored
	first   int        // the sequence number of open[0]
	reached int        // the line of the newest message
}

type sentLine struct {
	line   int
	stored bool
}

// begin records that the message on a line is being sent, and returns its sequence number.
func (p *progress) begin(line int) int {
	p.open = append(p.open, sentLine{line: line})
	p.reached = line
	return p.first + len(p.open) - 1
}

// stored records that the message with a sequence number is stored.
func (p *progress) stored(number int) {
	p.open[number-p.first].stored = true
	n := 0
	for n < len(p.open) && p.open[n].stored {
		n++
	}
	p.open, p.first = p.open[n:], p.first+n
}

// next returns the line at which to resume, and how many messages after that line are already stored.
func (p *progress) next() (line, ahead int) {
	if len(p.open) == 0 {
		return p.reached + 1, 0
	}
	for _, m := range p.open {
		if m.stored {
			ahead++
		}
	}
	return p.open[0].line, ahead
}
