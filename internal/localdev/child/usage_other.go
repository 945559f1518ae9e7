//go:build !linux

package child

import (
	"errors"
	"time"
)

// CPU and memory use are only available on Linux. Other systems report 0.

func CPU(int) (time.Duration, error) { return 0, nil }
func Peak(int) (int64, error)        { return 0, nil }
func memory() (int64, error)         { return 0, errors.ErrUnsupported }
func MachineTicks() Ticks            { return Ticks{} }
