package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasemq/leasemq/internal/gateway/remoting"
)

// rocketVersion is the release that is measured.
const rocketVersion = "5.5.1"

type rocketMQ struct{}

func (rocketMQ) name() string { return "RocketMQ 5" }
func (rocketMQ) version() string {
	return "RocketMQ " + rocketVersion + ", " + firstLine("java", "-version")
}

func (rocketMQ) durability(flushed bool) string {
	if flushed {
		return "before the answer"
	}
	return "every 500 ms"
}

var rocketLibraries = mavenLibraries{artifacts: []string{
	"org.apache.rocketmq:rocketmq-proxy:" + rocketVersion, "org.apache.rocketmq:rocketmq-namesrv:" + rocketVersion,
}}

func (rocketMQ) missing() string {
	if os.Geteuid() != 0 {
		return "its proxy listens on all addresses, so it needs its own network namespace, which requires root"
	}
	return rocketLibraries.missing()
}

func (rocketMQ) ways(w workload) []string {
	if w.callers > 0 || w.sentSingly {
		return nil
	}
	if w.onlySends() {
		return w.inBatches("gRPC", postWindow)
	}
	return []string{"gRPC"}
}

func (rocketMQ) warms() bool { return true }

func (rocketMQ) install(ctx context.Context) error { return rocketLibraries.install(ctx) }

// RocketMQ's processes listen at these addresses, in their own network namespace.
const (
	rocketNames  = "127.0.0.1:9876"
	rocketBroker = "127.0.0.1:10911"
	rocketProxy  = "127.0.0.1:8081"
)

const rocketQueues = 8

// rocketFiles returns RocketMQ's configuration files by path. They define the topic as its administration tool would.
func rocketFiles(dir, topic string, flushed bool) map[string]string {
	flush := "ASYNC_FLUSH"
	if flushed {
		flush = "SYNC_FLUSH"
	}
	return map[string]string{
		"names.conf": "listenPort=9876\nbindAddress=127.0.0.1\nkvConfigPath=" + dir + "/names.json\n",
		"broker.conf": strings.Join([]string{
			"brokerClusterName=DefaultCluster", "brokerName=peers", "brokerId=0", "brokerIP1=127.0.0.1", "listenPort=10911",
			"storePathRootDir=" + dir + "/store", "storePathCommitLog=" + dir + "/store/commitlog",
			"flushDiskType=" + flush, "autoCreateSubscriptionGroup=true",
			"enableRetryTopicV2=true",        // lets a redelivery wake a waiting receive
			"waitTimeMillsInSendQueue=10000", // otherwise a send that waits for 200 ms is refused
			"",
		}, "\n"),
		"conf/rmq-proxy.json": `{"rocketMQClusterName":"DefaultCluster","proxyMode":"LOCAL","localServeAddr":"127.0.0.1","grpcShutdownTimeSeconds":1}` + "\n",
		"store/config/topics.json": fmt.Sprintf(`{"dataVersion":{"counter":1,"stateVersion":0,"timestamp":1},"topicConfigTable":{%[1]q:`+
			`{"attributes":{"message.type":"NORMAL"},"order":false,"perm":6,"readQueueNums":%[2]d,"writeQueueNums":%[2]d,`+
			`"topicFilterType":"SINGLE_TAG","topicName":%[1]q,"topicSysFlag":0}}}`+"\n", topic, rocketQueues),
	}
}

// rocketJVM has the JVM options of RocketMQ's start script, with a heap that fits a small machine.
var rocketJVM = []string{
	"-server", "-Xms4g", "-Xmx4g", "-XX:+UseG1GC", "-XX:G1HeapRegionSize=16m", "-XX:G1ReservePercent=25",
	"-XX:InitiatingHeapOccupancyPercent=30", "-XX:MaxDirectMemorySize=4g",
	"-XX:-OmitStackTraceInFastThrow", "-XX:+IgnoreUnrecognizedVMOptions",
	"--add-opens=java.base/java.nio=ALL-UNNAMED", "--add-opens=java.base/sun.nio.ch=ALL-UNNAMED",
	"--add-opens=java.base/java.lang=ALL-UNNAMED", "--add-exports=java.base/jdk.internal.ref=ALL-UNNAMED",
}

