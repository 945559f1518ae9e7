package state

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Habit is how the application writes its rows, according to the events that were compared with them.
type Habit uint8

const (
	HabitUnknown    Habit = iota
	InsertsComplete       // an event has matched its row, and none was filled in
	FillsIn               // a row was completed between its insert and its commit
)

// habitTexts are the stored forms, by Habit.
var habitTexts = []string{"", "complete", "fills_in"}

// HabitStore keeps the Habit in habitRow, as one of habitTexts.
type HabitStore struct{ store }

// HabitOf returns the HabitStore of an outbox.
func HabitOf(o *table.Outbox) HabitStore { return HabitStore{store{o}} }

// Read returns HabitUnknown if no habit is stored or readable.
func (st HabitStore) Read(ctx context.Context, conn *pgx.Conn) (Habit, error) {
	text, err := st.readText(ctx, conn, "habit-read", habitRow)
	if err != nil && !postgres.IsUnreadable(err) {
		return HabitUnknown, fmt.Errorf("read row %d of %s: %w", habitRow, st.SQLName(), err)
	}
	return Habit(max(slices.Index(habitTexts, text), 0)), nil
}

// Write replaces the habit. It returns ErrLocked if its row is locked.
func (st HabitStore) Write(ctx context.Context, conn *pgx.Conn, info table.Info, habit Habit) error {
	_, err := st.writeRow(ctx, conn, info, habitRow, habitTexts[habit], 0)
	return err
}
