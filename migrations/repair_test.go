package migrations

import (
	"slices"
	"strings"
	"testing"
)

// ownTablesSQL describes the columns and unique keys of the relay's own tables.
const ownTablesSQL = `select string_agg(line, E'\n' order by line) from (
	select concat_ws(' ', table_name, column_name, data_type, column_default, is_nullable, identity_generation)
	from information_schema.columns where table_name in ('walrelay_state', 'outbox_dead_letter')
	union all
	select concat_ws(' ', indrelid::regclass, indkey) from pg_index
	where indisunique and indpred is null and indrelid in ('walrelay_state'::regclass, 'outbox_dead_letter'::regclass)) t (line)`

// damageSQL removes every default, identity, unique constraint and time zone that the migrations give the
// relay's own columns, so that a new column that the repair overlooks fails the test.
const damageSQL = `set timezone = 'UTC';
do $$ declare t regclass; begin
	foreach t in array array['walrelay_state', 'outbox_dead_letter']::regclass[] loop
		execute format('alter table %s %s', t, (select string_agg(action, ', ') from (
			select format('alter %I drop default', attname) from pg_attribute where attrelid = t and atthasdef
			union all select format('alter %I drop identity', attname) from pg_attribute where attrelid = t and attidentity <> ''
			union all select format('drop constraint %I', conname) from pg_constraint where conrelid = t and contype in ('p', 'u')
			union all select format('alter %I type timestamp', attname) from pg_attribute
				where attrelid = t and atttypid = 'timestamptz'::regtype and attname not in ('created_at', 'published_at')) a (action)));
	end loop;
end $$;
set timezone = 'Asia/Tokyo'`

func TestRepair(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"up", "print"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			conn := database(t).Connect(t)
			o := defaults(t)
			mustUp(t, conn, o)
			want := text(t, conn, ownTablesSQL)
			exec(t, conn, `insert into outbox_dead_letter (letter, letter_reason, letter_held_at) overriding system value
				values (41, 'poison', '2026-01-02 03:04:05Z')`)
			exec(t, conn, damageSQL)

			if how == "print" {
				sql, err := PrintMissing(t.Context(), conn, o)
				if err != nil {
					t.Fatal(err)
				}
				exec(t, conn, sql)
			} else if notes := strings.Join(mustUp(t, conn, o)[3].Notes, "\n"); !strings.HasPrefix(notes, "repairs") || strings.Contains(notes, "dropped") {
				t.Errorf("the notes of the dead-letter table are %q", notes)
			}

			if got := text(t, conn, ownTablesSQL); got != want {
				t.Errorf("the tables are\n%s\nwant\n%s", got, want)
			}
			expect(t, conn, "select (letter_held_at = '2026-01-02 03:04:05Z')::text from outbox_dead_letter", "true")

			exec(t, conn, "insert into outbox_dead_letter (letter_reason) values ('behind')")
			expect(t, conn, "select max(letter) from outbox_dead_letter", "42")
			if steps := mustUp(t, conn, o); slices.ContainsFunc(steps, func(s Step) bool { return s.Changed }) {
				t.Errorf("the repair was repeated: %+v", steps)
			}
		})
	}
}