// start runs the name server, and then the broker and the proxy in one process ("local mode").
func (rocketMQ) start(ctx context.Context, dir string, flushed bool) (_ broker, err error) {
	classpath, err := rocketLibraries.classpath(ctx, "--offline")
	if err != nil {
		return nil, err
	}
	for name, content := range rocketFiles(dir, queueName, flushed) {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(content), 0o600)); err != nil {
			return nil, err
		}
	}
	own, err := newIsland()
	if err != nil {
		return nil, err
	}
	r := &rocketRunning{own: own}
	defer func() {
		if err != nil {
			err = errors.Join(err, r.stop())
		}
	}()
	env := []string{"ROCKETMQ_HOME=" + dir, "RMQ_PROXY_HOME=" + dir}
	java := func(addr string, jvm []string, args ...string) (err error) {
		args = slices.Concat(jvm, []string{"-Duser.home=" + dir, "-cp", classpath}, args)
		own.in(func() {
			var p *process
			if p, err = launch(ctx, addr, env, "java", args...); err == nil {
				r.parts = append(r.parts, p)
			}
		})
		return err
	}
	if err := java(rocketNames, []string{"-Xmx256m"}, "org.apache.rocketmq.namesrv.NamesrvStartup", "-c", dir+"/names.conf"); err != nil {
		return nil, err
	}
	err = java(rocketProxy, rocketJVM, "org.apache.rocketmq.proxy.ProxyStartup",
		"-n", rocketNames, "-bc", dir+"/broker.conf", "-pc", dir+"/conf/rmq-proxy.json")
	if err != nil {
		return nil, err
	}
	return r, r.addGroup(ctx, rocketGroup)
}

type rocketRunning struct {
	own   *island
	parts []*process // in the order in which they were started
}

func (r *rocketRunning) stop() (err error) {
	for _, p := range slices.Backward(r.parts) {
		err = errors.Join(err, p.stop())
	}
	r.own.close()
	return err
}

func (r *rocketRunning) dial() (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+rocketProxy, grpc.WithContextDialer(r.own.dial),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{})))
}

// rocketPutGroup is the code of the request UPDATE_AND_CREATE_SUBSCRIPTIONGROUP.
const rocketPutGroup = 200

// addGroup creates a group as RocketMQ's administration tool would. The proxy refuses consumers of an unknown group.
func (r *rocketRunning) addGroup(ctx context.Context, group string) error {
	c, err := r.own.dial(ctx, rocketBroker)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	request := remoting.Frame{Code: rocketPutGroup, Body: fmt.Appendf(nil, `{"groupName":%q}`, group)}
	if _, err := c.Write(request.Append(nil)); err != nil {
		return err
	}
	answer, _, err := remoting.ReadHeader(c)
	if err == nil && answer.Code != remoting.OK {
		err = fmt.Errorf("RocketMQ: cannot create the group %s: %d %s", group, answer.Code, answer.Remark)
	}
	return err
}

// prepare waits until the proxy has a route to the topic. If the proxy asked the name server too early, it asks again
// only after 20 s.
func (r *rocketRunning) prepare(ctx context.Context, queue string) error {
	c, err := r.dial()
	if err != nil {
		return err
	}
	defer c.Close()
	for {
		code, why, err := rocketCall(rocketIdentity(ctx, "prepare"), c, "QueryRoute", queryRoute(queue))
		if err == nil && code == rocketOK {
			return nil
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("RocketMQ: no way to the topic: %d %s: %w", code, why, errors.Join(err, ctx.Err()))
		}
	}
}

// left is not available in this protocol.
func (r *rocketRunning) left(context.Context, string) (int64, bool, error) { return 0, false, nil }
