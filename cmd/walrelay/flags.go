package main

import (
	"errors"
	"time"
)

// timeFlag accepts an RFC 3339 time, a date, or a duration before now.
type timeFlag struct{ time.Time }

func (f *timeFlag) Set(text string) (err error) {
	if ago, err := time.ParseDuration(text); err == nil && ago > 0 {
		f.Time = time.Now().Add(-ago)
		return nil
	}
	f.Time, err = time.Parse(time.RFC3339, text)
	if err == nil {
		return nil
	}
	f.Time, err = time.Parse(time.DateOnly, text)
	if err == nil {
		return nil
	}
	return errors.New("write 2026-01-31T08:00:00Z, 2026-01-31, or 2h for two hours ago")
}

func (f *timeFlag) String() string {
	if f.IsZero() {
		return ""
	}
	return f.Format(time.RFC3339)
}

func (f *timeFlag) Type() string { return "time" }
