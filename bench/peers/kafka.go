package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const kafkaVersion = "4.4.0"

var kafkaLibraries = mavenLibraries{artifacts: []string{
	"org.apache.kafka:kafka_2.13:" + kafkaVersion, "org.slf4j:slf4j-simple:1.7.36",
}}

// kafka is Apache Kafka with share groups.
type kafka struct {
	warm   *kafkaServer // the server that all runs share; if it is nil, each run starts its own
	tuning kafkaTuning
}

func (kafka) name() string    { return "Kafka" }
func (kafka) missing() string { return kafkaLibraries.missing() }
func (kafka) version() string { return "Kafka " + kafkaVersion + ", " + firstLine("java", "-version") }
func (k kafka) warms() bool   { return k.warm == nil }

func (kafka) install(ctx context.Context) error { return kafkaLibraries.install(ctx) }

func (kafka) ways(w workload) (ways []string) {
	for _, t := range kafkaTunings(w) {
		if w.onlyTakes() {
			ways = append(ways, w.inBatches(t.String(), postWindow)...)
		} else {
			ways = append(ways, t.String())
		}
	}
	return ways
}

// tunedFor returns k with the settings that way names, or else with the workload's first ones.
func (k kafka) tunedFor(w workload, way string) kafka {
	tunings := kafkaTunings(w)
	named := slices.IndexFunc(tunings, func(t kafkaTuning) bool { return strings.HasPrefix(way, t.String()) })
	k.tuning = tunings[max(named, 0)]
	return k
}

// kafkaTuning holds the settings that must suit the workload. The zero value means one partition, no linger and no
// compression.
type kafkaTuning struct {
	partitions int32
	linger     time.Duration
	codec      string // a key of kafkaCodecs
}

func (t kafkaTuning) String() string {
	return strings.TrimSuffix(fmt.Sprintf("partitions %d, linger %v, %s", t.partitions, t.linger, t.codec), ", ")
}

// kafkaTunings returns the settings that are worth measuring.
func kafkaTunings(w workload) (tunings []kafkaTuning) {
	if w.codecs == nil {
		return kafkaBatchings(w)
	}
	for _, t := range kafkaBatchings(w) {
		for _, codec := range w.codecs {
			t.codec = codec
			tunings = append(tunings, t)
		}
	}
	return tunings
}

// kafkaBatchings returns the partitions and lingers that suit w. Kafka appends and flushes each batch separately, so it
// needs large batches, or else partitions that it can write in parallel.
func kafkaBatchings(w workload) []kafkaTuning {
	lingering := func(d time.Duration) kafkaTuning { return kafkaTuning{partitions: 1, linger: d} }
	defaults := lingering(10 * time.Millisecond)
	switch {
	case w.apart:
		return []kafkaTuning{{partitions: 32}}
	case w.rate > 0 && w.flushed:
		return []kafkaTuning{lingering(0), lingering(time.Millisecond), lingering(5 * time.Millisecond)}
	case w.single || w.rate > 0:
		return []kafkaTuning{lingering(0)}
	case w.sentSingly, w.callers > 0 && w.sends && w.flushed:
		return []kafkaTuning{lingering(time.Millisecond)}
	case !w.sends:
		return []kafkaTuning{defaults}
	case w.flushed:
		return []kafkaTuning{defaults}
	case w.callers > 0:
		return []kafkaTuning{lingering(time.Millisecond), lingering(0)}
	}
	return []kafkaTuning{defaults, {partitions: 4}}
}

func (kafka) durability(flushed bool) string {
	if flushed {
		return "before the answer"
	}
	return "left to the kernel"
}

// warmKafka starts a server for all runs, and repeats the workloads on it for o.warmUp, but each at least once, so
// that the JVM has compiled their code. A workload's settings take turns. The caller stops the server.
func warmKafka(ctx context.Context, o *options, works []workload, dir string) (kafka, error) {
	server, err := startKafka(ctx, dir)
	if err != nil {
		return kafka{}, err
	}
	k, brief := kafka{warm: server}, *o
	brief.seconds, brief.flushed, brief.sustained, brief.laps = 2*time.Second, 2*time.Second, 2*time.Second, 1
	brief.toDisk = brief.seconds
	for i, more := 0, until(time.Now().Add(o.warmUp)); (i < len(works) || more()) && ctx.Err() == nil; i++ {
		w := works[i%len(works)]
		tunings := kafkaTunings(w)
		once(ctx, &brief, w, k, &result{Way: tunings[i/len(works)%len(tunings)].String() + ", warm-up"}, dir)
	}
	return k, nil
}

