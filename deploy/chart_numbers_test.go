package deploy

import (
	"encoding/base64"
	"maps"
	"reflect"
	"strings"
	"testing"
)

// Helm passes a number from --set to the templates as an int64. A number from a values file, from --set-json or from
// the previous revision is a float64, which Go prints with an exponent from one million on.

func TestChartRendersIntegersAndFloatsAlike(t *testing.T) {
	t.Parallel()
	const numbers = "nodes=3,settings.segment-size=67108864,settings.retention-size=200000000000," +
		"settings.limit.unique-keys=64000000,definitions.topics.orders.max-size=10000000000," +
		"gateway.replicas=1000000,gateway.terminationGracePeriodSeconds=2592000,resources.limits.memory=2147483648"
	const others = "gateway.enabled=true,users.open=true,cluster.existingSecret=own"
	text, err := helm(t, others, "template", "leasemq", "--namespace", "shop", "--set-json", numbers,
		"--dry-run=server", "--disable-openapi-validation", "--kubeconfig", objects{}.serve(t))
	if err != nil {
		t.Fatal(err)
	}
	fromFloats := parseObjects(t, text)
	for name, want := range render(t, "leasemq", others+","+numbers) {
		if got := fromFloats[name]; !reflect.DeepEqual(got, want) {
			t.Errorf("with floats, %s is\n%v\nand with integers\n%v", name, got, want)
		}
	}
}

func TestChartComparesSegmentSizesInBytes(t *testing.T) {
	t.Parallel()
	const float = "6.7108864e+07" // the annotation that the chart of 0.12 writes for 67108864 in a values file
	for name, c := range map[string]struct {
		annotation, flag, size string
		isRefused              bool
	}{
		"a float after an integer": {"67108864", "--set-json", "67108864", false},
		"an integer after a float": {float, "--set", "67108864", false},
		"a float after a float":    {float, "--set-json", "67108864", false},
		"a unit after a float":     {float, "--set", "64MiB", false},
		"another unit":             {"1.5 gb", "--set", "1536Mi", false},
		"another number":           {float, "--set-json", "67112960", true},
		"the same number of KiB":   {"64MiB", "--set", "64KiB", true},
		"a size after the default": {"", "--set-json", "67108864", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			all := installed(t, "nodes=1")
			annotations := field(all["StatefulSet leasemq"], "metadata.annotations").(map[string]any)
			annotations["leasemq/segment-size"] = c.annotation
			_, err := helm(t, "nodes=1", "template", "leasemq", "--namespace", "shop", "--is-upgrade",
				c.flag, "settings.segment-size="+c.size,
				"--dry-run=server", "--disable-openapi-validation", "--kubeconfig", all.serve(t))
			if (err != nil) != c.isRefused || c.isRefused && !strings.Contains(err.Error(), "confirm=segments") {
				t.Errorf("got %v, want a refusal: %v", err, c.isRefused)
			}
		})
	}
}

func TestChartAcceptsItsOwnReusedValues(t *testing.T) {
	t.Parallel()
	all := installed(t, "settings.segment-size=67108864")
	for _, object := range all { // an upgrade touches only the objects that Helm has marked
		metadata := field(object, "metadata").(map[string]any)
		marks := map[string]any{"meta.helm.sh/release-name": "leasemq", "meta.helm.sh/release-namespace": "shop"}
		own, _ := metadata["annotations"].(map[string]any)
		maps.Copy(marks, own)
		metadata["annotations"] = marks
	}
	// Helm keeps each revision in a Secret, and adds a base64 encoding of its own to that of Kubernetes.
	revision := `{"name": "leasemq", "namespace": "shop", "version": 1, "info": {"status": "deployed"},
		"chart": {"metadata": {"name": "leasemq"}}, "config": {"settings": {"segment-size": 67108864}}}`
	all.add("Secret", "sh.helm.release.v1.leasemq.v1", nil)
	all["Secret sh.helm.release.v1.leasemq.v1"].(map[string]any)["data"] = map[string][]byte{
		"release": base64.StdEncoding.AppendEncode(nil, []byte(revision)),
	}
	text, err := helm(t, "nodes=1", "upgrade", "leasemq", "--namespace", "shop", "--reset-then-reuse-values",
		"--dry-run=server", "--disable-openapi-validation", "--kubeconfig", all.serve(t))
	if err != nil {
		t.Fatal(err)
	}
	if want := `leasemq/segment-size: "67108864"`; !strings.Contains(text, want) {
		t.Errorf("the upgrade lacks %s:\n%s", want, text)
	}
}
