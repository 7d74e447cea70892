package server

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/mmaplog"
)

// Config holds the settings of a server. Each field is a flag of "leasemq broker", whose help explains it and gives its
// default. An empty address means that the port is not opened.
type Config struct {
	Listen         string
	ListenAnywhere bool
	TLS            TLSConfig
	Cluster        ClusterConfig
	FirstUser      FirstUser
	Shard          string
	AssumeOutbox   bool

	HTTP             string
	HTTPTLS          bool
	HTTPAnywhere     bool
	HTTPHosts        []string
	MetricsTokenFile string
	Console          string
	API              string
	APITLS           bool
	APIClientCert    string // "required", "none", or empty if the setting is not given
	APICompress      client.Compression
	TrustedProxies   []string
	Profiles         string

	Data               string
	Fsync, IO          string
	SegmentBytes       int64
	SnapshotBytes      int64
	Retention          time.Duration // as broker.Retention.Age
	RetentionBytes     int64
	RetentionHardBytes int64
	Watermark          int // a percentage or broker.AutoWatermark; 0 keeps only the reserve
	Limits             broker.Limits

	LogLevel, LogFormat string
}

// TLSConfig holds the settings of the port with TLS, and the certificate files of all ports.
type TLSConfig struct {
	Listen              string
	Cert, Key, ClientCA string
	ClientCert          string // "required" or "optional"
}

// ClusterConfig holds the settings that make a broker a node of a cluster.
type ClusterConfig struct {
	Node            string
	Members         []string // NAME=HOST:PORT; empty for a single broker
	Listen          string
	SecretFile      string
	ExtraSecretFile string
	TLS             string // "auto", "always" or "never"
}

// FirstUser names the user that a broker without users creates. It serves installations in which nobody can run
// "leasemq user add" on the broker's machine.
type FirstUser struct{ Name, PasswordFile string }

// ConfigError is an error of Run for which the operator must change a setting, or a file that a setting names.
type ConfigError struct{ error }

// Unwrap returns the cause.
func (e ConfigError) Unwrap() error { return e.error }

// EngineOptions returns the options that follow from the settings alone.
func (f *Config) EngineOptions(logger *slog.Logger) broker.Options {
	adjustable := f.adjustable()
	return broker.Options{
		Dir: f.Data, IO: mmaplog.IOMode(f.IO), Fsync: mmaplog.Policy(f.Fsync),
		SegmentBytes: f.SegmentBytes, Logger: logger, LockWait: LockWait, Watermark: adjustable.Watermark,
		SnapshotBytes: adjustable.SnapshotBytes, Limits: adjustable.Limits, Retention: adjustable.Retention,
		AssumeOutbox: f.AssumeOutbox, Shard: f.Shard,
	}
}

// adjustable returns the engine options that can change while the broker runs.
func (f *Config) adjustable() broker.Adjustable {
	return broker.Adjustable{
		Limits: f.Limits, Watermark: cmp.Or(f.Watermark, 100), SnapshotBytes: f.SnapshotBytes,
		Retention: broker.Retention{Age: f.Retention, Bytes: f.RetentionBytes, HardBytes: f.RetentionHardBytes},
	}
}
