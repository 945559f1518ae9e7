package deadletter

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"walrelay/postgres"
	"walrelay/postgres/settle"
)

// Selection is the dead letters that have matched a filter. It holds only their numbers, so a command needs little
// memory, and still acts on exactly the rows that it has counted.
type Selection struct {
	Numbers
	poison Numbers
	groups map[Group]int // the key has no Rows
	filter Filter
}

// Group counts the selected rows with one reason and topic.
type Group struct {
	Reason settle.DeadLetterReason `json:"reason"`
	Topic  string                  `json:"topic,omitempty"`
	Rows   int                     `json:"rows"`
}

// Groups returns the groups of the selection, largest first.
func (s Selection) Groups() []Group { return SortGroups(s.groups) }

// SortGroups sets the Rows of each key to its count, and returns the groups, largest first.
func SortGroups(counts map[Group]int) (groups []Group) {
	for g, rows := range counts {
		g.Rows = rows
		groups = append(groups, g)
	}

	slices.SortFunc(groups, func(a, b Group) int {
		return cmp.Or(cmp.Compare(b.Rows, a.Rows), cmp.Compare(a.Reason, b.Reason), cmp.Compare(a.Topic, b.Topic))
	})
	return groups
}

// Select finds the matching dead letters among those that exist when it is called.
func (a *Admin) Select(ctx context.Context, f Filter) (Selection, error) {
	where, args := f.where(a, "l", rangeParameters)
	return a.selectWhere(ctx, f, where, args)
}

// rangeParameters is the number of parameters in inRangeSQL.
const rangeParameters = 2

func (a *Admin) selectWhere(ctx context.Context, f Filter, where string, args []any) (Selection, error) {
	ranges, err := For(&a.outbox).ranges(ctx, a.conn)
	if err != nil {
		return Selection{}, err
	}
	sql := fmt.Sprintf("select letter, letter_reason, coalesce(letter_topic, '') from %s l where %s and %s order by letter",
		a.Table(), inRangeSQL, opaqueSQL(where))

	s := Selection{groups: make(map[Group]int), filter: f}
	full := func() bool { return f.Limit > 0 && s.Len() == f.Limit }
	var number int64
	var group Group
	add := func() error {
		if full() {
			return nil
		}

		s.add(number)
		s.groups[group]++
		if group.Reason == settle.Poison {
			s.poison.add(number)
		}
		return nil
	}

	for _, r := range ranges {
		rows := postgres.Prepared(ctx, a.conn, sql, append([]any{r.First, r.Last}, args...)...)
		if err := rows.ForEach([]any{&number, (*string)(&group.Reason), &group.Topic}, add); err != nil {
			return Selection{}, fmt.Errorf("read %s: %w", a.Table(), err)
		}
		if full() {
			break
		}
	}

	return s, nil
}

// BlockedBy returns the other dead letters that the selected ones block.
func (a *Admin) BlockedBy(ctx context.Context, s Selection) (Numbers, error) {
	if s.poison.Len() == 0 || !a.blockKeys {
		return Numbers{}, nil
	}

	matches := func(alias string) (string, []any) {
		where, args := s.filter.where(a, alias, rangeParameters)
		return fmt.Sprintf("%s.letter <= %d and %s", alias, s.last, where), args
	}
	blocker, args := matches("e")
	selected, _ := matches("l") // saves the search for a blocker
	where := fmt.Sprintf("l.letter_done_at is null and l.letter_reason = 'behind' and (%s) is not true and l.letter > %s",
		selected, a.firstBlockerSQL(inRangeSQL+" and letter_reason = 'behind'", blocker))
	blocked, err := a.selectWhere(ctx, Filter{}, where, args)
	return blocked.Without(s.Numbers), err
}

// CountBlockedBy returns the number of dead letters that one blocks.
func (a *Admin) CountBlockedBy(ctx context.Context, l Entry) (int, error) {
	s := Selection{filter: Filter{Sequences: []int64{l.Sequence}}}
	s.add(l.Sequence)
	if l.Reason == settle.Poison {
		s.poison.add(l.Sequence)
	}

	blocked, err := a.BlockedBy(ctx, s)
	return blocked.Len(), err
}

// firstBlockerSQL is blockerSearch.firstSQL for a statement that reads only the rows that meet the condition part. If the
// indexes are missing, the statement's map then needs only the keys of those rows.
func (a *Admin) firstBlockerSQL(part string, conditions ...string) string {
	if !a.schema.indexed {
		conditions = append(conditions, fmt.Sprintf("(e.letter_key is null or e.letter_key in (select letter_key from %s where %s))", a.Table(), part))
	}
	search := For(&a.outbox).blockers(&a.schema, conditions...)
	return search.firstSQL(search.busyKeysSQL("WHERE " + part))
}
