package deploy

import (
	"flag"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const (
	chart         = "../../deploy/helm/walrelay"
	exampleValues = "../../deploy/helm/example.yaml"
	allFeatures   = "testdata/all-features.yaml"

	// Supplies the CRDs. It is only read, so go.mod does not list it.
	operatorModule = "github.com/prometheus-operator/prometheus-operator@v0.86.1"

	manifestHeader = "# Generated from deploy/helm/example.yaml by \"make manifests\". See docs/deploy/install.md#kubernetes.\n"
)

var update = flag.Bool("update", false, "regenerate the plain manifests")

func TestManifestsAreCurrent(t *testing.T) {
	harness.Only(t, harness.Packaging)
	rendered := mustRun(t, "", "helm", "template", "walrelay", chart, "-f", exampleValues)
	want := manifestHeader + regexp.MustCompile(`(?m)^(# Source:.*)?\n`).ReplaceAllString(rendered, "")
	if *update {
		write(t, kubernetes, want)
	}
	if read(t, kubernetes) != want {
		t.Error("the plain manifests differ from the chart: run make manifests")
	}
}

func TestChartValidatesValues(t *testing.T) {
	harness.Only(t, harness.Packaging)
	for _, values := range []string{exampleValues, allFeatures} {
		mustRun(t, "", "helm", "lint", "--strict", chart, "-f", values)
	}

	for set, want := range map[string]string{
		"image=":                                   "image is required",
		"replicaCount=3":                           "replicaCount",
		"sidecars[0].name=proxy":                   "image",
		"prometheusRule.runbookURL=wiki":           "runbookURL",
		"prometheusRule.alertLabels.a-b=c":         "a-b",
		"prometheusRule.alertLabels.severity=page": "severity",
		"shards=0":                                 "shards",
		"memoryMiB=8":                              "memoryMiB",
		"pipelines.Orders.shards=2":                "Orders",
		"secrets.KAFKA_TLS_CA.name=ca":             "key",
		"env.RELAY_MEMORY_LIMIT=1GiB":              "set memoryMiB",
		"pipelines.shop.env.RELAY_SHARDS=2":        "set shards",
		`podLabels.app\.kubernetes\.io/name=shop`:  "remove it and set fullnameOverride",
		"podLabels.version=1":                      "version",
		"fullnameOverride=Relay":                   "fullnameOverride",
		"fullnameOverride=" + platformName + "0":   "fullnameOverride",
	} {
		_, err := run(t, "", "helm", "template", "walrelay", chart, "-f", exampleValues, "--set", set)
		if _, message, _ := strings.Cut(fmt.Sprint(err), "\n"); !strings.Contains(message, want) {
			t.Errorf("--set %s: error %v, want one with %q", set, err, want)
		}
	}
}

// The containers' commands and variables, run as the kubelet would, migrate and start every pipeline.
func TestChartConfiguresTheRelay(t *testing.T) {
	harness.Only(t, harness.Packaging)
	server := harness.Postgres(t)
	shop := server.Database(t)
	billing := server.Database(t)
	rendered := mustRun(t, "", "helm", "template", "shop", chart, "-f", allFeatures, "--set-literal", "env.KAFKA_BROKERS="+harness.Kafka(t).Brokers())
	kinds := byKind(t, write(t, t.TempDir()+"/all.yaml", rendered))

	job := at(kinds["Job"], "spec", "template", "spec")
	for _, container := range []any{at(job, "initContainers", 1), at(job, "containers", 0)} {
		var args []string
		for _, arg := range at(container, "args").([]any) {
			args = append(args, arg.(string))
		}
		environ := environment(t, job, container, map[string]string{"shop": shop.URL(), "billing-owner": billing.URL()})
		if code := fixture.Command(t, environ, args...).Code(t); code != 0 {
			t.Fatalf("%v: exit code %d", args, code)
		}
	}

	pod := at(kinds["Deployment"], "spec", "template", "spec")
	environ := environment(t, pod, at(pod, "containers", 0), map[string]string{"shop": shop.URL(), "billing": billing.URL()})
	relay := fixture.Command(t, append(environ, "HTTP_ADDR=127.0.0.1:0", "ROUTER_TOPIC="+harness.Name(t)), "run").Ready(t)

	for table, db := range map[string]*harness.Database{"outbox": shop, `"$(HOME) {{ x }}: #"`: billing} {
		db.Exec(t, "INSERT INTO "+table+" (aggregate_type, aggregate_id, event_type, payload) SELECT 'Order', n, 'Created', '{}' FROM generate_series(1, 20) n")
		db.Eventually(fixture.Within(t, fixture.Limit), t, "20", "SELECT count(published_at) FROM "+table)
	}
	shop.Eventually(fixture.Within(t, fixture.Limit), t, "4", "SELECT count(*) FROM pg_replication_slots WHERE active AND database = current_database()")
	relay.Stop(t)
}

func TestChartServesTenants(t *testing.T) {
	harness.Only(t, harness.Packaging)
	const tables = "env.OUTBOX_TABLES=t_*.outbox"
	for _, c := range []struct {
		set, memory string
		partial     int // containers with --allow-partial
	}{
		{"shards=2", "80MiB", 0},
		{tables, "189MiB", 1},
		{tables + ",env.REPLICATION_SLOT_BUDGET=0,tenants=1000", "237MiB", 1},
		{tables + ",env.RELAY_POOL_WORKERS=8", "253MiB", 1},
		{tables + ",env.RELAY_DELIVERY=exactly-once", "848MiB", 1},
		{tables + ",memoryMiB=100", "100MiB", 1},
		{tables + ",pipelines.all.env.RELAY_MODE=polling,pipelines.big.env.OUTBOX_TABLE=t_1.outbox", "141MiB", 1},
		{"pipelines.eu-west." + tables, "189MiB", 1},
	} {
		rendered := mustRun(t, "", "helm", "template", "shop", chart, "-f", exampleValues, "--set", "migration.enabled=true,"+c.set)
		kinds := byKind(t, write(t, t.TempDir()+"/all.yaml", rendered))
		if got := variables(at(kinds["Deployment"], "spec", "template", "spec", "containers", 0))["RELAY_MEMORY_LIMIT"]; got != c.memory {
			t.Errorf("%s: RELAY_MEMORY_LIMIT is %s, want %s", c.set, got, c.memory)
		}
		if got := strings.Count(rendered, `"--allow-partial"`); got != c.partial || strings.Contains(rendered, "hook-succeeded") != (got == 0) {
			t.Errorf("%s: want %d partial migrations, and a Job that is kept only if there is one:\n%v", c.set, c.partial, kinds["Job"])
		}
	}
}

// A key whose entries are commented out is null, which removes the chart's default.
func TestChartAcceptsEmptyKeys(t *testing.T) {
	harness.Only(t, harness.Packaging)
	for _, migration := range []string{"migration.enabled=false", "migration.enabled=true"} {
		args := []string{"template", "shop", chart, "--set", "image=walrelay,env.KAFKA_BROKERS=kafka:9092", "--set", migration}
		want := mustRun(t, "", "helm", args...)
		for _, key := range []string{"pipelines", "secrets", "migration.secrets"} {
			if got := mustRun(t, "", "helm", append(args, "--set", key+"=null")...); got != want {
				t.Errorf("with %s and an empty %s, the chart renders\n%s\nwant\n%s", migration, key, got, want)
			}
		}
	}
}

func TestChartSelectsTheReadinessProbe(t *testing.T) {
	harness.Only(t, harness.Packaging)
	for value, want := range map[string]string{"false": "{path: /readyz/replica,", "true": "{path: /readyz,"} {
		if !strings.Contains(mustRun(t, "", "helm", "template", "shop", chart, "-f", allFeatures, "--set", "requireAllPipelines="+value), want) {
			t.Errorf("requireAllPipelines=%s: no probe with %s", value, want)
		}
	}
}

// The migration needs the proxy and the CA as much as the relay does, with any number of pipelines.
func TestChartAddsSidecarsAndCABundle(t *testing.T) {
	harness.Only(t, harness.Packaging)
	for _, values := range []string{exampleValues, allFeatures} {
		rendered := mustRun(t, "", "helm", "template", "shop", chart, "-f", values,
			"--set", "migration.enabled=true,caBundle=rds,sidecars[0].name=proxy,sidecars[0].image=proxy")
		kinds := byKind(t, write(t, t.TempDir()+"/all.yaml", rendered))
		for _, kind := range []string{"Deployment", "Job"} {
			pod := at(kinds[kind], "spec", "template", "spec")
			sidecar := at(pod, "initContainers", 0)
			mount := at(pod, "containers", 0, "volumeMounts", 2)
			if at(sidecar, "name") != "proxy" || at(sidecar, "restartPolicy") != "Always" {
				t.Errorf("%s of %s: the first init container is %v, want the sidecar", kind, values, sidecar)
			}
			if at(mount, "mountPath") != "/etc/walrelay/ca" || at(mount, "name") != at(pod, "volumes", 2, "name") ||
				at(pod, "volumes", 2, "configMap", "name") != "rds" {
				t.Errorf("%s of %s: the CA bundle is not mounted: %v", kind, values, pod)
			}
		}
	}
}

func TestChartLinksAlertsToTheRunbook(t *testing.T) {
	harness.Only(t, harness.Packaging)
	rendered := mustRun(t, "", "helm", "template", "shop", chart, "-f", allFeatures)
	if got, want := strings.Count(rendered, "runbook: https://wiki.example.com/runbook#"), strings.Count(read(t, rules), "- alert:"); got != want {
		t.Errorf("%d alerts have the runbook's URL, want %d", got, want)
	}
}

// An alert has the namespace of its relay or, if no relay exists, that of the release.
func TestChartLabelsAlerts(t *testing.T) {
	harness.Only(t, harness.Packaging)
	dir := t.TempDir()
	rendered := mustRun(t, "", "helm", "template", "shop", chart, "--namespace=platform", "-f", allFeatures)
	spec, err := yaml.Marshal(byKind(t, write(t, dir+"/all.yaml", rendered))["PrometheusRule"]["spec"])
	if err != nil {
		t.Fatal(err)
	}

	write(t, dir+"/rules.yaml", string(spec))
	if templated := regexp.MustCompile(`(?m)^ +(namespace|severity|team): .*\{\{.*`).Find(spec); templated != nil {
		t.Errorf("Prometheus before 3.11 would not restore this alert after a restart: %s", templated)
	}
	mustRun(t, "", "promtool", "test", "rules", write(t, dir+"/test.yaml", read(t, "testdata/alert-labels.yaml")))
}

// environment returns a container's env entries, with the pod's secrets in a temporary directory.
func environment(t *testing.T, pod, container any, secrets map[string]string) (environ []string) {
	dir := t.TempDir()
	for _, source := range at(pod, "volumes", 0, "projected", "sources").([]any) {
		write(t, filepath.Join(dir, at(source, "secret", "items", 0, "path").(string)), secrets[at(source, "secret", "name").(string)])
	}
	kubelet := strings.NewReplacer(at(container, "volumeMounts", 0, "mountPath").(string), dir, "$$", "$", "$(HOME)", "expanded")
	for _, e := range at(container, "env").([]any) {
		if value, ok := at(e, "value").(string); ok {
			environ = append(environ, at(e, "name").(string)+"="+kubelet.Replace(value))
		} else {
			environ = append(environ, at(e, "name").(string)+"="+secrets[at(e, "valueFrom", "secretKeyRef", "name").(string)])
		}
	}
	return environ
}

func TestAPIServerAcceptsChart(t *testing.T) {
	harness.Only(t, harness.Packaging)
	crds := module(t, "the Prometheus Operator's CRDs", operatorModule) + "/example/prometheus-operator-crd/monitoring.coreos.com_"
	cluster := startAPIServer(t)
	mustRun(t, cluster, "kubectl", "create", "-f", crds+"servicemonitors.yaml", "-f", crds+"prometheusrules.yaml", "-f", write(t, t.TempDir()+"/namespace.yaml",
		"apiVersion: v1\nkind: Namespace\nmetadata:\n  name: shop\n"+
			"  labels: {pod-security.kubernetes.io/warn: restricted, pod-security.kubernetes.io/enforce: restricted}"))

	validate := func(manifests string) error {
		_, err := run(t, cluster, "kubectl", "create", "--dry-run=server", "--validate=strict",
			"--warnings-as-errors", "-f", write(t, t.TempDir()+"/all.yaml", manifests))
		return err
	}

	plain := read(t, kubernetes)
	all := mustRun(t, "", "helm", "template", "shop", chart, "-f", allFeatures)
	platform := mustRun(t, "", "helm", "template", "shop", chart, "-f", allFeatures, "-f", platformValues)
	harness.Retry(t, clusterLimit, func() error { return validate(plain + all + platform) }) // CRDs take effect asynchronously
	if validate(strings.Replace(plain, "replicas:", "replica:", 1)) == nil || validate(strings.Replace(plain, "drop: [ALL]", "", 1)) == nil {
		t.Error("the server accepts an unknown field, or a pod that violates the restricted profile")
	}

	testRollouts(t, cluster)

	// testRollouts has run the migration.
	mustRun(t, cluster, "helm", "upgrade", "shop", chart, "--no-hooks", "-f", allFeatures)
	alerts := mustRun(t, cluster, "kubectl", "get", "prometheusrule/shop", "-o", "jsonpath={..alert}")
	if got, want := len(strings.Fields(alerts)), strings.Count(read(t, rules), "- alert:"); got != want {
		t.Errorf("%d alerts are installed, want %d", got, want)
	}
	mustRun(t, cluster, "helm", "uninstall", "shop")
}
