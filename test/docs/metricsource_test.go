package docs

import (
	"context"
	"go/ast"
	"log/slog"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/config"
	"walrelay/relay"
)

// metric is a row of the reference.
type metric struct {
	name   string
	kind   string // its Prometheus type
	help   string
	labels []string
}

var metricName = regexp.MustCompile(`^(outbox|walrelay)_[a-z0-9_]+$`)

// programMetrics returns the metrics by name. It reads the source, because no single relay registers them all, and a
// descriptor has no type. A relay supplies the rest: the metrics of the Kafka client, and help texts that are computed.
func programMetrics(t *testing.T) map[string]metric {
	all := map[string]metric{}
	inspectProgram(t, func(n ast.Node) {
		if call, ok := n.(*ast.CallExpr); ok {
			m := declaredMetric(call)
			// The declaration of walrelay_build_info in runner follows and replaces that of an embedded relay.
			if m.kind != "" && metricName.MatchString(m.name) {
				all[m.name] = m
			}
		}
	})

	for _, m := range registeredMetrics(t) {
		if declared, ok := all[m.name]; ok {
			m.kind = declared.kind
		}
		if m.kind == "gauge" && strings.HasSuffix(m.name, "_total") {
			m.kind = "untyped" // as the command serves it
		}
		all[m.name] = m
	}

	for _, m := range all {
		if m.kind == "" || strings.Contains(m.help, unknownText) {
			t.Errorf("cannot tell the type or the help of %s: add its form of declaration to declaredMetric", m.name)
		}
	}
	return all
}

// declaredMetric interprets a call as one of Prometheus's constructors, or as a helper that takes a name and a help text.
// The result of any other call has no kind.
func declaredMetric(call *ast.CallExpr) metric {
	if len(call.Args) == 0 {
		return metric{}
	}
	if options, ok := call.Args[0].(*ast.CompositeLit); ok {
		m := metricOfOptions(options)
		m.labels = append(m.labels, labelNames(call.Args[1:]...)...)
		return m
	}
	if len(call.Args) < 2 {
		return metric{}
	}

	m := metric{name: literalText(call.Args[0]), help: literalText(call.Args[1]), labels: labelNames(call.Args[2:]...)}
	switch function := lastName(call.Fun); function {
	case "counter", "gauge":
		m.kind = function
	case "newWeightedHistogram":
		m.kind = "histogram"
	case "desc", "NewDesc":
		m.kind = "gauge"
		if strings.HasSuffix(m.name, "_total") {
			m.kind = "counter"
		}
	}
	return m
}

func metricOfOptions(options *ast.CompositeLit) metric {
	kind, ok := strings.CutSuffix(lastName(options.Type), "Opts")
	if !ok {
		return metric{}
	}

	m := metric{kind: strings.ToLower(kind)}
	for _, element := range options.Elts {
		field, ok := element.(*ast.KeyValueExpr)
		if !ok {
			continue
		}

		switch lastName(field.Key) {
		case "Name":
			m.name = literalText(field.Value)
		case "Help":
			m.help = literalText(field.Value)
		case "ConstLabels":
			m.labels = labelNames(field.Value)
		}
	}
	return m
}

// labelNames returns the strings among the arguments, the elements of their slices and the keys of their maps.
func labelNames(arguments ...ast.Expr) (names []string) {
	for _, argument := range arguments {
		switch e := argument.(type) {
		case *ast.BasicLit:
			names = append(names, literalText(e))
		case *ast.KeyValueExpr:
			names = append(names, labelNames(e.Key)...)
		case *ast.CompositeLit:
			names = append(names, labelNames(e.Elts...)...)
		}
	}
	return names
}

// lastName returns an identifier without its package.
func lastName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}

// collectorList is a Registerer that also keeps the collectors, including those that have no series yet.
type collectorList []prometheus.Collector

func (l *collectorList) MustRegister(c ...prometheus.Collector) { *l = append(*l, c...) }
func (l *collectorList) Unregister(prometheus.Collector) bool   { return false }

func (l *collectorList) Register(c prometheus.Collector) error {
	l.MustRegister(c)
	return nil
}

// The Kafka client registers its histograms and these counters, but records them only with options that the sink does not pass.
var optionalClientMetric = regexp.MustCompile(`^walrelay_kafka_(\w+_seconds|(fetch|produce)_(batches|compressed_bytes|records)_total)$`)

// registeredMetrics returns the metrics of a relay with the default settings.
func registeredMetrics(t *testing.T) (all []metric) {
	cfg, _, err := config.Load([]string{"DATABASE_URL=postgres://walrelay@db.invalid/shop", "KAFKA_BROKERS=kafka.invalid:9092"})
	if err != nil {
		t.Fatal(err)
	}

	var collectors collectorList
	options := cfg.RelayOptions()
	options.Registry = &collectors
	options.Log = slog.New(slog.DiscardHandler)
	r, err := relay.New(options)
	if err != nil {
		t.Fatal(err)
	}

	// Only Run closes the relay's Kafka client. With this context, it opens no connection.
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	defer func() { _ = r.Run(canceled) }()

	for _, c := range collectors {
		descriptors := make(chan *prometheus.Desc, 100) // more than any collector has
		c.Describe(descriptors)
		close(descriptors)

		for d := range descriptors {
			m := describedMetric(t, d)
			m.kind = collectorKind(c)
			if !optionalClientMetric.MatchString(m.name) {
				all = append(all, m)
			}
		}
	}
	return all
}

// A Desc reveals its fields only as text.
var descriptorText = regexp.MustCompile(`^Desc\{fqName: "(\w+)", help: (".*"), unit: .*, constLabels: \{(.*)\}, variableLabels: \{(.*)\}\}$`)

func describedMetric(t *testing.T, d *prometheus.Desc) metric {
	fields := descriptorText.FindStringSubmatch(d.String())
	if fields == nil {
		t.Fatalf("cannot parse %s", d)
	}
	help, err := strconv.Unquote(fields[2])
	if err != nil {
		t.Fatal(err)
	}

	m := metric{name: fields[1], help: help}
	for _, label := range slices.Concat(strings.Split(fields[3], ","), strings.Split(fields[4], ",")) {
		if name, _, _ := strings.Cut(label, "="); name != "" {
			m.labels = append(m.labels, name)
		}
	}
	return m
}

// collectorKind knows the collectors of the Kafka client, whose only metrics without labels are gauges.
func collectorKind(c prometheus.Collector) string {
	switch c.(type) {
	case *prometheus.CounterVec:
		return "counter"
	case *prometheus.HistogramVec:
		return "histogram"
	case prometheus.GaugeFunc:
		return "gauge"
	}
	return ""
}
