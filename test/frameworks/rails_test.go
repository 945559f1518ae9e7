package frameworks

import (
	"testing"

	"walrelay/test/integration/fixture"
)

// Rails comes from the system's packages, so the distribution's release pins its version.
var rails = stack{
	heading: "Rails", project: "rails", probe: `command -v pg_dump && ruby -r logger -r pg -r rails -r active_record/railtie -e ""`,
	migrate: "rake db:migrate", serve: "ruby serve.rb",
}

// writeInTestDatabase loads the test database from the dumped schema, writes an event, and prints its payload.
const writeInTestDatabase = `export RAILS_ENV=test; trap 'rake db:drop' EXIT; rake db:create db:test:prepare; ruby write.rb`

func TestRails(t *testing.T) {
	t.Run("recipe", func(t *testing.T) {
		s := newProject(t, rails).startService(t)
		s.checkOrder(t)
		s.checkClaims(t, "ruby claim.rb")
		s.checkSelectIsNeeded(t)

		const inspect = `; psql -At "${PGDATABASE}_test" -c "SELECT 'published: ' || tablename FROM pg_publication_tables" \
			-c "SELECT 'public: ' || has_function_privilege('public', 'inbox_next(text, bigint)', 'execute')"`
		fixture.Contains(t, s.run(t, s.owner, writeInTestDatabase+inspect), `{"status":"paid"}`, "published: outbox", "public: true")
		s.run(t, s.owner, "rake db:prepare; RAILS_ENV=test rake db:drop")
		s.checkTables(t)
		s.expect(t, "3", "SELECT count(*) FROM outbox")
	})

	t.Run("with schema.rb", func(t *testing.T) {
		p := newProject(t, rails.with(edit{"schema_format = :sql", "schema_format = :ruby"}))
		p.run(t, p.owner, p.migrate)
		p.fails(t, p.owner, writeInTestDatabase, `null value in column "id" of relation "outbox"`)
	})
	t.Run("after migrate up", func(t *testing.T) { checkMigrationAfterWalrelay(t, rails) })
}
