package delivery

import "slices"

// groupGrowth multiplies the group size after an invalid row, as long as groups succeed. Starting
// from one row is fastest if many are invalid.
const groupGrowth = 16

// Bisect resends rows of which Kafka has rejected a batch without identifying the invalid record.
// It sends them in order, one group at a time, and never sends a row that is done. If a record
// fails, so do all later ones of its partition, so this preserves the order of each key.
//
// send produces a group and waits for its results. reject receives a row that Kafka rejected when it
// was sent alone, and must make it done or return an error. Bisect overwrites rows.
func Bisect[T any](rows []T, send func([]T) (rejection, err error), reject func(T, error) error, done func(T) bool) error {
	return bisect(rows, len(rows), send, reject, done)
}

// bisect is Bisect if the first suspects rows include a rejected batch. With 0, it starts as after an invalid row.
func bisect[T any](rows []T, suspects int, send func([]T) (rejection, err error), reject func(T, error) error, done func(T) bool) error {
	size := 1
	for len(rows) > 0 {
		if suspects > 0 {
			size = (suspects + 1) / 2
		}

		size = min(size, len(rows))
		group := rows[:size]
		rejection, err := send(group)
		if err != nil {
			return err
		}
		if rejection != nil && size == 1 {
			if err := reject(group[0], rejection); err != nil {
				return err
			}
		}

		failed := slices.DeleteFunc(group, done)
		rows = rows[size-len(failed):]
		copy(rows, failed)

		if rejection != nil {
			suspects = len(failed)
			size = 1
		} else {
			suspects = max(0, suspects-size)
			size *= groupGrowth
		}
	}
	return nil
}
