package main

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"time"
)

const (
	// Jobs are added while the processors are less busy than lowLoad, and are not replaced above highLoad.
	// The remainder keeps the relays and servers responsive, and goes to the background jobs.
	lowLoad  = 0.75
	highLoad = 0.9

	// maxJobsPerCPU bounds the memory of the servers, and the burst if many waiting tests continue at once.
	maxJobsPerCPU = 8

	samplePeriod = time.Second
)

// runQueue runs the jobs in order, as many at once as the load allows, and returns when all have ended. The
// background jobs run meanwhile, one at a time. load returns the processors' utilization since its last call.
//
// At most one heavy job runs per processor. Such a job is idle during an outage, so the load would admit too many.
func runQueue(ctx context.Context, jobs []job, load func() float64, run func(job)) {
	var group sync.WaitGroup
	defer group.Wait()
	group.Go(func() {
		for _, j := range jobs {
			if j.background && ctx.Err() == nil {
				run(j)
			}
		}
	})

	waiting := slices.DeleteFunc(slices.Clone(jobs), func(j job) bool { return j.background })
	ended := make(chan job, len(waiting))
	sample := time.NewTicker(samplePeriod)
	defer sample.Stop()

	cpus := runtime.NumCPU()
	limit := cpus
	var running, heavy int
	for len(waiting) > 0 && ctx.Err() == nil {
		next := waiting[0]
		lacksProcessor := next.heavy && heavy >= cpus
		if running < limit && !lacksProcessor {
			waiting = waiting[1:]
			running++
			if next.heavy {
				heavy++
			}

			group.Go(func() {
				run(next)
				ended <- next
			})
			continue
		}

		select {
		case j := <-ended:
			running--
			if j.heavy {
				heavy--
			}
		case <-sample.C:
			limit = nextLimit(limit, running, cpus, load())
		case <-ctx.Done():
		}
	}
}

// nextLimit adjusts the number of jobs that may run at once.
func nextLimit(limit, running, cpus int, load float64) int {
	switch {
	case load < lowLoad:
		limit = running + 1
	case load > highLoad:
		limit = min(limit, running-1)
	}
	return min(max(limit, 2*cpus), maxJobsPerCPU*cpus)
}

// busyProcessors returns a function that measures the share of processor time that went to processes of normal
// priority. Without Linux's /proc/stat it reports full load, so the queue runs its minimum number of jobs.
func busyProcessors() func() float64 {
	var lastBusy, lastTotal float64
	return func() float64 {
		stat, err := os.ReadFile("/proc/stat")
		if err != nil {
			return 1
		}

		var user, nice, system, idle, iowait, irq, softirq float64
		if _, err := fmt.Sscanf(string(stat), "cpu %f %f %f %f %f %f %f", &user, &nice, &system, &idle, &iowait, &irq, &softirq); err != nil {
			return 1
		}

		busy := user + system + irq + softirq
		total := busy + nice + idle + iowait
		share := (busy - lastBusy) / max(1, total-lastTotal)
		lastBusy = busy
		lastTotal = total
		return share
	}
}