// kafkaProperties configures one process as broker and controller. The lowered minimum lets a group choose its
// heartbeats. The short delays free the files of a deleted topic before the next run begins.
const kafkaProperties = `process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://%[1]s,CONTROLLER://%[2]s
controller.quorum.voters=1@%[2]s
controller.listener.names=CONTROLLER
log.dirs=%[3]s
auto.create.topics.enable=false
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
share.coordinator.state.topic.num.partitions=1
group.share.assignment.interval.ms=0
group.share.partition.max.record.locks=10000
group.share.max.partition.max.record.locks=10000
group.share.min.heartbeat.interval.ms=100
socket.send.buffer.bytes=-1
socket.receive.buffer.bytes=-1
log.initial.task.delay.ms=100
log.segment.delete.delay.ms=100
`

// kafkaJVM has the heap and the performance options of Kafka's start scripts.
var kafkaJVM = []string{
	"-server", "-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35",
	"-XX:+ExplicitGCInvokesConcurrent", "-XX:MaxInlineLevel=15", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
}

type kafkaServer struct {
	*process
	addr, logDir string
}

// dataDir is outside the directory of a run if the server is shared.
func (s *kafkaServer) dataDir() string { return s.logDir }

func startKafka(ctx context.Context, dir string) (*kafkaServer, error) {
	classpath, err := kafkaLibraries.classpath(ctx, "--offline")
	if err != nil {
		return nil, err
	}
	addrs, err := freeAddrs(2)
	if err != nil {
		return nil, err
	}
	file, logDir := filepath.Join(dir, "kafka.properties"), filepath.Join(dir, "kafka")
	if err := os.WriteFile(file, fmt.Appendf(nil, kafkaProperties, addrs[0], addrs[1], logDir), 0o600); err != nil {
		return nil, err
	}
	classpathFile := filepath.Join(dir, "kafka.classpath") // keeps the printed command short
	if err := os.WriteFile(classpathFile, fmt.Appendf(nil, "-cp %q", classpath), 0o600); err != nil {
		return nil, err
	}
	err = command(ctx, "java", "-XX:TieredStopAtLevel=1", "@"+classpathFile,
		"kafka.tools.StorageTool", "format", "--cluster-id", "bGVhc2VtcS1wZWVycy0wMQ", "--config", file)
	if err != nil {
		return nil, err
	}
	args := slices.Concat(kafkaJVM, []string{"@" + classpathFile, "kafka.Kafka", file})
	p, err := launch(ctx, addrs[0], nil, "java", args...)
	if err != nil {
		return nil, err
	}
	return &kafkaServer{p, addrs[0], logDir}, nil
}

// kafkaRunning is one run on a server. Because runs can share a server, each has a topic and a group with a unique
// name, which replaces the name of the queue.
type kafkaRunning struct {
	*kafkaServer
	kafkaTuning
	admin           *kgo.Client
	topic           string
	flushed, shared bool
}

func (k kafka) start(ctx context.Context, dir string, flushed bool) (_ broker, err error) {
	r := &kafkaRunning{kafkaServer: k.warm, topic: rand.Text()[:8], flushed: flushed, shared: k.warm != nil}
	r.kafkaTuning = k.tuning
	r.partitions = max(r.partitions, 1)
	if !r.shared {
		if r.kafkaServer, err = startKafka(ctx, dir); err != nil {
			return nil, err
		}
	}
	r.admin, err = kgo.NewClient(kgo.SeedBrokers(r.addr), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		return nil, errors.Join(err, r.kill())
	}
	return r, nil
}

