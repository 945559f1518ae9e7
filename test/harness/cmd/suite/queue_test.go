package main

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestQueueFollowsTheLoad(t *testing.T) {
	cpus := runtime.NumCPU()
	for load, want := range map[float64]int{0.1: maxJobsPerCPU * cpus, 1: 2 * cpus} {
		synctest.Test(t, func(t *testing.T) {
			jobs := make([]job, 20*cpus)
			jobs[0].background = true
			jobs[1].background = true
			var mu sync.Mutex
			running := map[bool]int{}
			peak := map[bool]int{}
			ended := 0
			runQueue(t.Context(), jobs, func() float64 { return load }, func(j job) {
				mu.Lock()
				running[j.background]++
				peak[j.background] = max(peak[j.background], running[j.background])
				mu.Unlock()
				time.Sleep(time.Hour) // virtual time
				mu.Lock()
				defer mu.Unlock()
				running[j.background]--
				ended++
			})
			if ended != len(jobs) || peak[false] != want || peak[true] != 1 {
				t.Errorf("load %v: %d of %d jobs ran, at most %d at once and %d in the background; want %d and 1",
					load, ended, len(jobs), peak[false], peak[true], want)
			}
		})
	}
}

// A chaos run is idle during an outage, so the load does not show that another would be too many.
func TestQueueRunsOneHeavyJobPerProcessor(t *testing.T) {
	cpus := runtime.NumCPU()
	for _, load := range []float64{0.1, 1} {
		synctest.Test(t, func(t *testing.T) {
			jobs := make([]job, 20*cpus)
			for i := range 3 * cpus {
				jobs[i].heavy = true
			}

			var mu sync.Mutex
			var running, peak, ended int
			runQueue(t.Context(), jobs, func() float64 { return load }, func(j job) {
				mu.Lock()
				if j.heavy {
					running++
				}
				peak = max(peak, running)
				mu.Unlock()

				time.Sleep(time.Minute) // virtual time

				mu.Lock()
				defer mu.Unlock()
				if j.heavy {
					running--
				}
				ended++
			})
			if ended != len(jobs) || peak != cpus {
				t.Errorf("load %v: %d of %d jobs ran, with at most %d heavy ones at once; want %d", load, ended, len(jobs), peak, cpus)
			}
		})
	}
}

func TestQueueShrinksUnderLoad(t *testing.T) {
	if got := nextLimit(10, 10, 2, 1); got != 9 {
		t.Errorf("at full load, the limit for 10 running jobs is %d, want 9", got)
	}
}
