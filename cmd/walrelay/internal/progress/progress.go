// Package progress shows how far a long command has got.
package progress

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"walrelay/internal/timing"
)

// Line is a progress line. On a terminal it is redrawn in place; otherwise it is printed
// periodically. Route log output through it so that the two do not interleave. It is safe for
// concurrent use.
type Line struct {
	out      io.Writer
	terminal bool

	mu struct {
		sync.Mutex
		shown bool // the terminal currently shows the progress line
	}
}

// NewLine returns a Line that writes to out.
func NewLine(out io.Writer, terminal bool) *Line { return &Line{out: out, terminal: terminal} }

// Write erases the progress line and writes text, which must consist of complete lines.
func (l *Line) Write(text []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.clearLocked()
	return l.out.Write(text)
}

// Clear erases the progress line.
func (l *Line) Clear() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.clearLocked()
}

func (l *Line) clearLocked() {
	if l.mu.shown {
		fmt.Fprint(l.out, "\r\x1b[K")
		l.mu.shown = false
	}
}

// Set shows text. If the output is not a terminal, it prints text only if force is true.
func (l *Line) Set(text string, force bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.clearLocked()
	if l.terminal {
		fmt.Fprint(l.out, text)
		l.mu.shown = true
	} else if force {
		fmt.Fprintln(l.out, text)
	}
}

const (
	sampleInterval = 200 * time.Millisecond
	samplesPerLine = 10 * time.Second / sampleInterval // if the output is not a terminal
)

// Follow shows the progress until stop is called.
func (l *Line) Follow(total int64, done func() int64) (stop func()) {
	var m meter
	m.sample(time.Now(), done())

	samples := 0
	_, stopSampling := timing.Every(context.Background(), sampleInterval, func(context.Context) error {
		samples++
		m.sample(time.Now(), done())
		l.Set(l.bar(done(), total)+m.describe(total), samples%int(samplesPerLine) == 0)
		return nil
	})

	return func() {
		_ = stopSampling() // a sample cannot fail
		l.Clear()
	}
}

// bar returns the progress bar, which only a terminal shows.
func (l *Line) bar(done, total int64) string {
	const width = 10
	if !l.terminal {
		return ""
	}
	filled := int(min(max(width*done/max(total, 1), 0), width))
	return "[" + strings.Repeat("#", filled) + strings.Repeat(".", width-filled) + "] "
}

// meter computes a rate over a sliding window of samples.
type meter struct{ samples []sample }

type sample struct {
	at   time.Time
	done int64
}

// maxSamples covers five seconds.
const maxSamples = int(5*time.Second/sampleInterval) + 1

func (m *meter) sample(at time.Time, done int64) {
	if len(m.samples) == maxSamples {
		m.samples = append(m.samples[:0], m.samples[1:]...)
	}
	m.samples = append(m.samples, sample{at, done})
}

func (m *meter) describe(total int64) string {
	first, last := m.samples[0], m.samples[len(m.samples)-1]
	text := fmt.Sprintf("%d of %d events (%d %%)", last.done, total, 100*last.done/max(total, 1))
	rate := float64(last.done-first.done) / max(last.at.Sub(first.at).Seconds(), 1e-9)
	if rate <= 0 {
		return text + ", waiting for kafka"
	}

	left := time.Duration(float64(total-last.done) / rate * float64(time.Second))
	return fmt.Sprintf("%s, %.0f/s, %v left", text, rate, left.Round(time.Second))
}
