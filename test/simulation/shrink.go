package simulation

import (
	"maps"
	"slices"
	"time"
)

// tries is how often a plan must pass, since goroutine scheduling is not deterministic.
const tries = 3

// Shrink searches, until the timeout, for the smallest plan that violates one of the same
// guarantees. play returns false if a plan did not finish.
func Shrink(r Result, timeout time.Duration, play func(Plan) (r Result, ok bool)) Result {
	s := shrinker{play: play, best: r, until: time.Now().Add(timeout)}
	for size := len(r.Plan.Steps) / 2; size > 0; size /= 2 {
		for from := 0; from+size <= len(s.best.Plan.Steps) && s.more(); {
			if !s.try(s.best.Plan.without(from, from+size)) {
				from += size
			}
		}
	}

	for i := 0; i < len(s.best.Plan.Steps) && s.more(); i++ {
		for _, smaller := range smaller(s.best.Plan.Steps[i].Do) {
			if s.tryIfCompatible(s.best.Plan.with(i, smaller)) {
				i--
				break
			}
		}
	}

	for _, name := range slices.Sorted(maps.Keys(s.best.Plan.Settings)) {
		p := s.best.Plan
		p.Settings = maps.Clone(p.Settings)
		delete(p.Settings, name)
		s.tryIfCompatible(p)
	}

	for _, simplify := range []func(*Setup){
		func(s *Setup) { s.Brokers, s.Partitions, s.Relays = 1, 1, 1 },
		func(s *Setup) { s.Shape = Shape{} },
		func(s *Setup) { s.Delay, s.Linger, s.Buffer = 0, 0, 256<<10 },
	} {
		p := s.best.Plan
		simplify(&p.Setup)
		s.try(p)
	}
	return s.best
}

type shrinker struct {
	play  func(Plan) (Result, bool)
	best  Result
	until time.Time
}

func (s *shrinker) more() bool { return time.Now().Before(s.until) }

func (s *shrinker) tryIfCompatible(p Plan) bool {
	return !slices.ContainsFunc(p.allSettings(), func(set Settings) bool { return !compatible(p.Setup, set) }) && s.try(p)
}

// try adopts the plan if it violates a guarantee that the current best one violates.
func (s *shrinker) try(p Plan) bool {
	for range tries {
		if !s.more() {
			return false
		}

		r, ok := s.play(p)
		if !ok {
			return false
		}

		for _, v := range r.Violations {
			for _, first := range s.best.Violations {
				if v.Guarantee == first.Guarantee {
					s.best = r
					return true
				}
			}
		}
	}
	return false
}

// smaller returns reduced variants of an action.
func smaller(a Action) []Action {
	if change, ok := a.(Reconfigure); ok {
		var all []Action
		for _, name := range slices.Sorted(maps.Keys(change.Set)) {
			less := change
			less.Set = maps.Clone(change.Set)
			delete(less.Set, name)
			all = append(all, less)
		}
		return all
	}
	if chain, ok := a.(Chain); ok && len(chain) > 1 {
		return []Action{chain[:len(chain)-1]}
	}

	w, ok := a.(Write)
	if !ok || w.Rows <= 1 {
		return nil
	}

	few := w
	plain := w
	few.Rows /= 2
	plain.How = Plain
	plain.Size = 10
	plain.Others = 0
	plain.Ready = 0
	plain.Delete = false
	if plain == w {
		return []Action{few}
	}
	return []Action{few, plain}
}
