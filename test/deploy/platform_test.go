package deploy

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"walrelay/test/harness"
)

const (
	platformValues = "testdata/platform.yaml"
	platformName   = "outbox-relay-of-the-shop-in-the-second-european-region1"
)

// render returns the objects of the release shop by kind.
func render(t *testing.T, chart string, args ...string) map[string]object {
	t.Helper()
	rendered := mustRun(t, "", "helm", append([]string{"template", "shop", chart}, args...)...)
	return byKind(t, write(t, t.TempDir()+"/all.yaml", rendered))
}

// wantYAML compares both the values and their types.
func wantYAML(t *testing.T, what string, got any, text string) {
	t.Helper()
	var want any
	if err := yaml.Unmarshal([]byte(text), &want); err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s is %#v, want %s", what, got, text)
	}
}

// parentChart returns the chart of a service with the given values and dependency.
func parentChart(t *testing.T, dependency, values string) string {
	t.Helper()
	dir := t.TempDir()
	source, err := filepath.Abs(chart)
	if err != nil {
		t.Fatal(err)
	}

	write(t, dir+"/Chart.yaml", "{apiVersion: v2, name: shop, version: 1.0.0, dependencies: ["+dependency+"]}")
	write(t, dir+"/values.yaml", values)
	if err := os.Mkdir(dir+"/charts", 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(source, dir+"/charts/walrelay"); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestChartAsDependency(t *testing.T) {
	harness.Only(t, harness.Packaging)
	parent := parentChart(t, `{name: walrelay, version: "*", alias: relay, condition: relay.enabled}`, `
global: {region: eu}
relay:
  enabled: true
  fullnameOverride: "no"
  image: walrelay:1
  podSecurityContext: {runAsUser: "", runAsGroup: "", fsGroup: ""}
`)

	deployment := render(t, parent)["Deployment"]
	wantYAML(t, "the metadata", deployment["metadata"], `{name: "no", labels: {app.kubernetes.io/name: "no"}}`)
	wantYAML(t, "the security context", at(deployment, "spec", "template", "spec", "securityContext"),
		"{runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}")

	if kinds := render(t, parent, "--set", "relay.enabled=false"); len(kinds) > 0 {
		t.Errorf("the disabled dependency has the objects %v", kinds)
	}
}

// The name replaces that of the release everywhere, so that no selector matches the pods of a parent chart.
func TestChartOverridesTheName(t *testing.T) {
	harness.Only(t, harness.Packaging)
	want := mustRun(t, "", "helm", "template", "relay", chart, "-f", allFeatures)
	if got := mustRun(t, "", "helm", "template", "parent", chart, "-f", allFeatures, "--set", "fullnameOverride=relay"); got != want {
		t.Errorf("the objects differ from those of a release with that name:\n%s", got)
	}
	if strings.Contains(read(t, chart+"/templates/NOTES.txt"), ".Release.Name ") {
		t.Error("a command in the notes ignores fullnameOverride")
	}
}

func TestChartAppliesPlatformValues(t *testing.T) {
	harness.Only(t, harness.Packaging)
	kinds := render(t, chart, "-f", allFeatures, "-f", platformValues)
	for kind, name := range map[string]string{"Deployment": platformName, "Job": platformName + "-migrate"} {
		pod := at(kinds[kind], "spec", "template")
		wantYAML(t, kind+": labels", at(pod, "metadata", "labels"), `{app.kubernetes.io/name: `+name+`, cost-center: "0123", audited: "true", "1e3": "null"}`)
		wantYAML(t, kind+": priority class", at(pod, "spec", "priorityClassName"), `"1e3"`)
		wantYAML(t, kind+": security context", at(pod, "spec", "securityContext"),
			"{runAsNonRoot: true, runAsUser: 1000680000, fsGroup: 0, seccompProfile: {type: RuntimeDefault}}")
	}

	selector := "{matchLabels: {app.kubernetes.io/name: " + platformName + "}}"
	wantYAML(t, "the selector", at(kinds["Deployment"], "spec", "selector"), selector)
	wantYAML(t, "the spread", at(kinds["Deployment"], "spec", "template", "spec", "topologySpreadConstraints"), `
- {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: DoNotSchedule, labelSelector: `+selector+`}
- {topologyKey: rack, maxSkew: 2, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {audited: "true"}}}`)
}

// Helm removes a value that is null. It is then absent, as after helm upgrade --reuse-values from a chart without it.
func TestChartDefaultsAbsentPlatformValues(t *testing.T) {
	harness.Only(t, harness.Packaging)
	absent := render(t, chart, "-f", allFeatures,
		"--set", "enabled=null,fullnameOverride=null,podSecurityContext=null,podLabels=null,priorityClassName=null,topologySpreadConstraints=null")
	if want := render(t, chart, "-f", allFeatures); !reflect.DeepEqual(absent, want) {
		t.Errorf("the objects are %v, want %v", absent, want)
	}

	pod := at(absent["Deployment"], "spec", "template", "spec")
	wantYAML(t, "the security context", at(pod, "securityContext"),
		"{runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}")
	wantYAML(t, "the spread", at(pod, "topologySpreadConstraints"),
		"[{topologyKey: kubernetes.io/hostname, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app.kubernetes.io/name: shop}}}]")
}
