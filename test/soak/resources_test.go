package soak

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// resource is a quantity that must not grow over a run.
type resource struct {
	name      string
	metric    string // empty for PostgreSQL connections, which the server counts
	unit      float64
	tolerance float64 // Kafka connections open on demand, and memory varies with garbage collection
}

var resources = []resource{
	{"resident MiB", "process_resident_memory_bytes", 1 << 20, 0.25},
	{"goroutines", "go_goroutines", 1, 0.2},
	{"file descriptors", "process_open_fds", 1, 0.25},
	{"PostgreSQL connections", "", 1, 0.1},
}

// sampleResources records the lowest of three readings of each resource. Call it while only the
// long-lived relay runs, so that samples do not depend on how the pipelines are distributed.
func (s *soak) sampleResources() error {
	readings := map[resource][]float64{}
	for range 3 {
		time.Sleep(time.Second)
		if err := s.readResources(readings); err != nil {
			return fmt.Errorf("sample resources: %w", err)
		}
	}

	var parts []string
	for _, r := range resources {
		lowest := slices.Min(readings[r])
		s.samples[r] = append(s.samples[r], lowest)
		parts = append(parts, fmt.Sprintf("%.0f %s", lowest, r.name))
	}
	s.log("  %s leads all pipelines with %s", s.longLived.name, strings.Join(parts, ", "))
	return nil
}

func (s *soak) readResources(readings map[resource][]float64) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	metrics, err := request(ctx, http.MethodGet, s.longLived.addr+"/metrics", "")
	if err != nil {
		return err
	}

	s.save(fmt.Sprintf("sample%02d.metrics", len(s.samples[resources[0]])+1), metrics)
	backends, err := query[int](ctx, s.databaseURL("postgres"), "SELECT pid FROM pg_stat_activity WHERE application_name LIKE 'walrelay%'")
	if err != nil {
		return err
	}

	for _, r := range resources {
		value := float64(len(backends))
		if r.metric != "" {
			match := regexp.MustCompile(`(?m)^` + r.metric + ` (.+)$`).FindSubmatch(metrics)
			if match == nil {
				return fmt.Errorf("metric %s is missing", r.metric)
			}
			if value, err = strconv.ParseFloat(string(match[1]), 64); err != nil {
				return err
			}
		}
		readings[r] = append(readings[r], value/r.unit)
	}
	return nil
}

// trend compares the medians of the first and the last third of at least two samples.
func (r resource) trend(samples []float64) (first, last float64, flat bool) {
	n := (len(samples) + 2) / 3
	median := func(part []float64) float64 { return slices.Sorted(slices.Values(part))[n/2] }
	first, last = median(samples[:n]), median(samples[len(samples)-n:])
	return first, last, last <= first*(1+r.tolerance)
}

func (s *soak) verifyResources() {
	for _, r := range resources {
		if len(s.samples[r]) < 2 {
			s.log("%s: NOT CHECKED, because the run has fewer than two samples", r.name)
			continue
		}
		first, last, flat := r.trend(s.samples[r])
		s.log("%s: %.0f in the first third, %.0f in the last; samples %.0f", r.name, first, last, s.samples[r])
		if !flat {
			s.violated(r.name, fmt.Sprintf("grew by more than %.0f%%", 100*r.tolerance))
		}
	}
}
