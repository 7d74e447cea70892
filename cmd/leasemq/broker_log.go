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

	"github.com/leasemq/leasemq/internal/system/logline"
)

// logFlushTimeout is how long an exiting broker waits for the reader of its log to take the last lines.
const logFlushTimeout = time.Second

// brokerLog is the log of a broker, whose level and format can change.
type brokerLog struct {
	logger *slog.Logger
	flush  func() // logs the counts of suppressed repeated lines
	level  slog.LevelVar
	json   atomic.Bool
}

// openLog returns the broker's log. It also replaces a.stderr with a writer that never blocks, and keeps a closed pipe
// or terminal from ending the process.
func (a *app) openLog(f *brokerFlags) *brokerLog {
	l := new(brokerLog)
	l.adjust(f)
	handler := func(out io.Writer) slog.Handler {
		options := &slog.HandlerOptions{Level: &l.level}
		return switchableHandler{&l.json, slog.NewTextHandler(out, options), slog.NewJSONHandler(out, options)}
	}
	// Subscribing to these signals disables their default action, which ends the process.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE, syscall.SIGHUP)
	queue := logline.NewWriter(a.stderr, func(out io.Writer, lines int) error {
		return logline.TellMissing(handler(out), lines)
	})
	a.stderr = queue
	a.endLog = func() { queue.Rest(logFlushTimeout) }
	limiter := logline.NewLimiter(handler(queue))
	l.logger, l.flush = slog.New(limiter), limiter.TellCounts
	return l
}

// adjust applies the log level and format in f. Any goroutine may call it.
func (l *brokerLog) adjust(f *brokerFlags) {
	var level slog.Level
	_ = level.UnmarshalText([]byte(f.level.value)) // the flag accepts only valid levels
	l.level.Set(level)
	l.json.Store(f.logFormat.value == "json")
}

// switchableHandler is a slog.Handler that can switch between text and JSON at any time.
type switchableHandler struct {
	isJSON     *atomic.Bool
	text, json slog.Handler
}

func (f switchableHandler) current() slog.Handler {
	if f.isJSON.Load() {
		return f.json
	}
	return f.text
}

func (f switchableHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return f.current().Enabled(ctx, level)
}
func (f switchableHandler) Handle(ctx context.Context, r slog.Record) error {
	return f.current().Handle(ctx, r)
}

func (f switchableHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return switchableHandler{f.isJSON, f.text.WithAttrs(attrs), f.json.WithAttrs(attrs)}
}

func (f switchableHandler) WithGroup(name string) slog.Handler {
	return switchableHandler{f.isJSON, f.text.WithGroup(name), f.json.WithGroup(name)}
}
