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

// ReadHabit returns HabitUnknown if no habit is stored or readable.
func (t Table) ReadHabit(ctx context.Context, conn *pgx.Conn) (Habit, error) {
	var text string
	err := postgres.Query(ctx, conn, fmt.Sprintf("/* walrelay:habit-read */ SELECT coalesce(max(snapshot), '') FROM %s WHERE outbox = $1 AND shard = %d",
		t.SQLName(), habitRow), t.Name()).Scan(&text)
	if err != nil && !postgres.IsUnreadable(err) {
		return HabitUnknown, fmt.Errorf("read row %d of %s: %w", habitRow, t.SQLName(), err)
	}
	return Habit(max(slices.Index(habitTexts, text), 0)), nil
}

// WriteHabit replaces the habit. It returns ErrLocked if its row is locked.
func (t Table) WriteHabit(ctx context.Context, conn *pgx.Conn, info table.Info, habit Habit) error {
	_, err := t.writeRow(ctx, conn, info, habitRow, habitTexts[habit], 0)
	return err
}
