package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
)

// kubernetesSpec has the fields of a StatefulSet, a Service and a PodDisruptionBudget that a cluster depends on.
type kubernetesSpec struct {
	Replicas       int
	ServiceName    string                `yaml:"serviceName"`
	Policy         string                `yaml:"podManagementPolicy"`
	ClusterIP      string                `yaml:"clusterIP"`
	NotReady       bool                  `yaml:"publishNotReadyAddresses"`
	MaxUnavailable int                   `yaml:"maxUnavailable"`
	UpdateStrategy struct{ Type string } `yaml:"updateStrategy"`
	Template       struct {
		Spec struct {
			Containers []struct {
				Env []struct{ Name, Value string }
			}
		}
	}
}

func TestKubernetesCluster(t *testing.T) {
	t.Parallel()
	specs := map[string]kubernetesSpec{}
	for document := range strings.SplitSeq(read(t, "../../deploy/kubernetes-cluster.yaml"), "\n---\n") {
		var object struct {
			Kind     string
			Metadata struct{ Name string }
			Spec     kubernetesSpec
		}
		if err := yaml.Unmarshal([]byte(document), &object); err != nil {
			t.Fatal(err)
		}
		specs[object.Kind+" "+object.Metadata.Name] = object.Spec
	}
	set := specs["StatefulSet leasemq"]
	if peers := specs["Service "+set.ServiceName]; set.Policy != "Parallel" || peers.ClusterIP != "None" || !peers.NotReady {
		t.Fatalf("the nodes cannot find each other before they are ready: policy %q, Service %+v", set.Policy, peers)
	}
	if n := specs["PodDisruptionBudget leasemq"].MaxUnavailable; n != (set.Replicas-1)/2 {
		t.Errorf("%d of %d nodes may be disrupted", n, set.Replicas)
	}
	// With the policy Parallel, a RollingUpdate deletes a pod while another one is down, whatever the budget says.
	if set.UpdateStrategy.Type != "OnDelete" {
		t.Errorf("the update strategy is %q, which can stop a majority", set.UpdateStrategy.Type)
	}
	env := map[string]string{}
	for _, v := range set.Template.Spec.Containers[0].Env {
		env[v.Name] = strings.ReplaceAll(v.Value, "$(NAMESPACE)", "shop")
		setenv(t, v.Name, env[v.Name])
	}
	addrs, err := (&clusterFlags{members: []string{env["LEASEMQ_CLUSTER"]}}).peerAddrs()
	if err != nil || len(addrs) != set.Replicas {
		t.Fatalf("%d replicas have the addresses %v: %v", set.Replicas, addrs, err)
	}
	for i := range set.Replicas {
		pod := fmt.Sprintf("leasemq-%d", i)
		if want := pod + "." + set.ServiceName + ".shop.svc.cluster.local:7660"; addrs[pod] != want {
			t.Errorf("node %s has the address %q, want %q", pod, addrs[pod], want)
		}
	}
	// Loopback addresses keep the check from looking these names up.
	setenv(t, "LEASEMQ_CLUSTER", "leasemq-0=127.0.0.1:1,leasemq-1=127.0.0.1:2,leasemq-2=127.0.0.1:3")
	setenv(t, "LEASEMQ_NODE", "leasemq-0")
	setenv(t, "LEASEMQ_CLUSTER_SECRET_FILE", writeSecret(t, "0123456789abcdef"))
	if r := leasemq(t, nil, "config", "check"); r.code != exitOK || r.stderr != "" {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
}
