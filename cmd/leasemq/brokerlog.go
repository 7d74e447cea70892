package main

import (
	"context"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/internal/logline"
)

// lastLinesTime is how long the end of a broker waits for whoever reads its log.
const lastLinesTime = time.Second

// brokerLog is the log of a broker, whose level and format can change.
type brokerLog struct {
	logger *slog.Logger
	flush  func() // writes the lines that were counted
	level  slog.LevelVar
	json   atomic.Bool
}

// openLog returns the log of a broker. From then on standard error is an output for which nothing waits, and whose
// reader may go: a closed pipe or terminal does not end the process.
func (a *app) openLog(f *brokerFlags) *brokerLog {
	l := new(brokerLog)
	l.adjust(f)
	handler := func(out io.Writer) slog.Handler {
		options := &slog.HandlerOptions{Level: &l.level}
		return formats{&l.json, slog.NewTextHandler(out, options), slog.NewJSONHandler(out, options)}
	}
	// A signal that somebody is notified of does nothing else.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE, syscall.SIGHUP)
	queue := logline.NewWriter(a.stderr, func(out io.Writer, lines int) error {
		return logline.TellMissing(handler(out), lines)
	})
	a.stderr = queue
	a.endLog = func() { queue.Rest(lastLinesTime) }
	limiter := logline.NewLimiter(handler(queue))
	l.logger, l.flush = slog.New(limiter), limiter.TellCounts
	return l
}

// adjust takes level and format from f. Any goroutine may call it.
func (l *brokerLog) adjust(f *brokerFlags) {
	var level slog.Level
	_ = level.UnmarshalText([]byte(f.level.value)) // one of its words
	l.level.Set(level)
	l.json.Store(f.logShape.value == "json")
}

// formats is a slog.Handler that can change its format at any time.
type formats struct {
	isJSON     *atomic.Bool
	text, json slog.Handler
}

func (f formats) now() slog.Handler {
	if f.isJSON.Load() {
		return f.json
	}
	return f.text
}

func (f formats) Enabled(ctx context.Context, level slog.Level) bool {
	return f.now().Enabled(ctx, level)
}
func (f formats) Handle(ctx context.Context, r slog.Record) error { return f.now().Handle(ctx, r) }

func (f formats) WithAttrs(attrs []slog.Attr) slog.Handler {
	return formats{f.isJSON, f.text.WithAttrs(attrs), f.json.WithAttrs(attrs)}
}

func (f formats) WithGroup(name string) slog.Handler {
	return formats{f.isJSON, f.text.WithGroup(name), f.json.WithGroup(name)}
}
