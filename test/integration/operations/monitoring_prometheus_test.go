// The files monitoring_*_test.go test the alert rules and the dashboard with a real Prometheus, which scrapes real
// relays during incidents.

package operations

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"go.yaml.in/yaml/v3"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const (
	// speed divides the rules' ranges, offsets, durations and thresholds in seconds.
	speed = 12

	// maxFor limits the scaled duration of a rule, because some have an hour. promtool tests the real ones.
	maxFor = 4 * time.Second
)

var (
	promDuration = regexp.MustCompile(`(\[|:|offset )(\d+[mhd])\b`)
	ageThreshold = regexp.MustCompile(`((?:lag|dead_letter)_seconds(?:\[\w+\]\))?\) > )(\d+)`)
)

type ruleFile struct {
	Groups []struct {
		Name  string
		Rules []struct {
			Alert, Expr         string
			For                 model.Duration `yaml:"for,omitempty"`
			Labels, Annotations map[string]string
		}
	}
}

// scaledRules returns the supplied rules, accelerated.
func scaledRules(t *testing.T) (f ruleFile) {
	text, err := os.ReadFile("../../../deploy/prometheus/walrelay.rules.yaml")
	if err == nil {
		err = yaml.Unmarshal(text, &f)
	}
	if err != nil {
		t.Fatal(err)
	}

	for _, group := range f.Groups {
		for i := range group.Rules {
			r := &group.Rules[i]
			r.For = min(r.For/speed, model.Duration(maxFor))
			r.Expr = ageThreshold.ReplaceAllString(r.Expr, fmt.Sprint("$1$2 / ", speed))
			r.Expr = promDuration.ReplaceAllStringFunc(r.Expr, func(text string) string {
				m := promDuration.FindStringSubmatch(text)
				d, _ := model.ParseDuration(m[2]) // the pattern admits only valid ones
				return m[1] + (d / speed).String()
			})
		}
	}
	return f
}

type prometheus struct {
	addr, dir string
	client    *http.Client
}

const configuration = `
global: {scrape_interval: 2s, scrape_timeout: 2s, evaluation_interval: 1s}
rule_files: [rules.yaml]
scrape_configs:
  - job_name: relays
    file_sd_configs: [{files: ['*.json'], refresh_interval: 2s}]
`

var listening = regexp.MustCompile(`msg="Listening on".* address=(\S+)`)

func startPrometheus(t *testing.T, rules ruleFile) *prometheus {
	program, err := exec.LookPath("prometheus")
	if err != nil {
		harness.Skip(t, "the alerts and the dashboard with Prometheus", "prometheus is not on PATH: Debian has it in package prometheus")
	}

	p := &prometheus{dir: t.TempDir(), client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 50}, Timeout: fixture.Limit}}
	t.Cleanup(p.client.CloseIdleConnections)
	text, err := yaml.Marshal(rules)
	if err != nil {
		t.Fatal(err)
	}

	p.write(t, "rules.yaml", string(text))
	p.write(t, "prometheus.yaml", configuration)
	server := fixture.Program(t, program, nil, "--config.file="+filepath.Join(p.dir, "prometheus.yaml"),
		"--storage.tsdb.path="+filepath.Join(p.dir, "data"), "--web.listen-address=127.0.0.1:0")
	fixture.Await(t, "Prometheus listens", func() bool { return listening.MatchString(server.Log()) })
	p.addr = listening.FindStringSubmatch(server.Log())[1]
	return p
}

// write replaces a file atomically.
func (p *prometheus) write(t *testing.T, name, text string) {
	t.Helper()
	path := filepath.Join(p.dir, name)
	err := os.WriteFile(path+".new", []byte(text), 0o644)
	if err == nil {
		err = os.Rename(path+".new", path)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// scrape adds a target, or changes its address.
func (p *prometheus) scrape(t *testing.T, job, instance, addr string) {
	t.Helper()
	p.write(t, job+"-"+instance+".json", fmt.Sprintf(`[{"targets": [%q], "labels": {"job": %q, "instance": %q}}]`, addr, job, instance))
}

// query returns the values of an instant query, and the labels of its series for messages.
func (p *prometheus) query(expr string) (values []float64, labels []map[string]string, err error) {
	res, err := p.client.Get("http://" + p.addr + "/api/v1/query?query=" + url.QueryEscape(expr))
	if err != nil {
		return nil, nil, err
	}
	defer res.Body.Close()

	var answer struct {
		Error string
		Data  struct {
			Result []struct {
				Metric map[string]string
				Value  [2]json.Number
			}
		}
	}
	if err := json.NewDecoder(res.Body).Decode(&answer); err != nil || answer.Error != "" { // NaN, too, is an error
		return nil, nil, fmt.Errorf("%s: %s %v", res.Status, answer.Error, err)
	}

	for _, series := range answer.Data.Result {
		value, _ := strconv.ParseFloat(series.Value[1].String(), 64)
		values = append(values, value)
		labels = append(labels, series.Metric)
	}
	return values, labels, nil
}
