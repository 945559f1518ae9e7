package frameworks

import "testing"

// The project is a module of its own, so that GORM is no dependency of walrelay.
var gorm = stack{
	heading: "GORM", project: "gorm", probe: "command -v go", manifest: "go.sum", install: "go mod download",
	build: "go build -ldflags='-s -w' -o shop .", migrate: "./shop migrate", serve: "./shop serve",
}

func TestGORM(t *testing.T) {
	s := newProject(t, gorm).startService(t)
	s.checkOrder(t)

	s.run(t, s.service, "./shop zero-time")
	s.expect(t, "t", "SELECT published_at < '0002-01-01' FROM outbox WHERE aggregate_id = 'zero'")
	s.checkSelectIsNeeded(t)

	s.DB.Exec(t, "DROP TRIGGER hold ON outbox") // it would keep AutoMigrate from changing the type of payload
	const columns = `SELECT string_agg(data_type || ' ' || is_nullable, ', ' ORDER BY column_name) FROM information_schema.columns
		WHERE table_name = 'outbox' AND column_name IN ('aggregate_id', 'payload')`
	s.expect(t, "text NO, jsonb YES", columns)
	s.run(t, s.owner, "./shop migrate-outbox")
	s.expect(t, "text YES, text YES", columns)
}
