// Package spelling suggests the closest known name for a misspelt one.
package spelling

import "github.com/agnivade/levenshtein"

// Suggestion is the part of an error that proposes the intended name.
type Suggestion string

func (s Suggestion) Error() string { return "did you mean " + string(s) + "?" }

// Nearest returns the known name closest to name, and its edit distance.
func Nearest[Name ~string](name string, known []Name) (best Name, distance int) {
	distance = len(name) + 100
	for _, k := range known {
		if d := levenshtein.ComputeDistance(name, string(k)); d < distance {
			best = k
			distance = d
		}
	}
	return best, distance
}