// stop ends the server. On a shared server, it deletes the topic instead, and waits until its files are gone.
func (r *kafkaRunning) stop() error {
	defer r.admin.Close()
	if !r.shared {
		return r.kill()
	}
	ctx, cancel := context.WithTimeout(context.Background(), stopPatience)
	defer cancel()
	request := kmsg.NewPtrDeleteTopicsRequest()
	request.Topics = []kmsg.DeleteTopicsRequestTopic{{Topic: &r.topic}}
	if _, err := request.RequestWith(ctx, r.admin); err != nil {
		return err
	}
	ofTopic := func(e os.DirEntry) bool { return strings.HasPrefix(e.Name(), r.topic) }
	for {
		if entries, err := os.ReadDir(r.logDir); err != nil || !slices.ContainsFunc(entries, ofTopic) {
			return err
		}
		if err := sleep(ctx, 20*time.Millisecond); err != nil {
			return fmt.Errorf("kafka: the files of topic %s were not deleted: %w", r.topic, err)
		}
	}
}

// prepare sets the flush policy, which also covers the log of acks, and creates the topic and the group. It passes one
// message through each partition, because Kafka creates its internal topics and the group's state on first use.
func (r *kafkaRunning) prepare(ctx context.Context, queue string) error {
	flushAfter := int64(math.MaxInt64)
	if r.flushed {
		flushAfter = 1
	}
	err := errors.Join(
		r.configure(ctx, kmsg.ConfigResourceTypeBroker, "", map[string]any{"log.flush.interval.messages": flushAfter}),
		r.configure(ctx, kmsg.ConfigResourceTypeGroupConfig, r.topic, map[string]any{
			"share.auto.offset.reset":     "earliest",
			"share.heartbeat.interval.ms": 200, // a member learns its partitions from a heartbeat
		}),
		r.createTopic(ctx))
	if err != nil {
		return err
	}
	c, err := r.ownClient(ctx, queue, "")
	if err != nil {
		return err
	}
	defer c.close()
	for partition := range r.partitions {
		if err := r.admin.ProduceSync(ctx, &kgo.Record{Topic: r.topic, Partition: partition}).FirstErr(); err != nil {
			return err
		}
	}
	waiting, arrived := context.WithCancel(ctx)
	defer arrived()
	take, _ := counted(int64(r.partitions), arrived)
	return errors.Join(c.work(waiting, 1, take), ctx.Err())
}

func (r *kafkaRunning) createTopic(ctx context.Context) error {
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = []kmsg.CreateTopicsRequestTopic{
		{Topic: r.topic, NumPartitions: r.partitions, ReplicationFactor: 1},
	}
	answer, err := request.RequestWith(ctx, r.admin)
	if err != nil {
		return err
	}
	return kafkaError(answer.Topics[0].ErrorCode, answer.Topics[0].ErrorMessage)
}

func (r *kafkaRunning) configure(ctx context.Context, kind kmsg.ConfigResourceType, name string,
	settings map[string]any) error {
	resource := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kind, ResourceName: name}
	for key, value := range settings {
		resource.Configs = append(resource.Configs,
			kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: key, Value: new(fmt.Sprint(value))})
	}
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = append(request.Resources, resource)
	answer, err := request.RequestWith(ctx, r.admin)
	if err != nil {
		return err
	}
	return kafkaError(answer.Resources[0].ErrorCode, answer.Resources[0].ErrorMessage)
}

// left returns the group's lag.
func (r *kafkaRunning) left(ctx context.Context, _ string) (n int64, ok bool, err error) {
	request := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
	request.Groups = []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: r.topic}}
	answer, err := request.RequestWith(ctx, r.admin)
	if err != nil {
		return 0, true, err
	}
	group := answer.Groups[0]
	err = kafkaError(group.ErrorCode, group.ErrorMessage)
	for _, topic := range group.Topics {
		for _, p := range topic.Partitions {
			n, err = n+p.Lag, errors.Join(err, kafkaError(p.ErrorCode, p.ErrorMessage))
		}
	}
	return n, true, err
}

func kafkaError(code int16, message *string) error {
	err := kerr.ErrorForCode(code)
	if err != nil && message != nil {
		return fmt.Errorf("%w (%s)", err, *message)
	}
	return err
}
