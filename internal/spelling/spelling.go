// Package spelling finds the name that a misspelt one was meant to be.
package spelling

// Suggestion is the part of an error that proposes the intended name.
type Suggestion string

func (s Suggestion) Error() string { return "did you mean " + string(s) + "?" }

// Nearest returns the known name closest to name, and its edit distance.
func Nearest[Name ~string](name string, known []Name) (best Name, distance int) {
	distance = len(name) + 100
	for _, k := range known {
		if d := editDistance(name, string(k)); d < distance {
			best = k
			distance = d
		}
	}
	return best, distance
}

// editDistance returns the Levenshtein distance between a and b.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}

	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1

		for j := range len(b) {
			replace := diagonal
			if a[i] != b[j] {
				replace++
			}
			diagonal = row[j+1]
			row[j+1] = min(replace, row[j+1]+1, row[j]+1)
		}
	}

	return row[len(b)]
}
